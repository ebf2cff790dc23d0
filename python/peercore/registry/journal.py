"""`registry.journal`: changes that wait for a save, so that other workers know of them by their next call.

Appending a line takes microseconds, and a save milliseconds. Nothing here is synced, and a failure only means that the
others learn of a change from `registry.json`. Whoever saves takes in all lines and then discards them. Applying any
last part of the journal a second time changes nothing. `docs/formats/registry_file.md` has the format.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import stat
import time
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple

from peercore.registry.service_info import ServiceInfo, aware, copied, moment, text

if TYPE_CHECKING:
    from pathlib import Path

REGISTERED, HEARTBEAT, REMOVED = "registered", "heartbeat", "removed"
_VERSION = 1
_MAX_BYTES = 16 << 20  # reached only while saves fail
_LOCK_TIMEOUT_S = 0.05  # it is held for microseconds, unless its holder is frozen
_LINE_START = re.compile(rb'\[\d+, "[0-9a-f]{12}", ')  # cannot occur inside a line, whose texts escape their quotes


class Change(NamedTuple):
    """One line. time: of the registration or heartbeat; of a removal, the last heartbeat that it covers."""

    kind: str
    entity_id: str
    time: datetime
    agent: ServiceInfo | None = None

    def applied_to(self, known: ServiceInfo | None) -> ServiceInfo | None:
        """Return the agent after this change, which is `known` itself if that is newer."""
        if self.kind == REGISTERED:
            return self.agent if known is None or self.time > aware(known.registered_at) else known
        if known is None:
            return None
        if self.kind == REMOVED:
            return None if aware(known.last_heartbeat) <= self.time else known
        if self.time > aware(known.last_heartbeat):
            known = copied(known)
            known.last_heartbeat = self.time
        return known


def replay(changes: Iterable[Change], agents: dict[str, ServiceInfo]) -> dict[str, ServiceInfo | None]:
    """Return what the changes make of those of `agents` that they affect; None for removed ones."""
    after: dict[str, ServiceInfo | None] = {}
    for change in changes:
        known = after.get(change.entity_id, agents.get(change.entity_id))
        if (changed := change.applied_to(known)) is not known:
            after[change.entity_id] = changed
    return after


class Position(NamedTuple):
    """How far a journal was read. Its last line tells it from a later journal, whose inode may be the same."""

    offset: int = 0
    last_line: bytes = b""


START = Position()


class Journal:
    """The journal beside one `registry.json`. Reading is thread-safe."""

    def __init__(self, registry_file: Path) -> None:
        self._registry_file = registry_file
        self.path = os.fsencode(registry_file).removesuffix(b".json") + b".journal"
        self.new_writer()

    def new_writer(self) -> None:
        """From now on, count the lines that this object has appended so far as another's."""
        self._own = b'[%d, "%s", ' % (_VERSION, os.urandom(6).hex().encode())

    def exists(self) -> bool:
        """Whether changes wait. Cheap enough for every query."""
        return os.access(self.path, os.F_OK)

    def read(self, since: Position = START, *, own: bool = True) -> tuple[list[Change], Position]:
        """Return the changes after `since`, or all if that is of an earlier journal. Damaged lines are skipped."""
        try:
            with self._opened(os.O_RDONLY) as fd:
                start = since.offset - len(since.last_line)
                if os.pread(fd, len(since.last_line), start) != since.last_line:
                    since = START
                data = _rest(fd, since.offset)
        except OSError:
            return [], START
        *lines, partial = data.split(b"\n")
        changes = []
        for line in map(_without_torn_line, lines):
            if own or not line.startswith(self._own):
                with contextlib.suppress(KeyError, TypeError, ValueError, RecursionError):
                    changes.append(_parsed(line))
        return changes, Position(since.offset + len(data) - len(partial), lines[-1] + b"\n") if lines else since

    def append(self, change: Change, *, create: bool) -> bool:
        """Add a line, if there is a journal or `create` says to begin one. Return whether it was added."""
        fields = [change.kind, change.entity_id, change.time.isoformat(), change.agent and change.agent.to_dict()]
        line = self._own + json.dumps(fields).encode()[1:] + b"\n"
        with contextlib.suppress(OSError):
            for _ in range(3):
                with self._opened(os.O_WRONLY | os.O_APPEND, create) as fd:
                    _lock(fd, fcntl.LOCK_SH)
                    found = os.fstat(fd)
                    if found.st_nlink:  # else it was discarded meanwhile
                        return found.st_size < _MAX_BYTES and os.write(fd, line) == len(line)
        return False

    def discard(self, saved: Position) -> None:
        """Drop the lines up to `saved`. Only under the lock of `registry.json`, held since they were read."""
        with contextlib.suppress(OSError), self._opened(os.O_RDWR) as fd:
            _lock(fd, fcntl.LOCK_EX)
            if (rest := _rest(fd, saved.offset)).count(b"\n"):  # less than a line was left by a crash
                with open(self.path + b".new", "wb") as new:
                    os.fchmod(new.fileno(), stat.S_IMODE(os.fstat(fd).st_mode))
                    new.write(rest)
                os.replace(new.name, self.path)
            else:
                os.unlink(self.path)

    @contextlib.contextmanager
    def _opened(self, flags: int, create: bool = False) -> Iterator[int]:
        mode = 0o666
        if create:
            with contextlib.suppress(OSError):  # no more public than the agents are
                mode = stat.S_IMODE(os.stat(self._registry_file).st_mode) | stat.S_IWUSR
        fd = os.open(self.path, flags | os.O_NONBLOCK | (os.O_CREAT if create else 0), mode)
        try:
            yield fd
        finally:
            os.close(fd)


def _rest(fd: int, offset: int) -> bytes:
    size = os.fstat(fd).st_size - offset
    return os.pread(fd, size, offset) if size > 0 else b""


def _without_torn_line(line: bytes) -> bytes:
    """A full disk cuts a line off, and the next one is appended right behind what was written of it."""
    while later := _LINE_START.search(line, 1):
        line = line[later.start() :]
    return line


def _parsed(line: bytes) -> Change:
    version, _, kind, entity_id, when, record = json.loads(line)
    if version != _VERSION or kind not in (REGISTERED, HEARTBEAT, REMOVED):
        raise ValueError("of a later version")
    agent = ServiceInfo.from_dict(record) if kind == REGISTERED else None
    return Change(kind, text(entity_id, "entity_id"), moment(when, "time"), agent)


def _lock(fd: int, kind: int) -> None:
    deadline = time.monotonic() + _LOCK_TIMEOUT_S
    while True:
        try:
            return fcntl.flock(fd, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.0001)
