"""A lock that knows whether this thread has it, also in a signal handler that has interrupted it."""

from __future__ import annotations

import threading
from types import TracebackType


class MarkedLock:
    """A reentrant lock, which keeps greenlets apart even if it was made before gevent's patch. Used with ``with``.

    A signal handler runs in the middle of the main thread: what it waits for there must not need a lock that the
    interrupted call holds. `mine` tells; it is true from before the lock is taken until after it is given back.
    """

    def __init__(self) -> None:
        self._lock, self._get_ident = threading.RLock(), threading.get_ident
        self._marked: set[int] = set()  # threads inside
        self.entries: list[bool] = []
        """One for each time that the holder has taken the lock: whether that entry has set the mark."""

    def mine(self) -> bool:
        """Whether this thread is inside."""
        return threading.get_ident() in self._marked

    def __enter__(self) -> None:
        if self._get_ident is not threading.get_ident and not self._marked:
            # gevent has patched `threading` since. The old lock would let in all greenlets of a thread at once.
            self._lock, self._get_ident = threading.RLock(), threading.get_ident
        thread = threading.get_ident()
        outermost = thread not in self._marked
        try:
            self._marked.add(thread)
            self._lock.acquire()
        except BaseException:  # Ctrl-C while it waits
            if outermost:
                self._marked.discard(thread)
            raise
        self.entries.append(outermost)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        outermost = self.entries.pop()
        self._lock.release()
        if outermost:
            self._marked.discard(threading.get_ident())
