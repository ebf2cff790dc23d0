"""A reentrant lock that can tell whether the current thread is using it, even from a signal handler.

A signal handler interrupts the main thread at any point. If it then waits for work that needs a lock which the
interrupted code holds, it deadlocks. Each thread therefore *marks* itself before it acquires this lock, and unmarks
itself after releasing it, so that a handler can check `mine` first.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextvars import ContextVar
from types import TracebackType

_POLL_S = 0.001

thread_sleep: ContextVar[Callable[[float], None]] = ContextVar("thread_sleep")
"""A background thread sets this to the `time.sleep` that it was started with.

If gevent has replaced that function since, calling the replacement would create a second hub in this thread, which can
deadlock with the main thread's.
"""


def sleep(seconds: float) -> None:
    """Sleep between attempts to take a lock, with this thread's `thread_sleep` if it has one."""
    thread_sleep.get(time.sleep)(seconds)


class MarkedLock:
    """A lock for use with ``with``. It also excludes greenlets if it was created before gevent's monkey-patching."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._get_ident = threading.get_ident  # differs from `threading.get_ident` after a later monkey-patch
        self._marked: set[int] = set()  # the threads that hold the lock or wait for it
        self.entries: list[int | None] = []
        """One item for each nested acquisition: the thread's id for the outermost one, and None for the others."""

    def mine(self) -> bool:
        """Return whether the current thread holds the lock, or is acquiring or releasing it."""
        return threading.get_ident() in self._marked

    def __enter__(self) -> None:
        thread = threading.get_ident()
        outermost = thread not in self._marked
        try:
            self._marked.add(thread)
            if self._get_ident is threading.get_ident:
                self._lock.acquire()
            else:
                self._poll(outermost)
        except BaseException:  # Ctrl-C while it waits
            if outermost:
                self._marked.discard(thread)
            raise
        self.entries.append(thread if outermost else None)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        mark = self.entries.pop()  # the patch may have changed this thread's id meanwhile
        self._lock.release()
        if mark is not None:
            self._marked.discard(mark)

    def _poll(self, outermost: bool) -> None:
        """Acquire the lock after gevent's patch, when the real RLock no longer excludes greenlets of the same thread.

        If `entries` shows that another greenlet is inside, release the lock and try again. A gevent lock cannot replace
        it, because a thread from before the patch would deadlock with the greenlets.
        """
        while True:
            if self._lock.acquire(blocking=False):
                # An entry with this thread's old id is the caller's own, from before the patch.
                if not (outermost and self.entries and self.entries[0] != self._get_ident()):
                    return
                self._lock.release()
            sleep(_POLL_S)
