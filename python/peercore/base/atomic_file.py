"""Writes a file atomically, so that neither a reader nor a crash ever finds it half written.

The content goes to a temporary file in the same directory, which is synced and then renamed. The directory is synced
last, to make the new name durable.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from peercore.base.owners import give_owner_of
from peercore.base.platform.files import sync

DISK_FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""The error numbers of a write for which there is no room."""


@contextmanager
def atomic_write(
    path: str | os.PathLike[str],
    *,
    mode: int | None = None,
    overwrite: bool = True,
    before_rename: Callable[[os.stat_result], object] | None = None,
) -> Iterator[BinaryIO]:
    """Yield a file whose content is synced and takes the name `path` when the block ends without an exception.

    Until then it is `PATH.PID-RANDOM.tmp`. It gets the owner of the file that it replaces, as far as that is allowed.

    Parameters
    ----------
    mode
        Permissions. By default those of the file that is replaced, or else what the umask leaves.
    overwrite
        False raises FileExistsError where `path` exists.
    before_rename
        Called with the status of the synced file. If it raises, `path` stays as it was.
    """
    name = os.fspath(path)
    temporary = f"{name}.{os.getpid()}-{os.urandom(8).hex()}.tmp"
    try:
        with open(temporary, "xb", opener=lambda file, flags: os.open(file, flags, mode or 0o666)) as file:
            with suppress(OSError):
                give_owner_of(os.lstat(name), file.fileno())
            with suppress(OSError):  # no old file, or a file system without modes
                os.fchmod(file.fileno(), mode or stat.S_IMODE(os.stat(name).st_mode))
            yield file
            file.flush()
            sync(file.fileno())
            if before_rename is not None:
                before_rename(os.fstat(file.fileno()))
        if overwrite:
            os.replace(temporary, name)
        else:
            os.link(temporary, name)  # unlike a rename, this fails when the name is taken
    except OSError as error:
        if error.filename != temporary and not (error.filename is None and error.errno in DISK_FULL):
            raise
        raise OSError(error.errno, error.strerror, name) from None  # name the caller's path, not the temporary one
    finally:
        with suppress(OSError):
            os.unlink(temporary)
    sync_folder(os.path.dirname(name) or os.curdir)


def sync_folder(folder: str) -> None:
    """Sync a directory, so that its entries survive a power failure."""
    try:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:  # some folders may be written but not read, and some file systems cannot sync one
        if error.errno not in (errno.EACCES, errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP):
            raise
