"""The lock by which one process at a time keeps a folder's spaces. Two would fork the member's events."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
from pathlib import Path

from peercore.base import clock
from peercore.base.fork import reset_after_fork
from peercore.base.owners import make_folder, open_for_owner

_POLL_S = 0.02


class FolderLock:
    """A lock whose holder can see that another process waits. With the folder None it is always free."""

    def __init__(self, folder: Path | None) -> None:
        self.folder = folder
        self._files: list[int] = []  # the lock itself, and one that the waiters share
        reset_after_fork(self, FolderLock.release)  # or a child that outlives this process would keep it

    @property
    def is_taken(self) -> bool:
        """Whether `acquire` has been called, and neither a failure nor `release` has followed."""
        return self.folder is None or bool(self._files)

    async def acquire(self, timeout: float) -> None:
        """Take it, unless it is held here. Raises BlockingIOError after `timeout` seconds, or another OSError."""
        if self.folder is None or self._files:
            return
        end = clock.monotonic() + timeout
        try:
            make_folder(self.folder, 0o700)
            for name in ("lock", "waiters"):
                self._files.append(open_for_owner(self.folder / name))
            lock, waiters = self._files
            while not _try_lock(lock, fcntl.LOCK_EX):
                if clock.monotonic() >= end:
                    raise BlockingIOError(errno.EBUSY, f"another process is using {self.folder}")
                _try_lock(waiters, fcntl.LOCK_SH)
                await asyncio.sleep(_POLL_S)
            fcntl.flock(waiters, fcntl.LOCK_UN)
        except BaseException:
            self.release()
            raise

    def has_waiters(self) -> bool:
        """Return whether another process waits for the lock, which must be held."""
        _, waiters = self._files
        is_alone = _try_lock(waiters, fcntl.LOCK_EX)
        fcntl.flock(waiters, fcntl.LOCK_UN)
        return not is_alone

    def release(self) -> None:
        """Give it up, if it is held."""
        while self._files:
            os.close(self._files.pop())


def _try_lock(file: int, mode: int) -> bool:
    try:
        fcntl.flock(file, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
