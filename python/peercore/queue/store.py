"""The offline queue, in a file or on a server, as the store of an outbox."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

from peercore.outbox.store import Claim, Message, SendResult, Verdict, Watcher
from peercore.queue import codec

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue


class QueueStore:
    """Implements `peercore.outbox.store.Store` on the queue's engine."""

    def __init__(self, queue: PersistentOfflineQueue) -> None:
        self._queue = queue
        self._write = queue._write

    def now(self) -> float:
        return self._queue._time()

    def watch(self, watcher: Watcher) -> None:
        self._queue._watch(watcher)

    def unwatch(self, watcher: Watcher) -> None:
        self._queue._unwatch(watcher)

    async def claim(
        self,
        owner: str,
        *,
        lease_s: float,
        recipients: int,
        per_recipient: int,
        after: str,
        named: dict[str, bool],
        in_order: bool,
    ) -> Claim:
        request = (owner, lease_s, recipients, per_recipient, after, named, in_order)
        claim = Claim(*await self._write("claim", self._queue._factory, *request, self._queue._now()))
        if claim.corrupt:
            self._queue._log_unreadable()
        return claim

    async def renew(self, owner: str, messages: list[Message], lease_s: float, alone: bool = False) -> Any:
        return await self._write("renew", owner, _ids(messages), lease_s, self._queue._now(), alone)

    async def release(self, owner: str, messages: list[Message]) -> Any:
        return await self._write("release", owner, _ids(messages))

    async def record(self, owner: str, message: Message, result: SendResult) -> Verdict:
        message_id, now = message.message_id, self._queue._now()
        if result.error is None:
            await self._write("mark_delivered", message_id, now)
            return "delivered"
        verdict: Verdict = await self._write(
            "mark_failed", message_id, codec.reason(result.error), owner, now, random.random(), True, result.final
        )
        return verdict

    async def cleanup(self) -> int:
        return await self._queue.cleanup_expired()


def _ids(messages: list[Message]) -> list[str]:
    return [message.message_id for message in messages]
