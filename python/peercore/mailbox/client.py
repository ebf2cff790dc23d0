"""`MailboxClient`, which sends messages through a mailbox and receives those stored for this node.

The mailbox may be unable to dial this node, so the client keeps a link open by registering periodically. The mailbox
then delivers each envelope as a request. The client acknowledges it only after the handler has returned, and records
its id, because a lost acknowledgement causes a redelivery.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
from collections import Counter, defaultdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from peercore import cbor
from peercore.base import clock, randomness
from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_seconds, check_text
from peercore.base.paths import user_path
from peercore.base.waiting import is_set_within
from peercore.identity import PUBLIC_KEY_BYTES, check_peer_id, peer_id_of
from peercore.mailbox.envelope import (
    LEAVE_TIMEOUT_S,
    MAX_SEALED_BYTES,
    REQUEST_TYPE,
    Letter,
    MailMessage,
    delivery_type,
    open_letter,
    seal_letter,
)
from peercore.mailbox.errors import REFUSALS, MailboxError
from peercore.mailbox.replays import ReplayGuard
from peercore.node.errors import MessageTooLarge, NodeClosed, NodeError, RequestFailed, UnknownPeer
from peercore.node.protocol import Protocol

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("peercore.mailbox")


_REGISTER_S = 10.0  # also keeps the link open, which the mailbox may have no way to dial
_MAX_MISSED = 10_000
_CLOCK_SKEW_S = 3600.0
_SLOW_HANDLER_S = 60.0


@monitored
class MailboxClient(Protocol):
    """Sends messages through a `Mailbox`, and receives the messages that wait there for this node.

    Use it with ``async with``. The client passes the messages to the node's handlers, one at a time.

    Entering registers the node at the mailbox. It raises `NotAllowed` if the mailbox does not serve this node, and the
    errors of `Node.request` if the mailbox cannot be reached. If the link is lost later, the client reconnects.

    Parameters
    ----------
    mailbox_peer_id
        The peer id of the mailbox's node. This node must be able to reach that peer.
    directory
        The state directory in which the client records which messages it has handled. With None, the record is only in
        memory, so a later client cannot recognize a message that is delivered again.

    Raises
    ------
    ValueError, OSError
        The peer id is invalid, or the record in `directory` cannot be read.
    """

    def __init__(self, node: Node, mailbox_peer_id: str, *, directory: str | os.PathLike[str] | None = None) -> None:
        super().__init__(node)
        check_peer_id(mailbox_peer_id)
        self.mailbox_peer_id = mailbox_peer_id
        name = f"mailbox-{mailbox_peer_id[:16]}-{node.peer_id[:16]}.cbor"
        self._guard = ReplayGuard(None if directory is None else Path(user_path("directory", directory), name))
        self._is_saved = True
        self._missed: dict[int, str] = {}  # by hash of sender and type: the first message that had no handler
        self._throttle = LogThrottle(5, 60.0)
        self._session = randomness.token(8)
        self._numbers = itertools.count()
        self._recipients: dict[str, tuple[bytes, float]] = {}  # public key, and the mailbox's TTL
        self._counts = Counter(dict.fromkeys(("sent", "received", "replayed", "invalid", "unhandled"), 0))
        self.claim(delivery_type(mailbox_peer_id), self._on_delivery)

    async def send(self, peer_id: str, message_type: str, payload: Any = None, *, ttl: float | None = None) -> None:
        """Encrypt a message for a peer, and return once the message is on the mailbox's disk.

        The messages to one peer are stored in the order of the calls.

        Parameters
        ----------
        payload
            Any value that `peercore.cbor` encodes in less than 10 MiB.
        ttl
            The seconds after which the mailbox deletes the message if it is still undelivered. The mailbox's own
            ``ttl``, if it has one, is both the default and the maximum.

        Raises
        ------
        NotAllowed, UnknownRecipient, MailboxFull
            The mailbox has refused the message. Nothing was stored.
        MessageTooLarge, TypeError, ValueError
            The payload is too large or cannot be encoded, or an argument is invalid. Nothing was stored.
        MailboxError, LinkLost, TimeoutError
            The mailbox has failed or cannot be reached. It may have stored the message.
        NodeClosed
            The client is not running.
        """
        check_text(message_type=message_type)
        check_peer_id(peer_id)
        wanted_ttl = float("inf") if ttl is None else check_seconds("ttl", ttl)
        encoded = cbor.encode(payload)
        if not self.running:
            raise NodeClosed("the client is not running: use `async with MailboxClient(…)` on a started node")
        async with self._sending[peer_id]:  # a link keeps no order between small and large messages
            key, max_ttl = self._recipients.get(peer_id) or await self._look_up(peer_id)
            ttl = min(wanted_ttl, max_ttl)
            header = self.mailbox_peer_id, peer_id, self._session, next(self._numbers), clock.wall() + ttl
            sealed = seal_letter(self.node.identity, key, Letter(*header, message_type, encoded))
            if len(sealed) > MAX_SEALED_BYTES:
                raise MessageTooLarge(
                    f"the message takes {len(sealed)} bytes, and a mailbox's limit is {MAX_SEALED_BYTES}"
                )
            await self._request("put", peer_id, sealed, ttl)
        self._counts["sent"] += 1

    def get_stats(self) -> dict[str, int]:
        """Return the counters of sent messages and of deliveries.

        ``sent`` counts the messages that the mailbox has stored for this client. ``received`` counts the messages whose
        handler has returned. ``replayed`` counts the messages that were dropped as duplicates, and ``invalid`` those
        that could not be decrypted or verified. ``unhandled`` counts the deliveries whose handler was missing or
        failed. Such a message stays at the mailbox, and each further attempt counts again.
        """
        return dict(self._counts)

    async def __aenter__(self) -> Self:
        self.attach()
        if self.running:
            self._is_due.clear()  # the first registration is made here, where its error can be raised
        try:
            await self._register()
        except BaseException:
            await super().__aexit__()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            if self.running and self.mailbox_peer_id in self.node.links:
                self._registering.cancel()
                # Until the response, deliveries may come, which the node would report as unhandled.
                with contextlib.suppress(NodeError, OSError):
                    await self.node.request(self.mailbox_peer_id, REQUEST_TYPE, ["leave"], timeout=LEAVE_TIMEOUT_S)
        finally:
            await super().__aexit__(*exception)
        await self._save()

    def on_start(self) -> None:
        """Start the periodic registration, and the retries of failed saves."""
        self._sending: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._receiving = asyncio.Lock()
        self._is_due = asyncio.Event()  # set to register again immediately
        self._is_due.set()
        self._saving = asyncio.Lock()
        self._registering = self.spawn(self._keep_registering())
        self.every(_REGISTER_S, self._save)

    def on_stop(self) -> None:
        """Tell the mailbox to keep what comes from now on."""
        self._registering.cancel()
        if self.mailbox_peer_id in self.node.links:
            with contextlib.suppress(NodeError, RuntimeError):  # the node's loop may be closed
                self.send_nowait(self.mailbox_peer_id, REQUEST_TYPE, ["leave"])

    def on_link(self, peer_id: str, up: bool) -> None:
        """Register again when the link to the mailbox is lost."""
        if peer_id == self.mailbox_peer_id and not up:
            self._recipients.clear()  # the mailbox may restart with another TTL
            self._is_due.set()

    # -- requests

    async def _request(self, *request: Any) -> list[Any]:
        """Send a request to the mailbox and return its results. A rejection raises the matching error."""
        if self.mailbox_peer_id == self.node.peer_id:
            raise UnknownPeer("a node cannot be a client of its own mailbox: give the mailbox a node for itself")
        try:
            response = await self.node.request(self.mailbox_peer_id, REQUEST_TYPE, request)
        except RequestFailed as error:
            raise MailboxError(f"the peer {self.mailbox_peer_id} runs no working Mailbox: {error}") from error
        match response:
            case ["ok", *results]:
                return results
            case [str(reason), str(text)] if reason in REFUSALS:
                raise REFUSALS[reason](text[:1000])
        raise MailboxError(f"the peer {self.mailbox_peer_id} does not respond as a Mailbox does")

    async def _register(self) -> None:
        await self._request("register", self.node.identity.public_key)

    async def _keep_registering(self) -> None:
        while True:
            await is_set_within(self._is_due, _REGISTER_S)
            async for attempt in Attempts(0.2, _REGISTER_S, wake=self._is_due):
                try:
                    await self._register()
                    break
                except (NodeError, OSError) as error:
                    if not attempt.failures:
                        logger.warning("Cannot register at the mailbox %s; retrying: %r", self.mailbox_peer_id, error)

    async def _look_up(self, peer_id: str) -> tuple[bytes, float]:
        """Fetch and cache a recipient's public key and the mailbox's maximum TTL."""
        match await self._request("key", peer_id):
            # A peer id is the hash of its key, so the mailbox cannot give out another.
            case [bytes(key), float(ttl)] if len(key) == PUBLIC_KEY_BYTES and peer_id_of(key) == peer_id and ttl > 0:
                self._recipients[peer_id] = key, ttl
                return key, ttl
        raise MailboxError(f"the mailbox {self.mailbox_peer_id} gave a key that is not that of {peer_id}")

    # -- deliveries

    async def _on_delivery(self, delivery: Any) -> list[str]:
        """Verify, deduplicate and handle one envelope. Return the response for the mailbox."""
        if delivery.sender != self.mailbox_peer_id:
            return ["refused", "not this node's mailbox"]
        try:
            sender, letter = open_letter(self.node.identity, self.mailbox_peer_id, delivery.payload)
            message_id = f"mailbox-{letter.session.hex()}-{letter.number}"
            message = MailMessage(sender, letter.type, cbor.decode(letter.payload), message_id)
        except ValueError as error:
            self._counts["invalid"] += 1
            self._warn("A message from the mailbox %s is refused: %s", self.mailbox_peer_id, error)
            return ["refused", str(error)]
        async with self._receiving:
            self._check_running()
            if self._guard.has_seen(sender, letter):
                self._counts["replayed"] += 1
                self._warn("The mailbox delivered %.300r again; it is dropped", message)
                return ["ok"]
            if clock.wall() > letter.expires + _CLOCK_SKEW_S:  # only warn, since the mailbox enforces the TTL
                self._warn("%.300r has expired by this node's clock: it or the sender's may be wrong", message)
            response = await self._handle(message)
            self._counts["received" if response == "ok" else "unhandled"] += 1
            if response == "ok":
                self._guard.add(sender, letter)
                self._is_saved = self._guard.path is None
                await self._save()
        return [response]

    def _check_running(self) -> None:
        if not self.running:  # the mailbox keeps the message
            raise NodeClosed("the mailbox's client has stopped")

    async def _handle(self, message: MailMessage) -> str:
        """Call the handler, and return the response for the mailbox."""
        kind = hash((message.sender, message.type))
        has_handler = self.can_deliver(message.type)
        if has_handler and self._missed.pop(kind, message.id) != message.id:
            return "later"  # the handler is new: to keep the order, the mailbox must restart at the skipped messages
        if not has_handler and len(self._missed) < _MAX_MISSED:
            self._missed.setdefault(kind, message.id)
        outcomes: asyncio.Queue[str] = asyncio.Queue()
        failure = "later" if has_handler else "skip"
        self.deliver(message, lambda _: outcomes.put_nowait("ok"), lambda _: outcomes.put_nowait(failure))
        text = "The handler of %.300r has not returned for %g s; all other mail waits for it"
        warning = asyncio.get_running_loop().call_later(_SLOW_HANDLER_S, self._warn, text, message, _SLOW_HANDLER_S)
        try:
            return await outcomes.get()
        finally:
            warning.cancel()

    async def _save(self) -> None:
        """Write what was handled. If that fails, mail still arrives: the ids are in memory, and are written later."""
        if self._is_saved:
            return
        async with self._saving:
            content = self._guard.encode()
            received = self._counts["received"]
            try:
                await asyncio.to_thread(self._guard.save, content)
                self._is_saved = received == self._counts["received"]  # more may have been handled during the write
            except OSError as error:
                self._warn("Cannot record which mail was handled; retrying: %s", error)

    def _warn(self, text: str, *arguments: object) -> None:
        if self._throttle.admit() is not None:
            logger.warning(text, *arguments)
