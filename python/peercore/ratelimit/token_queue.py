"""The callers that wait in `acquire`: one FIFO queue for each key.

Unlike `peercore.base.wait_queue`, it is driven by timers and shared between event loops. Only the first waiter is
timed; when its tokens are due, the queue grants all that the bucket allows and sets the timer for the next. While a key
has waiters, other checks of it are denied, so that none overtakes them.

Each loop with waiters has one timer, and whichever fires first grants for all, so no loop depends on another. A stopped
loop finds its grants when it runs again, and a closed loop's waiters are skipped. If none of the loops runs, a check of
the key grants what is due.
"""

from __future__ import annotations

import asyncio
import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any

from peercore import _core
from peercore.ratelimit.errors import RateLimitExceeded

_MAX_GRANTS_PER_TICK = 64
"""Grants before the loop runs other work: about 0.5 ms, with the waiters that they wake."""

MIN_DELAY_S = 0.001
"""The resolution of asyncio's timers: a shorter one would only spin."""

POLL_S = 1.0
"""A queue polls, because nothing notifies it of a changed configuration object, bucket or clock."""

MAX_POLLS_PER_S = 1000
"""With more queues, each polls less often: about 1 % of a core in all."""


class Waiting:
    """What the queues of one limiter share: their lock, and the number of callers that wait for tokens."""

    def __init__(self, queues: dict[Any, Any]) -> None:
        self.queues = queues  # by key; the native checks read this dict too
        self.lock = threading.RLock()
        self.count = 0

    def check_capacity(self, max_waiters: int) -> None:
        """Raise RateLimitExceeded unless one more caller may wait."""
        if self.count >= max_waiters:
            raise RateLimitExceeded(f"{self.count} callers are waiting already: retry later, or raise max_waiters")

    def reset(self) -> None:
        """In a forked child: the waiters' loops stayed in the parent, and another thread may have held the lock."""
        self.lock = threading.RLock()
        for queue in self.queues.values():
            queue.abandon()
        self.queues.clear()
        self.count = 0


class _Waiter:
    __slots__ = ("cost", "future", "has_tokens", "loop")

    def __init__(self, loop: asyncio.AbstractEventLoop, cost: int) -> None:
        self.loop = loop
        self.cost = cost
        self.has_tokens = False
        self.future: asyncio.Future[None] = loop.create_future()

    def resolve(self, error: BaseException | None = None) -> None:
        """Wake the waiter, on its own loop. A waiter that was cancelled meanwhile returns its tokens itself."""
        if self.future.done():
            return
        if error is None:
            self.future.set_result(None)
        else:
            self.future.set_exception(error)


class TokenQueue:
    """The waiters for one key of one limiter. Thread-safe: every method runs under `Waiting.lock`."""

    __slots__ = ("_advancing", "_key", "_last_loop", "_limiter", "_timers", "_waiters", "_waiting")

    def __init__(self, limiter: _core.RateLimiter, waiting: Waiting, key: Any) -> None:
        self._limiter = limiter
        self._key = key
        self._waiting = waiting
        self._waiters: OrderedDict[_Waiter, None] = OrderedDict()
        self._timers: dict[asyncio.AbstractEventLoop, asyncio.Handle] = {}
        self._last_loop = asyncio.get_running_loop()  # where a timer was last set
        self._advancing = False

    def join(self, cost: int, delay: float) -> _Waiter:
        """Adds a waiter at the end. If its loop is new here, that loop polls after `delay` seconds."""
        loop = asyncio.get_running_loop()
        waiter = _Waiter(loop, cost)
        self._waiters[waiter] = None
        self._waiting.count += 1
        if loop not in self._timers:
            # Loops may come and go for as long as the queue exists.
            for closed in [known for known in self._timers if known.is_closed()]:
                del self._timers[closed]
            self._arm(loop, delay)
        return waiter

    def serve_due(self) -> bool:
        """Grant what is due, if the loop that would do so is stopped; return whether any waiter is left."""
        # A check never blocks: the thread that holds the lock is serving the queues already.
        if not self._last_loop.is_running() and self._waiting.lock.acquire(blocking=False):
            try:
                self._advance()
            finally:
                self._waiting.lock.release()
        return bool(self._waiters)

    def reschedule(self) -> None:
        """Check for tokens now, because a change of bucket, configuration or first waiter may make them due earlier."""
        with self._waiting.lock:
            for loop in list(self._timers):
                if loop.is_running():
                    call_on(loop, self._on_time, loop)

    def abandon(self) -> None:
        """Forget the waiters, whose loops run in another process."""
        self._waiters.clear()

    def leave(self, waiter: _Waiter) -> None:
        """Remove a cancelled waiter, and return any tokens that it was granted."""
        with self._waiting.lock:
            if waiter not in self._waiters:
                if waiter.has_tokens:
                    self._give_back(waiter)
                return
            was_first = next(iter(self._waiters)) is waiter
            self._remove(waiter)
            if not self._waiters:
                self._close()
            elif was_first and next(iter(self._waiters)).cost < waiter.cost:
                self.reschedule()

    def _remove(self, waiter: _Waiter) -> None:
        del self._waiters[waiter]
        self._waiting.count -= 1

    def _first(self) -> _Waiter | None:
        """Return the first waiter whose loop is open, and drop the waiters before it."""
        while self._waiters:
            waiter = next(iter(self._waiters))
            if not waiter.loop.is_closed():
                return waiter
            self._remove(waiter)
        return None

    def _give_back(self, waiter: _Waiter) -> None:
        # The tokens taken in its name return to the bucket, for the waiter that is first now.
        waiter.has_tokens = False
        self._limiter._give_back(self._key, waiter.cost)
        queue = self._waiting.queues.get(self._key)  # a new one, if this one was closed meanwhile
        if queue is not None:
            queue.reschedule()

    def _advance(self) -> float:
        """Grant what is due; return the seconds until the next grant."""
        if self._advancing:  # taking tokens calls `serve_due`, and so may a clock of the caller's
            return 0.0
        self._advancing = True
        try:
            return self._grant()
        finally:
            self._advancing = False

    def _grant(self) -> float:
        for _ in range(_MAX_GRANTS_PER_TICK):
            waiter = self._first()
            if waiter is None:
                break
            error: BaseException | None = None
            try:
                delay = self._limiter._take(self._key, waiter.cost)
            except Exception as failure:  # the application's clock or configuration raised, so pass that on
                delay = 0.0
                error = failure
            if delay > 0.0:
                return delay
            self._remove(waiter)
            waiter.has_tokens = error is None
            if not call_on(waiter.loop, waiter.resolve, error) and waiter.has_tokens:
                waiter.has_tokens = False
                self._limiter._give_back(self._key, waiter.cost)
        if not self._waiters:
            self._close()
        return 0.0

    def _on_time(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._waiting.lock:
            delay = self._advance()
            if self._waiters:
                self._arm(loop, delay)

    def _arm(self, loop: asyncio.AbstractEventLoop, delay: float) -> None:
        """Sets the timer of `loop`, which is the running one, in place of an earlier one."""
        self._last_loop = loop
        earlier = self._timers.get(loop)
        if earlier is not None:
            earlier.cancel()
        if delay > 0.0:
            poll_s = max(POLL_S, len(self._waiting.queues) / MAX_POLLS_PER_S)
            self._timers[loop] = loop.call_later(min(max(delay, MIN_DELAY_S), poll_s), self._on_time, loop)
        else:
            self._timers[loop] = loop.call_soon(self._on_time, loop)

    def _close(self) -> None:
        # Timers on other loops cannot be cancelled from here; they will find no waiter.
        loop = asyncio._get_running_loop()
        if loop in self._timers:
            self._timers[loop].cancel()
        self._timers.clear()
        if self._waiting.queues.get(self._key) is self:
            del self._waiting.queues[self._key]


def take_or_join(
    limiter: _core.RateLimiter, waiting: Waiting, key: Any, cost: int, max_waiters: int, config_of: Callable[[Any], Any]
) -> Awaitable[None] | None:
    """Take `cost` tokens of `key` and return None, or join the key's queue and return the wait for them."""
    with waiting.lock:
        queue = waiting.queues.get(key)
        delay = 0.0
        if queue is None or not queue.serve_due():
            queue = None
            delay = limiter._take(key, cost)
            if delay <= 0.0:
                return None
        else:
            _check_cost(cost, config_of(key).burst_size)
        waiting.check_capacity(max_waiters)
        if queue is None:
            queue = waiting.queues[key] = TokenQueue(limiter, waiting, key)
        return _wait(queue, queue.join(cost, delay))


async def _wait(queue: TokenQueue, waiter: _Waiter) -> None:
    try:
        await waiter.future
    except asyncio.CancelledError, GeneratorExit:
        queue.leave(waiter)
        raise


def _check_cost(cost: int, burst_size: float) -> None:
    """Reject a cost on joining a queue, rather than when the waiter is first."""
    if not isinstance(cost, int):
        raise TypeError(f"cost must be an int, not {type(cost).__name__}")
    if cost < 1:
        raise ValueError(f"cost must be at least 1, got {cost}")
    if cost > burst_size:
        raise ValueError(f"cost {cost} is more than a full bucket holds (burst_size {burst_size})")


def call_on(loop: asyncio.AbstractEventLoop, callback: Any, argument: Any) -> bool:
    """Runs `callback(argument)` on `loop`; False when that loop is closed."""
    if loop is asyncio._get_running_loop():
        callback(argument)
        return True
    try:
        loop.call_soon_threadsafe(callback, argument)
    except RuntimeError:
        return False
    return True
