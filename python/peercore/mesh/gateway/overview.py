"""Collects the jobs, spaces, schedules and last-seen times that the dashboard shows.

The member that runs the gateway seldom has jobs of its own, so it asks other members for their rows. Every member
runs an `Overview` to respond. `Page` calls `read`, which returns the cached rows and refreshes them in the
background. A slow member therefore delays no reader, and nothing is sent while nobody is reading.

An empty table must not pass for an empty mesh, so `read` also returns each table's *gaps*: the names of the live
members whose rows may be missing, by reason. static/cards.js has a text for each reason.

Reason         The member
-------------  ----------
loading        is being asked for the first time
no_response    has not responded in time, or not with a valid report
not_asked      is beyond the number of members that are asked (sources.py)
truncated      has sent as many rows as a report can hold
store_unread   has no current summary of its job store
store_failing  has failed to read its job store
"""

from __future__ import annotations

import asyncio
import math
from itertools import chain
from typing import Any, NamedTuple

from peercore.base import clock
from peercore.members import Entry, Members
from peercore.mesh.gateway.sources import choose_members, find_missing
from peercore.mesh.member_list import Member, MemberList
from peercore.mesh.spaces.space import Spaces
from peercore.mesh.tasks.tasks import Tasks
from peercore.node.errors import NodeError
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

_REQUEST_TYPE = "peercore.mesh.1.overview"
_MAX_ROWS = 50
_MAX_CHARACTERS = 255
_TIMEOUT_S = 3.0
_MAX_IDLE_S = 10.0  # after this time without a reader, the cached reports are out of date
_MAX_TIME = 1e11  # a larger Unix time is treated as invalid
_TIME = (float, type(None))
_FLAG = (bool, type(None))
# The name and type of each column. Tables and rows are sent as lists, so their order here is the wire format.
_COLUMNS: dict[str, dict[str, Any]] = {
    "jobs": {"id": str, "task": str, "status": str, "worker": str, "percent": int}
    | {"submitted_at": _TIME, "started_at": _TIME, "ended_at": _TIME, "cause": (str, type(None))},
    "spaces": {"name": str, "is_private": bool, "copies": int, "state_bytes": int, "event_bytes": int},
    "schedules": {"id": str, "task": str, "timing": str, "last_run": _TIME, "next_run": _TIME}
    | {"is_failing": _FLAG, "is_skipping": _FLAG},
}
_FAILURE_COLUMNS = _COLUMNS["jobs"] | {"member": str}  # in a shared store, the owner may be another member

_Row = dict[str, Any]


class _Store(NamedTuple):
    """What a member says about its job store. `id` is empty unless that is shared."""

    id: str
    total: int
    failed: int
    failures: list[_Row]


class _Report(NamedTuple):
    """One member's response. `store` is None if the member has no current summary of its store."""

    tables: dict[str, list[_Row]]
    store: _Store | None
    is_store_failing: bool


class Overview(Protocol):
    """Serves this member's rows to other members, and caches theirs."""

    def __init__(self, node: Node, members: MemberList, tasks: Tasks, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._tasks = tasks
        self._spaces = spaces
        self._reports: dict[str, _Report | None] = {}  # by peer id; None if the last request has failed
        self._read_at = -math.inf
        self._refresh_task: asyncio.Task[None] | None = None
        self._offline_since: dict[str, float | None] = {}  # by peer id; None while the member is alive
        self.claim(_REQUEST_TYPE, lambda message: self._rows_for(message.sender))
        members.watch(self._on_member)

    def last_seen(self, member: Member) -> float | None:
        """Return the Unix time at which a member was last known to be alive, or None if this process never saw it."""
        return clock.wall() if member.status == "alive" else self._offline_since.get(member.peer_id)

    def _on_member(self, member: Member) -> None:
        if member.peer_id not in self._members:
            self._offline_since.pop(member.peer_id, None)
        elif member.status == "alive":
            self._offline_since[member.peer_id] = None
        elif self._offline_since.get(member.peer_id, 0.0) is None:  # it was alive until now
            self._offline_since[member.peer_id] = clock.wall()

    def read(self) -> dict[str, Any]:
        """Return this member's rows and the live others' latest, with totals and gaps, and ask for newer ones."""
        living = self._living()
        asked = choose_members(living)
        self._keep_fresh(asked)
        own_id = self.node.peer_id
        reports = {own_id: _parse_report(self._rows_for(own_id), self._members.own.name)}
        reports |= {peer_id: report for peer_id in asked if (report := self._reports.get(peer_id))}

        tables = {table: [row for each in reports.values() for row in each.tables[table]] for table in _COLUMNS}
        gaps = {table: self._gaps(table, living, asked, reports) for table in _COLUMNS}
        jobs, totals = _merge_jobs(reports)
        return {**tables, "jobs": jobs, "job_totals": {**totals, "is_complete": not gaps["jobs"]}, "gaps": gaps}

    def _keep_fresh(self, asked: list[str]) -> None:
        """Drop the reports that are out of date, and request new ones unless that is in progress."""
        now = clock.uptime()
        is_recent = now < self._read_at + _MAX_IDLE_S
        self._read_at = now
        self._reports = {each: self._reports[each] for each in asked if is_recent and each in self._reports}
        if self.running and (self._refresh_task is None or self._refresh_task.done()):
            self._refresh_task = self.spawn(self._refresh({each: self._members[each].name for each in asked}))

    def _gaps(
        self, table: str, living: list[Entry], asked: list[str], reports: dict[str, _Report]
    ) -> dict[str, list[str]]:
        """Return the names of the members whose rows a table may lack, by reason."""
        reasons = {peer_id: reason for peer_id, each in reports.items() if (reason := _gap_in(each, table))}
        reported = [each for each in (Members.of(self.node).own, *living) if each.peer_id in reports]
        for peer_id in find_missing(table, reported, [each for each in living if each.peer_id not in reports]):
            if peer_id not in asked:
                reasons[peer_id] = "not_asked"
            else:
                reasons[peer_id] = "no_response" if peer_id in self._reports else "loading"

        names: dict[str, set[str]] = {}
        for peer_id, reason in reasons.items():
            member = self._members.own if peer_id == self.node.peer_id else self._members[peer_id]
            names.setdefault(reason, set()).add(member.name)
        return {reason: sorted(each) for reason, each in names.items()}

    def _living(self) -> list[Entry]:
        return [each for each in Members.of(self.node).all() if each.is_living and each.peer_id in self._members]

    def _rows_for(self, peer_id: str) -> list[Any]:
        """Return this member's report in the wire format, with the spaces that `peer_id` may see."""
        return [
            self._tasks.overview(_MAX_ROWS),
            self._spaces.overview(peer_id)[:_MAX_ROWS],
            self._tasks._schedule_overview()[:_MAX_ROWS],
            *self._tasks._store_overview(_MAX_ROWS),
        ]

    async def _refresh(self, names: dict[str, str]) -> None:
        """Fetch the reports of the members in `names`, which is by peer id."""
        await asyncio.gather(*(self._ask(peer_id, name) for peer_id, name in names.items()))

    async def _ask(self, peer_id: str, name: str) -> None:
        try:
            report = _parse_report(await self.node.request(peer_id, _REQUEST_TYPE, None, timeout=_TIMEOUT_S), name)
        except NodeError, OSError, ValueError:
            report = None
        self._reports[peer_id] = report


def _gap_in(report: _Report, table: str) -> str | None:
    """Return the reason why a report leaves a table incomplete, if it does."""
    if table != "jobs":
        return "truncated" if len(report.tables[table]) == _MAX_ROWS else None
    if report.store:
        return None  # its totals count the jobs that have no row
    return "store_failing" if report.is_store_failing else "store_unread"


def _merge_jobs(reports: dict[str, _Report]) -> tuple[list[_Row], dict[str, int]]:
    """Return one row for each job, the failed ones first, and the totals. A shared store counts once."""
    by_store: dict[str, list[_Report]] = {}
    for peer_id, report in reports.items():
        by_store.setdefault(report.store.id if report.store and report.store.id else peer_id, []).append(report)

    jobs: list[_Row] = []
    total = 0
    failed = 0
    for sharers in by_store.values():
        stores = [each.store for each in sharers if each.store]
        # A job that was rerun has several rows. Those from a member's memory are fresher than those from the store.
        in_memory = sorted((row for each in sharers for row in each.tables["jobs"]), key=_recency)
        rows = list({row["id"]: row for row in chain(*(each.failures for each in stores), in_memory)}.values())
        jobs += rows
        # The store's counts may be missing, or lag behind the rows.
        total += max([len(rows), *(each.total for each in stores)])
        failed += max([sum(row["status"] == "failed" for row in rows), *(each.failed for each in stores)])
    jobs.sort(key=lambda row: (row["status"] == "failed", _recency(row)), reverse=True)
    return jobs, {"total": total, "failed": failed}


def _recency(job: _Row) -> float:
    """Return when a job has ended. One that has not is the most recent."""
    return float(job["ended_at"] or math.inf)


def _parse_report(response: Any, member: str) -> _Report:
    """Validate an untrusted response, and turn each row into a dict that also names its member. Raises ValueError."""
    *listed, summary, is_failing = fields(response, list, list, list, (list, type(None)), bool)
    tables = {
        table: [row | {"member": member} for row in _parse_rows(rows, columns)]
        for (table, columns), rows in zip(_COLUMNS.items(), listed, strict=True)
    }
    if summary is None:
        return _Report(tables, None, is_failing)
    store_id, total, failed, failures = fields(summary, str, int, int, list)
    return _Report(tables, _Store(store_id, total, failed, _parse_rows(failures, _FAILURE_COLUMNS)), False)


def _parse_rows(rows: list[Any], columns: dict[str, Any]) -> list[_Row]:
    return [dict(zip(columns, map(_bounded, fields(row, *columns.values())), strict=True)) for row in rows[:_MAX_ROWS]]


def _bounded(cell: Any) -> Any:
    """Truncate a long string, and replace an implausible time with None."""
    if type(cell) is float and not 0 < cell < _MAX_TIME:  # also NaN, which JSON does not have
        return None
    return cell[:_MAX_CHARACTERS] if type(cell) is str else cell
