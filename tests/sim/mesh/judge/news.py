"""When one member must have heard what has happened at another. Such news is passed on by third members."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import (
    APART,
    DOWN,
    FULL_DISK,
    JOIN,
    MOVE,
    RESET,
    RESTORE,
    SLOW_DISK,
    between,
    hits,
    recovered_at,
)
from tests.sim.mesh.judge.records import now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App
    from tests.sim.mesh.program.host import Host

TRAVEL_S = 1.0
DETOUR_S = 15.0
"""The time until a member has replaced neighbours that have fallen silent."""
_SAVE_S = 2.0
"""The time in which a member hears of another and stores its address."""


def is_calm(since: float, but_for: Host) -> bool:
    """Return whether all other hosts have passed news on without delay."""

    def has_had_trouble(host: Host) -> bool:
        if min(host.removed_at, host.app.stopping_at) < now() and since < host.app.ended_at + DETOUR_S:
            return True
        if any(since - DETOUR_S < app.ended_at < now() for app in host.lives):
            return True
        return any(each.kind in (*APART, RESET) and since < recovered_at(each) for each in host.faults)

    # In a large mesh, most hosts have had no fault but their join.
    troubled = [host for host in but_for.program.hosts if len(host.faults) > 1 or host.removed_at < math.inf]
    return not any(has_had_trouble(host) for host in troubled if host is not but_for)


def remembers_address(app: App, host: Host) -> bool:
    """Return whether a restarted member's folder says where to dial a host. Otherwise it has to be found."""
    away_since = max((each.ended_at for each in app.host.lives[: app.number] if each.peer_id), default=now())
    if not host.seat.listens or hits(host, (JOIN, MOVE), away_since - TRAVEL_S, now()):
        return False
    if host.folder:
        return True
    # An ephemeral member's address is stored only while that member is listed as live.
    since = away_since - _SAVE_S
    has_kept_running = host.app.started_at < since
    was_apart = between(app.host, host, since, away_since, APART)
    was_running = any(each.started_at < since < each.ended_at for each in app.host.lives)
    has_lost_writes = hits(app.host, (FULL_DISK, SLOW_DISK, RESTORE), since, now())
    return has_kept_running and was_running and not (was_apart or has_lost_writes)


def is_in_touch(app: App, source: Host, since: float) -> bool:
    """Return whether a life has been running, and nothing but a host's own end has kept it from that host."""
    return all(
        each.kind in DOWN and each.host is not app.host and (app.host.seat.listens or each.ended > now())
        for each in between(app.host, source, since, now())
    )


def must_know(app: App, source: Host, happened_at: float, within: float = TRAVEL_S) -> bool:
    """Return whether a life has had the time to learn something, which takes so long in a calm mesh."""
    since = now() - within
    if happened_at < since - DETOUR_S and is_in_touch(app, source, since - DETOUR_S):
        return True
    return happened_at < since and is_in_touch(app, source, since) and is_calm(since, but_for=source)
