"""The rules for what members see of each other in `mesh.members`, and hear through `on_member`."""

from __future__ import annotations

import copy
import math
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import peercore
from tests.sim.mesh.judge.faults import APART, CUT, DOWN, KILL, RESET, STILL, STOP, between, hits
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.news import DETOUR_S, TRAVEL_S, is_calm, is_in_touch, must_know
from tests.sim.mesh.judge.records import now

if TYPE_CHECKING:
    from peercore.mesh.member_list import Member
    from tests.sim.mesh.program.app import App

_STARTED_S = 3.0  # the time until all list a started member as living
_KILLED_S = 1.3  # the time until a member whose address refuses connections is listed as dead
_SILENT_S = 10.0  # the same for a member that is only silent
_HARMLESS_PAUSE_S = 3.0  # a member that freezes for no longer must not be reported dead
_KEPT_S = 29.0  # an ended member stays listed for at least this long
_FORGOTTEN_S = 60.0  # an ended ephemeral member stays listed for at most this long
SCORE_HALF_LIFE_S = 60.0


class View:
    """What one life sees and says. presences: each that it has had, with its time. views: those of all lives."""

    def __init__(self, app: App, views: dict[App, View]) -> None:
        self.presences: list[tuple[float, dict[str, Any]]] = [(now(), {})]
        self._app = app
        self._views = views
        self._looked_at = math.inf
        self._seen: dict[str, tuple[Member, float]] = {}  # by peer id: a copy and the score, at the last look
        self._reports: dict[str, tuple[float, Member]] = {}  # by peer id: the last from `on_member`
        self._unreported: list[Member] = []

    def judge_report(self, member: Member) -> Iterator[Finding]:
        """Judge what `on_member` has just passed to a callback."""
        app = self._app
        other = self._app.program.latest.get(member.peer_id)
        _, last = self._reports.get(member.peer_id, (0, None))
        self._reports[member.peer_id] = now(), member
        if not (app.is_running and other) or now() < app.started_at + TRAVEL_S:  # reports wait during the start
            return
        about = f"{app} is told of {other}", member
        is_copy = member is not app.mesh.members.get(member.peer_id)
        yield Finding("on-member", is_copy and not (member.is_living and member == last), about)
        if member.is_removed and app.removed_at > now():  # a removed hub may have admitted it a second time
            yield Finding("removal-hits-no-other", other.removed_at < now() and member.status == "left", about)
        elif last and last.is_living and not member.is_living and min(app.removed_at, other.removed_at) > now():
            faults = between(app.host, other.host, now() - _SILENT_S, now())
            pause = sum(each.ended - each.begun if each.kind in STILL else math.inf for each in faults)
            if is_calm(now() - _SILENT_S, other.host):
                yield Finding("status-living", pause > _HARMLESS_PAUSE_S, about)

    def judge_list(self) -> Iterator[Finding]:
        """Judge `mesh.members` as it is now."""
        app = self._app
        members = self._app.mesh.members
        lists_itself = members[app.name].peer_id == app.peer_id and app.mesh.name == app.name
        yield Finding("member-facts", lists_itself, [app, members])
        for member in self._unreported:
            reported_at, _ = self._reports.get(member.peer_id, (0, None))
            yield Finding("on-member", reported_at > self._looked_at, [f"{app} was not told", member])
        seen = {}
        self._unreported = []
        for other in app.program.latest.values():
            member = members.get(other.peer_id)
            if other.removed_at > now():
                for finding in self._judge_member(other, member):
                    yield finding._replace(about=[f"{app} sees {other} as", member])
            if member:
                seen[other.peer_id] = copy.copy(member), member.score
                has_changed = other.peer_id in self._seen and member != self._seen[other.peer_id][0]
                if has_changed and member != self._reports.get(other.peer_id, (0, None))[1]:
                    self._unreported.append(member)
        self._seen = seen
        self._looked_at = now()

    def judge_stats(self, stats: dict[str, int]) -> Iterator[Finding]:
        """Judge what `get_stats` has just returned."""
        app = self._app
        listed = app.mesh.members.values()
        hubs = [each for each in listed if each.is_hub and each.peer_id != app.peer_id]
        counts = Counter(f"members_{each.status}" for each in listed)
        counts.update(hubs_known=len(hubs), hubs_living=sum(each.is_living for each in hubs))
        for key in ("members_alive", "members_suspect", "members_dead", "members_left", "hubs_known", "hubs_living"):
            yield Finding(
                "member-stats", stats[key] == counts[key], [f"{app} has {key} = {stats[key]}", app.mesh.members]
            )

    def _judge_member(self, other: App, member: Member | None) -> Iterator[Finding]:
        if other.peer_id in self._seen and other.host.folder:
            yield Finding("member-stays-listed", member)
        if other.is_running:
            yield from self._judge_running(other, member)
        elif other.ended_at < now() and (other is other.host.app or not other.host.folder):
            yield from self._judge_ended(other, member)
        if member:
            yield from self._judge_facts(other, member)
            yield from self._judge_score(other, member)

    def _judge_running(self, other: App, member: Member | None) -> Iterator[Finding]:
        app = self._app
        host = other.host
        if other is app or must_know(app, host, other.started_at, _STARTED_S):
            yield Finding("status-living", member and member.is_living)
            since = now() - _SILENT_S
            if member and not hits(host, (*APART, RESET), since, now()) and is_calm(since, host):
                # A link can break while a guest comes or goes, but such a suspicion is refuted at once.
                before, _ = self._seen.get(other.peer_id, (member, 1))
                yield Finding("status-living", "alive" in (before.status, member.status))
            set_at, presence = self._views[other].presences[-1]
            if member and (other is app or must_know(app, host, set_at)):
                yield Finding("presence-arrives", member.presence == presence)
        for fault in hits(host, (CUT, *STILL), now(), now()) if other is not app else ():
            is_only_fault = between(app.host, host, fault.begun, now()) == [fault]
            if fault.begun + _SILENT_S < now() and is_only_fault and self._is_undisturbed(other, fault.begun):
                yield Finding("status-dead", not member or member.status == "dead")

    def _judge_ended(self, other: App, member: Member | None) -> Iterator[Finding]:
        app = self._app
        host = other.host
        age = now() - other.ended_at
        since = min(other.stopping_at, other.ended_at) - _STARTED_S
        was_known = other.started_at < since
        if was_known and age < _KEPT_S and is_in_touch(app, host, since) and self._is_undisturbed(other, since):
            is_refused = other.ended_by == KILL and host.seat.listens and not host.seat.advertises
            yield Finding("member-stays-listed", member or other.stopping_at + _KEPT_S < now())
            if member and other.ended_by == STOP and age > TRAVEL_S:
                yield Finding("status-left", member.status == "left")
            elif member and other.stopping_at == math.inf and age > (_KILLED_S if is_refused else _SILENT_S):
                yield Finding("status-dead", member.status == "dead")
        elif must_know(app, host, other.ended_at, _SILENT_S + DETOUR_S):
            yield Finding("status-dead", not (member and member.is_living))
        if not host.folder and must_know(app, host, other.ended_at, _FORGOTTEN_S):
            yield Finding("member-forgotten", member is None)

    def _is_undisturbed(self, other: App, since: float) -> bool:
        """A member that hears from nobody waits longer before it takes another for dead."""
        has_company = any(
            each not in (self._app, other) and each.started_at < since for each in other.program.present()
        )
        return has_company and is_calm(since, other.host)

    def _judge_facts(self, other: App, member: Member) -> Iterator[Finding]:
        seat = other.host.seat
        yield Finding("member-facts", (member.is_admin, member.is_lasting) == (seat.is_admin, seat.has_folder))
        if other.is_running and must_know(self._app, other.host, other.started_at, _STARTED_S):
            yield Finding("member-facts", member.name == other.name and self._app.mesh.members[other.name] is member)
        if member.is_living:
            said = member.region, member.labels, member.is_hub, member.version
            yield Finding("member-facts", said == (seat.region, {"gpu": seat.gpus}, seat.is_hub, peercore.__version__))
        if member.presence:
            presences = (presence for life in other.host.lives for _, presence in self._views[life].presences)
            yield Finding("presence-arrives", member.presence in presences)

    def _judge_score(self, other: App, member: Member) -> Iterator[Finding]:
        _, before = self._seen.get(other.peer_id, (None, member.score))
        if min(before, member.score) == 1 or self._looked_at > now() or other.peer_id not in self._seen:
            return
        if not between(self._app.host, other.host, self._looked_at - _SILENT_S, now(), (*DOWN, *APART, RESET)):
            left = (1 - before) * 0.5 ** ((now() - self._looked_at) / SCORE_HALF_LIFE_S)
            yield Finding("score", math.isclose(1 - member.score, left, abs_tol=1e-5))
