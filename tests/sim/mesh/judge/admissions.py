"""The rules for starts, for the names of joiners, and for what admins do."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from peercore.errors import InvalidTicket, NodeClosed, NotPermitted, UnknownPeer
from tests.sim.mesh.judge.faults import APART, DOWN, FULL_DISK, JOIN, POWER, RESET, SLOW_DISK, STILL, between, hits
from tests.sim.mesh.judge.judge import Finding, is_of_a_full_disk, is_own_doing
from tests.sim.mesh.judge.news import DETOUR_S, TRAVEL_S, is_calm, remembers_address
from tests.sim.mesh.judge.records import Operation, now
from tests.sim.mesh.seats import FLEET

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.host import Host

_CALM_START_S = 6.0
_LONGEST_ACT_S = 40.0
_ARRIVAL_S = 20.0
"""A joiner that has not been seen running holds its name for so long."""


@dataclass(eq=False)
class Ticket:
    """admitters: its inviter, and for a fleet the hubs that it names. ended_at: when an admin began to end it."""

    text: str
    admitters: list[Host]
    ended_at: float = math.inf


class Act(Operation):
    """An `invite`, `remove` or `revoke`. target: the peer id of the member to remove, if its admin lists one.

    known: the members that the admin listed, and cannot forget meanwhile. hubs: the hosts of those that it listed.
    """

    def __init__(self, step: Step, method: str, argument: str | None, options: dict[str, Any]) -> None:
        super().__init__(step, f"{method} of {argument!s:.20} with {options}")
        self.method = method
        self.argument = argument
        self.options = options
        self.result = None
        members = step.mesh.members
        latest = step.app.program.latest
        self.target = members[argument].peer_id if method == "remove" and argument in members else None
        self.known = {each.peer_id for each in members.values() if each.is_lasting or each.is_living}
        self.hubs = [latest[each.peer_id].host for each in members.values() if each.is_hub and each.peer_id in latest]

    async def do(self) -> Act:
        with self.attempt():
            self.result = await getattr(self.app.mesh, self.method)(self.argument, **self.options)
        return self


def judge_act(act: Act) -> Iterator[Finding]:
    """Judge an act to which its admin has the right, and which has just ended."""
    app = act.app
    error = act.error
    if not hits(app.host, (*STILL, SLOW_DISK), act.begun, act.ended):
        yield Finding("admin-acts", act.ended < act.begun + _LONGEST_ACT_S, [act])
    if error is None:
        yield Finding("admin-acts", act.target is None or act.target not in app.mesh.members, [act])
    elif isinstance(error, UnknownPeer):
        yield Finding("admin-acts", act.argument not in app.mesh.members, [act])
    elif type(error) is ConnectionError:
        others = [host for host in app.program.team() if host is not app.host and host.lives[0].begun_at < act.begun]
        is_alone = all(between(app.host, host, act.ended - TRAVEL_S, act.ended) for host in others)
        yield Finding("admin-acts", is_alone and not act.options.get("force"), [act])
    else:
        yield Finding("admin-acts", is_own_doing(act) or is_of_a_full_disk(act), [act])


def judge_forbidden(act: Act) -> Iterator[Finding]:
    """Judge an act to which its member has no right."""
    found_nobody = isinstance(act.error, UnknownPeer) or (is_of_a_full_disk(act) and "is no member" in str(act.error))
    has_lost_target = found_nobody and act.argument not in act.app.mesh.members
    if not has_lost_target:
        yield Finding("admin-rights", isinstance(act.error, NotPermitted) or (act.error and is_own_doing(act)), [act])


def judge_failed_start(app: App, ticket: Ticket | None, begun: float, error: Exception) -> Iterator[Finding]:
    """Judge an error that `Mesh.start` has just raised."""
    host = app.host
    has_to_join = ticket and not (host.folder and any(each.peer_id for each in host.lives))
    if any(subject.rules.excuses_start(app, begun, error) for subject in app.program.subjects.values()):
        return
    if isinstance(error, NodeClosed):
        is_excused = app.stopping_at < now()
    elif isinstance(error, InvalidTicket):
        is_excused = has_to_join and ticket.ended_at < now() and "revoked" in str(error)
    elif isinstance(error, ConnectionError):
        is_excused = has_to_join and all(_is_out_of_reach(each, host, begun) for each in ticket.admitters)
    else:
        is_excused = isinstance(error, OSError) and "disk" in str(error) and hits(host, [FULL_DISK], begun, now())
    yield Finding("start-succeeds", is_excused, [f"the start of {app} since {begun:.3f} has raised {error!r}"])


def _is_out_of_reach(admitter: Host, joiner: Host, since: float) -> bool:
    return bool(
        admitter.removed_at < now()
        or between(admitter, joiner, since, now(), APART)
        or hits(admitter, (*DOWN, FULL_DISK, SLOW_DISK, RESET), since - TRAVEL_S, now())
        or hits(joiner, [RESET], since, now())
    )


def judge_start(app: App, ticket: Ticket | None, name: str, begun: float) -> Iterator[Finding]:
    """Judge a start that has just returned. name: the one on the ticket, or else the joiner's wish."""
    host = app.host
    mesh = app.mesh
    if host.removed_at < now() or mesh.is_removed:
        return
    about = f"{app} has started as {mesh.name} since {begun:.3f}, with {mesh.members}"
    if host.folder:
        yield Finding("folder-keeps-key", all(each.peer_id in ("", mesh.node.peer_id) for each in host.lives), [about])
    if host.seat.ticket == FLEET:
        yield Finding("joiner-name", mesh.name == f"{name}-{mesh.node.peer_id[:12]}", [about])
    elif host.folder or not _may_seem_to_run(app, ticket.admitters[0]):
        yield Finding("joiner-name", mesh.name == name, [about])
    else:
        yield Finding("joiner-name", re.fullmatch(rf"{name}(-\d+)?", mesh.name), [about])

    if ticket and all(each.kind == JOIN for each in app.program.faults):
        known = (each for admitter in ticket.admitters for each in admitter.app.mesh._roster.admissions())
        has_no_duplicate = len({each.id for each in known if each.peer_id == mesh.node.peer_id}) <= 1
        yield Finding("admitted-once", has_no_duplicate, [about])

    others = [each for each in app.program.present() if each.started_at < begun - TRAVEL_S]
    is_sound = not hits(host, (*APART, RESET, SLOW_DISK), begun - DETOUR_S, now())
    if is_sound and is_calm(begun, host) and all(each.app in others for each in app.program.team() if each is not host):
        living = {each.peer_id for each in mesh.members.values() if each.is_living}
        is_restart = app.number and host.folder
        if not is_restart or any(remembers_address(app, each.host) for each in others):
            yield Finding("start-meets-all", living.issuperset(each.peer_id for each in others), [about])
        if not (ticket and hits(ticket.admitters[0], [SLOW_DISK], begun, now())):
            yield Finding("start-meets-all", now() < begun + _CALM_START_S, [about])


def _may_seem_to_run(app: App, inviter: Host) -> bool:
    """Return whether an inviter may take an earlier run without a folder for living, so that the name is not free."""
    since = app.begun_at - _ARRIVAL_S - DETOUR_S
    return any(
        since < each.ended_at
        and (each.ended_by == POWER or each.started_at == math.inf or not is_calm(each.ended_at, app.host))
        for each in app.host.lives[:-1]
    ) or bool(between(inviter, app.host, since, now(), APART))
