"""The agents of a `ServiceRegistry` in memory, and how they and the file, which others write too, become one."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any

from peercore.logs import get_logger
from peercore.registry.agent_index import AgentIndex
from peercore.registry.marked_lock import MarkedLock
from peercore.registry.registry_file import Document, RegistryFile, Stamp
from peercore.registry.service_info import ServiceInfo, aware, copied

if TYPE_CHECKING:
    from pathlib import Path

logger = get_logger("services.registry")

Record = dict[str, Any]
_TURNS = 3  # times that a save starts again because a process that does not lock has written meanwhile


@dataclass
class Changes:
    """What the file of another process changes here: agents to take over by id, agents to drop, agents to keep."""

    adopted: dict[str, ServiceInfo] = field(default_factory=dict)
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

    Whatever only one side has changed stands. Changed by both: ours, except that a mere heartbeat here takes their
    change and the later heartbeat. removed: agents removed here, by id, with the time up to which a heartbeat in the
    file is no sign that the agent has come back since. Agents missing there are dropped only if their writer knew of
    them (`theirs.merged`) and nothing was heard of them here since. No clock, no file; nothing passed in is changed.
    """
    changes = Changes()
    for entity_id, info in theirs.services.items():
        before, mine = base.get(entity_id), ours.get(entity_id)
        if info.to_dict() in (before, mine and mine.to_dict()):
            continue
        if mine is None:
            until = removed.get(entity_id)
            if until is None or aware(info.last_heartbeat) > until:
                changes.adopted[entity_id] = info
            else:
                changes.overruled.append(entity_id)
        elif before is not None and _same_but_heartbeat(mine.to_dict(), before):
            changes.adopted[entity_id] = _with_heartbeat(info, mine)
        else:
            changes.overruled.append(entity_id)
    for entity_id, before in base.items():
        if entity_id not in ours or entity_id in theirs.services:
            continue
        if theirs.merged and ours[entity_id].to_dict() == before:
            changes.dropped.append(entity_id)
        else:
            changes.kept.append(entity_id)
    return changes


def _same_but_heartbeat(one: Record, other: Record) -> bool:
    return {**one, "last_heartbeat": None} == {**other, "last_heartbeat": None}


def _with_heartbeat(info: ServiceInfo, mine: ServiceInfo) -> ServiceInfo:
    if aware(mine.last_heartbeat) > aware(info.last_heartbeat):
        info = copied(info)
        info.last_heartbeat = mine.last_heartbeat
    return info


class AgentTable:
    """The agents by id, in order of arrival, and their file.

    `services` may be read by any thread under `lock`, and changed if `index` is told. `lock` is never held while the
    disk is used. `load` and `save` are for one thread at a time.
    """

    def __init__(self, path: Path, now: Callable[[], datetime], *, reject_naive: bool = False) -> None:
        self.services: dict[str, ServiceInfo] = {}
        self.index = AgentIndex(self.services)
        self.lock = MarkedLock()
        self.unsaved = False
        """Whether a save was begun and none has succeeded since."""
        self.save_error: str | None = None
        self._file = RegistryFile(path, reject_naive=reject_naive)
        self._now = now
        self._removed: dict[str, datetime] = {}
        self._base: dict[str, Record] = {}
        self._seen: Stamp | None = None
        self._unreadable: list[Any] = []
        self._damage: str | None = None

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

    def remove(self, entity_id: str, until: datetime) -> bool:
        """Remove an agent; False if there is none. A heartbeat after `until` in the file is one of a new life."""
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
            self.services.clear()
            self.services.update(found.services)
            self.index.reset()
            self._removed.clear()
            self._know(found)
            self.unsaved = False

    def save(self) -> None:
        """Write all agents, with what others have written since our last look. `save_error` says if it failed.

        An error is logged, never raised; the file is then what it was, and the agents are still here.
        """
        self.unsaved = True
        try:
            self._save()
        except Exception as error:  # not only OSError: callers can give agents values that JSON does not have
            self.save_error = f"{type(error).__name__}: {error}"
            logger.error("%d agents could not be saved to %s: %s", len(self.services), self.path, self.save_error)
        else:
            self.unsaved, self.save_error = False, None

    def _save(self) -> None:
        with self._file.locked():
            for _ in range(_TURNS):
                if self._file.stamp() != self._seen:
                    self._merge(self._file.read())
                with self.lock:
                    services, removed = dict(self.services), dict(self._removed)
                base = {entity_id: info.to_dict() for entity_id, info in services.items()}
                known = [*base.values(), *(entry for entry in self._unreadable if not _is_of(entry, base))]
                written = self._file.replace(_as_json(known, self._now()), self._seen, self._damage)
                if written is not None:
                    break
            else:
                raise OSError(f"{self.path} is written by another process all the time")
        with self.lock:
            self._base, self._seen, self._damage = base, written, None
            self._unreadable = known[len(base) :]
            for entity_id, until in removed.items():
                if self._removed.get(entity_id) == until:
                    del self._removed[entity_id]

    def _merge(self, theirs: Document) -> None:
        with self.lock:
            changes = merge(self._base, self.services, theirs, self._removed)
            for entity_id in changes.dropped:
                del self.services[entity_id]
            self.services.update(changes.adopted)
            if changes.dropped or changes.adopted:
                self.index.reset()
            self._know(theirs)
        for level, what, names in (
            (logging.INFO, "taken over from another process", changes.adopted),
            (logging.INFO, "removed by another process", changes.dropped),
            (logging.WARNING, "not in the file any more, kept and written again", changes.kept),
            (logging.WARNING, "changed by another process too, whose change is overwritten", changes.overruled),
        ):
            if names:
                logger.log(level, "%s: %d agents %s: %.500s", self.path, len(names), what, ", ".join(map(repr, names)))

    def after_fork(self) -> None:
        """Be usable in a forked child, whatever the parent's threads were doing."""
        self.lock = MarkedLock()
        self._file.after_fork()

    def _know(self, found: Document) -> None:
        self._base = {entity_id: info.to_dict() for entity_id, info in found.services.items()}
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
