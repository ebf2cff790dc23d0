"""Keeps the in-memory agents of a `ServiceRegistry` in sync across worker processes.

A request may reach one worker just after another registered an agent, and before the file is saved. Each worker
therefore *announces* its changes in a log in shared memory, and applies the log's numbered records in order. A SAVE
record *confirms* that the file has the changes up to some number. The subclass `AgentTable` handles the file.

The native base class serves queries and heartbeats, and has these attributes:

- `follows` says whether the table is synchronized with other processes. It is the registry's `auto_save`.
- `read_log` reads the new records. It keeps heartbeats in `heard`, by agent id, and puts the rest into `backlog`.
- `file_is_due` says that the next `catch_up` should also check the file for changes.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterable
from datetime import datetime
lazy from pathlib import Path

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.marked_lock import MarkedLock
from peercore.registry.change import ADDRESS, REGISTERED, REMOVED, Change
from peercore.registry.merge import same_but_heartbeat
from peercore.registry.registry_file import Stamp
from peercore.registry.service_info import Record, ServiceInfo, aware, entry_of, text_or_none
from peercore.registry.shared_log import Guard, Kind, LogFile, changes_in, remove_abandoned_logs

logger = get_logger("services.registry")

_UNKNOWN = Stamp(0, 0, 0)  # matches no real file, so the next check reads the file


class SharedAgents(_core.AgentStore):
    """The agents by id, in order of arrival.

    The class is thread-safe, but `services` may be used only under `lock`. Any use of that dict makes the next query
    scan all agents for changes, so hot paths use `peek` and `put` instead.
    """

    services: dict[str, ServiceInfo]

    def __init__(self, folder: Path, now: Callable[[], datetime]) -> None:
        self._log: LogFile | None = None
        self.lock = MarkedLock()
        self.use(now, self.lock.entries)
        self._removed: dict[str, datetime] = {}
        """Agents that the file may still hold, with the last heartbeat that their removal covers."""
        self._announced: dict[str, tuple[int, Record | None]] = {}
        """Unsaved changes by agent id: the log record's number, and the new entry or None for a removal."""
        self._addresses: dict[str, tuple[int, Change]] = {}
        """The log's unsaved addresses, with their numbers. The agent's registration may come later, from the file."""
        self._base: dict[str, Record] = {}
        """The entries in the file, which are the base of a merge. `_saved_heartbeats` may have later heartbeats."""
        self._saved_heartbeats: dict[str, datetime] = {}
        self._known: Stamp | None = None
        """The last version of the file whose content is known here, if only through the log."""
        self._writing = False
        self._folder = folder
        remove_abandoned_logs()
        self._open_log()

    def _open_log(self) -> None:
        try:
            self._log = LogFile(self._folder, self)
        except (OSError, ValueError, MemoryError) as error:
            logger.warning("%s: other workers see changes late, for lack of shared memory: %s", self._folder, error)

    def _renew_log(self) -> None:
        """Reopen the log if it was deleted or the data directory was replaced. The caller holds `lock`."""
        if self._log is None:
            return
        if not self._log.folder_was_replaced():
            if not self._log.was_removed():
                return
            self._follow_log()
        # What was not saved now counts as changed here, and the next save writes it.
        for each in (self.backlog, self.heard, self._announced, self._addresses):
            each.clear()
        self._known = _UNKNOWN
        self.close()
        self._open_log()

    def close(self) -> None:
        """Leave the log. From then on only the file connects this process with the others."""
        log, self._log = self._log, None
        if log is not None:
            log.close(self)

    __del__ = close

    def after_fork(self) -> None:
        """Replace the lock in a forked child, since a thread of the parent may have held it."""
        self.lock = MarkedLock()
        self.use(self.now, self.lock.entries)
        self._writing = False

    # -- changes made here

    def register(self, info: ServiceInfo) -> None:
        """Add an agent, or replace the one with its id."""
        self._refresh()
        with self.lock:
            self.heard.pop(info.entity_id, None)
            self._addresses.pop(info.entity_id, None)
            self._put(info)
            if self.follows:
                self._announce(Change(REGISTERED, info.entity_id, info.registered_at, entry_of(info)), Guard.NONE)

    def unregister(self, entity_id: str) -> bool:
        """Remove an agent, and return whether it existed."""
        self._refresh()
        return self._change(entity_id, lambda _: Change(REMOVED, entity_id, self.now()))

    def set_address(self, entity_id: str, address: str | None) -> bool:
        """Set or clear an agent's Solana address, and return whether the agent exists. May raise TypeError."""

        def decide(info: ServiceInfo) -> Change:
            return Change(ADDRESS, entity_id, aware(info.registered_at), text_or_none(address, "solana_address"))

        self._refresh()
        return self._change(entity_id, decide)

    def remove_stale(self, agents: Iterable[ServiceInfo]) -> int:
        """Remove these agents, except those that send a heartbeat meanwhile. Return how many were removed."""

        def remove(entity_id: str, heard: datetime) -> bool:
            removal = Change(REMOVED, entity_id, heard)
            return self._change(
                entity_id,
                lambda info: removal if aware(info.last_heartbeat) <= heard else None,
                Guard.CHANGES_AND_HEARTBEATS,
            )

        stale = [(info.entity_id, aware(info.last_heartbeat)) for info in agents]
        self._refresh()
        return sum(remove(*each) for each in stale)

    def _change(
        self, entity_id: str, decide: Callable[[ServiceInfo], Change | None], guard: Guard = Guard.CHANGES
    ) -> bool:
        """Make the change that `decide` returns for an agent. It decides again if another worker was faster."""
        with self.lock:
            while (info := self.peek(entity_id)) is not None and (change := decide(info)) is not None:
                if self._announce(change, guard):
                    return True
            return False

    def _announce(self, change: Change, guard: Guard) -> bool:
        """Log and apply a change. Return False if `guard` finds a conflicting unread record. Needs `lock`."""
        # A signal handler may have interrupted the reading of the log, whose order must be kept.
        may_read = self.follows and len(self.lock.entries) == 1
        accepted = not self.follows or self._append(
            Kind.CHANGE, change.entity_id, 0, change.encoded(), guard if may_read else Guard.NONE
        )
        if accepted and change.kind != REGISTERED:
            self._apply(change)
        if may_read:
            self._follow_log()
        return accepted

    def _append(self, kind: Kind, entity_id: str, value: int, body: bytes, guard: Guard) -> bool:
        accepted = self.append(kind, entity_id, value, body, guard)
        if self._log is not None:
            self._log.touch()
        return accepted

    def _apply(self, change: Change) -> None:
        known = self.peek(change.entity_id)
        self._addresses.pop(change.entity_id, None)
        if change.kind == REGISTERED:
            info = ServiceInfo.from_dict(change.value)
            if not same_but_heartbeat(info, known):  # else it is this table's own change
                self._put(info)
        elif change.kind == REMOVED:
            self.put(change.entity_id, None)
            self._removed[change.entity_id] = change.time
        elif known is not None and change.kind == ADDRESS:
            known.solana_address = change.value

    def _put(self, info: ServiceInfo) -> None:
        """Store an agent, with any newer heartbeat or address that the log has for it."""
        # The log's heartbeats are applied before its other records.
        if (heard := self.heard.get(info.entity_id)) is not None:
            info.last_heartbeat = max(info.last_heartbeat, heard, key=aware)
        if (unsaved := self._addresses.get(info.entity_id)) and unsaved[1].time == aware(info.registered_at):
            info.solana_address = unsaved[1].value
        self._removed.pop(info.entity_id, None)
        self.put(info.entity_id, info)

    # -- changes made elsewhere

    def catch_up(self) -> bool:
        """Take over what others have changed. Returns False, with nothing done, if this thread has the lock."""
        if self.lock.mine():
            return False
        with self.lock:
            if self.follows:
                if self.file_is_due and not self._writing:  # a save in progress has a position in this log
                    self._renew_log()
                self._follow_log()
        return True

    def _refresh(self) -> None:
        if self.follows:
            self.file_is_due = True
            self.catch_up()

    def _follow_log(self, *, only_newer: bool = False) -> int:
        """Apply the log's new records; return the number of the last. Needs `lock`."""
        position = self.read_log()
        done = 0
        try:
            while done < len(self.backlog):
                kind, number, value, body = self.backlog[done]
                if kind == Kind.SAVE:
                    self._note_save(value, body)
                else:
                    for change in changes_in(body):
                        self._note_change(number, change, only_newer)
                done += 1
        finally:  # after a KeyboardInterrupt, the unapplied records stay in the backlog
            del self.backlog[:done]
        return position

    def _note_change(self, number: int, change: Change, only_newer: bool) -> None:
        entity_id = change.entity_id
        if only_newer and not self._is_news(change):
            return
        self._apply(change)
        if change.kind != ADDRESS:
            self._announced[entity_id] = number, change.value
            return
        self._addresses[entity_id] = number, change
        if before := self._announced.get(entity_id, (0, self._base.get(entity_id)))[1]:
            self._announced[entity_id] = number, {**before, "solana_address": change.value}

    def _note_save(self, last_saved: int, body: bytes) -> None:
        """The file now has the records up to `last_saved`. The body names the version before it, and the new one."""
        self._confirm(last_saved)
        before, after = _versions_in(body)
        if after is not None and self._known in (before, after):
            self._known = after
        else:
            self.file_is_due = True
        # An empty body means that records were dropped unread. A later SAVE record must not hide that gap.
        if not body:
            self._known = _UNKNOWN

    def _confirm(self, last_saved: int) -> None:
        """Move the changes up to record number `last_saved` from `_announced` to `_base`."""
        for entity_id, (number, record) in list(self._announced.items()):
            if number > last_saved:
                continue
            del self._announced[entity_id]
            if record is None:
                self._base.pop(entity_id, None)
                self._removed.pop(entity_id, None)
            else:
                self._base[entity_id] = record
        self._addresses = {each: unsaved for each, unsaved in self._addresses.items() if unsaved[0] > last_saved}
        if last_saved:
            self._saved_heartbeats = self.heard.copy()

    def _log_continues(self, version: Stamp | None) -> bool:
        """Whether a save among the unread records wrote this version, which then has nothing that the log lacks."""
        saves = (body for kind, _, _, body in self.backlog if kind == Kind.SAVE)
        return version is not None and any(_versions_in(body)[1] == version for body in saves)

    def _is_news(self, change: Change) -> bool:
        """Return whether a change is newer than what this table knows about the agent."""
        known = self.peek(change.entity_id)
        removed = self._removed.get(change.entity_id)
        return change.applied_to(known) is not known and (removed is None or change.time > removed)


def _versions_in(save: bytes) -> tuple[Stamp | None, Stamp | None]:
    """Return the versions of the file before and after a save, if its record names them."""
    before = after = None
    with contextlib.suppress(TypeError, ValueError):
        before, after = (None if each is None else Stamp(*each) for each in json.loads(save))
    return before, after
