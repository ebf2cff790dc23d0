"""Tells the dashboards of all members when work is stuck at this one.

Work is seldom stuck at the member that serves the dashboard, and `Overview` asks only a few others. Each member
therefore puts the counts into its own membership record. A member without stuck work sends nothing.
"""

from __future__ import annotations

from peercore.members import Entry, Members
from peercore.mesh.mail import Mail
from peercore.mesh.tasks.tasks import Tasks
from peercore.node.node import Node
from peercore.node.protocol import Protocol

_SECTION = "stuck"
_REFRESH_S = 5.0
_MAX_COUNT = 2**32
_STATISTICS = (
    "mail_stuck",
    "mail_dead_letters_full",
    "mail_dead_letters_damaged",
    "tasks_schedules_failing",
    "tasks_schedules_skipping",
    "tasks_hung",
)
"""The keys of the section, which are those of `Mesh.get_stats`. static/members.js has a label for each."""


class StuckWork(Protocol):
    """Keeps the counts in this member's record up to date."""

    def __init__(self, node: Node, mail: Mail, tasks: Tasks) -> None:
        super().__init__(node)
        self._membership = Members.of(node)
        self._sources = {"mail": mail.get_stats, "tasks": tasks.get_stats}

    def on_start(self) -> None:
        """Begin to publish the counts."""
        self.every(_REFRESH_S, self._publish)

    def _publish(self) -> None:
        stats = {f"{part}_{key}": value for part, read in self._sources.items() for key, value in read().items()}
        counts = _counts_in(stats)
        if counts != stuck_work_of(self._membership.own):
            self._membership.set_section(_SECTION, counts)


def stuck_work_of(record: Entry) -> dict[str, int]:
    """Return the counts in a member's record. Those of an offline member are out of date, and are left out."""
    return _counts_in(record.sections.get(_SECTION)) if record.is_living else {}


def _counts_in(stats: object) -> dict[str, int]:
    """Return the counts of stuck work in an untrusted value, without those that are zero, unknown or invalid."""
    if not isinstance(stats, dict):
        return {}
    return {name: stats[name] for name in _STATISTICS if type(stats.get(name)) is int and 0 < stats[name] < _MAX_COUNT}
