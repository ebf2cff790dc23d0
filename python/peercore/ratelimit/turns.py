"""Waiting in turn for tokens: one line per key, first come first served.

A line holds its waiters in order of arrival. Only the first one's wait is timed; when its tokens are due the line hands
out as many turns as there are tokens and sets the timer for the next. A cancelled waiter leaves its line in O(1), and
if it already had its turn, the turn goes on to the next. While a line stands, other checks of its key are refused, so
that nobody overtakes.

Waiters may sit on several event loops. Each of these loops has one timer for the line, and whichever comes first hands
out the turns of all, so that none depends on another: a loop that has stopped finds its turns when it runs again, and a
closed loop's waiters are passed over. Where none of the loops runs, a check of the key hands out what is due.
"""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from peercore.ratelimit.errors import RateLimitExceeded

if TYPE_CHECKING:
    from peercore.ratelimit.limiter import TokenBucketRateLimiter

_TURNS_PER_TICK = 64
"""Turns handed out before the loop runs other work: about 0.5 ms of it with the waiters they wake."""

_LEAST_DELAY_S = 0.001
"""Finest timer asyncio keeps: a shorter one would only spin."""

_LONGEST_DELAY_S = 1.0
"""After this a line looks again, because nobody tells it of a changed configuration object, bucket or clock."""

_LOOKS_PER_S = 1000
"""Where more lines stand they look again less often: about 1 % of a core, however many they are."""


class _Waiter:
    __slots__ = ("cost", "future", "has_tokens", "loop")

    def __init__(self, loop: asyncio.AbstractEventLoop, cost: int) -> None:
        self.loop = loop
        self.cost = cost
        self.has_tokens = False
        self.future: asyncio.Future[None] = loop.create_future()

    def resolve(self, error: BaseException | None = None) -> None:
        """On the waiter's own loop. A waiter cancelled meanwhile passes its turn on itself."""
        if self.future.done():
            return
        if error is None:
            self.future.set_result(None)
        else:
            self.future.set_exception(error)


class Line:
    """The waiters for one key of one limiter. Thread-safe: every method runs under the limiter's lock of lines."""

    __slots__ = ("_advancing", "_key", "_last_loop", "_limiter", "_lock", "_timers", "_waiters")

    def __init__(self, limiter: TokenBucketRateLimiter, key: Any, lock: threading.RLock) -> None:
        self._limiter = limiter
        self._key = key
        self._lock = lock
        self._waiters: OrderedDict[_Waiter, None] = OrderedDict()
        self._timers: dict[asyncio.AbstractEventLoop, asyncio.Handle] = {}
        self._last_loop = asyncio.get_running_loop()  # where a timer was last set
        self._advancing = False

    def join(self, cost: int, delay: float) -> _Waiter:
        """Adds a waiter at the end. If its loop is new here, that loop looks at the line after `delay` seconds."""
        loop = asyncio.get_running_loop()
        waiter = _Waiter(loop, cost)
        self._waiters[waiter] = None
        self._limiter._waiting += 1
        if loop not in self._timers:
            # Loops may come and go for as long as the line stands.
            for closed in [known for known in self._timers if known.is_closed()]:
                del self._timers[closed]
            self._arm(loop, delay)
        return waiter

    def serve_due(self) -> bool:
        """Hand out the turns that are due, if the loop that would do it rests; return whether anybody still waits."""
        # A check never waits: whoever has the lock is at the lines already.
        if not self._last_loop.is_running() and self._lock.acquire(blocking=False):
            try:
                self._advance()
            finally:
                self._lock.release()
        return bool(self._waiters)

    def retime(self) -> None:
        """Tokens may be due earlier than the timers wait for: bucket, configuration or first waiter were replaced."""
        with self._lock:
            for loop in list(self._timers):
                if loop.is_running():
                    _call(loop, self._on_time, loop)

    def abandon(self, lock: threading.RLock) -> None:
        """Forget the waiters, whose loops run in another process, and the lock, which one of its threads may hold."""
        self._lock = lock
        self._waiters.clear()

    def leave(self, waiter: _Waiter) -> None:
        """A waiter was cancelled before or after its turn came."""
        with self._lock:
            if waiter not in self._waiters:
                if waiter.has_tokens:
                    self._give_back(waiter)
                return
            was_first = next(iter(self._waiters)) is waiter
            self._remove(waiter)
            if not self._waiters:
                self._close()
            elif was_first and next(iter(self._waiters)).cost < waiter.cost:
                self.retime()

    def _remove(self, waiter: _Waiter) -> None:
        del self._waiters[waiter]
        self._limiter._waiting -= 1

    def _first(self) -> _Waiter | None:
        """The first whose loop is open; those before it can no longer be reached and are dropped."""
        while self._waiters:
            waiter = next(iter(self._waiters))
            if not waiter.loop.is_closed():
                return waiter
            self._remove(waiter)
        return None

    def _give_back(self, waiter: _Waiter) -> None:
        # The tokens taken in its name return to the bucket, and whoever is first now may have them.
        waiter.has_tokens = False
        self._limiter._give_back(self._key, waiter.cost)
        line = self._limiter._lines.get(self._key)  # another one than this, if this one ended meanwhile
        if line is not None:
            line.retime()

    def _advance(self) -> float:
        """Hands out the turns that are due; returns in how many seconds the next one is."""
        if self._advancing:  # taking tokens calls `serve_due`, and so may a clock of the caller's
            return 0.0
        self._advancing = True
        try:
            return self._hand_out()
        finally:
            self._advancing = False

    def _hand_out(self) -> float:
        for _ in range(_TURNS_PER_TICK):
            waiter = self._first()
            if waiter is None:
                break
            error: BaseException | None = None
            try:
                delay = self._limiter._take(self._key, waiter.cost)
            except Exception as failure:  # a clock or configuration of the caller's that raises: the waiter hears of it
                delay, error = 0.0, failure
            if delay > 0.0:
                return delay
            self._remove(waiter)
            waiter.has_tokens = error is None
            if not _call(waiter.loop, waiter.resolve, error) and waiter.has_tokens:
                waiter.has_tokens = False
                self._limiter._give_back(self._key, waiter.cost)
        if not self._waiters:
            self._close()
        return 0.0

    def _on_time(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._lock:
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
            longest = max(_LONGEST_DELAY_S, len(self._limiter._lines) / _LOOKS_PER_S)
            self._timers[loop] = loop.call_later(min(max(delay, _LEAST_DELAY_S), longest), self._on_time, loop)
        else:
            self._timers[loop] = loop.call_soon(self._on_time, loop)

    def _close(self) -> None:
        # Timers on other loops cannot be cancelled from here; they find nobody.
        loop = _running_loop()
        if loop in self._timers:
            self._timers[loop].cancel()
        self._timers.clear()
        if self._limiter._lines.get(self._key) is self:
            del self._limiter._lines[self._key]


async def wait_in_line(limiter: TokenBucketRateLimiter, key: Any, cost: int) -> None:
    """Returns once `cost` tokens of `key` have been taken, in turn. See `TokenBucketRateLimiter.acquire`."""
    with limiter._line_lock:
        line = limiter._lines.get(key)
        delay = 0.0
        if line is None or not line.serve_due():
            line = None
            delay = limiter._take(key, cost)
            if delay <= 0.0:
                return
        else:
            _check_cost(cost, limiter.get_config(key).burst_size)
        if limiter._waiting >= limiter.max_waiters:
            raise RateLimitExceeded(f"{limiter._waiting} callers are waiting already (max_waiters)")
        if line is None:
            line = limiter._lines[key] = Line(limiter, key, limiter._line_lock)
        waiter = line.join(cost, delay)
    try:
        await waiter.future
    except (asyncio.CancelledError, GeneratorExit):
        line.leave(waiter)
        raise


def _check_cost(cost: int, burst_size: float) -> None:
    """What the native half asks of a cost when it is used, asked on joining a line."""
    if not isinstance(cost, int):
        raise TypeError(f"cost must be an int, not {type(cost).__name__}")
    if cost < 1:
        raise ValueError(f"cost must be at least 1, got {cost}")
    if cost > burst_size:
        raise ValueError(f"cost {cost} is more than a full bucket holds (burst_size {burst_size})")


limiters: weakref.WeakValueDictionary[int, TokenBucketRateLimiter] = weakref.WeakValueDictionary()
"""All there are, by `id`: subclasses need not be hashable. At a fork another thread may have the lock of any."""


def _forget_lines_after_fork() -> None:
    """The waiters' loops stayed in the parent: in the child nobody waits."""
    for limiter in list(limiters.values()):
        lock = limiter._line_lock = threading.RLock()
        for line in limiter._lines.values():
            line.abandon(lock)
        limiter._lines.clear()
        limiter._waiting = 0


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_lines_after_fork)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _call(loop: asyncio.AbstractEventLoop, callback: Any, argument: Any) -> bool:
    """Runs `callback(argument)` on `loop`; False when that loop is closed."""
    if loop is _running_loop():
        callback(argument)
        return True
    try:
        loop.call_soon_threadsafe(callback, argument)
    except RuntimeError:
        return False
    return True
