"""Serves the callers of `acquire` in FIFO order when the buckets are on Redis.

Unlike in `token_queue`, no timer can grant tokens on a waiter's behalf. So each caller asks the server itself when it
is first in its key's queue, and wakes the next when it leaves. Waiters on a loop that does not run are passed over.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.ratelimit.token_queue import MAX_POLLS_PER_S, MIN_DELAY_S, POLL_S, Waiting, call_on

if TYPE_CHECKING:
    from peercore.ratelimit.redis_store import RedisStore


class _Waiter:
    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.woken = asyncio.Event()
        self.counted = False  # whether `Waiting.count` includes this waiter

    def wake(self) -> None:
        call_on(self.loop, asyncio.Event.set, self.woken)

    async def sleep(self, seconds: float) -> None:
        timer = self.loop.call_later(seconds, self.woken.set)
        try:
            await self.woken.wait()
        finally:
            timer.cancel()


class RemoteQueue:
    """The callers of `acquire` for one key, guarded by `Waiting.lock`. The limiter uses it like a `TokenQueue`."""

    def __init__(self, waiting: Waiting, key: Any) -> None:
        self._waiting = waiting
        self._key = key
        self.waiters: OrderedDict[_Waiter, None] = OrderedDict()
        self.starved = False
        """Whether the bucket has run short. Until then, callers wait only for Redis, and block no other checks."""

    def first(self) -> _Waiter | None:
        """Return the waiter whose turn it is."""
        with self._waiting.lock:
            return next((waiter for waiter in self.waiters if waiter.loop.is_running()), None)

    def remove(self, waiter: _Waiter) -> None:
        """Take a waiter out, and those at the front whose loops were closed under them; wake the next."""
        with self._waiting.lock:
            if waiter not in self.waiters:
                return
            had_turn = self.first() is waiter
            gone: _Waiter | None = waiter
            while gone is waiter or (gone is not None and gone.loop.is_closed()):
                del self.waiters[gone]
                self._waiting.count -= gone.counted
                gone = next(iter(self.waiters), None)
            if not self.waiters:
                del self._waiting.queues[self._key]
            elif had_turn:
                self.reschedule()

    def serve_due(self) -> bool:
        """Return whether callers wait for tokens."""
        return self.starved and self.first() is not None

    def reschedule(self) -> None:
        """Have the first waiter ask the server again."""
        if (waiter := self.first()) is not None:
            waiter.wake()

    def abandon(self) -> None:
        """Forget the waiters, whose loops run in another process."""
        self.waiters.clear()


async def wait_for_remote_tokens(
    limiter: _core.RateLimiter, waiting: Waiting, key: Any, cost: int, max_waiters: int, store: RedisStore
) -> None:
    """Return once `cost` tokens of `key` have been taken, in FIFO order. See `TokenBucketRateLimiter.acquire`."""
    limiter._remote_request(key, None, cost, True)  # refuses a bad cost now, rather than when the waiter is first
    waiter = _Waiter()
    with waiting.lock:
        queue = waiting.queues.setdefault(key, RemoteQueue(waiting, key))
        queue.waiters[waiter] = None
    try:
        while True:
            waiter.woken.clear()
            delay = max(POLL_S, waiting.count / MAX_POLLS_PER_S)
            has_turn = queue.first() is waiter
            if has_turn:
                due = await store.take(limiter, key, cost)
                if due <= 0.0:
                    return
                delay = min(max(due, MIN_DELAY_S), delay)
            with waiting.lock:
                if has_turn and not queue.starved:
                    queue.starved = True
                    for other in [each for each in queue.waiters if each is not waiter]:
                        other.wake()  # so that it counts itself against max_waiters
                if queue.starved and not waiter.counted:
                    waiting.check_capacity(max_waiters)
                    waiting.count += 1
                    waiter.counted = True
            await waiter.sleep(delay)
    finally:
        queue.remove(waiter)
