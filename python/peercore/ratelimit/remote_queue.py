"""Serves the callers of `acquire` in FIFO order when the buckets are on Redis.

Unlike in `token_queue`, no timer can grant tokens on a waiter's behalf. So each caller asks the server itself when it
is first in its key's queue, and wakes the next when it leaves. Waiters on a loop that does not run are passed over.

That alone would serve one caller for each round trip. So a waiter also asks early if it is *covered*, which means that
the tokens in the last reply suffice for it and for everyone ahead. Another process may have taken those tokens since.
To keep the order even then, a waiter returns only once it is first, and gives its tokens back if another is denied.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.ratelimit.token_queue import MAX_POLLS_PER_S, MIN_DELAY_S, POLL_S, Waiting, call_on

if TYPE_CHECKING:
    from peercore.ratelimit.redis_store import RedisStore, Reply


class _Waiter:
    def __init__(self, cost: float) -> None:
        self.cost = cost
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
        self._uncovered: OrderedDict[_Waiter, None] = OrderedDict()  # always the end of `waiters`
        self._covered_cost = 0.0  # of the other waiters
        self._remaining = 0.0  # the tokens in the last reply

    def join(self, waiter: _Waiter) -> None:
        """Add a waiter at the end."""
        with self._waiting.lock:
            self.waiters[waiter] = None
            self._uncovered[waiter] = None
            self._cover()

    def covers(self, waiter: _Waiter) -> bool:
        """Return whether a waiter may ask the server before it is first."""
        with self._waiting.lock:
            return waiter not in self._uncovered

    def poll_interval(self) -> float:
        """Return the seconds after which a waiter checks for changes that nothing notifies it of."""
        return max(POLL_S, self._waiting.count / MAX_POLLS_PER_S)

    def on_reply(self, asker: _Waiter, reply: Reply) -> None:
        """Record the tokens that are left. After a denial or in an outage, cover nobody until the next grant."""
        with self._waiting.lock:
            if reply.granted:
                self._remaining = reply.remaining
                return
            self._remaining = 0.0
            self._covered_cost = 0.0
            for waiter in reversed(list(takewhile(self.covers, self.waiters))):
                self._uncovered[waiter] = None
                self._uncovered.move_to_end(waiter, last=False)
                if waiter is not asker:
                    waiter.wake()  # so that it gives back any tokens that it holds

    def _cover(self) -> None:
        """Cover and wake as many further waiters as the last reply allows."""
        while self._uncovered:
            waiter = next(iter(self._uncovered))
            if self._covered_cost + waiter.cost > self._remaining:
                return
            del self._uncovered[waiter]
            self._covered_cost += waiter.cost
            waiter.wake()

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
                if self.covers(gone):
                    self._covered_cost -= gone.cost
                else:
                    del self._uncovered[gone]
                del self.waiters[gone]
                self._waiting.count -= gone.counted
                gone = next(iter(self.waiters), None)
            if not self.waiters:
                del self._waiting.queues[self._key]
            elif had_turn:
                self.reschedule()
            self._cover()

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
        self._uncovered.clear()


async def wait_for_remote_tokens(
    limiter: _core.RateLimiter, waiting: Waiting, key: Any, cost: int, max_waiters: int, store: RedisStore
) -> None:
    """Return once `cost` tokens of `key` have been taken, in FIFO order. See `TokenBucketRateLimiter.acquire`."""
    # This refuses a bad cost now, rather than when the waiter is first.
    _, (*_, tokens) = limiter._remote_request(key, None, cost, True)
    waiter = _Waiter(tokens)
    with waiting.lock:
        queue = waiting.queues.setdefault(key, RemoteQueue(waiting, key))
        queue.join(waiter)
    try:
        while True:
            waiter.woken.clear()
            delay = queue.poll_interval()
            has_turn = False
            if queue.covers(waiter) or queue.first() is waiter:
                reply = await store.ask(limiter, key, cost)
                queue.on_reply(waiter, reply)
                try:
                    has_turn = await _await_turn(queue, waiter)
                except asyncio.CancelledError:
                    store.give_back(limiter, key, reply)
                    raise
                if not has_turn:
                    store.give_back(limiter, key, reply)
                elif (due := store.accept(limiter, key, cost, reply)) <= 0.0:
                    return
                else:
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


async def _await_turn(queue: RemoteQueue, waiter: _Waiter) -> bool:
    """Wait for those ahead of a waiter that has its reply. Return False if it is neither first nor covered."""
    while queue.first() is not waiter:
        if not queue.covers(waiter):
            return False
        await waiter.sleep(queue.poll_interval())
        waiter.woken.clear()
    return True
