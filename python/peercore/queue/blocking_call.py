"""Blocking calls of the queue's engine, for threads without a running event loop."""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from typing import Any

from peercore import _core


class _NoLoop:
    """The part of an event loop that `LoopIo` needs when no task awaits its futures."""

    def call_soon(self, callback: Callable[[], object]) -> None:
        callback()


class BlockingCall:
    """Starts an operation of the engine. Not thread-safe."""

    def __init__(self, engine: _core.QueueEngine, operation: str, *args: Any) -> None:
        loop: Any = _NoLoop()
        self._loop, self._io = loop, _core.LoopIo(loop)  # LoopIo holds only a weak reference to its loop
        self._future, self._ticket = getattr(engine, operation)(self._io, *args)

    def result(self, timeout: float) -> Any:
        """Return the result or raise its error. Raises TimeoutError after `timeout` seconds, and may be retried."""
        poller = select.poll()
        poller.register(self._io.fileno(), select.POLLIN)
        deadline = time.monotonic() + timeout
        while not self._future.done():
            left = deadline - time.monotonic()
            if left <= 0:
                raise TimeoutError(f"no response within {timeout:g} s")
            if poller.poll(1000 * left):
                self._io.drain()
        return self._future.result()

    def cancel(self) -> None:
        """Discard the result, and cancel the operation unless it has started."""
        _core.withdraw_queue_call(self._io, self._ticket)
