"""Tells the dashboards and metrics of all members when work is stuck at this one.

Work is seldom stuck at the member that serves the dashboard, and `Overview` asks only a few others. Each member
therefore puts the counts into its own membership record. A member without stuck work sends nothing.
"""

from __future__ import annotations

from collections import Counter

from peercore.members import Entry, Members
from peercore.mesh.mail import Mail
from peercore.mesh.mail.dead_letters import COUNT_SECTION
from peercore.mesh.member_list import MemberList
from peercore.mesh.tasks.tasks import Tasks
from peercore.node.node import Node
from peercore.node.protocol import Protocol

_SECTION = "stuck"
_REFRESH_S = 5.0
_MAX_COUNT = 2**32
_REASONS = {
    "mail_stuck": "retrying_messages",
    "mail_dead_letters_full": "dead_letters_full",
    "mail_dead_letters_damaged": "dead_letters_damaged",
    "tasks_schedules_failing": "failing_schedules",
    "tasks_schedules_skipping": "skipping_schedules",
    "tasks_hung": "hung_tasks",
}
"""The keys of the section, which are those of `Mesh.get_stats`, with their `reason` labels in the metrics.

static/members.js has a text for each key.
"""


class StuckWork(Protocol):
    """Keeps the counts in this member's record up to date, and reads those of all members."""

    def __init__(self, node: Node, members: MemberList, mail: Mail, tasks: Tasks) -> None:
        super().__init__(node)
        self._members = members
        self._membership = Members.of(node)
        self._sources = {"mail": mail.get_stats, "tasks": tasks.get_stats}

    def on_start(self) -> None:
        """Begin to publish the counts."""
        self.every(_REFRESH_S, self._publish)

    def by_member(self) -> tuple[dict[str, dict[str, int]], dict[str, int]]:
        """Return the stuck work by member name and reason, and the dead letters by member name. Thread-safe.

        Ephemeral members that share a name are added up. Only this member's counts are included if they are zero, so
        that the number of time series does not grow with the size or the past of the mesh.
        """
        own_name = self._members.own.name
        stuck = {own_name: Counter(dict.fromkeys(_REASONS.values(), 0))}
        dead_letters = Counter({own_name: 0})
        for record in (self._membership.own, *self._membership.all()):
            member = self._members.get(record.peer_id)
            if member is None or member.is_removed:
                continue
            for key, count in stuck_work_of(record).items():
                stuck.setdefault(member.name, Counter())[_REASONS[key]] += count
            # An offline member's dead letters are still in its state directory, if it has one.
            if (count := dead_letters_of(record)) and (member.is_lasting or record.is_living):
                dead_letters[member.name] += count
        return {name: dict(counts) for name, counts in stuck.items()}, dict(dead_letters)

    def _publish(self) -> None:
        stats = {f"{part}_{key}": value for part, read in self._sources.items() for key, value in read().items()}
        counts = _counts_in(stats)
        if counts != stuck_work_of(self._membership.own):
            self._membership.set_section(_SECTION, counts)


def stuck_work_of(record: Entry) -> dict[str, int]:
    """Return the counts in a member's record. Those of an offline member are out of date, and are left out."""
    return _counts_in(record.sections.get(_SECTION)) if record.is_living else {}


def dead_letters_of(record: Entry) -> int:
    """Return the number of dead letters in a member's record, or 0 if it is missing or invalid."""
    count = record.sections.get(COUNT_SECTION)
    return count if type(count) is int and 0 < count < _MAX_COUNT else 0


def _counts_in(stats: object) -> dict[str, int]:
    """Return the counts of stuck work in an untrusted value, without those that are zero, unknown or invalid."""
    if not isinstance(stats, dict):
        return {}
    return {name: stats[name] for name in _REASONS if type(stats.get(name)) is int and 0 < stats[name] < _MAX_COUNT}
