"""Safely opens the files in /dev/shm, or /tmp on macOS, through which one user's worker processes share memory.

Anybody can create files there, so another user could plant a file or a symlink under the expected name.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator

from peercore.base.platform import shared_memory as platform

FOLDER = platform.FOLDER


def path_of(name: str) -> str:
    """Return the path of the file with this name."""
    return f"{FOLDER}/{platform.NAME_PREFIX}{name}"


def remove(path: str) -> None:
    """Remove a file that no process uses. Its lock file goes first, before a new file under that path can need it."""
    for suffix in platform.LOCK_SUFFIXES:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path + suffix)
    os.unlink(path)


@contextlib.contextmanager
def private_file(path: str, *, create: bool = True, advice: str = "remove it") -> Iterator[int]:
    """Yield a descriptor of the file. Raises PermissionError, ending in `advice`, unless it is private to this user."""
    fd = os.open(path, os.O_RDWR | os.O_NOFOLLOW | (os.O_CREAT if create else 0), 0o600)
    try:
        status = os.fstat(fd)
        if status.st_uid != os.geteuid() or status.st_mode & 0o077 or not stat.S_ISREG(status.st_mode):
            raise PermissionError(f"{path} must be a file of this user with mode 0600: {advice}")
        yield fd
    finally:
        os.close(fd)
