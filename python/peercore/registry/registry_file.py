"""Reads and writes ``registry.json`` for `AgentTable`.

People edit the file, several processes write it, and any of them may crash. Reading therefore recovers as many agents
as possible. Writing replaces the file atomically, and backs up whatever it would discard.

The file is UTF-8 JSON with an indent of 2 and unescaped non-ASCII characters. Its keys are ``services`` (a list of
`ServiceInfo.to_dict`), ``saved_at`` (ISO 8601) and ``count`` (the length of the list).

A writer holds an `flock` on ``registry.lock``, and stores there the `Stamp` of the version that it wrote. A v1.2
process does neither. Its writes are detected by a changed stamp, which is checked again just before the rename.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import glob
import json
import os
import re
import stat
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import Any, NamedTuple
lazy from pathlib import Path

from peercore import _core
from peercore.base.atomic_file import atomic_write
from peercore.base.logs import get_logger
from peercore.base.marked_lock import sleep
from peercore.base.owners import hand_over
from peercore.registry import json_text
from peercore.registry.listings import entry_of_listing
from peercore.registry.service_info import ServiceInfo, agent_of, entry_problem, moment, usual_agents, utc_now

logger = get_logger("services.registry")

LOCK_TIMEOUT_S = 10.0
"""How long a save waits for another process's save."""
_LOCK_POLL_S = 0.002
# `flock` is not fair: a process that saves without a break would keep the others out until their timeout.
_TURN_S = 0.25
_BREAK_S = 0.01
_STALE_TEMP_FILE_S = 60.0  # a temporary file of this age was left by a killed process
_LOCKS_UNSUPPORTED = {errno.ENOLCK, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP}  # the last two differ on macOS
# O_NOFOLLOW keeps root from writing through a symbolic link that the directory's owner has planted.
_LOCK_FLAGS = os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
_MAX_LOCK_FILES = 100  # attempts to lock, if the lock file keeps being replaced
_CLOSED = -1
_DOCUMENT_KEYS = frozenset({"services", "saved_at", "count"})
_ENTRY_KEYS = frozenset(each.name for each in fields(ServiceInfo))
_INNERMOST_OBJECT = re.compile(rb"\{[^{}]*\}")


class _ChangedMeanwhile(Exception):
    """Another process has replaced the file."""


class Stamp(NamedTuple):
    """Identifies one version of the file."""

    mtime_ns: int
    size: int
    inode: int


@dataclass
class Document:
    """The result of reading the file.

    - `services` has the agents by id, in the file's order. `entries` has the same agents as parsed JSON.
    - `unreadable` has the parsed entries that are not valid agents.
    - `left_out` has the parts that a save does not write back, such as unknown keys.
    - `listed` has the ids that came from marketplace listings.
    - `damage` says why the file could not be parsed as a whole, or is None.
    - `stamp` is None if there is no file.
    - `merged` says whether the writer merged the previous file first, so that missing agents were removed on purpose.
      It is None while that is unknown, because the writer may still be saving.
    """

    services: dict[str, ServiceInfo] = field(default_factory=dict)
    entries: dict[str, dict[str, Any]] = field(default_factory=dict)
    unreadable: list[Any] = field(default_factory=list)
    left_out: list[Any] = field(default_factory=list)
    listed: set[str] = field(default_factory=set)
    damage: str | None = None
    stamp: Stamp | None = None
    merged: bool | None = False


class RegistryFile:
    """One `registry.json`. Not thread-safe, except `stamp`, `has_changed` and `read`.

    new_mode: permissions of a file that is not there yet. By default what the umask leaves.
    """

    def __init__(
        self,
        path: Path,
        *,
        now: Callable[[], datetime] = utc_now,
        reject_naive: bool = False,
        new_mode: int | None = None,
    ) -> None:
        self.path = path
        self._now = now
        self._new_mode = new_mode
        self._encoded_path = os.fsencode(path)
        self._folder = path.parent
        self._name = glob.escape(path.name)
        self._lock_path = path.with_suffix(".lock")
        self._reject_naive = reject_naive
        self._lock_fd = _CLOSED
        self._locked_by: int | None = None  # the id of the thread that holds the lock
        self._turn_ends = self._released_at = 0.0  # monotonic
        self._swept = False
        self._reported: list[str] = []

    # -- reading

    def stamp(self) -> Stamp | None:
        """The file's version now, None if there is no file. Raises OSError."""
        return stamp_of(self.path)

    def has_changed(self, seen: Stamp | None) -> bool:
        """Whether there is a file, in another version than `seen`."""
        try:
            found = os.stat(self._encoded_path)
        except OSError:
            return False
        return (found.st_mtime_ns, found.st_size, found.st_ino) != seen

    def read(self) -> Document:
        """Return what the file holds; damage and unreadable entries are logged. Raises OSError if the disk fails."""
        try:
            data, stamp = _content(self.path)
        except FileNotFoundError:
            return Document()
        except PermissionError as error:
            return self._damaged(str(error), self.stamp(), b"")
        merged = self._was_merged(stamp)
        try:
            found = self._parsed(data)
        except (ValueError, RecursionError) as error:  # ValueError: not Unicode, not JSON, not a registry
            return self._damaged(json_text.syntax_error(error), stamp, data)
        found.stamp = stamp
        found.merged = merged
        return found

    def _damaged(self, why: str, stamp: Stamp | None, data: bytes) -> Document:
        """Recover the intact agents of a corrupt file, so that one syntax error does not lose them all."""
        found = Document(damage=why, stamp=stamp)
        for match in _INNERMOST_OBJECT.finditer(data):
            with contextlib.suppress(KeyError, TypeError, ValueError, RecursionError):
                entry = json.loads(match[0])
                info = self._agent(entry)
                found.services[info.entity_id] = info
                found.entries[info.entity_id] = entry
        logger.error(
            "%s cannot be read: %s. %d intact agents were recovered; the file will be moved aside before the next save",
            *(self.path, why, len(found.services)),
        )
        return found

    def _parsed(self, data: bytes) -> Document:
        text = json_text.decode(data)
        document = _core.read_json(text)
        entries = document.get("services", []) if isinstance(document, dict) else None
        if not isinstance(entries, list):
            raise ValueError("not a registry: an object with a list `services` is expected")
        if (agents := usual_agents(entries)) is not None:
            self._reported = []
            found = Document(agents, dict(zip(agents, entries, strict=True)))
        else:
            found = self._unusual(text, entries)
        if document and not document.keys() & {"services", "listings"}:
            logger.warning("%s has neither `services` nor `listings`, and so no agents", self.path)
        for key, value in document.items():
            if key == "listings" and isinstance(value, dict):
                self._add_listings(value, found)
            elif key not in _DOCUMENT_KEYS:
                found.left_out.append({key: value})
        return found

    def _unusual(self, text: str, entries: list[Any]) -> Document:
        """Convert the entries one by one and log their problems, after the native fast path has declined them."""
        found = Document()
        problems = {}
        for place, entry in enumerate(entries):
            try:
                info = self._agent(entry)
            except (KeyError, TypeError, ValueError) as error:
                problems[place] = f"is not a valid agent and is skipped: {entry_problem(error)}"
                json.dumps(entry, indent=2)  # raises RecursionError if it is too deep to be written again
                found.unreadable.append(entry)
                continue
            try:
                ServiceInfo.from_dict(entry)
            except TypeError as error:
                problems[place] = f"is loaded as it is, although {error}"
            entity_id = info.entity_id
            if entity_id in found.services:
                problems[place] = f"replaces an earlier entry with the same entity_id, {entity_id!r}"
                found.left_out.append({"services": [found.entries[entity_id]]})
            if unknown := {key: value for key, value in entry.items() if key not in _ENTRY_KEYS}:
                found.left_out.append({"services": [{"entity_id": entity_id, **unknown}]})
            found.services[entity_id] = info
            found.entries[entity_id] = entry
        # Every save keeps such entries, so other workers would report them again each time.
        if problems and list(problems.values()) != self._reported:
            lines = json_text.entry_lines(text, "services", entries)
            for place, problem in problems.items():
                logger.error("%s, line %d: services[%d] %s", self.path, lines[place], place, problem)
        self._reported = list(problems.values())
        return found

    def _add_listings(self, listings: dict[str, Any], found: Document) -> None:
        now = self._now()
        for listing_id, listing in listings.items():
            found.left_out.append({"listings": {listing_id: listing}})
            try:
                info = agent_of(entry := entry_of_listing(listing_id, listing, now))
            except TypeError as error:
                logger.error(
                    "%s: the listing %.80r is not a valid agent and is skipped: %s", self.path, listing_id, error
                )
                continue
            replaced = found.entries.get(listing_id, entry)
            if any(replaced.get(key) != entry[key] for key in _ENTRY_KEYS - {"registered_at", "last_heartbeat"}):
                found.left_out.append({"services": [replaced]})
            found.services[listing_id] = info
            found.entries[listing_id] = entry
            found.listed.add(listing_id)

    def _agent(self, entry: Any) -> ServiceInfo:
        info = agent_of(entry)
        if self._reject_naive:
            for name in ("registered_at", "last_heartbeat"):
                moment(entry[name], name, reject_naive=True)
        return info

    # -- writing

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Keep other writers out. Raises TimeoutError when one does not finish, OSError if the disk fails."""
        try:
            self._lock()
            self._locked_by = threading.get_ident()
            yield
        finally:
            self._locked_by = None
            self._unlock()
            self._released_at = time.monotonic()

    def _lock(self) -> None:
        """Lock the file that has the lock's name now, and replace one that this user may not write."""
        for _ in range(_MAX_LOCK_FILES):
            try:
                self._lock_fd = os.open(self._lock_path, os.O_RDWR | os.O_CREAT | _LOCK_FLAGS, 0o666)
            except PermissionError:
                if not self._remove_lock_of_another_user():
                    raise
                continue
            self._take_turn()
            if self._has_named_lock():
                return
            self._unlock()
        raise OSError(f"{self._lock_path} was replaced during each of {_MAX_LOCK_FILES} attempts to lock it")

    def _remove_lock_of_another_user(self) -> bool:
        """Wait for the holder first, if the file can at least be read. Return whether there was such a file."""
        try:
            with contextlib.suppress(PermissionError):
                self._lock_fd = os.open(self._lock_path, os.O_RDONLY | _LOCK_FLAGS)
                _wait_for_lock(self._lock_fd, self._lock_path)
                if not self._has_named_lock():
                    return True
            os.unlink(self._lock_path)
        except FileNotFoundError:
            return os.access(self._folder, os.W_OK, effective_ids=True)  # then another worker was faster
        finally:
            self._unlock()
        return True

    def _has_named_lock(self) -> bool:
        """Return whether the open lock file is still the one at the lock's path."""
        try:
            return os.path.samestat(os.fstat(self._lock_fd), os.stat(self._lock_path))
        except FileNotFoundError:
            return False

    def _unlock(self) -> None:
        fd, self._lock_fd = self._lock_fd, _CLOSED
        if fd != _CLOSED:
            with contextlib.suppress(OSError):
                # Explicitly, not by closing: a child forked meanwhile has the file open as well.
                fcntl.flock(fd, fcntl.LOCK_UN)
            os.close(fd)

    def is_locked(self) -> bool:
        """Whether a writer is at work now."""
        with contextlib.suppress(OSError), open(os.open(self._lock_path, os.O_RDONLY | _LOCK_FLAGS), "rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
            fcntl.flock(lock, fcntl.LOCK_UN)
        return False

    def _take_turn(self) -> None:
        """Take the lock. After `_TURN_S` of back-to-back saves, or after contention, first give others a chance."""
        now = time.monotonic()
        break_left = self._released_at + _BREAK_S - now
        if break_left <= 0 or now > self._turn_ends:
            if break_left > 0:
                sleep(break_left)
            self._turn_ends = now + _TURN_S
        if _wait_for_lock(self._lock_fd, self._lock_path):
            self._turn_ends = 0.0

    def after_fork(self) -> None:
        """Let go, in a forked child, of a lock that the parent held."""
        if self._lock_fd != _CLOSED:
            os.close(self._lock_fd)
            self._lock_fd = _CLOSED

    def replace(
        self, data: bytes, expected: Stamp | None, damage: str | None, left_out: Sequence[Any] = ()
    ) -> Stamp | None:
        """Replace the file atomically, and return its new stamp. Return None if it is not the `expected` version.

        The caller holds the lock. The data is synced to disk before the rename. If `damage` says why the old file was
        unreadable, that file is kept under another name. `left_out` has the parts of the old file that `data` lacks,
        which are backed up too. After an OSError the old file is unchanged, unless the final sync failed.
        """
        self._sweep()
        if left_out:
            self._keep_left_out(left_out)
        written = None

        def before_rename(found: os.stat_result) -> None:
            nonlocal written
            if self.stamp() != expected:
                raise _ChangedMeanwhile
            if damage is not None:
                self._keep_aside(damage)
            written = _stamp(found)
            self._note_written(written)  # right before the rename: readers take no lock, and compare the two

        writing = atomic_write(self.path, mode=None if expected else self._new_mode, before_rename=before_rename)
        with contextlib.suppress(_ChangedMeanwhile), writing as file:
            if expected is None:
                hand_over(file.fileno(), self._folder)
            file.write(data)
            file.flush()
            # A precise time keeps stamps distinct, since the kernel's timestamps are coarse and inodes are reused at
            # once.
            with contextlib.suppress(OSError):
                os.utime(file.fileno(), ns=(time.time_ns(),) * 2)
        return written

    def _keep_aside(self, damage: str) -> None:
        """Back up a corrupt file with the suffix ``.corrupt-<time>``."""
        found = os.stat(self.path)
        if not stat.S_ISREG(found.st_mode):
            raise OSError(f"{self.path} is not a regular file")
        if any(os.path.samestat(found, os.stat(kept)) for kept in self._folder.glob(f"{self._name}.corrupt-*")):
            return  # an interrupted save has backed it up already
        when = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        for number in range(1000):
            aside = f"{self.path}.corrupt-{when}{f'-{number}' if number else ''}"
            try:
                os.link(self.path, aside)  # a second name, so that there is no moment without the file
            except FileExistsError:
                continue
            except OSError:  # a file system without links, or another user's file
                os.rename(self.path, aside)
            logger.warning("%s could not be read (%s); it is kept as %s", self.path, damage, aside)
            return
        raise FileExistsError(f"{self.path}.corrupt-{when} and a thousand similar backups already exist")

    def _keep_left_out(self, parts: Sequence[Any]) -> None:
        """Add new parts to the ``.left-out`` file. Full copies would fill the disk if another program writes often."""
        path = self.path.with_name(f"{self.path.name}.left-out")
        kept = b""
        with contextlib.suppress(FileNotFoundError):
            kept = _content(path, os.O_NOFOLLOW)[0]
        known = set(kept.splitlines())
        if new := [line for line in dict.fromkeys(json.dumps(part).encode() for part in parts) if line not in known]:
            with atomic_write(path, mode=stat.S_IMODE(self.path.stat().st_mode)) as file:
                hand_over(file.fileno(), self._folder)
                file.write(b"\n".join([*kept.splitlines(), *new, b""]))
            logger.warning("%s has %d parts that saving would drop; they are kept in %s", self.path, len(new), path)

    def _sweep(self) -> None:
        """Remove the temporary files of killed processes, at the first save."""
        if self._swept:
            return
        self._swept = True
        for path in self._folder.glob(f"{self._name}.*-*.tmp"):
            with contextlib.suppress(OSError):
                if path.stat().st_mtime < time.time() - _STALE_TEMP_FILE_S:
                    path.unlink()

    # -- who wrote the file

    def _note_written(self, written: Stamp) -> None:
        """Store the new stamp in the lock file, which tells readers that this version was merged."""
        # A failure is safe, because readers then keep the agents that this version lacks.
        with contextlib.suppress(OSError):
            os.ftruncate(self._lock_fd, os.pwrite(self._lock_fd, _as_text(written), 0))

    def was_replaced_after(self, time_ns: int) -> bool:
        """Whether the file has been written or deleted since then, and not by a save."""
        with contextlib.suppress(OSError):
            if (stamp := self.stamp()) is not None:
                return self.path.stat().st_ctime_ns > time_ns and self._was_merged(stamp) is False
            lock = stamp_of(self._lock_path)
            first_save_began = lock is not None and lock.size == 0
            return not first_save_began and self._folder.stat().st_mtime_ns > time_ns
        return False

    def _was_merged(self, stamp: Stamp) -> bool | None:
        """See `Document.merged`. Waits for no lock."""
        try:
            with open(self._lock_path, "rb", buffering=0) as lock:
                if lock.read(200) == _as_text(stamp):
                    return True
                if self._locked_by == threading.get_ident():
                    return False
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
                try:
                    return os.pread(lock.fileno(), 200, 0) == _as_text(stamp) if self.stamp() == stamp else None
                finally:
                    fcntl.flock(lock, fcntl.LOCK_UN)
        except BlockingIOError:
            return None
        except OSError:
            return False


def _content(path: Path, flags: int = 0) -> tuple[bytes, Stamp]:
    """Return a file's content and stamp. Raises OSError, also for a named pipe, on which it does not block."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC | flags)
    try:
        found = os.fstat(fd)
        if not stat.S_ISREG(found.st_mode):
            raise OSError(f"{path} is not a regular file")
        with open(fd, "rb", closefd=False) as file:
            return file.read(), _stamp(found)
    finally:
        os.close(fd)


def stamp_of(path: Path) -> Stamp | None:
    """Return the version of a file, None if there is none. Raises OSError."""
    try:
        return _stamp(os.stat(path))
    except FileNotFoundError:
        return None


def _stamp(found: os.stat_result) -> Stamp:
    return Stamp(found.st_mtime_ns, found.st_size, found.st_ino)


def _as_text(stamp: Stamp) -> bytes:
    return f"{stamp.mtime_ns} {stamp.size} {stamp.inode}\n".encode()


def _wait_for_lock(fd: int, path: Path) -> bool:
    """Take the exclusive lock, and return whether it had to wait. Raises TimeoutError."""
    deadline = time.monotonic() + LOCK_TIMEOUT_S
    waited = False
    while True:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise TimeoutError(f"another process has held {path} for {LOCK_TIMEOUT_S:g} s") from None
            waited = True
            sleep(_LOCK_POLL_S)
        except OSError as error:
            if error.errno not in _LOCKS_UNSUPPORTED:
                raise
            logger.warning(
                "%s: this file system does not support locks; concurrent writes are detected, but not prevented", path
            )
            return False
        else:
            return waited
