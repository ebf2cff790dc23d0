"""Gives the files that root creates in another user's directory to that user.

If an administrator runs a command with sudo on a service's state directory, root-owned files would lock the service
out. To "hand over" a file is to give it the owner of its directory, which happens only when running as root.
"""

from __future__ import annotations

import os
from contextlib import suppress
lazy from pathlib import Path


def give_owner_of(model: os.stat_result, fd: int) -> None:
    """Give an open file the user and group of `model`. If that is not permitted, try the group alone, then give up."""
    for user in (model.st_uid, -1):
        with suppress(OSError):
            os.fchown(fd, user, model.st_gid)
            return


def hand_over(fd: int, folder: Path) -> None:
    """If root has just created this file in another user's folder, give it to that user."""
    if os.geteuid() == 0 and (found := folder.stat()).st_uid != 0:
        give_owner_of(found, fd)


def make_folder(path: Path, mode: int = 0o777) -> None:
    """Create a folder and its missing parents, and hand them over. Raises OSError as `Path.mkdir` does."""
    missing = [each for each in (path, *path.parents) if not each.exists()] if os.geteuid() == 0 else []
    for each in reversed(missing):
        with suppress(FileExistsError):
            each.mkdir(mode if each == path else 0o777)
            _hand_over_opened(each, os.O_DIRECTORY | os.O_NOFOLLOW)
    path.mkdir(mode, parents=True, exist_ok=True)


def make_file_for_owner(path: Path, mode: int) -> None:
    """As root, create an empty file for the folder's owner, before a library creates it for root."""
    with suppress(OSError):  # it exists, or the library will report what is wrong
        if os.geteuid() == 0 and path.parent.stat().st_uid != 0:
            _hand_over_opened(path, os.O_CREAT | os.O_EXCL, mode)


def open_for_owner(path: Path) -> int:
    """Return a descriptor of a private file, for reading and writing. A new file is the folder owner's."""
    make_file_for_owner(path, 0o600)
    return os.open(path, os.O_RDWR | os.O_CREAT | (os.O_NOFOLLOW if os.geteuid() == 0 else 0), 0o600)


def _hand_over_opened(path: Path, flags: int, mode: int = 0) -> None:
    # Change the owner by descriptor, because the user could replace the path with a symlink to any file.
    fd = os.open(path, flags | os.O_RDONLY | os.O_CLOEXEC, mode)
    try:
        hand_over(fd, path.parent)
    finally:
        os.close(fd)
