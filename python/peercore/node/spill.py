"""What a link cannot take now waits on disk, in a PersistentOfflineQueue, and follows later.

The file's payloads are JSON, which has neither bytes nor numbers as keys. So a message's payload stands there as an
object of one text, `peercore cbor`: its CBOR in base64. Older files hold the payload itself.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from peercore import cbor
from peercore.base.waiting import wait_for
from peercore.node.errors import MessageTooLarge, SendQueueFull
from peercore.outbox.sender import Undeliverable
from peercore.queue.delivery import DeliveryWorker

_AT_ONCE = 1000
"""Deliveries at a time. Each peer that is away occupies one, so there have to be many."""
_ATTEMPTS = 1_000_000
"""In effect without limit: messages are given up for their age, not for the number of attempts."""
_LOOK_AGAIN_S = 5.0
"""How often to see whether a peer is back. By itself the queue would wait for up to five minutes."""
_CBOR = "peercore cbor"
_PRIORITY, _FIRST = 5, 1
"""Of messages in the queue, and of urgent ones."""

Send = Callable[[str, str, Any], Awaitable[bool]]


class Spill:
    """Keeps a node's messages in `queue`, and sends them by `send` in the order in which they came.

    While anything of a peer waits here, what follows has to wait behind it: see `behind`.
    """

    def __init__(self, own_id: str, queue: Any, send: Send) -> None:
        self._own_id = own_id
        self._queue = queue
        self._send = send
        self._waiting: Counter[str] = Counter()
        self._last: dict[str, str] = {}  # peer -> id of the message that came last
        self._looked_for: set[str] = set()
        self._may_be_back: Callable[[str], bool] = lambda _: False
        self._worker = DeliveryWorker(
            queue,
            self._deliver,
            concurrency=_AT_ONCE,
            on_delivered=self._gone,
            on_failed=lambda message, _: self._look_for(message.recipient_id),
            on_dead=lambda message, _: self._gone(message),
        )

    async def open(self) -> None:
        """Open the queue's file, and see whose messages wait there. Raises what that raises (sqlite3.Error)."""
        await self._queue.initialize()
        self._waiting = Counter((await self._queue.get_stats()).by_recipient)

    async def start(self, may_be_back: Callable[[str], bool]) -> None:
        """Begin to send what is there, from an earlier run too. may_be_back: whether to try a peer that was away."""
        self._may_be_back = may_be_back
        for peer_id in self._waiting:
            self._look_for(peer_id)
        await self._worker.start()

    async def stop(self, timeout: float) -> None:
        """Leave the rest on disk. timeout: seconds for what is being sent."""
        with contextlib.suppress(asyncio.TimeoutError):
            await wait_for(self._worker.stop(), timeout)
        await self._worker.stop()  # its end, which the time-out has hastened
        self._waiting.clear()
        self._last.clear()
        self._looked_for.clear()

    def behind(self, peer_id: str) -> bool:
        """Whether messages to the peer wait here."""
        return self._waiting[peer_id] > 0

    async def keep(self, peer_id: str, message_type: str, payload: Any, urgent: bool = False) -> None:
        """Store a message; when this returns it is on disk. Urgent ones go before those not claimed yet.

        Raises MessageTooLarge and SendQueueFull when the queue's limits say so, TypeError or ValueError for a payload
        that cannot be encoded, and sqlite3's errors.
        """
        from peercore.queue.errors import PayloadTooLarge, QueueFull  # and sqlite3, which only this needs

        stored = {_CBOR: base64.b64encode(cbor.encode(payload)).decode()}
        message_id = str(uuid.uuid4())
        if not urgent:
            self._last[peer_id] = message_id
        self._waiting[peer_id] += 1
        try:
            await self._queue.enqueue(
                self._own_id,
                peer_id,
                message_type,
                stored,
                _FIRST if urgent else _PRIORITY,
                max_retries=_ATTEMPTS,
                message_id=message_id,
            )
        except BaseException as error:
            if not isinstance(error, asyncio.CancelledError):  # which may come when the message is on disk already
                self._waiting[peer_id] -= 1
            if isinstance(error, PayloadTooLarge | QueueFull):
                kind = MessageTooLarge if isinstance(error, PayloadTooLarge) else SendQueueFull
                raise kind(f"a message to the peer {peer_id} cannot wait on disk: {error}") from error
            raise

    async def _deliver(self, message: Any) -> bool:
        payload = message.payload
        try:
            if isinstance(payload, dict) and payload.keys() == {_CBOR}:
                payload = cbor.decode(base64.b64decode(payload[_CBOR]))
            accepted = await self._send(message.recipient_id, message.message_type, payload)
        except (TypeError, ValueError) as error:
            raise Undeliverable(f"a message of type {message.message_type!r} cannot be sent: {error}") from error
        if not accepted:  # a temporary refusal raises LinkLost
            raise Undeliverable(f"the peer refused a message of type {message.message_type!r}")
        return True

    def _look_for(self, peer_id: str) -> None:
        if peer_id not in self._looked_for:
            self._looked_for.add(peer_id)
            asyncio.get_running_loop().call_later(_LOOK_AGAIN_S, self._look, peer_id)

    def _look(self, peer_id: str) -> None:
        self._looked_for.discard(peer_id)
        if not self.behind(peer_id):
            return
        if self._may_be_back(peer_id):
            self._queue._notify(peer_id, True)
        else:
            self._look_for(peer_id)

    def _gone(self, message: Any) -> None:
        peer_id = message.recipient_id
        self._waiting[peer_id] -= 1
        # Of those that became too old nobody is told; but what came before the last one is gone when that is.
        if self._waiting[peer_id] <= 0 or self._last.get(peer_id) == message.message_id:
            del self._waiting[peer_id]
            self._last.pop(peer_id, None)
