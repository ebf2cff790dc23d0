"""The rules for the member lists of groups: who may change them, and what they hold in the end."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from peercore.errors import LinkLost, UnknownPeer
from peercore.groups import GroupError, InvalidToken, NotPermitted, history
from tests.sim.mesh.judge.calm import Calm
from tests.sim.mesh.judge.faults import APART, DOWN, FULL_DISK, RESTORE, SLOW_DISK, STEP, STILL, hits
from tests.sim.mesh.judge.judge import Finding, is_of_a_full_disk, is_own_doing, meets_own_stop
from tests.sim.mesh.judge.records import Operation, now

if TYPE_CHECKING:
    from tests.sim.mesh.judge.groups import Message
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program

VIEWER, MEMBER, ADMIN, OWNER = ROLES = "viewer", "member", "admin", "owner"
HINDRANCES = *DOWN, *APART, SLOW_DISK, FULL_DISK, RESTORE
_SETTLE_S = 2.0
_RETURN_SLACK_S = 0.5  # how much later than promised a change may return
_GOSSIP_S = 12.0
_TRAVEL_S = 1.0
Roles = dict[str, str]


def rank(role: str | None) -> int:
    return ROLES.index(role) if role else -1


def allows(roles: Roles, author: str, target: str, role: str | None) -> bool:
    """The manual's table of roles."""
    after = [each for each in (roles | {target: role}).values() if each]
    if author not in roles or (after and OWNER not in after):
        return False
    needed = OWNER if OWNER in (role, roles.get(target)) else ADMIN
    return (author == target and not role) or rank(roles[author]) >= rank(needed)


def is_excused(operation: Operation) -> bool:
    """Return whether an error is one that any write to a group may get."""
    is_cut_short = meets_own_stop(operation) and "has stopped" in str(operation.error)
    is_unwritten = isinstance(operation.error, GroupError) and (is_cut_short or is_of_a_full_disk(operation))
    return is_unwritten or is_own_doing(operation)


@dataclass(eq=False)
class Token:
    text: str
    chat: Chat
    inviter: App
    role: str
    made_at: float
    ttl: float


class Change(Operation):
    """target: a peer id, or the text of a token that is revoked. before, after: the list as the caller has it.

    token: the one with which the caller joins, or that it revokes.
    """

    def __init__(self, step: Step, chat: Chat, target: str, role: str | None, token: Token | None = None) -> None:
        whom = step.app.program.latest.get(target, "a token")
        super().__init__(step, f"{'join' if token and role else 'change'} of {whom} to {role} in group {chat.id}")
        self.chat = chat
        self.target = target
        self.role = role
        self.token = token
        self.is_join = bool(token and role)
        self.author = token.inviter if self.is_join else step.app
        self.before = self.after = chat.roles_at(step.app)
        self.timeout = 30.0
        self.settled_at = math.inf

    @property
    def may_count(self) -> bool:
        is_refused = isinstance(self.error, GroupError | UnknownPeer) and not is_own_doing(self)
        return not is_refused or "has stopped" in str(self.error)

    @property
    def revokes(self) -> bool:
        return not self.is_join and (not self.role or rank(self.role) < rank(self.before.get(self.target)))

    @property
    def is_leave(self) -> bool:
        return not self.role and self.target == self.app.peer_id

    def is_allowed_by(self, roles: Roles) -> bool:
        has_target = self.role or self.token or self.target in roles
        return bool(has_target) and allows(roles, self.app.peer_id, self.target, self.role)


class Chat(Operation):
    """A group, and the call that has created it. is_steady: no work takes a role away in it."""

    def __init__(self, step: Step, members: list[App], *, is_steady: bool = False) -> None:
        super().__init__(step, "creation of a group")
        self.program: Program = step.app.program
        self.first = {each.peer_id: MEMBER for each in members} | {step.app.peer_id: OWNER}
        self.group_id = ""
        self.is_steady = is_steady
        self.is_for_work = True
        self.changes: list[Change] = []
        self.messages: list[Message] = []

    def roles_at(self, app: App) -> Roles:
        group = app.mesh.groups.get(self.group_id)
        return group.members if group else {}

    def describe(self, app: App) -> str:
        roles = {f"{self.program.latest.get(peer)}": role for peer, role in self.roles_at(app).items()}
        return f"{app} lists {roles} in group {self.id}"

    def reckon(self) -> None:
        """Work out when every member must have heard of each change."""
        calm = Calm(self.program.hosts, HINDRANCES)
        for each in self.changes:
            is_direct = calm.lasts(each.begun - _GOSSIP_S, each.ended + _TRAVEL_S)
            each.settled_at = each.ended + _TRAVEL_S if is_direct else calm.after(each.ended, _GOSSIP_S)

    def unsettled(self, since: float, until: float) -> list[Change]:
        """Return the changes that some member may have heard of in that time."""
        return [each for each in self.changes if each.begun < until and since < each.settled_at and each.may_count]

    def rivals(self, change: Change) -> list[Change]:
        """Return the changes that may have overruled this one, or have made it void."""
        others = [each for each in self.unsettled(change.begun, change.settled_at) if each is not change]
        concerned = change.target, change.author.peer_id
        return [each for each in others if each.target in concerned or (change.is_join and each.revokes)]

    def may_be_lost(self, change: Change) -> bool:
        """Return whether a change may have gone with its author's state before another member had it."""
        author = change.author
        is_mortal = not author.host.folder or author.host.is_retired
        is_gone = author.removed_at < change.settled_at or (is_mortal and author.ended_at < change.settled_at)
        return is_gone or bool(hits(author.host, [RESTORE], change.begun, change.ended))

    def may_lack(self, peer: str, role: str, since: float, until: float, *, but_leaves: bool = False) -> bool:
        """Return whether some member may have come to list a peer with less than this role in that time."""
        return any(
            (rank(each.role) < rank(role) and not (but_leaves and each.is_leave))
            or self.may_be_lost(each)
            or (not self.is_steady and self.rivals(each))
            for each in self.unsettled(since, until)
            if each.target == peer
        )

    def at_rest(self) -> Iterator[Finding]:
        present = {app.peer_id: app for app in self.program.present()}
        lists = {peer: roles for peer, app in present.items() if (roles := self.roles_at(app))}
        for peer, roles in lists.items():
            for other in (each for each in roles if each in present and each != peer):
                # Nobody keeps trying to tell a removed member, which learns of it when it next speaks.
                if not any(each.target == peer and (not each.role or self.rivals(each)) for each in self.changes):
                    views = self.describe(present[peer]), self.describe(present[other])
                    yield Finding("group-lists-agree", lists.get(other) == roles, [*views, *self.changes[-6:]])
        if self.has_succeeded and self.app.peer_id in present and not hits(self.app.host, [RESTORE], self.begun, now()):
            for peer, app in present.items():
                yield from self._judge_role(app, lists.get(peer, {}).get(peer), lists)

    def _judge_role(self, app: App, role: str | None, lists: dict[str, Roles]) -> Iterator[Finding]:
        possible = {self.first.get(app.peer_id)}
        changes = [each for each in self.changes if each.target == app.peer_id and each.may_count]
        for each in changes:
            is_sure = each.has_succeeded and each.settled_at < math.inf
            if not is_sure or self.rivals(each) or self.may_be_lost(each):
                possible.add(each.role)
            else:
                possible = {old or each.role for old in possible} if each.is_join else {each.role}
        if any(each.revokes and each.before.get(each.target) == OWNER and self.rivals(each) for each in self.changes):
            possible.add(OWNER)  # as the heir
        if any(peer != app.peer_id for peer in lists) or not changes:
            is_out = None in possible and any(app.peer_id not in roles for roles in lists.values())
            yield Finding("group-list", role in possible or is_out, [self.describe(app), possible, *changes[-4:]])

    def in_hindsight(self) -> Iterator[Finding]:
        yield Finding("group-succeeds", not self.error or is_excused(self), [self])
        if self.error:
            yield Finding("group-no-effect", not (self.group_id and is_of_a_full_disk(self)), [self])
        for each in self.changes:
            if each.has_succeeded or (each.error and not is_excused(each)):
                yield from self._judge_join(each) if each.is_join else self._judge_change(each)

    def _judge_change(self, change: Change) -> Iterator[Finding]:
        is_alone = all(each is change for each in self.unsettled(change.begun, change.ended))
        if change.error:
            is_due = not (change.is_allowed_by(change.before) and change.is_allowed_by(change.after))
            yield Finding("group-roles", isinstance(change.error, NotPermitted) and is_due, [change])
        elif is_alone or not self.rivals(change):
            yield Finding("group-list", change.after.get(change.target) == change.role, [change])
            if is_alone or change.before.get(change.target) != OWNER:
                yield Finding("group-roles", change.is_allowed_by(change.before), [change])
        if not hits(change.app.host, (*STILL, SLOW_DISK), change.begun - _TRAVEL_S, change.ended):
            yield Finding("group-returns", change.ended - change.begun < _SETTLE_S + _RETURN_SLACK_S, [change])

    def _judge_join(self, join: Change) -> Iterator[Finding]:
        token = join.token
        inviter = join.author
        joins = [each for each in self.changes if each.is_join and each.token is token and each.may_count]
        concerned = {token.text, inviter.peer_id, join.target, *(each.target for each in joins)}
        news = [each for each in self.unsettled(token.made_at, join.ended) if each.target in concerned]
        is_clock_right = not hits(inviter.host, [STEP], token.made_at, join.ended)
        expiry = token.made_at + token.ttl
        if join.has_succeeded:
            if is_clock_right and inviter.peer_id != join.target:
                yield Finding("group-token-ends", join.begun < expiry, [join])
            if not join.before and not self.rivals(join):
                ends = [each for each in news if each.revokes and each.target in (token.text, inviter.peer_id)]
                ends = [each for each in ends if each.has_succeeded and not each.is_leave and not self.rivals(each)]
                ends = [each for each in ends if token.made_at < each.begun and not self.may_be_lost(each)]
                yield Finding("group-token-ends", not ends or self.first.get(join.target), [join, *ends])
        elif not isinstance(join.error, InvalidToken | LinkLost | TimeoutError):
            yield Finding("group-token-admits", False, [join])
        elif is_clock_right and join.ended < expiry and not any(each.revokes or self.rivals(each) for each in news):
            lives = [each for each in inviter.host.lives if each.peer_id == inviter.peer_id]
            is_there = any(each.started_at < join.begun and join.ended < each.ended_at for each in lives)
            is_there &= join.ended < min(inviter.removed_at, join.app.removed_at) and inviter.host.seat.listens
            is_calm = Calm([inviter.host, join.app.host], HINDRANCES).lasts(join.begun, join.ended)
            # A checkpoint after the token no longer tells whether a role was lost before the token, and so refuses.
            is_folded = len(self.changes) > history.COMPACT_AFTER and "removed or demoted" in str(join.error)
            if is_there and is_calm and not (is_folded or hits(inviter.host, [RESTORE], self.begun, join.ended)):
                yield Finding("group-token-admits", False, [join])
        if not hits(join.app.host, (*STILL, SLOW_DISK), join.begun, join.ended):
            yield Finding("group-returns", join.ended - join.begun < join.timeout + _SETTLE_S + _RETURN_SLACK_S, [join])
