"""A thread that does work in order. Unlike an executor's, it still takes work once the main thread has ended."""

from __future__ import annotations

import queue
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

_Result = TypeVar("_Result")
_Item = tuple[Callable[[], Any], Future[Any]] | None


class SerialThread:
    """It does not hold up the process's exit, so its owner awaits whatever has to be done by then."""

    def __init__(self, name: str) -> None:
        self._queue: queue.SimpleQueue[_Item] = queue.SimpleQueue()  # looked up now, since gevent may replace it
        self._thread = threading.Thread(target=_serve, args=(self._queue,), name=name, daemon=True)
        self._thread.start()
        weakref.finalize(self, self._queue.put, None).atexit = False

    def submit(self, work: Callable[[], _Result]) -> Future[_Result]:
        """Run `work` after all earlier work."""
        self._queue.put((work, future := Future[_Result]()))
        return future

    def end(self) -> None:
        """Have the thread end after its work, without a wait."""
        self._queue.put(None)

    def shutdown(self) -> None:
        """Finish all work, and end the thread."""
        self.end()
        self._thread.join()


def _serve(items: queue.SimpleQueue[_Item]) -> None:
    while item := items.get():
        work, future = item
        try:
            if future.set_running_or_notify_cancel():
                future.set_result(work())
        except BaseException as error:
            future.set_exception(error)
        del item, work, future  # they may refer to the owner, whose end is to end this thread
