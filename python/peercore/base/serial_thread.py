"""A worker thread that runs functions in the order in which they were submitted.

A ThreadPoolExecutor rejects work once the main thread has ended, when a component may still have to write to disk. This
thread keeps accepting work. It ends on request, or when its `SerialThread` is garbage collected.
"""

from __future__ import annotations

import queue
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

_Item = Callable[[], None] | None


class SerialThread:
    """A daemon thread with a work queue. It does not delay exit, so its owner must wait for work that has to finish."""

    def __init__(self, name: str) -> None:
        self._queue: queue.SimpleQueue[_Item] = queue.SimpleQueue()  # looked up now, since gevent may replace it
        self._thread = threading.Thread(target=_serve, args=(self._queue,), name=name, daemon=True)
        self._thread.start()
        # None tells the thread to end.
        weakref.finalize(self, self._queue.put, None).atexit = False

    def submit[Result](self, work: Callable[[], Result]) -> Future[Result]:
        """Run `work` after all earlier work."""
        future: Future[Result] = Future()
        self._queue.put(partial(_fulfil, future, work))
        return future

    def post(self, work: Callable[[], None]) -> None:
        """As `submit`, but without the cost of a future, for work that reports its outcome by itself."""
        self._queue.put(work)

    def end(self) -> None:
        """Have the thread end after its work, without a wait."""
        self._queue.put(None)

    def shutdown(self) -> None:
        """Finish all work, and end the thread."""
        self.end()
        self._thread.join()


def _serve(items: queue.SimpleQueue[_Item]) -> None:
    while work := items.get():
        with suppress(BaseException):  # later work must not wait for ever
            work()
        del work  # it may refer to the owner, which must be collectable while this thread waits


def _fulfil(future: Future[Any], work: Callable[[], Any]) -> None:
    try:
        if future.set_running_or_notify_cancel():
            future.set_result(work())
    except BaseException as error:
        future.set_exception(error)
        del future, work  # break the reference cycle through the error's traceback
