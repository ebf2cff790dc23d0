"""Opens and removes the shared-memory file that holds the change log of a `ServiceRegistry`.

Workers with the same data directory must find the same log, and unsaved changes must survive a crash. The file is
therefore named after the directory's inode, and its last user keeps it if it has unsaved changes. `_core.AgentStore`
reads and writes the records.

Every process that uses the file holds a shared `flock` on it, through its mapping. Whoever gets an exclusive one is
therefore alone with it. `docs/internals/formats/registry_file.md` has the format.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import glob
import json
import os
import time
from collections.abc import Iterator
from enum import IntEnum
lazy from pathlib import Path

from peercore import _core
from peercore.base import shared_memory
from peercore.base.marked_lock import sleep
from peercore.base.platform.shared_memory import PIN_DIRECTORY
from peercore.registry.change import DAMAGED, HEARTBEAT, Change
from peercore.registry.journal import Journal
from peercore.registry.registry_file import RegistryFile

_LOCK_TIMEOUT_S = 1.0  # an exclusive lock is held for microseconds, unless its holder is stopped
_ABANDONED_S = 24 * 3600
_FILE_NAME = "registry.json"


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
        self._folder = folder
        # Kept open, so that no new folder gets this inode while the log is in use.
        self._folder_fd = os.open(folder, PIN_DIRECTORY)
        try:
            self._folder_status = found = os.fstat(self._folder_fd)
            self.path = f"{_prefix()}{found.st_dev:x}.{found.st_ino:x}"
            deadline = time.monotonic() + _LOCK_TIMEOUT_S
            while not self._attach(store, create):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"another process has held {self.path} for {_LOCK_TIMEOUT_S:g} s")
                sleep(0.001)
        except BaseException:
            store.detach()
            os.close(self._folder_fd)
            raise

    def _attach(self, store: _core.AgentStore, create: bool) -> bool:
        """Map the log into `store`. Return False if the caller must retry, as when the file is being removed."""
        with shared_memory.private_file(self.path, create=create) as fd:
            self._status = os.fstat(fd)
            if alone := _try_lock(fd, fcntl.LOCK_EX):
                self._attach_alone(store, fd)
            if not _try_lock(fd, fcntl.LOCK_SH) or not os.fstat(fd).st_nlink:  # the last user is removing it
                return False
            if not alone:
                store.attach(fd, os.fsencode(self.path), self._folder_fd, False)
            return True

    def _attach_alone(self, store: _core.AgentStore, fd: int) -> None:
        """Go on with what earlier workers have left, unless it is damaged or belongs to a file that is gone."""
        left = os.fstat(fd)
        if left.st_size and not RegistryFile(self._folder / _FILE_NAME).was_replaced_after(left.st_mtime_ns):
            with contextlib.suppress(ValueError):
                store.attach(fd, os.fsencode(self.path), self._folder_fd, True)
                return
        os.ftruncate(fd, 0)
        store.attach(fd, os.fsencode(self.path), self._folder_fd, True)

    def touch(self) -> None:
        """Update the file's modification time, which a write through the mapping does not do."""
        with contextlib.suppress(OSError):
            os.utime(self.path)

    def folder_was_replaced(self) -> bool:
        """Whether the folder's path leads to another folder by now."""
        try:
            return not os.path.samestat(os.stat(self._folder), self._folder_status)
        except OSError:
            return False

    def was_removed(self) -> bool:
        """Whether a worker that starts now would get another log, as after systemd's RemoveIPC."""
        try:
            return not os.path.samestat(os.stat(self.path), self._status)
        except OSError:
            return os.path.isdir(self._folder)  # else there is nothing to open a new one for

    def close(self, store: _core.AgentStore) -> None:
        """Detach the store. The last user removes the file, unless it has changes that a later start should save."""
        is_needed = store.detach()
        with contextlib.suppress(OSError):
            folder = os.fstat(self._folder_fd)
            if os.path.samestat(folder, self._folder_status):  # a daemon closes all descriptors, and reuses them
                is_needed = is_needed and folder.st_nlink > 0
                os.close(self._folder_fd)
        if not is_needed:
            _remove_if_unused(self.path)


@functools.cache  # once in a process
def remove_abandoned_logs() -> None:
    """Remove the logs that killed workers left a day ago or more. Their folders may never be opened again."""
    for path in glob.glob(f"{glob.escape(_prefix())}*"):
        with contextlib.suppress(OSError):
            if os.stat(path).st_mtime < time.time() - _ABANDONED_S:
                _remove_if_unused(path)


def _prefix() -> str:
    return shared_memory.path_of(f"registry.{os.geteuid()}.")


def _remove_if_unused(path: str) -> None:
    with contextlib.suppress(OSError), shared_memory.private_file(path, create=False) as fd:
        if _try_lock(fd, fcntl.LOCK_EX) and os.fstat(fd).st_nlink:
            shared_memory.remove(path)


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
    changes = Journal(registry_file).changes
    store = _core.AgentStore()
    if registry_file.name == _FILE_NAME:
        with contextlib.suppress(OSError, ValueError, MemoryError):
            log = LogFile(registry_file.parent, store, create=False)
            store.read_log()
            log.close(store)
    changes += [change for kind, _, _, body in store.backlog if kind == Kind.CHANGE for change in changes_in(body)]
    return changes + [Change(HEARTBEAT, entity_id, heard) for entity_id, heard in store.heard.items()]
