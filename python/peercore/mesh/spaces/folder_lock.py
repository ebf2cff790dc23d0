"""The file lock that lets only one process at a time open a state directory's spaces.

A member and its commands write with the same key, so two of them at once would fork the member's events. The owner has
an exclusive ``flock`` on the file ``lock``. Waiting processes have a shared one on ``waiters``, which lets a long
command notice that the member is starting, and release the lock (see commands.py).
"""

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
        self._files: list[int] = []  # the descriptors of "lock" and "waiters"
        reset_after_fork(self, FolderLock.release)  # or a child that outlives this process would keep it

    @property
    def is_taken(self) -> bool:
        """Whether `acquire` has been called, and neither a failure nor `release` has followed."""
        return self.folder is None or bool(self._files)

    async def acquire(self, timeout: float) -> None:
        """Take the lock, unless this object has it. Raises BlockingIOError at the timeout, or another OSError."""
        if self.folder is None or self._files:
            return
        deadline = clock.monotonic() + timeout
        try:
            make_folder(self.folder, 0o700)
            for name in ("lock", "waiters"):
                self._files.append(open_for_owner(self.folder / name))
            lock, waiters = self._files
            while not _try_lock(lock, fcntl.LOCK_EX):
                if clock.monotonic() >= deadline:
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
        """Release the lock, if it is held, by closing its files."""
        while self._files:
            os.close(self._files.pop())


def _try_lock(file: int, mode: int) -> bool:
    try:
        fcntl.flock(file, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
