"""The agents of a `ServiceRegistry` in memory, merged with the file that other processes write too."""

from __future__ import annotations

import contextlib
import json
import logging
import operator
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from peercore.base.atomic_file import DISK_FULL
from peercore.base.logs import get_logger
from peercore.registry.agent_index import AgentIndex
from peercore.registry.journal import HEARTBEAT, START, Change, Journal, replay
from peercore.registry.marked_lock import MarkedLock
from peercore.registry.registry_file import Document, RegistryFile, Stamp
from peercore.registry.service_info import ServiceInfo, aware, copied, texts

if TYPE_CHECKING:
    from pathlib import Path

logger = get_logger("services.registry")

Record = dict[str, Any]
_MAX_ATTEMPTS = 3  # times that a save starts again because a process that does not lock has written meanwhile
_FIELDS = operator.attrgetter("entity_name", "endpoint", "capabilities", "registered_at", "solana_address")
_ALIVE = timedelta(seconds=60)


@dataclass
class Changes:
    """What the file of another process changes here: agents to take over by id, agents to drop, agents to keep."""

    adopted: dict[str, ServiceInfo] = field(default_factory=dict)
    heard: dict[str, datetime] = field(default_factory=dict)
    """Agents that stay as they are here, with a later heartbeat."""
    dropped: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    """Not in the file, though they were: its writer may never have known them."""
    overruled: list[str] = field(default_factory=list)
    """Changed here and there: the change here stays."""


def merge(
    base: Mapping[str, Record],
    ours: Mapping[str, ServiceInfo],
    theirs: Document,
    removed: Mapping[str, datetime],
) -> Changes:
    """Decide agent by agent, from what stood in the file before (`base`), what is here and what is in the file now.

    Whatever only one side has changed stands, and so does the later heartbeat. Changed by both: the later registration,
    else ours. removed: agents removed here, by id, with the time up to which a heartbeat in the file is no sign that
    the agent has come back since. Agents missing there are dropped only if their writer knew of them (`theirs.merged`)
    and did not wrongly take them for stale. No clock, no file; nothing passed in is changed.
    """
    changes = Changes()
    for entity_id, info in theirs.services.items():
        entry, mine = base.get(entity_id), ours.get(entity_id)
        if entry is not None and entry == theirs.entries.get(entity_id):
            continue
        before = None if entry is None else ServiceInfo.from_dict(entry)
        if info in (before, mine):
            continue
        if mine is None:
            until = removed.get(entity_id)
            if until is None or aware(info.last_heartbeat) > until:
                changes.adopted[entity_id] = info
            elif not _same_but_heartbeat(info, before):
                changes.overruled.append(entity_id)
        elif _same_but_heartbeat(info, before):
            if info.last_heartbeat > aware(mine.last_heartbeat):
                changes.heard[entity_id] = info.last_heartbeat
        elif _same_but_heartbeat(mine, before) or info.registered_at > aware(mine.registered_at):
            changes.adopted[entity_id] = _with_heartbeat(info, mine)
        else:
            changes.overruled.append(entity_id)
    for entity_id, entry in base.items():
        if entity_id not in ours or entity_id in theirs.services or theirs.merged is None:
            continue
        before, mine = ServiceInfo.from_dict(entry), ours[entity_id]
        # One that the file showed alive was unregistered, not cleaned up: its last heartbeat must not bring it back.
        unchanged = _same_but_heartbeat(mine, before) and aware(mine.last_heartbeat) - before.last_heartbeat < _ALIVE
        (changes.dropped if theirs.merged and unchanged else changes.kept).append(entity_id)
    return changes


def _same_but_heartbeat(one: ServiceInfo, other: ServiceInfo | None) -> bool:
    return other is not None and _FIELDS(one) == _FIELDS(other)


def _with_heartbeat(info: ServiceInfo, mine: ServiceInfo) -> ServiceInfo:
    if aware(mine.last_heartbeat) > aware(info.last_heartbeat):
        info = copied(info)
        info.last_heartbeat = mine.last_heartbeat
    return info


class AgentTable:
    """The agents by id, in order of arrival, and their file.

    `services` may be read by any thread under `lock`, and changed if `index` is told. `lock` is held while the journal
    is used, but never while the file is. `load` and `save` are for one thread at a time; `refresh` may run beside them.
    """

    def __init__(self, path: Path, now: Callable[[], datetime], *, reject_naive: bool = False) -> None:
        self.services: dict[str, ServiceInfo] = {}
        self.index = AgentIndex(self.services)
        self.lock = MarkedLock()
        self.unsaved = False
        """Whether a save was begun and none has succeeded since."""
        self.save_error: str | None = None
        self.disk_full = False
        """Whether the last save failed for lack of room."""
        self._file = RegistryFile(path, reject_naive=reject_naive)
        self._journal = Journal(path)
        self._position = START
        self._now = now
        self._removed: dict[str, datetime] = {}
        self._base: dict[str, Record] = {}
        """What the file and the journal say together."""
        self._journaled: dict[str, Record] = {}
        """The part of it that came from the journal since a save began."""
        self._seen: Stamp | None = None
        self._unreadable: list[Any] = []
        self._damage: str | None = None
        self._writing = False

    @property
    def path(self) -> Path:
        """Where the file is."""
        return self._file.path

    # -- changing

    def put(self, info: ServiceInfo) -> None:
        """Take an agent in, in the place of the one with its id."""
        with self.lock:
            self._removed.pop(info.entity_id, None)
            self.services[info.entity_id] = info
            self.index.put(info.entity_id)

    def announce(self, change: Change, *, saved_later: bool) -> None:
        """Tell other processes of a change that was made here, under the same hold of `lock`.

        One that is saved before its call returns goes only into a journal that exists, whose lines it may undo.
        """
        if self._journal.append(change, create=saved_later) and change.agent is not None:
            self._note_journaled(change.agent)

    def _note_journaled(self, info: ServiceInfo) -> None:
        self._base[info.entity_id] = self._journaled[info.entity_id] = info.to_dict()

    def _follow_journal(self) -> None:
        """Apply what others have announced since the last call. Needs `lock`."""
        changes, self._position = self._journal.read(self._position, own=False)
        for change in changes:
            known, removed = self.services.get(change.entity_id), self._removed.get(change.entity_id)
            if (after := change.applied_to(known)) is known:
                continue
            if after is None:
                self.remove(change.entity_id, change.time)
            elif known is not None and change.kind == HEARTBEAT:
                known.last_heartbeat = change.time
            elif removed is None or change.time > removed:
                self.put(after)
                self._note_journaled(after)

    def _add_journal(self, found: Document) -> Container[str]:
        """Complete a version of the file; return the ids that this affects. Needs `lock`, to miss no own change."""
        after = replay(self._journal.read()[0], found.services)
        for entity_id, info in after.items():
            if info is None:
                found.services.pop(entity_id, None)
                found.entries.pop(entity_id, None)
            else:
                found.services[entity_id], found.entries[entity_id] = info, info.to_dict()
        return after

    def remove(self, entity_id: str, until: datetime) -> bool:
        """Remove an agent; False if there is none. A heartbeat after `until` in the file is of a new registration."""
        with self.lock:
            if self.services.pop(entity_id, None) is None:
                return False
            self.index.removed(entity_id)
            self._removed[entity_id] = until
            return True

    # -- the file

    def load(self) -> None:
        """Have what the file holds, and nothing else. What cannot be read is logged and left out."""
        try:
            found = self._file.read()
        except OSError as error:
            logger.error("%s cannot be read: %s. There are no agents until it can", self.path, error)
            found = Document()  # with the stamp of no file, so that the next save looks again
        with self.lock:
            self._add_journal(found)
            self.services.clear()
            self.services.update(found.services)
            self.index.reset()
            self._removed.clear()
            self._know(found)
            self.unsaved = False

    def refresh(self) -> None:
        """Take over what other processes have changed since the last call. Waits for no writer, and raises nothing."""
        if self._journal.exists() and not self.lock.mine():  # first: what has left it is in the file
            with self.lock:
                self._follow_journal()
        seen = self._seen
        if not self._file.has_changed(seen) or self._writing or self.lock.mine():
            return
        with contextlib.suppress(OSError):  # the next save reports it
            self._merge(seen)
            if self._file.has_changed(seen := self._seen):  # a save has taken lines from the journal meanwhile
                self._merge(seen)

    def save(self) -> None:
        """Write all agents, with what others have written since the last read. `save_error` says if it failed.

        An error is logged, never raised; the file is then what it was, and the agents are still here.
        """
        self.unsaved = True
        try:
            with self._file.locked():
                try:
                    self._save()
                finally:
                    self._writing = False
        except Exception as error:  # not only OSError: callers can give agents values that JSON does not have
            was_full, self.disk_full = self.disk_full, isinstance(error, OSError) and error.errno in DISK_FULL
            self.save_error = f"{type(error).__name__}: {error}"
            if not (was_full and self.disk_full):  # it is tried again every second
                logger.error("Saving %d agents to %s failed: %s", len(self.services), self.path, self.save_error)
        else:
            self.unsaved, self.save_error, self.disk_full = False, None, False

    def _save(self) -> None:
        for _ in range(_MAX_ATTEMPTS):
            self._writing = False
            while self._file.stamp() != (seen := self._seen) and not self._merge(seen):
                pass  # `refresh` merged another version meanwhile
            with self.lock:
                self._writing = True
                self._follow_journal()
                self._journaled.clear()
                services, removed, position = dict(self.services), dict(self._removed), self._position
            base, refused = self._records(services)
            known = [*base.values(), *(entry for entry in self._unreadable if not _is_of(entry, base))]
            written = self._file.replace(_as_json(known, self._now()), self._seen, self._damage)
            if written is not None:
                break
        else:
            raise OSError(
                f"{self.path} was replaced by another process during each of {_MAX_ATTEMPTS} attempts to save"
            )
        with self.lock:
            self._base, self._seen, self._damage = base | self._journaled, written, None
            self._unreadable = known[len(base) :]
            for entity_id, until in removed.items():
                if self._removed.get(entity_id) == until:
                    del self._removed[entity_id]
        self._journal.discard(position)
        if refused:
            raise ValueError(f"all changes were saved but those of {'; '.join(refused)}")

    def _records(self, services: dict[str, ServiceInfo]) -> tuple[dict[str, Record], list[str]]:
        """Return the entries to write, and the agents with assigned values that could not be read again.

        These keep the entry that they had.
        """
        records, refused = {}, []
        for entity_id, info in services.items():
            try:
                texts(info.capabilities, "capabilities")
                record = info.to_dict()
                ServiceInfo.from_dict(record)
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                refused.append(f"agent {entity_id!r}: {error}")
                record = self._base.get(entity_id, {})
            if record:
                records[entity_id] = record
        return records, refused

    def _merge(self, seen: Stamp | None) -> bool:
        """Take in the file, unless another thread has taken in a version since `seen`; whether it did."""
        theirs = self._file.read()
        with self.lock:
            if self._seen != seen or self._writing:
                return False
            in_journal = self._add_journal(theirs)
            if self._file.has_changed(theirs.stamp):  # lines may have moved to a version that was not read
                theirs.merged = None
            changes = merge(self._base, self.services, theirs, self._removed)
            for entity_id in changes.dropped:
                del self.services[entity_id]
                self.index.removed(entity_id)
            for entity_id, info in changes.adopted.items():
                self.services[entity_id] = info
                self.index.put(entity_id)
            for entity_id, heard in changes.heard.items():
                self.services[entity_id].last_heartbeat = heard
            if theirs.merged is None:  # the next look decides about those that are missing
                self._base = {**self._base, **theirs.entries}
            else:
                self._know(theirs)
            if theirs.merged:  # or a worker that never saves would collect the removals of the others
                # A registration that is still in the journal may be read again, without our own line that undoes it.
                self._removed = {
                    each: until
                    for each, until in self._removed.items()
                    if each in theirs.services or each in in_journal
                }
        for level, what, names in (
            (logging.INFO, "taken over from another process", changes.adopted),
            (logging.INFO, "removed by another process", changes.dropped),
            (logging.WARNING, "not in the file any more, kept and written again", changes.kept),
            (logging.WARNING, "changed by another process too, whose change is overwritten", changes.overruled),
        ):
            if names:
                logger.log(level, "%s: %d agents %s: %.500s", self.path, len(names), what, ", ".join(map(repr, names)))
        return True

    def after_fork(self) -> None:
        """Be usable in a forked child, whatever the parent's threads were doing."""
        self.lock, self._writing = MarkedLock(), False
        self._file.after_fork()
        self._journal.new_writer()

    def _know(self, found: Document) -> None:
        self._base = found.entries
        self._seen, self._unreadable, self._damage = found.stamp, found.unreadable, found.damage


def _is_of(entry: Any, agents: Mapping[str, Record]) -> bool:
    """Whether a damaged entry is that of an agent which is here, sound, by now."""
    return isinstance(entry, dict) and isinstance(entry.get("entity_id"), str) and entry["entity_id"] in agents


def _as_json(services: list[Any], now: datetime) -> bytes:
    document = {"services": services, "saved_at": now.isoformat(), "count": len(services)}
    try:
        return json.dumps(document, indent=2, ensure_ascii=False).encode("utf-8")
    except UnicodeEncodeError:  # half a surrogate pair, which only an escape can say
        return json.dumps(document, indent=2).encode("ascii")
