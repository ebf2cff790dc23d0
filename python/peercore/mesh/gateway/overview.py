"""Collects the jobs, spaces, schedules and last-seen times that the dashboard shows.

The member that runs the gateway seldom has jobs of its own, so it asks other members for their rows. Every member
runs an `Overview` to respond. `Page` calls `read`, which returns the cached rows and refreshes them in the
background. A slow member therefore delays no reader, and nothing is sent while nobody is reading.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from itertools import chain
from typing import Any, NamedTuple

from peercore.base import clock
from peercore.members import Entry, Members
from peercore.mesh.member_list import Member, MemberList
from peercore.mesh.spaces.partners import count_held
from peercore.mesh.spaces.space import Spaces
from peercore.mesh.tasks.tasks import Tasks
from peercore.mesh.tasks.wire import SUBMITTER_SECTION
from peercore.node.errors import NodeError
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

_REQUEST_TYPE = "peercore.mesh.1.overview"
_MAX_MEMBERS_ASKED = 16
_MAX_ROWS = 50
_MAX_CHARACTERS = 255
_TIMEOUT_S = 3.0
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
    """One member's response. `store` is None if the member runs 0.12.0, or has not read its store."""

    tables: dict[str, list[_Row]]
    store: _Store | None


class Overview(Protocol):
    """Serves this member's rows to other members, and caches theirs."""

    def __init__(self, node: Node, members: MemberList, tasks: Tasks, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._tasks = tasks
        self._spaces = spaces
        self._reports: dict[str, _Report] = {}  # by peer id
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
        """Return this member's rows and the live others' latest, with the totals of jobs, and ask for newer ones."""
        if self.running and (self._refresh_task is None or self._refresh_task.done()):
            self._refresh_task = self.spawn(self._refresh())
        own_id = self.node.peer_id
        living = self._living()
        reports = {own_id: _parse_report(self._rows_for(own_id), self._members.own.name)}
        reports |= {each.peer_id: self._reports[each.peer_id] for each in living if each.peer_id in self._reports}

        tables = {table: [row for each in reports.values() for row in each.tables[table]] for table in _COLUMNS}
        jobs, totals = _merge_jobs(reports)
        with_jobs = [own_id, *(each.peer_id for each in living if SUBMITTER_SECTION in each.sections)]
        is_complete = all(each in reports and reports[each].store for each in with_jobs)
        return {**tables, "jobs": jobs, "job_totals": {**totals, "is_complete": is_complete}}

    def _living(self) -> list[Entry]:
        return [each for each in Members.of(self.node).all() if each.is_living and each.peer_id in self._members]

    def _rows_for(self, peer_id: str) -> list[Any]:
        """Return this member's report in the wire format, with the spaces that `peer_id` may see."""
        return [
            self._tasks.overview(_MAX_ROWS),
            self._spaces.overview(peer_id)[:_MAX_ROWS],
            self._tasks._schedule_overview()[:_MAX_ROWS],
            self._tasks._store_overview(_MAX_ROWS),
        ]

    async def _refresh(self) -> None:
        """Fetch the reports of the other members that have something to show."""
        ranks = {each.peer_id: _rank(each) for each in self._living()}
        ranked = sorted((each for each in ranks if any(ranks[each])), key=ranks.__getitem__, reverse=True)
        asked = ranked[:_MAX_MEMBERS_ASKED]
        reports = await asyncio.gather(*(self._ask(each, self._members[each].name) for each in asked))
        self._reports = {peer_id: report for peer_id, report in zip(asked, reports, strict=True) if report}

    async def _ask(self, peer_id: str, name: str) -> _Report | None:
        with suppress(NodeError, OSError, ValueError):
            return _parse_report(await self.node.request(peer_id, _REQUEST_TYPE, None, timeout=_TIMEOUT_S), name)
        return None


def _rank(member: Entry) -> tuple[bool, bool, int]:
    """Members that submit jobs go first, then those with stored jobs, and then those that hold the most spaces."""
    return member.sections.get(SUBMITTER_SECTION) is True, SUBMITTER_SECTION in member.sections, count_held(member)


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
    tables = {
        table: [row | {"member": member} for row in _parse_rows(rows, columns)]
        for (table, columns), rows in zip(_COLUMNS.items(), fields(response, list, list, list), strict=True)
    }
    if len(response) == len(tables) or (summary := response[len(tables)]) is None:
        return _Report(tables, None)
    store_id, total, failed, failures = fields(summary, str, int, int, list)
    return _Report(tables, _Store(store_id, total, failed, _parse_rows(failures, _FAILURE_COLUMNS)))


def _parse_rows(rows: list[Any], columns: dict[str, Any]) -> list[_Row]:
    return [dict(zip(columns, map(_bounded, fields(row, *columns.values())), strict=True)) for row in rows[:_MAX_ROWS]]


def _bounded(cell: Any) -> Any:
    """Truncate a long string, and replace an implausible time with None."""
    if type(cell) is float and not 0 < cell < _MAX_TIME:  # also NaN, which JSON does not have
        return None
    return cell[:_MAX_CHARACTERS] if type(cell) is str else cell
