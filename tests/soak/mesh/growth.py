"""Tells what grows by design from leaks, by comparing each member at the rests between the rounds."""

from __future__ import annotations

from dataclasses import dataclass

from tests.soak.mesh.holdings import Holdings
from tests.soak.mesh.seats import SEATS, SHARERS
from tests.soak.resources import SLACK as PROCESS_SLACK

SLACK = PROCESS_SLACK | {
    "untrimmed_mib": 16,  # with the free pages that malloc keeps from the round's busiest moment
    "children": 1,  # a pool has no idle child if its last task has crashed
    "tasks": 8,
    "heap_kib": 1024,
    "python_blocks": 3000,
    "files": 2,
    "files_mib": 4,  # SQLite reuses free pages and its log, but does not give them back
    "spaces/spaces.db:state_batches": 30,  # the number of live keys varies
    "spaces/spaces.db:authors": 3,  # the newest member of each replaceable seat may not have written yet
    "spaces/spaces.db:event_tips": len(SEATS),  # a run that began before the first rest may write only after it
    "mail/mail.db:handled": len(SEATS) ** 2,  # a hub may not have delivered for each pair of members yet
    "mesh.db:visitors": 2,  # the running visitor, and an earlier one that is not yet forgotten
}
"""By how much a figure may exceed that of a member's first rest. The rows of the other tables may not grow at all."""
BY_DESIGN = {
    "resident_mib": {"events": 0.001, "jobs": 0.001},  # SQLite's caches fill, up to their limit
    "heap_kib": {"starts": 4},  # a node remembers `max_peers` peers, and a space remembers each run that has written
    "python_blocks": {"starts": 20, "successions": 100},  # the statements and changes below are also in memory
    "files_mib": {"events": 0.001, "jobs": 0.001},
    "spaces/spaces.db:event_batches": {"events": 1},  # nobody prunes the log
    "spaces/spaces.db:event_tips": {"starts": 1},
    # Each run leaves its share of a counter and its last batch. The keys of removed members stay.
    "spaces/spaces.db:state_batches": {"starts": 2, "successions": 8},
    "spaces/spaces.db:authors": {"successions": 1},
    "mail/mail.db:handled": {"starts": 2 * len(SEATS), "events": 0.01},  # a row for 1,024 letters of one session
    "jobs.db:peercore_jobs": {"jobs": 1},  # a job is kept for a day
    "jobs.db:peercore_job_inputs": {"jobs": 1},
    "mesh.db:statements": {"successions": 2},  # a removal and an admission
    "mesh.db:uses": {"successions": 1},
    "mesh.db:promised_names": {"successions": 1},
    "mesh.db:notes": {"successions": 1},  # on the ticket of the new member
    "groups/groups.db:changes": {"successions": 2},
}
"""By how much more a figure may grow for each of its causes."""
BOUNDED = {
    "links_kib": 5 << 10,  # the links' pools keep the buffers of their busiest moment, up to a limit
    "mesh.db:settings": 6,
    "mesh.db:sqlite_sequence": 1,
    "groups/groups.db:peers": 11,
    "jobs.db:age_clocks": 1,  # a member writes each of these three when it first needs it
    "mail/mail.db:age_clocks": 1,
    "spaces/spaces.db:age_clocks": 1,
}
"""What may still be filling at the first rest, and its size when it is full."""
IDLE_BYTES, BYTES_PER_RELAYED_LINK = 1200, 1500
"""What an idle member may send each second. Both ends of a relayed link try to make it direct, with a hub's help.

These are limits and no slack, because traffic that faults leave behind is already there at the first rest."""
SHARED_JOBS_BYTES = 2050
"""What a member that shares its jobs sends to PostgreSQL each second, in heartbeats and polls at fixed intervals."""


@dataclass(frozen=True)
class Rest:
    """The mesh after a round. causes: how many events, starts of members and successions there have been so far."""

    causes: dict[str, int]
    members: dict[str, Holdings]


def growth(rests: list[Rest]) -> list[str]:
    """Return in words what has grown more than it may, and who sends too much.

    A process is compared with its first rest after a whole round, in which it has warmed up.
    """
    found = []
    firsts: dict[tuple[str, int], Rest] = {}
    warm = {(name, 0) for name in SEATS}
    for number, rest in enumerate(rests, 1):
        for name, held in rest.members.items():
            process = name, held.life
            texts = _excess(name, firsts.setdefault(process, rest), rest) if process in warm else []
            warm.add(process)
            if held.idle_bytes > (limit := _idle_limit(name, held)):
                texts.append(f"it sends {held.idle_bytes} bytes a second while idle, and the limit is {limit}")
            found += [f"at rest {number}, {name}: {text}" for text in texts]
    return found


def _idle_limit(name: str, held: Holdings) -> int:
    """The sockets of a killed process send for 15 more minutes. The first process on a host has no such excuse."""
    is_first = held.life == 0 and name in SEATS  # a successor, such as "bea-2", takes over a used host
    orphans_bytes = 0 if is_first else held.orphans_bytes
    database_bytes = SHARED_JOBS_BYTES if name in SHARERS else 0
    return IDLE_BYTES + BYTES_PER_RELAYED_LINK * held.relayed_links + orphans_bytes + database_bytes


def _excess(name: str, first: Rest, later: Rest) -> list[str]:
    before, after = first.members[name], later.members[name]
    causes = {cause: count - first.causes[cause] for cause, count in later.causes.items()}
    causes["jobs"] = after.jobs - before.jobs
    found = []
    for figure, value in (after.figures | after.rows).items():
        start = (before.figures | before.rows).get(figure, 0)
        by_design = sum(each * causes[cause] for cause, each in BY_DESIGN.get(figure, {}).items())
        if value > (limit := max(start + SLACK.get(figure, 0) + by_design, BOUNDED.get(figure, 0))):
            found.append(f"{figure} went from {start:g} to {value:g}, and the limit is {limit:g}")
    return found
