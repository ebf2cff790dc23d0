"""Notices that the reader of stdout has gone, as behind ``| head``, without writing anything."""

from __future__ import annotations

import os
import select
import sys
import threading
from contextlib import suppress
from typing import Any, Protocol

from peercore.base import clock
from peercore.base.platform import POSIX

_RETRY_S = 10.0


class ReaderWatch(Protocol):
    """Fires when the reader of stdout has gone, and never if stdout is a file."""

    def poll(self, timeout_s: float, /) -> object:
        """Wait until it fires, and return something true if it has."""

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when it fires, for an event loop."""

    def __enter__(self) -> ReaderWatch: ...

    def __exit__(self, kind: Any, error: Any, traceback: Any, /) -> None: ...


def reader_watch() -> ReaderWatch:
    """Return a new watch on the present stdout."""
    if POSIX or sys.platform != "linux":
        return _PollWatch()
    else:
        watch = select.epoll()
        with suppress(OSError, ValueError):  # a file, which epoll does not take, or no file descriptor
            watch.register(sys.stdout.fileno(), 0)  # errors are always reported
        return watch


class _PollWatch:
    """A `ReaderWatch` without epoll. A poll object has no descriptor, so for `fileno` a thread writes to a pipe."""

    def __init__(self) -> None:
        self._poll = select.poll()
        self._fired: int | None = None
        self._closed = threading.Event()
        with suppress(OSError, ValueError):  # no file descriptor
            # macOS reports a hang-up only if some event is asked for. This one does not occur.
            self._poll.register(sys.stdout.fileno(), select.POLLRDBAND)

    def poll(self, timeout_s: float, /) -> bool:
        deadline = clock.monotonic() + timeout_s
        if any(events & (select.POLLERR | select.POLLHUP) for _, events in self._poll.poll(timeout_s * 1000)):
            return True
        # macOS returns early for a terminal, and may do so without any event for what is readable, such as a file.
        self._closed.wait(max(0.0, deadline - clock.monotonic()))
        return False

    def fileno(self) -> int:
        if self._fired is None:
            self._fired, writer = os.pipe()
            threading.Thread(target=self._wait, args=(writer,), name="peercore-stdout", daemon=True).start()
        return self._fired

    def _wait(self, writer: int) -> None:
        while not self._closed.is_set():
            if self.poll(_RETRY_S):
                with suppress(OSError):  # the watch has been closed
                    os.write(writer, b"\0")  # closing would not do, if a forked child has a copy
                break
        os.close(writer)

    def __enter__(self) -> _PollWatch:
        return self

    def __exit__(self, *_: object) -> None:
        if self._fired is not None:
            os.close(self._fired)
            self._fired = None
        self._closed.set()
