"""Mailbox: keeps sealed messages in a queue, and delivers them to the clients that are registered."""

from __future__ import annotations

import asyncio
import base64
import math
import time
import uuid
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any, TypeVar

from peercore.base.monitored import monitored
from peercore.base.options import check_int, check_seconds
from peercore.identity import PUBLIC_KEY_BYTES, check_peer_id, peer_id_of
from peercore.mailbox.envelope import LEAVE_TIMEOUT_S, MAX_SEALED_BYTES, REQUEST_TYPE, delivery_type
from peercore.mailbox.errors import REFUSALS, MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.node.errors import MessageTooLarge, NodeError
from peercore.node.protocol import Protocol
from peercore.outbox.sender import Undeliverable
from peercore.queue.delivery import DeliveryWorker
from peercore.queue.errors import PayloadTooLarge, QueueFull
from peercore.queue.records import pages

if TYPE_CHECKING:
    from peercore.node.node import Node
    from peercore.queue.messages import QueuedMessage
    from peercore.queue.offline_queue import PersistentOfflineQueue

_Self = TypeVar("_Self", bound="Mailbox")

DEFAULT_TTL_S = 72 * 3600.0
DEFAULT_MAX_MESSAGES = 10_000
DEFAULT_MAX_BYTES = 256 << 20
_KEYS = "mailbox-keys"  # the recipient of the rows that hold public keys
_NEVER = "9999-01-01 00:00:00"
_MAX_TTL_S = 100 * 365 * 86_400.0
_PURGE_DELAY_S, _RECOUNT_S, _CLEANUP_S = 0.05, 1.0, 10.0


@dataclass
class _Box:
    """One allowed peer."""

    key: bytes | None = None
    registration: object = None  # new with each; None while it is away
    sizes: dict[str, int] = field(default_factory=dict)  # of its waiting messages, and of expired ones until a recount
    bytes: int = 0
    counted: float | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    delivery: asyncio.Future[None] | None = None  # done when the last one has ended


@monitored
class Mailbox(Protocol):
    """Keeps messages for its clients until they collect them. It can neither read nor forge them. Use ``async with``.

    Parameters
    ----------
    queue
        In a file or on PostgreSQL, and for this mailbox alone. The caller closes it.
    allow
        The peers that may send and receive.
    max_messages, max_bytes
        The quota of each recipient.
    ttl
        Seconds after which an undelivered message is deleted.

    Raises
    ------
    TypeError, ValueError
        For a bad peer id, or an option out of range.
    """

    def __init__(
        self,
        node: Node,
        queue: PersistentOfflineQueue,
        allow: Iterable[str],
        *,
        max_messages: int = DEFAULT_MAX_MESSAGES,
        max_bytes: int = DEFAULT_MAX_BYTES,
        ttl: float = DEFAULT_TTL_S,
    ) -> None:
        super().__init__(node)
        if not isinstance(allow, Iterable):
            raise TypeError(f"allow must be the peer ids that the mailbox serves, not {type(allow).__name__}")
        self._boxes: dict[str, _Box] = {}
        for peer_id in [allow] if isinstance(allow, str) else allow:
            check_peer_id(peer_id)
            self._boxes[peer_id] = _Box()
        self._max_messages, self._max_bytes = check_int("max_messages", max_messages), check_int("max_bytes", max_bytes)
        self._ttl = min(check_seconds("ttl", ttl), _MAX_TTL_S)
        self._queue = queue
        self._worker = DeliveryWorker(
            queue,
            self._deliver,
            concurrency=len(self._boxes) or 1,  # a handler that never returns holds up only its own messages
            per_recipient=8,
            lease_seconds=6.0,
            drain_timeout=1.0,
            cleanup_interval=_CLEANUP_S,
            on_delivered=self._on_delivered,
            on_failed=lambda message, _: self._mark_presence(message.recipient_id),
        )
        self._to_purge: set[str] = set()
        self._counts = Counter(dict.fromkeys(("stored", *(f"refused_{reason}" for reason in REFUSALS)), 0))
        self.claim(REQUEST_TYPE, self._on_request)

    def get_stats(self) -> dict[str, int]:
        """Return counters (`stored`, `delivered`, `dead`, `refused_…`), and how many clients are `online`."""
        worker, online = self._worker.stats(), sum(box.registration is not None for box in self._boxes.values())
        return {**self._counts, "delivered": worker["delivered"], "dead": worker["dead"], "online": online}

    async def __aenter__(self: _Self) -> _Self:
        await self._queue.initialize()
        self._boxes = {peer_id: _Box() for peer_id in self._boxes}
        async for page in pages(self._queue, recipient_id=_KEYS):
            for record in page:
                if (box := self._boxes.get(record["sender_id"])) and (
                    row := await self._queue.find(record["message_id"])
                ):
                    box.key = bytes.fromhex(row.payload["key"])
                    self._to_purge.add(row.sender_id)  # a crash may have come between a delivery and its deletion
        await self._purge()
        self.attach()
        try:
            await self._worker.start()
        except BaseException:
            self.detach()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            await self._worker.stop()
        finally:
            await super().__aexit__(*exception)
        await self._purge()

    def on_start(self) -> None:
        """Apply the TTL to dead letters too: the queue would keep them, and their share of the quota, for a week."""
        self.every(_CLEANUP_S, self._purge_dead_letters)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Take a client for away until it registers again."""
        if not up and peer_id in self._boxes:
            self._boxes[peer_id].registration = None

    # -- requests

    async def _on_request(self, request: Any) -> list[Any]:
        try:
            return ["ok", *await self._serve(request.sender, request.payload)]
        except (MailboxError, MessageTooLarge) as error:
            reason = next(word for word, kind in REFUSALS.items() if type(error) is kind)
            self._counts[f"refused_{reason}"] += 1
            return [reason, str(error)]

    async def _serve(self, sender: str, request: Any) -> list[Any]:
        box = self._box(sender)
        match request:
            case ["register", bytes(key)] if len(key) == PUBLIC_KEY_BYTES and peer_id_of(key) == sender:
                was_away, box.registration = box.registration is None, object()
                try:
                    await self._register(sender, key, was_away)
                except BaseException:
                    box.registration = None
                    raise
            case ["leave"]:
                box.registration = None
                if box.delivery is not None:  # so that nothing follows the response
                    await asyncio.wait([box.delivery], timeout=LEAVE_TIMEOUT_S)
            case ["key", str(recipient)]:
                return [self._key(recipient), self._ttl]
            case ["put", str(recipient), bytes(sealed), float(ttl)] if ttl > 0:
                self._key(recipient)
                await self._put(sender, recipient, sealed, min(ttl, self._ttl))
            case _:
                raise MailboxError("the mailbox does not know this request")
        return []

    def _box(self, peer_id: str) -> _Box:
        if (box := self._boxes.get(peer_id)) is None:
            raise NotAllowed(f"the mailbox does not serve {peer_id[:64]}: add that peer id to its `allow`")
        return box

    def _key(self, peer_id: str) -> bytes:
        if (key := self._box(peer_id).key) is None:
            raise UnknownRecipient(f"{peer_id} has never registered at the mailbox: start its MailboxClient once")
        return key

    async def _register(self, peer_id: str, key: bytes, was_away: bool) -> None:
        box = self._boxes[peer_id]
        async with box.lock:
            if box.key is None:  # as a delivered row of no age, which no worker claims and no cleanup deletes
                row = {"message_id": f"{_KEYS}.{peer_id}", "sender_id": peer_id, "recipient_id": _KEYS}
                row |= {"message_type": REQUEST_TYPE, "status": "delivered", "delivered_at": _NEVER}
                await self._queue.import_records([{**row, "payload": {"key": key.hex()}}])
                box.key = key
        if was_away:
            await self._mark_presence(peer_id)

    async def _put(self, sender: str, recipient: str, sealed: bytes, ttl: float) -> None:
        box, text, message_id = self._boxes[recipient], base64.b64encode(sealed).decode(), str(uuid.uuid4())
        if len(sealed) > (limit := min(MAX_SEALED_BYTES, self._max_bytes)):
            raise MessageTooLarge(f"the message takes {len(sealed)} bytes, and the mailbox takes {limit}")
        options: dict[str, Any] = {"ttl_hours": ttl / 3600, "max_retries": math.inf, "message_id": message_id}

        def fits() -> bool:
            return len(box.sizes) < self._max_messages and box.bytes + len(sealed) <= self._max_bytes

        async with box.lock:
            if box.counted is None or (not fits() and time.monotonic() > box.counted + _RECOUNT_S):
                await self._recount(recipient)
            if not fits():
                raise MailboxFull(
                    f"{len(box.sizes)} messages of {box.bytes} bytes wait for {recipient}, and its quota is "
                    f"{self._max_messages} of {self._max_bytes}: send again when it has collected some"
                )
            try:
                await self._queue.enqueue(sender, recipient, REQUEST_TYPE, {"sealed": text}, **options)
            except (QueueFull, PayloadTooLarge) as error:
                kind = MailboxFull if isinstance(error, QueueFull) else MessageTooLarge
                raise kind(f"the mailbox cannot store the message: {error}") from error
            box.sizes[message_id] = len(sealed)
            box.bytes += len(sealed)
        self._counts["stored"] += 1

    async def _recount(self, recipient: str) -> None:
        """Read from the queue what waits, since nothing reports an expiry or an operator's purge."""
        await self._queue.cleanup_expired()
        box, sizes = self._boxes[recipient], dict[str, int]()
        for status in ("pending", "failed"):
            async for page in pages(self._queue, status=status, recipient_id=recipient):
                sizes |= {record["message_id"]: len(record["payload"]) * 3 // 4 for record in page}
        box.sizes, box.bytes, box.counted = sizes, sum(sizes.values()), time.monotonic()

    # -- deliveries

    async def _deliver(self, message: QueuedMessage) -> bool:
        box = self._boxes.get(message.recipient_id)
        if box is None or (registration := box.registration) is None:
            return False
        try:
            sealed = base64.b64decode(message.payload["sealed"])
        except (KeyError, TypeError, ValueError):
            raise Undeliverable("it is not a message of a mailbox") from None
        box.delivery = delivery = asyncio.get_running_loop().create_future()
        try:
            response = await self.node.request(
                message.recipient_id, delivery_type(self.node.peer_id), sealed, timeout=None
            )
        except (NodeError, OSError):
            response = None
        finally:
            delivery.set_result(None)
        match response:
            case ["ok"]:
                return True
            case ["refused", str(reason)]:
                raise Undeliverable(f"its recipient refused it: {reason}")
        if box.registration is registration:
            box.registration = None
        return False

    async def _mark_presence(self, peer_id: str) -> None:
        """Tell the queue whether to deliver to a peer. Coming online also ends the back-off of a failed attempt."""
        box = self._boxes.get(peer_id) or _Box()
        async with box.lock:
            await (self._queue.mark_peer_offline if box.registration is None else self._queue.mark_peer_online)(peer_id)

    async def _on_delivered(self, message: QueuedMessage) -> None:
        box = self._boxes[message.recipient_id]
        if not self._to_purge and self.running:
            self.call_later(_PURGE_DELAY_S, self._purge)
        self._to_purge.add(message.recipient_id)
        async with box.lock:
            box.bytes -= box.sizes.pop(message.message_id, 0)

    async def _purge(self) -> None:
        recipients, self._to_purge = self._to_purge, set()
        for recipient in recipients:
            await self._queue.purge(status="delivered", recipient_id=recipient)

    async def _purge_dead_letters(self) -> None:
        await self._queue.purge(status="failed", older_than=datetime.now(timezone.utc) - timedelta(seconds=self._ttl))
