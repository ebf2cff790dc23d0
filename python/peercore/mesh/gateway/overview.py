"""Collects the jobs, spaces, schedules and last-seen times that the dashboard shows.

The member that runs the gateway seldom has jobs of its own, so it asks other members for their rows. Every member
runs an `Overview` to respond. `Page` calls `read`, which returns the cached rows and refreshes them in the
background. A slow member therefore delays no reader, and nothing is sent while nobody is reading.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from peercore.base import clock
from peercore.members import Members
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

_Tables = dict[str, list[dict[str, Any]]]


class Overview(Protocol):
    """Serves this member's rows to other members, and caches theirs."""

    def __init__(self, node: Node, members: MemberList, tasks: Tasks, spaces: Spaces) -> None:
        super().__init__(node)
        self._members = members
        self._tasks = tasks
        self._spaces = spaces
        self._responses: list[_Tables] = []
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

    def read(self) -> _Tables:
        """Return this member's rows and the others' latest, and ask for newer ones."""
        if self.running and (self._refresh_task is None or self._refresh_task.done()):
            self._refresh_task = self.spawn(self._refresh())
        known = [_parse_tables(self._rows_for(self.node.peer_id), self._members.own.name), *self._responses]
        return {table: [row for each in known for row in each[table]] for table in _COLUMNS}

    def _rows_for(self, peer_id: str) -> list[Any]:
        """Return this member's tables in the wire format, with the spaces that `peer_id` may see."""
        return [
            self._tasks.overview(_MAX_ROWS),
            self._spaces.overview(peer_id)[:_MAX_ROWS],
            self._tasks._schedule_overview()[:_MAX_ROWS],
        ]

    async def _refresh(self) -> None:
        """Fetch other members' rows. Members that submit jobs go first, and then those that hold the most spaces."""
        living = [each for each in Members.of(self.node).all() if each.is_living and each.peer_id in self._members]
        ranks = {each.peer_id: (SUBMITTER_SECTION in each.sections, count_held(each)) for each in living}
        asked = sorted((each for each in ranks if any(ranks[each])), key=ranks.__getitem__, reverse=True)
        responses = await asyncio.gather(
            *(self._ask(each, self._members[each].name) for each in asked[:_MAX_MEMBERS_ASKED])
        )
        self._responses = list(filter(None, responses))

    async def _ask(self, peer_id: str, name: str) -> _Tables | None:
        with suppress(NodeError, OSError, ValueError, asyncio.TimeoutError):
            return _parse_tables(await self.node.request(peer_id, _REQUEST_TYPE, None, timeout=_TIMEOUT_S), name)
        return None


def _parse_tables(response: Any, member: str) -> _Tables:
    """Validate an untrusted response, and turn each row into a dict that also names its member. Raises ValueError."""
    tables: _Tables = {table: [] for table in _COLUMNS}
    for (table, columns), rows in zip(_COLUMNS.items(), fields(response, list, list, list), strict=True):
        for row in rows[:_MAX_ROWS]:
            cells = [_bounded(each) for each in fields(row, *columns.values())]
            tables[table].append(dict(zip(columns, cells, strict=True), member=member))
    return tables


def _bounded(cell: Any) -> Any:
    """Truncate a long string, and replace an implausible time with None."""
    if type(cell) is float and not 0 < cell < _MAX_TIME:  # also NaN, which JSON does not have
        return None
    return cell[:_MAX_CHARACTERS] if type(cell) is str else cell
