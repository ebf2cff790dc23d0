"""A lock that knows whether this thread has it, also in a signal handler that has interrupted it."""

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
    """A reentrant lock, which keeps greenlets apart even if it was made before gevent's patch. Used with ``with``.

    A signal handler runs in the middle of the main thread: what it waits for there must not need a lock that the
    interrupted call holds. `mine` tells; it is true from before the lock is taken until after it is given back.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._get_ident = threading.get_ident
        self._marked: set[int] = set()  # threads inside
        self.entries: list[int | None] = []
        """One for each time that the holder has taken the lock: the mark that this entry has set, if any."""

    def mine(self) -> bool:
        """Whether this thread is inside."""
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
        """Take the lock after gevent's patch, since when it would let in all greenlets of a thread at once.

        A lock of gevent's cannot replace it: a thread from before the patch would deadlock with the greenlets.
        """
        while True:
            if self._lock.acquire(blocking=False):
                # An entry with this thread's old id is the caller's own, from before the patch.
                if not (outermost and self.entries and self.entries[0] != self._get_ident()):
                    return
                self._lock.release()
            sleep(_POLL_S)
