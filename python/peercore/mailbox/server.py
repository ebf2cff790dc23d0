"""`Mailbox`, the server that stores sealed messages until their recipients come online.

It serves four requests: "register", "leave", "key" (look up a recipient's public key) and "put". Each recipient has a
`Box` of messages and, while it is registered, a task that delivers them one at a time. Public keys are stored in the
same queue as the messages, so that senders can write to an offline recipient after a restart.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import sqlite3
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Self, get_args

from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_int, check_seconds
from peercore.base.waiting import is_set_within
from peercore.identity import PUBLIC_KEY_BYTES, check_peer_id, peer_id_of
from peercore.mailbox.backlog import Mail
from peercore.mailbox.box import Box, End, Quota
from peercore.mailbox.envelope import LEAVE_TIMEOUT_S, MAX_SEALED_BYTES, REQUEST_TYPE, delivery_type
from peercore.mailbox.errors import REFUSALS, MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.node.errors import MessageTooLarge, NodeError
from peercore.node.protocol import Protocol
from peercore.queue.errors import is_disk_full
from peercore.queue.internals import QueueInternals
from peercore.queue.records import pages

if TYPE_CHECKING:
    from peercore.node.node import Node
    from peercore.queue.offline_queue import PersistentOfflineQueue

logger = get_logger("peercore.mailbox")


DEFAULT_MAX_MESSAGES = 10_000
DEFAULT_MAX_BYTES = 256 << 20
_KEYS = "mailbox-keys"  # the recipient of the rows that hold public keys
_NEVER = "9999-01-01 00:00:00"
_MAX_TTL_S = 100 * 365 * 86_400.0  # stands for no TTL, since letters and rows need a finite expiry
_MAINTAIN_S = 2.0
_READ_RETRY_S = 1.0


@dataclass
class _Client:
    """One allowed peer."""

    key: bytes | None = None
    registration: object = None  # a unique token for each registration; None while the client is offline
    has_returned: bool = False  # it has come back online, so its backlog must be rewound
    wakeup: asyncio.Event = field(default_factory=asyncio.Event)
    delivering: asyncio.Task[None] | None = None  # ends when the client goes offline


@monitored
class Mailbox(Protocol):
    """A server that keeps messages for its clients until they collect them. Use it with ``async with``.

    The mailbox can neither read nor forge the messages.

    Parameters
    ----------
    queue
        The `PersistentOfflineQueue` that stores the messages, in a file or on PostgreSQL. It must have
        ``on_full="error"``, and only this mailbox may use it. The mailbox does not close the queue.
    allow
        The ids of the peers that may send and receive.
    max_messages, max_bytes
        How many messages, and how many bytes, may wait for each recipient.
    ttl
        The seconds after which an undelivered message is deleted. With None, messages wait indefinitely, but a
        recipient's full box deletes those that are over 30 days old to make room for new ones.

    Raises
    ------
    TypeError, ValueError
        A peer id is invalid, an option is out of range, or the queue has another ``on_full``.
    """

    def __init__(
        self,
        node: Node,
        queue: PersistentOfflineQueue,
        allow: Iterable[str],
        *,
        max_messages: int = DEFAULT_MAX_MESSAGES,
        max_bytes: int = DEFAULT_MAX_BYTES,
        ttl: float | None = None,
    ) -> None:
        super().__init__(node)
        if not isinstance(allow, Iterable):
            raise TypeError(f"allow must be the peer ids that the mailbox serves, not {type(allow).__name__}")
        self._clients: dict[str, _Client] = {}
        for peer_id in [allow] if isinstance(allow, str) else allow:
            check_peer_id(peer_id)
            self._clients[peer_id] = _Client()
        self._quota = Quota(
            check_int("max_messages", max_messages), check_int("max_bytes", max_bytes), evicts=ttl is None
        )
        self._ttl = _MAX_TTL_S if ttl is None else min(check_seconds("ttl", ttl), _MAX_TTL_S)
        self._internals = QueueInternals(queue)
        if (on_full := self._internals.options.on_full) != "error":
            harm = "stop all deliveries" if on_full == "block" else "delete accepted mail"
            raise ValueError(f"a queue with on_full={on_full!r} would {harm} when it is full: use on_full='error'")
        self._queue = queue
        self._boxes: dict[str, Box] = {}  # also of recipients that are no longer allowed
        self._is_open = self._is_loaded = False
        self._throttle = LogThrottle(1, 60.0)
        names = ("stored", "found", *get_args(End), *(f"refused_{reason}" for reason in REFUSALS))
        self._counts = Counter(dict.fromkeys(names, 0))
        self.claim(REQUEST_TYPE, self._on_request)

    def get_stats(self) -> dict[str, int]:
        """Return the mailbox's counters and gauges.

        ``stored`` counts the messages that clients have sent. ``found`` counts the messages that were in the queue at
        the start, or that an operator has replayed. Each of those messages is in exactly one of ``waiting``,
        ``delivered``, ``dead``, ``expired`` and ``purged``. ``delivered`` means that the recipient's handler has
        returned, and ``purged`` means that an operator has deleted the message. ``expired`` includes the messages that
        a full box has deleted.

        The keys that begin with ``refused_`` count the refused requests by reason. ``online`` is the number of clients
        that are registered at the moment.
        """
        waiting = sum(len(box.backlog.mails) for box in self._boxes.values())
        online = sum(client.registration is not None for client in self._clients.values())
        return {**self._counts, "waiting": waiting, "online": online}

    def attach(self) -> None:
        """Start now or when the node does. Unlike `start`, this leaves the opening of the queue to its first use."""
        super().attach()
        self._is_open = True

    async def __aenter__(self) -> Self:
        await self._load()
        self.attach()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._is_open = False
        try:
            await asyncio.gather(*map(self._leave, self._clients.values()))
        finally:
            await super().__aexit__(*exception)
        for box in self._boxes.values():
            await box.flush()

    def on_start(self) -> None:
        """Start the periodic maintenance of the queue."""
        self._loading = asyncio.Lock()
        self.every(_MAINTAIN_S, self._maintain)

    def on_stop(self) -> None:
        """Begin no more deliveries."""
        for peer_id in self._clients:
            self.on_link(peer_id, False)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Treat a client whose link has closed as offline until it registers again."""
        if not up and (client := self._clients.get(peer_id)):
            client.registration = None
            client.wakeup.set()

    # -- the queue

    async def _load(self) -> None:
        """Open the queue, and restore the clients' keys and backlogs."""
        await self._queue.initialize()
        self._make_private()
        self._clients = {peer_id: _Client() for peer_id in self._clients}
        async for page in pages(self._queue, recipient_id=_KEYS):
            for row in page:
                with contextlib.suppress(KeyError, TypeError, ValueError, RecursionError):  # it has to register again
                    key = bytes.fromhex(json.loads(row["payload"])["key"])
                    self._clients[peer_id_of(key)].key = key
        for recipient in {*self._clients, *(await self._queue.get_stats()).by_recipient}:
            await self._box(recipient).reconcile()
            with contextlib.suppress(sqlite3.Error):  # release 0.6.0 marked a message before it deleted it
                await self._queue.purge(status="delivered", recipient_id=recipient)
        self._is_loaded = True

    async def _load_once(self) -> None:
        async with self._loading:
            if not self._is_loaded:
                await self._load()

    def _box(self, recipient: str) -> Box:
        if recipient not in self._boxes:
            self._boxes[recipient] = Box(self._queue, recipient, self._quota, self._counts)
        return self._boxes[recipient]

    def _make_private(self) -> None:
        """Restrict the queue's files to their owner. Release 0.6.0 and a queue with `compat` let everyone read them."""
        if (file := self._internals.file) is None:
            return
        for suffix in ("", "-journal", "-wal", "-shm"):
            path = os.path.realpath(file) + suffix
            try:
                if (mode := os.stat(path).st_mode) & 0o077:
                    os.chmod(path, mode & 0o700)
            except FileNotFoundError:
                pass
            except OSError as error:
                logger.warning("Other users can see who writes to whom, because chmod has failed: %s", error)

    async def _maintain(self) -> None:
        """Expire messages and dead letters, and pick up an operator's changes to the queue."""
        try:
            await self._load_once()
            stats = await self._queue.get_stats()
            for recipient, box in list(self._boxes.items()):
                await box.maintain(stats.by_recipient.get(recipient, 0))
                if client := self._clients.get(recipient):
                    client.wakeup.set()
            if stats.failed and not self._quota.evicts:  # nothing else would free their share of the quota
                oldest = datetime.fromtimestamp(clock.wall(), UTC) - timedelta(seconds=self._ttl)
                await self._queue.purge(status="failed", older_than=oldest)
        except sqlite3.Error as error:
            self._note_outage(error)

    def _note_outage(self, error: sqlite3.Error) -> None:
        if self._throttle.admit() is not None:
            logger.warning("The mailbox's queue fails (%s); trying again until it works", error)

    # -- requests

    async def _on_request(self, request: Any) -> list[Any]:
        try:
            return ["ok", *await self._serve(request.sender, request.payload)]
        except (MailboxError, MessageTooLarge) as error:
            reason = next(word for word, kind in REFUSALS.items() if type(error) is kind)
            self._counts[f"refused_{reason}"] += 1
            if isinstance(error.__cause__, sqlite3.Error):
                self._note_outage(error.__cause__)
            return [reason, str(error)]
        except sqlite3.Error as error:  # its text names the file or the server, which is for the operator only
            self._note_outage(error)
            return ["invalid", "the mailbox's queue has failed, and its log says why: try again later"]

    async def _serve(self, sender: str, request: Any) -> list[Any]:
        await self._load_once()
        client = self._client(sender)
        match request:
            case ["register", bytes(key)] if len(key) == PUBLIC_KEY_BYTES and peer_id_of(key) == sender:
                await self._register(sender, key)
            case ["leave"]:
                await self._leave(client)
            case ["key", str(recipient)]:
                return [self._key(recipient), self._ttl]
            case ["put", str(recipient), bytes(sealed), float(ttl)] if ttl > 0:
                self._key(recipient)  # raises unless the recipient is allowed and known
                if len(sealed) > (limit := min(MAX_SEALED_BYTES, self._quota.max_bytes)):
                    raise MessageTooLarge(f"the message takes {len(sealed)} bytes, and the mailbox's limit is {limit}")
                await self._box(recipient).put(sender, sealed, min(ttl, self._ttl))
                self._clients[recipient].wakeup.set()
            case _:
                raise MailboxError("the mailbox does not know this request")
        return []

    def _client(self, peer_id: str) -> _Client:
        if (client := self._clients.get(peer_id)) is None:
            raise NotAllowed(f"the mailbox does not serve {peer_id[:64]}: add that peer id to its `allow`")
        return client

    def _key(self, peer_id: str) -> bytes:
        if (key := self._client(peer_id).key) is None:
            raise UnknownRecipient(f"{peer_id} has never registered at the mailbox: start its MailboxClient once")
        return key

    async def _register(self, peer_id: str, key: bytes) -> None:
        client = self._clients[peer_id]
        client.has_returned |= client.registration is None
        client.registration = object()  # before the write, so that a `leave` or a lost link meanwhile counts
        if client.key is None:
            try:
                await self._store_key(peer_id, key)
            except BaseException:
                client.registration = None
                raise
            client.key = key
        if self._is_open and self.running and (client.delivering is None or client.delivering.done()):
            client.delivering = self.spawn(self._keep_delivering(peer_id))
        client.wakeup.set()

    async def _store_key(self, peer_id: str, key: bytes) -> None:
        """Store a public key as a row that is marked as delivered in the far future, so that no cleanup deletes it."""
        row = {"message_id": f"{_KEYS}.{peer_id}", "sender_id": peer_id, "recipient_id": _KEYS}
        row |= {"message_type": REQUEST_TYPE, "status": "delivered", "delivered_at": _NEVER}
        try:
            await self._internals.delete(row["message_id"])  # an unreadable row may already have this id
            await self._queue.import_records([{**row, "payload": {"key": key.hex()}}])
        except sqlite3.Error as error:
            if is_disk_full(error):
                raise MailboxFull("the mailbox cannot store a new client's key: its disk is full") from error
            raise

    async def _leave(self, client: _Client) -> None:
        """Wait for the delivery that is under way, so that nothing follows the response."""
        client.registration = None
        client.wakeup.set()
        if client.delivering is not None and not client.delivering.done():
            await asyncio.wait([client.delivering], timeout=LEAVE_TIMEOUT_S)

    # -- deliveries

    async def _keep_delivering(self, peer_id: str) -> None:
        client = self._clients[peer_id]
        box = self._box(peer_id)
        while client.registration is not None:
            if client.has_returned:
                client.has_returned = False
                box.backlog.rewind()
            if (mail := box.backlog.next(clock.uptime())) is None:
                client.wakeup.clear()
                delay = box.backlog.next_round - clock.uptime()
                await is_set_within(client.wakeup, delay if delay < math.inf else None)
                continue
            box.sending = mail
            try:
                await self._deliver(peer_id, box, mail)
            except sqlite3.Error as error:
                self._note_outage(error)
                await asyncio.sleep(_READ_RETRY_S)
            finally:
                box.sending = None
            await box.flush()

    async def _deliver(self, peer_id: str, box: Box, mail: Mail) -> None:
        """Deliver one message, and apply the client's response to the box."""
        client = self._clients[peer_id]
        sealed = await box.read(mail)
        if sealed is None or (registration := client.registration) is None or client.has_returned:
            return
        try:
            response = await self.node.request(peer_id, delivery_type(self.node.peer_id), sealed, timeout=None)
        except NodeError, OSError:
            response = None
        match response:
            case ["ok"]:
                box.end(mail, "delivered")
            case ["refused", str(reason)]:
                box.end(mail, "dead", f"its recipient refused it: {reason[:1000]}")
            case ["later" | "skip" as word]:
                box.backlog.failed(mail, clock.uptime(), has_handler=word == "later")
            case _:
                # Without a valid response the client counts as offline, unless it has registered again meanwhile.
                mail.interruptions += 1
                if client.registration is registration:
                    client.registration = None
