"""Makes writes durable, and allocates disk space.

On macOS, `fsync` only hands the data to the drive, which may lose or reorder it. `F_FULLFSYNC` also flushes the drive's
cache, as `fsync` does on Linux.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from typing import TYPE_CHECKING

from peercore.base.platform import POSIX

if TYPE_CHECKING:
    import sqlite3

_UNSUPPORTED = {errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL}
_CHUNK_BYTES = 1 << 20
_STAT_BLOCK_BYTES = 512


def sync(descriptor: int) -> None:
    """Return once the content of a file or directory is on the disk. Raises OSError."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # some file systems have only fsync
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Like `sync`, but may leave out the file's times, as SQLite's commits do."""
    if POSIX or sys.platform != "linux":
        sync(descriptor)
    else:
        os.fdatasync(descriptor)


def enable_full_sync(db: sqlite3.Connection) -> None:
    """Make a new connection's commits and checkpoints sync as `sync` does."""
    if POSIX:
        db.execute("PRAGMA fullfsync = ON")
        db.execute("PRAGMA checkpoint_fullfsync = ON")


def preallocate(descriptor: int, offset: int, length: int) -> None:
    """Allocate disk space for a range of a file, which grows if necessary and keeps its content. Raises OSError.

    The POSIX build writes the range. The file must therefore be open for reading too, and have no other writer.
    """
    if POSIX or sys.platform != "linux":
        _fill(descriptor, offset, offset + length)
    else:
        os.posix_fallocate(descriptor, offset, length)


def _fill(descriptor: int, start: int, end: int) -> None:
    status = os.fstat(descriptor)
    if status.st_blocks * _STAT_BLOCK_BYTES >= status.st_size:  # it has no holes
        start = max(start, status.st_size)
    while start < end:
        size = min(end - start, _CHUNK_BYTES)
        start += os.pwrite(descriptor, os.pread(descriptor, size, start).ljust(size, b"\0"), start)
