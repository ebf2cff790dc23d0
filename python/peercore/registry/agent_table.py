"""Loads and saves the agents of a `ServiceRegistry` without losing what other processes have written.

Several processes write the same ``registry.json``, and v1.2 processes do not use the shared log. A save therefore
merges the file into memory first, and starts again if another process replaces the file meanwhile. `BackgroundSaves`
decides when to save.

The base class in `shared_agents` holds the agents and follows the log. The attributes of it that matter here are:

- `follows` says whether the table is synchronized with other processes. It is the registry's `auto_save`.
- `heard` has the log's latest heartbeat for each agent, and `backlog` has log records that are not applied yet.
- `_base` has the agents as last saved. It is the common ancestor in a three-way merge.
- `_announced` has the changes that are in the log but not in the file yet.
- `_known` identifies the last version of the file whose content is known, perhaps only through the log.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any
lazy from pathlib import Path

from peercore.base.atomic_file import DISK_FULL
from peercore.base.logs import get_logger
from peercore.registry.change import HEARTBEAT, Change
from peercore.registry.file_content import FileContent
from peercore.registry.journal import Journal
from peercore.registry.merge import merge
from peercore.registry.registry_file import Document, RegistryFile, Stamp
from peercore.registry.service_info import Record, ServiceInfo, entry_of
from peercore.registry.shared_agents import SharedAgents
from peercore.registry.shared_log import Guard, Kind

logger = get_logger("services.registry")

_MAX_ATTEMPTS = 3  # times that a read or a save starts again because another process has written meanwhile


class AgentTable(SharedAgents):
    """The agents that the workers share, with persistence in ``registry.json``.

    A save says in the log whether the new file holds anything that the log does not, so other workers seldom read it.
    Writers without the log are known only by their versions of the file, which are merged. A save always merges the
    file first, so that nothing depends on the log alone.

    `lock` is never held while the file is read or written. `load` and `save` are for one thread at a time; everything
    else may run beside them.
    """

    def __init__(self, path: Path, now: Callable[[], datetime], *, reject_naive: bool = False) -> None:
        super().__init__(path.parent, now)
        self.unsaved = False
        """Whether a save was begun and none has succeeded since."""
        self.save_error: str | None = None
        self.disk_full = False
        """Whether the last save failed for lack of room."""
        self._file = RegistryFile(path, now=now, reject_naive=reject_naive)
        self._seen: Stamp | None = None
        """The last version of the file that was read or written here."""
        self._unreadable: list[Any] = []
        self._left_out: list[Any] = []
        self._listed: set[str] = set()
        self._damage: str | None = None
        self.on_unsaved: Callable[[int], object] = lambda position: None
        """Called with a log position when unsaved records are found up to there. Their writer may have exited."""

    @property
    def path(self) -> Path:
        """Where the file is."""
        return self._file.path

    def after_fork(self) -> None:
        super().after_fork()
        self._file.after_fork()

    def catch_up(self) -> bool:
        """Apply the log's new records, and merge the file if a check is due and the file has changed."""
        if not super().catch_up():
            return False
        if self.follows and self.file_is_due:
            self.file_is_due = False
            with contextlib.suppress(OSError):  # the next save reports it
                for _ in range(_MAX_ATTEMPTS):
                    if self._writing or not self._file.has_changed(self._known) or self._merge(self._seen):
                        break
            if len(self.heard) > 2 * len(self):
                self._forget_heartbeats_of_removed()
        self.report_unsaved()
        return True

    def report_unsaved(self) -> None:
        """Call `on_unsaved` if the log has records that no worker has saved."""
        if self.follows and (position := self.last_unsaved()):
            self.on_unsaved(position)

    def _forget_heartbeats_of_removed(self) -> None:
        with self.lock:
            # A heartbeat can be known before its agent, which is then in the backlog or in the file.
            if not self.backlog and not self._file.has_changed(self._known):
                for entity_id in self.heard.keys() - self.services.keys():
                    del self.heard[entity_id]

    def log_has_unsaved_changes(self) -> bool:
        """Whether changes wait in the log, such as those of a worker that was killed."""
        if self.follows:
            super().catch_up()
        return self.follows and bool(self._announced) and os.path.isdir(self.path.parent)

    def heartbeat_delay(self) -> float:
        """Return the seconds for which the unsaved heartbeats may still wait. It is 0 in a small registry."""
        due = self.earliest_deadline()
        # After a failed save, the file lacks heartbeats whose deadlines are gone.
        if due is None or self.save_error is not None:
            return 0.0
        try:
            return max(0.0, due - self.now().timestamp())
        except Exception:  # from the application's clock; the save reports it
            return 0.0

    def is_being_saved(self) -> bool:
        """Whether any process or thread is writing the file."""
        return self._file.is_locked()

    def load(self) -> None:
        """Replace the agents with those in the file and the log. Unreadable entries are logged and skipped."""
        with self.lock:
            self._renew_log()
            log = self._log
            last_saved = self.last_saved()
        # The journal and the log position are read before the file, because a concurrent save moves their changes into
        # the file.
        journal = Journal(self.path)
        try:
            found = self._file.read()
        except OSError as error:
            logger.error("%s cannot be read: %s. There are no agents until it can", self.path, error)
            found = Document()  # with the stamp of no file, so that the next save looks again
        with self.lock:
            for each in (self.services, self.heard, self.backlog, self._announced, self._addresses, self._removed):
                each.clear()
            self.seek(last_saved if self._log is log else self.last_saved())
            self.read_log()
            self.services.update(found.services)
            self._set_base(found)
            # The file can be newer than what a killed worker has left.
            for entity_id in self.heard.keys() & found.services.keys():
                self._put(found.services[entity_id])
            self._take_journal(journal)
            self._follow_log(only_newer=not self._log_continues(found.stamp))
            self.unsaved = False

    def save(self) -> None:
        """Write all agents, with what others have written since the last read. `save_error` says if it failed.

        An error is logged, never raised; the file is then what it was, and the agents are still here.
        """
        self.unsaved = True
        self.clear_deadlines()
        try:
            with self._file.locked():
                try:
                    self._save()
                finally:
                    self._writing = False
        except Exception as error:  # not only OSError: callers can give agents values that JSON does not have
            was_full = self.disk_full
            self.disk_full = isinstance(error, OSError) and error.errno in DISK_FULL
            self.save_error = f"{type(error).__name__}: {error}"
            if not (was_full and self.disk_full):  # it is tried again every second
                logger.error("Saving %d agents to %s failed: %s", len(self), self.path, self.save_error)
        else:
            self.unsaved = False
            self.save_error = None
            self.disk_full = False

    def _save(self) -> None:
        """Merge the file, replace it, and record the save in the log. The caller holds the file's lock."""
        journal = Journal(self.path)
        with self.lock:
            self._renew_log()
            if not self.follows:  # what was saved comes from the file, and must not come from the log again
                self.seek(last_saved := self.last_saved())
                self._confirm(last_saved)
        for _ in range(_MAX_ATTEMPTS):
            self._writing = False
            while self._file.stamp() != (seen := self._seen) and not self._merge(seen):
                pass  # another version came meanwhile
            with self.lock:
                self._writing = True
                position = self._follow_log() if self.follows else 0
                self._take_journal(journal)
                services = self.snapshot()
                removed = dict(self._removed)
                logged = self._base | {each: record for each, (_, record) in self._announced.items()}
            content = FileContent(services, logged)
            records = content.records
            unreadable = [entry for entry in self._unreadable if not _has_id_in(entry, records)]
            left_out = [
                *self._left_out,
                *({"services": [each]} for each in self._unreadable if _has_id_in(each, records)),
            ]
            written = self._file.replace(content.as_json(unreadable, self.now()), self._seen, self._damage, left_out)
            if written is not None:
                break
        else:
            raise OSError(
                f"{self.path} was replaced by another process during each of {_MAX_ATTEMPTS} attempts to save"
            )
        content.mark_written()
        versions = (
            [self._seen, written] if self.follows and self._is_covered_by_log(logged, content, services) else None
        )
        with self.lock:
            self._confirm(position)
            self._set_base(Document(entries=records, unreadable=unreadable, stamp=written))
            for entity_id, until in removed.items():
                if self._removed.get(entity_id) == until:
                    del self._removed[entity_id]
            self._append(Kind.SAVE, "", position, json.dumps(versions).encode(), Guard.NONE)
        journal.discard()
        if content.refused:
            raise ValueError(f"all changes were saved except those of {'; '.join(content.refused)}")

    def _is_covered_by_log(
        self, logged: Mapping[str, Record | None], content: FileContent, agents: Mapping[str, ServiceInfo]
    ) -> bool:
        """Return whether other workers can derive `content` from the previous file and the log, and skip reading it."""
        for entity_id, written in content.heartbeats.items():
            heard = self.heard.get(entity_id)
            if heard is None or (agents[entity_id].last_heartbeat is not heard and written > heard.isoformat()):
                return False
        kept = all(logged.get(entity_id) is record for entity_id, record in content.records.items())
        return kept and sum(map(bool, logged.values())) == len(content.records)

    def _merge(self, seen: Stamp | None) -> bool:
        """Merge the file into memory. Return False instead if another version was merged or written since `seen`."""
        theirs = self._file.read()
        with self.lock:
            if self.follows:
                self._follow_log()
            if self._seen != seen or self._writing or self._file.has_changed(theirs.stamp):
                return False
            changes = merge(self._base, self.services, theirs, self._removed, self._announced, self._saved_heartbeats)
            for entity_id in changes.dropped:
                del self.services[entity_id]
            for entity_id, info in changes.adopted.items():
                self._put(info)
                # Otherwise the next save would put the outdated record into the base.
                if unsaved := self._addresses.get(entity_id) or self._announced.get(entity_id):
                    self._announced[entity_id] = unsaved[0], entry_of(info)
            for entity_id, heard in changes.heard.items():
                self.services[entity_id].last_heartbeat = heard
            if theirs.merged is None:  # its writer may still be saving, so the next read decides on missing agents
                self._base = {**self._base, **theirs.entries}
            else:
                self._set_base(theirs)
            if theirs.merged:
                self._removed = {
                    each: until
                    for each, until in self._removed.items()
                    if each in theirs.services or each in self._announced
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

    def _take_journal(self, journal: Journal) -> None:
        for change in filter(self._is_news, journal.changes):
            if change.kind == HEARTBEAT:
                self.services[change.entity_id].last_heartbeat = change.time
            else:
                self._apply(change)

    def _set_base(self, found: Document) -> None:
        """Record `found` as the current version of the file, which is the base of the next merge."""
        self._base = found.entries
        self._saved_heartbeats = {}
        self._seen = self._known = found.stamp
        self._unreadable = found.unreadable
        self._left_out = found.left_out
        self._damage = found.damage
        self._listed = found.listed

    def _is_news(self, change: Change) -> bool:
        # A listing's times only say when it was read, so they would outrank every change.
        return (change.entity_id in self._listed and change.kind != HEARTBEAT) or super()._is_news(change)


def _has_id_in(entry: Any, agents: Mapping[str, Record]) -> bool:
    """Return whether an unreadable entry has the id of one of the valid `agents`."""
    return isinstance(entry, dict) and isinstance(entry.get("entity_id"), str) and entry["entity_id"] in agents
