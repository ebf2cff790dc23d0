"""Answers of the queue's engine for threads that have no event loop running: they wait."""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from typing import Any

from peercore import _core


class _NoLoop:
    """What a driver needs of an event loop, where no task awaits its futures."""

    def call_soon(self, callback: Callable[[], object]) -> None:
        callback()


class Question:
    """The engine's `operation`, under way from now on. For one thread at a time."""

    def __init__(self, engine: _core.QueueEngine, operation: str, *args: Any) -> None:
        loop: Any = _NoLoop()
        self._loop, self._io = loop, _core.LoopIo(loop)  # the driver refers to its loop only weakly
        self._answer, self._ticket = getattr(engine, operation)(self._io, *args)

    def answer(self, timeout: float) -> Any:
        """Return the answer, or raise its error. TimeoutError after `timeout` seconds; it may be asked for again."""
        arrivals = select.poll()
        arrivals.register(self._io.fileno(), select.POLLIN)
        end = time.monotonic() + timeout
        while not self._answer.done():
            left = end - time.monotonic()
            if left <= 0:
                raise TimeoutError(f"no answer within {timeout:g} s")
            if arrivals.poll(1000 * left):
                self._io.drain()
        return self._answer.result()

    def withdraw(self) -> None:
        """Do without an answer. What has not begun never will."""
        _core.withdraw_queue_call(self._io, self._ticket)
