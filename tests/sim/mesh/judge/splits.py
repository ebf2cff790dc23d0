"""Faults of third members can keep two members apart that could reach each other. Such a split is a fault too."""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import APART, DOWN, SPLIT, between
from tests.sim.mesh.judge.news import DETOUR_S, remembers_address
from tests.sim.mesh.judge.records import now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App
    from tests.sim.mesh.program.program import Program

_CAUSES = {*DOWN, *APART} - {SPLIT}


def note_splits(program: Program) -> None:
    """Begin and end splits. It looks into the membership, since `mesh.members` shows no neighbours or addresses."""
    sides = _sides_of(program.present())
    is_whole = all(len(side) == len(sides) for side in sides.values())
    pairs = [
        pair
        for one, other in itertools.combinations(() if is_whole else sides, 2)
        if other not in sides[one]
        if _lack_a_go_between(one, other)
        or _need_new_neighbours(one, other)
        or _waits_to_be_found(one, sides[other])
        or _waits_to_be_found(other, sides[one])
        for pair in itertools.permutations((one.host, other.host))
    ]
    for fault in program.faults:
        if fault.kind == SPLIT and fault.ended == math.inf:
            if (pair := (fault.host, *fault.others)) in pairs:
                pairs.remove(pair)
            else:
                program.faults.end(fault)
    for host, far in pairs:
        program.faults.begin(SPLIT, host, [far])


def _sides_of(apps: list[App]) -> dict[App, set[App]]:
    """Return for each life those that its news can reach from neighbour to neighbour."""

    def tells(app: App, other: App) -> bool:
        passes = not app.loop.is_frozen and app.program.network.passes(app.host.name, other.host.name)
        return passes and other.peer_id in app.mesh._membership.neighbours

    by_id = {app.peer_id: app for app in apps}
    sides = {}
    for first in (app for app in apps if app not in sides):
        side = {first}
        unvisited = [first]
        while unvisited:
            sides[one := unvisited.pop()] = side
            for other in filter(None, map(by_id.get, one.mesh._membership.neighbours)):
                if other not in side and tells(one, other) and tells(other, one):
                    side.add(other)
                    unvisited.append(other)
    return {app: sides[app] for app in apps}


def _need_new_neighbours(one: App, other: App) -> bool:
    """Return whether a third member has only just failed them."""
    thirds = [host for host in one.program.hosts if host not in (one.host, other.host)]
    losses = [each.begun for host in thirds for each in host.faults if each.kind in _CAUSES]
    is_recent = any(now() - DETOUR_S < at < now() for at in (*losses, *(host.removed_at for host in thirds)))
    return is_recent and not between(one.host, other.host, now(), now(), _CAUSES)


def _waits_to_be_found(app: App, side: set[App]) -> bool:
    """Return whether a restarted member can dial none of some others, which have company and so retry it seldom."""
    has_restarted = bool(app.number and app.host.folder) and now() < app.started_at + DETOUR_S
    return has_restarted and len(side) > 1 and not any(remembers_address(app, each.host) for each in side)


def _lack_a_go_between(one: App, other: App) -> bool:
    """Return whether neither has the other's address, and no third member can tell them."""

    def reaches(third: App, app: App) -> bool:
        return not (_are_strangers(third, app) or between(third.host, app.host, now(), now(), APART))

    thirds = one.program.present()
    return _are_strangers(one, other) and not any(reaches(each, one) and reaches(each, other) for each in thirds)


def _are_strangers(one: App, other: App) -> bool:
    def can_dial(app: App, far: App) -> bool:
        entry = app.mesh._membership.get(far.peer_id)
        return bool(entry and entry.addresses) and entry.addresses == far.mesh._membership.own.addresses

    return not (can_dial(one, other) or can_dial(other, one))
