"""Virtual time, and an event loop for each simulated process. All of them take turns on one thread."""

from __future__ import annotations

import asyncio
import ctypes
import hashlib
import heapq
import itertools
import math
import random
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from peercore import _core
from peercore.base import clock, randomness

ORIGIN = 1e9
"""Where the monotonic clock starts. The core still sets a system timer, and no machine has been up for so long."""
_EPOCH = 1.8e9
_TURN_S = 20e-6
"""What one iteration of a loop takes. Without it, code that polls the clock would never see it move."""
_MAX_TURNS = 100_000
_KEPT_EVENTS = 50_000

_numbers = itertools.count()


class Stuck(Exception):
    """The run cannot go on."""


class World:
    """The clock, the schedule and the trace of one run. It takes the process over for good, so a run needs its own."""

    def __init__(self, seed: int) -> None:
        self.seed, self.now, self.is_over = seed, ORIGIN, False
        self.events: deque[str] = deque(maxlen=_KEPT_EVENTS)
        self.runnable: deque[Loop] = deque()
        self.max_turns = _MAX_TURNS  # of all loops together, without a moment in which all rest
        self._digest = hashlib.sha256()
        self._schedule: list[tuple[float, int, Callable[[], object]]] = []
        self.lag = 0.0  # of the monotonic clock of the loop whose turn it is
        clock.monotonic, clock.uptime = lambda: self.now - self.lag, lambda: self.now
        clock.wall = lambda: _EPOCH + self.now - ORIGIN + running_loop().clock_error()
        clock.wall_ns = lambda: int(clock.wall() * 1e9)
        randomness.source = self.dice("python")
        self._kept = _seed_libraries(self.dice("core"))
        asyncio.Task = _Task

    def dice(self, purpose: str) -> random.Random:
        """Return a generator of its own, so that a change to one part of a run leaves the draws of the others alone."""
        return random.Random(f"{self.seed} {purpose}")

    def at(self, when: float, action: Callable[[], object]) -> None:
        """Do something outside all processes, as the network and the disks do."""
        heapq.heappush(self._schedule, (when, next(_numbers), action))

    def enter(self, loop: Loop | None) -> None:
        """Let code find a loop, and through it that process's clocks, disk and host."""
        asyncio._set_running_loop(loop)
        self.lag = loop.lag if loop else 0.0
        if loop:
            clock.native = loop.native
        if loop and not loop.is_frozen:
            loop.native.advance_to(self.now - loop.lag)

    def trace(self, data: bytes) -> None:
        """Let the digest cover something that has happened now."""
        self._digest.update(self.now.hex().encode() + data)

    def note(self, text: str) -> None:
        """Keep an event for whoever reads a failure."""
        self.events.append(f"{self.now - ORIGIN:9.3f} {text}")

    def digest(self) -> str:
        """Return the hash of the trace."""
        return self._digest.hexdigest()

    def run(self, main: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine on a loop of its own, and all other loops with it, until it ends or the run `is_over`."""
        task, turns = Loop(self, "run").create_task(main), 0
        schedule, runnable = self._schedule, self.runnable
        while not (self.is_over or task.done()):
            if schedule and (not runnable or schedule[0][0] <= self.now):
                when, _, action = heapq.heappop(schedule)
                if when > self.now:
                    self.now, turns = when, 0
                action()
            elif not runnable:
                raise Stuck("all processes wait, and no timer is set")
            elif (turns := turns + 1) > self.max_turns:
                raise Stuck(f"the loop of {runnable[0].name} never rests")
            else:
                self.now += _TURN_S
                runnable.popleft().turn()
        if task.done():
            task.result()


class Loop(asyncio.BaseEventLoop):
    """An event loop that never waits: it tells the world when it has something to do.

    lag: the seconds for which its host was suspended, and which its monotonic clock lacks.
    """

    def __init__(self, world: World, name: str) -> None:
        self.name, self._world = name, world
        self.clock_error: Callable[[], float] = float
        self.lag, self.native = 0.0, _core.ManualClock()
        self.is_frozen = self._is_queued = False
        self._suspended_at: float | None = None
        self.driver: _core.LoopIo | None = None
        self._alarm = self._driver_due = math.inf
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        super().__init__()

    def freeze(self, *, suspends: bool = False) -> None:
        """Run nothing until `thaw`. suspends: the monotonic clock stands still too."""
        self.is_frozen, self._suspended_at = True, self._world.now if suspends else None

    def thaw(self) -> None:
        """Go on."""
        if self._suspended_at is not None:
            self.lag += self._world.now - self._suspended_at
        self.is_frozen, self._suspended_at = False, None
        self._wake()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Run plain code as if it were this loop's turn."""
        outer = asyncio._get_running_loop()
        self._world.enter(self)
        try:
            yield
        finally:
            self._world.enter(outer)
            self._wake()  # the core may have got work, which only a turn of the loop notices

    def turn(self) -> None:
        """Run one iteration, in asyncio's order: what is ready, then input, then the timers that are due."""
        ready, timers, now = self._ready, self._timers, self._world.now - self.lag
        if self.is_frozen or self._closed:
            self._is_queued = False
            return
        if self._driver_due <= now:
            ready.append(self._drain)
        while timers and timers[0][0] <= now:
            ready.append(heapq.heappop(timers)[2])
        self._world.enter(self)
        for _ in range(len(ready)):
            if not (handle := ready.popleft())._cancelled:
                handle._run()
        self._world.enter(None)
        if self.driver:
            self._driver_due = now if self.driver.has_posted_work() else self.driver.next_deadline()
        while timers and timers[0][2]._cancelled:
            heapq.heappop(timers)
        due = min(self._driver_due, timers[0][0]) if timers else self._driver_due
        if ready or due <= now:
            self._world.runnable.append(self)
            return
        self._is_queued = False
        if (due := due + self.lag) < self._alarm:
            self._alarm = due
            self._world.at(due, partial(self._ring, due))

    def _ring(self, alarm: float) -> None:
        if alarm == self._alarm:
            self._alarm = math.inf
            self._wake()

    def _wake(self) -> None:
        if not self._is_queued:
            self._is_queued = True
            self._world.runnable.append(self)

    # -- what asyncio and the core ask of a loop

    def time(self) -> float:
        return self._world.now - self.lag

    def is_running(self) -> bool:
        return not self.is_closed()

    def close(self) -> None:
        self._closed = True
        self._ready.clear()
        self._timers.clear()

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return _Task(coro, loop=self, **options)

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:
        self._ready.append(handle := asyncio.Handle(callback, args, self, context))
        self._wake()
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._timers, (when, next(_numbers), handle))
        return handle

    get_debug = bool  # False, and quicker than a method

    def run_in_executor(self, executor: Any, function: Any, *args: Any) -> Any:
        raise Stuck(f"{function} wants a thread, whose timing no seed would repeat")

    def add_reader(self, descriptor: int, drain: Any) -> None:
        """Only the core's driver has a descriptor here. `turn` asks the driver itself whether it has work."""
        self.driver, self._drain = drain.__self__, asyncio.Handle(drain, (), self)


def running_loop() -> Any:
    """Return the loop whose turn it is."""
    return asyncio.get_running_loop()


class Event(asyncio.Event):
    """An event for which several processes can wait. That of asyncio serves only one loop."""

    _get_loop = staticmethod(running_loop)


class _Numbered:
    """Tasks and futures hash by their address, so the order of a set of them would differ from run to run."""

    _hash = None

    def __hash__(self) -> int:
        if self._hash is None:
            self._hash = next(_numbers)
        return self._hash


class _Future(_Numbered, asyncio.Future):
    pass


class _Task(_Numbered, asyncio.Task):
    pass


def _seed_libraries(dice: random.Random) -> object:
    """Let OpenSSL and libsodium, from which the core draws everything, draw from `dice`. Keep the result alive."""

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint)
    def draw(into: int, size: int) -> int:
        ctypes.memmove(into, dice.randbytes(size), size)
        return 1

    address, libraries = ctypes.cast(draw, ctypes.c_void_p), ctypes.CDLL(_core.__file__)
    openssl = (ctypes.c_void_p * 6)(None, address, None, None, address, None)  # a RAND_METHOD
    sodium = (ctypes.c_void_p * 6)(None, None, None, None, address, None)  # a randombytes_implementation
    libraries.RAND_set_rand_method(openssl)
    libraries.peercore_set_sodium_random(sodium)
    return draw, openssl, sodium
