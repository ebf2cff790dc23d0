"""Implements `queue_policy="spill"`: stores the messages that cannot be sent now, and sends them later.

`Node.send` calls `Spill.store` when a peer is offline or its send queue is full. The messages go into a
`PersistentOfflineQueue`, from which a `DeliveryWorker` retries them. A message that expires becomes a dead letter.

That queue stores JSON, which has neither bytes nor numeric keys, so a payload is stored as `{"peercore cbor": its CBOR
in base64}`. If it must not be compressed, `"compress": false` is added. Older files hold the payload itself.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any
lazy import sqlite3

from peercore import _core, cbor
from peercore.base import randomness
from peercore.node.arguments import DEFAULT_OPTIONS, SendOptions
from peercore.node.errors import MessageTooLarge, SendQueueFull
from peercore.outbox.sender import Undeliverable
lazy from peercore.queue.delivery import DeliveryWorker
lazy from peercore.queue.errors import PayloadTooLarge, QueueFull, is_write_failure
lazy from peercore.queue.internals import QueueInternals

_CONCURRENCY = 1000  # each absent peer occupies one send
_MAX_ATTEMPTS = 1_000_000  # in effect no limit: a message ends by expiry or by a final refusal
_PROBE_INTERVAL_S = 5.0  # between checks whether a peer is back; the queue's back-off grows to five minutes
_CLEANUP_S = 3600.0  # without a cleanup, delivered messages and dead letters would fill the disk
_CBOR = "peercore cbor"
_COMPRESS = "compress"
_STORED_PRIORITIES = (1, 3, 5, 7, 9)  # the queue's priority for each of the node's, from critical to background

Send = Callable[[str, str, Any, SendOptions], Awaitable[bool]]


class Spill:
    """Keeps a node's messages in `queue`, and sends them by `send` in the order in which they came.

    While a peer has stored messages, new ones must be stored too, or they would overtake: see `has_backlog`.
    """

    def __init__(self, own_id: str, queue: Any, send: Send) -> None:
        self._own_id = own_id
        self._queue = queue
        self._internals = QueueInternals(queue)
        self._send = send
        self._backlog: Counter[str] = Counter()  # the number of stored messages, by peer id
        self._last: dict[str, tuple[int, str]] = {}  # peer -> priority and id of the message that will go last
        self._probing: set[str] = set()
        self._disk_was_full = False
        self._may_be_back: Callable[[str], bool] = lambda _: False
        self._worker = DeliveryWorker(
            queue,
            self._deliver,
            concurrency=_CONCURRENCY,
            cleanup_interval=_CLEANUP_S,
            on_delivered=self._on_delivered,
            on_failed=lambda message, _: self._probe_later(message.recipient_id),
            on_dead=self._on_dead,
        )

    async def open(self) -> None:
        """Open the queue's file and count its messages. Raises sqlite3.Error."""
        await self._queue.initialize()
        self._backlog = Counter((await self._queue.get_stats()).by_recipient)

    async def start(self, may_be_back: Callable[[str], bool]) -> None:
        """Start sending, including what an earlier run has left.

        `may_be_back(peer_id)` returns whether an offline peer is worth retrying before its backoff has ended.
        """
        self._may_be_back = may_be_back
        self._deleting = asyncio.Lock()  # on a full disk the journal has room for only a few rows
        for peer_id in self._backlog:
            self._probe_later(peer_id)
        await self._worker.start()

    async def stop(self, timeout: float) -> None:
        """Give the sends in progress `timeout` seconds to finish, and leave the other messages on disk."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._worker.stop(), timeout)
        await self._worker.stop()  # a timeout has aborted it: wait for the end
        self._backlog.clear()
        self._last.clear()
        self._probing.clear()

    def has_backlog(self, peer_id: str) -> bool:
        """Whether messages to the peer wait here."""
        return self._backlog[peer_id] > 0

    async def store(
        self, peer_id: str, message_type: str, payload: Any, options: SendOptions = DEFAULT_OPTIONS
    ) -> None:
        """Store a message; when this returns it is on disk. It goes before unclaimed ones of a lower priority.

        Raises MessageTooLarge and SendQueueFull when the queue's limits say so, TypeError or ValueError for a payload
        that cannot be encoded, and sqlite3's errors.
        """
        stored: dict[str, object] = {_CBOR: base64.b64encode(cbor.encode(payload)).decode()}
        if not options.compress:
            stored[_COMPRESS] = False
        message_id = randomness.uuid4()
        previous = self._last.get(peer_id, (DEFAULT_OPTIONS.priority, ""))
        if options.priority >= previous[0]:
            self._last[peer_id] = (options.priority, message_id)
        self._backlog[peer_id] += 1  # count it before the await, so that concurrent sends cannot overtake it
        try:
            await self._queue.enqueue(
                self._own_id,
                peer_id,
                message_type,
                stored,
                _STORED_PRIORITIES[options.priority],
                max_retries=_MAX_ATTEMPTS,
                message_id=message_id,
            )
        except BaseException as error:
            if not isinstance(error, asyncio.CancelledError):  # a cancelled call may have stored the message
                self._backlog[peer_id] -= 1
                if message_id in self._last.get(peer_id, ()):
                    self._last[peer_id] = previous
            if isinstance(error, PayloadTooLarge | QueueFull):
                kind = MessageTooLarge if isinstance(error, PayloadTooLarge) else SendQueueFull
                raise kind(f"a message to the peer {peer_id} cannot be stored: {error}") from error
            if is_write_failure(error):
                await self._purge_delivered()
            raise

    async def _deliver(self, message: Any) -> bool:
        """Send one stored message for the worker. `Undeliverable` gives it up, and other errors cause a retry."""
        payload = message.payload
        compress = True
        # Map the stored priority back to the node's.
        priority = sum(each < message.priority for each in _STORED_PRIORITIES[:-1])
        try:
            if isinstance(payload, dict) and payload.keys() - {_COMPRESS} == {_CBOR}:
                compress = _COMPRESS not in payload
                payload = cbor.decode(base64.b64decode(payload[_CBOR]))
            accepted = await self._send(
                message.recipient_id, message.message_type, payload, SendOptions(priority, compress)
            )
        except (TypeError, ValueError) as error:
            raise Undeliverable(f"a message of type {message.message_type!r} cannot be sent: {error}") from error
        if not accepted:  # a temporary refusal raises LinkLost
            raise Undeliverable(f"the peer refused a message of type {message.message_type!r}")
        return True

    async def _purge_delivered(self) -> None:
        """Delete the delivered messages, which are otherwise kept for a week."""
        self._disk_was_full = True
        with contextlib.suppress(sqlite3.Error):  # the next refusal tries again
            await self._queue.purge(status="delivered")

    async def _on_delivered(self, message: Any) -> None:
        self._remove_from_backlog(message)
        if not self._disk_was_full and self._internals.is_deferring_writes(self._worker):
            await self._purge_delivered()
        if self._disk_was_full:  # marking a row as delivered needs room, and deleting it makes some
            async with self._deleting:
                with contextlib.suppress(sqlite3.Error):  # the worker marks it when there is room
                    await self._internals.delete(message.message_id)

    def _on_dead(self, message: Any, error: str) -> None:
        # A message can expire before a newer one of a higher priority has gone.
        self._remove_from_backlog(message, is_in_order=error != _core.MESSAGE_EXPIRED)

    def _probe_later(self, peer_id: str) -> None:
        if peer_id not in self._probing:
            self._probing.add(peer_id)
            asyncio.get_running_loop().call_later(_PROBE_INTERVAL_S, self._probe, peer_id)

    def _probe(self, peer_id: str) -> None:
        """Wake the worker if the peer seems to be back, or else check again later."""
        self._probing.discard(peer_id)
        if not self.has_backlog(peer_id):
            return
        if self._may_be_back(peer_id):
            self._internals.end_backoff(peer_id)
        else:
            self._probe_later(peer_id)

    def _remove_from_backlog(self, message: Any, *, is_in_order: bool = True) -> None:
        peer_id = message.recipient_id
        self._backlog[peer_id] -= 1
        # Messages that someone has deleted are not reported. But once the last message has gone, so have all before it.
        is_last = is_in_order and message.message_id in self._last.get(peer_id, ())
        if self._backlog[peer_id] <= 0 or is_last:
            del self._backlog[peer_id]
            self._last.pop(peer_id, None)
