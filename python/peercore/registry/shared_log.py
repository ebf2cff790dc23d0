"""The file in shared memory that holds the change log of one folder's workers: opening it, and removing it.

Every process that uses the file holds a shared `flock` on it, through its mapping. Whoever gets an exclusive one is
therefore alone with it. `docs/formats/registry_file.md` has the format.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import time
from collections.abc import Iterator
from enum import IntEnum
from typing import TYPE_CHECKING

from peercore import _core
from peercore.base import shared_memory
from peercore.registry.change import DAMAGED, HEARTBEAT, Change
from peercore.registry.journal import Journal

if TYPE_CHECKING:
    from pathlib import Path

_LOCK_TIMEOUT_S = 1.0  # an exclusive lock is held for microseconds, unless its holder is stopped


class Kind(IntEnum):
    """The core's `ChangeLog::Kind`."""

    HEARTBEAT = 0
    CHANGE = 1
    SAVE = 2


class Guard(IntEnum):
    """The core's `ChangeLog::Guard`: which unread records about the same agent stop an append."""

    NONE = 0
    CHANGES = 1
    CHANGES_AND_HEARTBEATS = 2


class LogFile:
    """Attaches a store to the log of a folder. Raises OSError, ValueError or MemoryError if that cannot be used."""

    def __init__(self, folder: Path, store: _core.AgentStore, *, create: bool = True) -> None:
        # Kept open, so that no new folder gets this inode while the log is in use.
        self._folder_fd = os.open(folder, os.O_PATH | os.O_DIRECTORY)
        try:
            found = os.fstat(self._folder_fd)
            self.path = f"{shared_memory.FOLDER}/peercore-registry.{os.geteuid()}.{found.st_dev:x}.{found.st_ino:x}"
            deadline = time.monotonic() + _LOCK_TIMEOUT_S
            while not self._attach(store, create):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"another process has held {self.path} for {_LOCK_TIMEOUT_S:g} s")
                time.sleep(0.001)
        except BaseException:
            store.detach()
            os.close(self._folder_fd)
            raise

    def _attach(self, store: _core.AgentStore, create: bool) -> bool:
        with shared_memory.private_file(self.path, create=create) as fd:
            if alone := _try_lock(fd, fcntl.LOCK_EX):
                store.attach(fd, self._folder_fd, True)
            if not _try_lock(fd, fcntl.LOCK_SH) or not os.fstat(fd).st_nlink:  # the last user is removing it
                return False
            if not alone:
                store.attach(fd, self._folder_fd, False)
            return True

    def close(self, store: _core.AgentStore) -> None:
        """Detach the store. The last user removes the file, unless it has changes that a later start should save."""
        is_needed = store.detach() and os.fstat(self._folder_fd).st_nlink
        os.close(self._folder_fd)
        with contextlib.suppress(OSError), shared_memory.private_file(self.path, create=False) as fd:
            if not is_needed and _try_lock(fd, fcntl.LOCK_EX) and os.fstat(fd).st_nlink:
                os.unlink(self.path)


def _try_lock(fd: int, kind: int) -> bool:
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def changes_in(body: bytes) -> Iterator[Change]:
    """Yield the change in a record's body, unless that is damaged."""
    with contextlib.suppress(*DAMAGED):
        yield Change.parse(json.loads(body))


def unsaved_changes(registry_file: Path) -> list[Change]:
    """Return what the workers of a registry have not saved yet, for a reader of the file that is no worker."""
    changes, store = Journal(registry_file).changes, _core.AgentStore()
    if registry_file.name == "registry.json":
        with contextlib.suppress(OSError, ValueError, MemoryError):
            log = LogFile(registry_file.parent, store, create=False)
            store.read_log()
            log.close(store)
    changes += [change for kind, _, _, body in store.backlog if kind == Kind.CHANGE for change in changes_in(body)]
    return changes + [Change(HEARTBEAT, entity_id, heard) for entity_id, heard in store.heard.items()]
