"""The rules for the messages of groups."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING

from peercore.groups import NotPermitted, Receipt
from tests.sim.mesh.disk import WRITEBACK_S
from tests.sim.mesh.judge.calm import Calm
from tests.sim.mesh.judge.faults import FULL_DISK, POWER, RESTORE, hits
from tests.sim.mesh.judge.group_lists import HINDRANCES, MEMBER, VIEWER, Chat, is_excused, rank
from tests.sim.mesh.judge.judge import SLACK_S, Finding, Rules, has_counts, is_of_a_full_disk, judge_period
from tests.sim.mesh.judge.records import CANCELLED, RAISED, RETURNED, Invalid, Operation, Run, Script, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program

_TRAVEL_S = 1.5
_RETRY_S = 20.0
_RETRY_DELAY_S = 1.0
_FLUSH_S = 6.0
"""The time within which a member has its copies on disk."""
_MIN_BYTES_A_SECOND = 250_000


class Message(Operation):
    """actor: the life whose handler does the script's work. before, after: the list as the sender has it.

    overflows: the recipients for which a drill pushes it out of the backlog.
    """

    receipt: Receipt

    def __init__(self, step: Step, chat: Chat, script: Script | None = None, length: int = 0) -> None:
        super().__init__(step, f"message to group {chat.id}", script, length)
        self.chat = chat
        self.sender = step.app.peer_id
        self.before = self.after = chat.roles_at(step.app)
        self.actor: App | None = None
        self.recipients: list[str] = []
        self.overflows: list[str] = []

    def runs_at(self, peer: str) -> list[Run]:
        return [run for run in self.runs if run.app.peer_id == peer]

    def is_handled_by(self, peer: str) -> bool:
        return any(run.outcome == RETURNED or isinstance(run.error, Invalid) for run in self.runs_at(peer))

    def may_fail_for(self, peer: str, until: float) -> bool:
        return (
            peer in self.overflows
            or self.chat.may_lack(peer, VIEWER, self.begun, until)
            or self.chat.may_lack(self.sender, MEMBER, self.begun, until, but_leaves=True)
        )

    def judge_status(self, status: dict[str, str]) -> Iterator[Finding]:
        """Judge what the receipt says now."""
        for peer, word in status.items():
            if word != "pending":
                holds = self.is_handled_by(peer) if word == "delivered" else self.may_fail_for(peer, now())
                yield Finding("group-receipt", holds, [f"{word} for {self.app.program.latest.get(peer)}", self])


class GroupRules(Rules):
    """handler_since: when each life has set its handler."""

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.chats: list[Chat] = []
        self.handler_since: dict[App, float] = {}

    def chats_of(self, app: App) -> Iterator[Chat]:
        """Yield a member's groups, and learn the ids of those whose creator was killed before it could tell."""
        for group in app.mesh.groups.all():
            chat = self.program.operations[group.name]
            chat.group_id = group.id
            yield chat

    def at_rest(self) -> Iterator[Finding]:
        present = {app.peer_id: app for app in self.program.present()}
        for chat in self.chats:
            chat.reckon()
            yield from chat.at_rest()
            for message in (each for each in chat.messages if each.has_succeeded):
                yield from self._judge_debts(message, present)
        for app in present.values():
            yield from self._judge_stats(app, present)

    def _judge_debts(self, message: Message, present: dict[str, App]) -> Iterator[Finding]:
        is_kept = message.sender in present and not hits(message.app.host, [RESTORE], message.begun, message.ended)
        status = message.receipt.status if present.get(message.sender) is message.app else {}
        yield from message.judge_status(status)
        for app in (present[peer] for peer in message.recipients if peer in present):
            if status:
                yield Finding("group-receipt", status[app.peer_id] != "pending", [f"pending for {app}", message])
            if message.is_handled_by(app.peer_id):
                is_copy = message.sender not in present and message.app.ended_at < message.runs_at(app.peer_id)[0].begun
                yield Finding("group-copies" if is_copy else "group-arrives", True)
            elif not message.may_fail_for(app.peer_id, now()):
                if is_kept:
                    yield Finding("group-arrives", False, [app, message])
                elif holders := [each for each in present.values() if self._can_pass_on(each, message, app)]:
                    yield Finding("group-copies", False, [f"from {holders[0]} to {app}", message])

    def _can_pass_on(self, holder: App, message: Message, to: App) -> bool:
        """A copy must leave no gap before it, so the recipient must have and remember all earlier messages."""
        chat = message.chat
        runs = message.runs_at(holder.peer_id)
        if not runs or message.may_fail_for(holder.peer_id, now()):
            return False
        earlier = [each for each in chat.messages if each.sender == message.sender and each.begun < message.begun]
        for each in [each for each in earlier if each.runs or each.has_succeeded][-1:]:
            if each.is_handled_by(to.peer_id):
                if _may_be_undone(each.runs_at(to.peer_id)[-1]):
                    return False
            elif to.peer_id in each.before | each.after:
                return False
        run = runs[-1]
        is_unsaved = run.app.is_killed and run.app.ended_at < Calm([holder.host], HINDRANCES).after(run.ended, _FLUSH_S)
        return run.app is holder or not (is_unsaved or hits(holder.host, [FULL_DISK, RESTORE], message.begun, now()))

    def _judge_stats(self, app: App, present: dict[str, App]) -> Iterator[Finding]:
        messages = [each for chat in self.chats for each in chat.messages]
        runs = [run for each in messages for run in each.runs if run.app is app]
        expected = {
            "groups": len([*self.chats_of(app)]),
            "sent": sum(each.app is app and each.has_succeeded for each in messages),
            "received": len(runs),
            "handlers_failed": sum(run.outcome == RAISED for run in runs),
        }
        if all(peer in present for chat in self.chats for peer in chat.first) and all(
            peer in present for each in messages for peer in each.before | each.after
        ):
            expected |= {"pending": 0, "backlog_bytes": 0}
            if not self.program.plan.faults and len(present) == len(self.program.latest):
                expected["copies_bytes"] = 0
        stats = app.mesh.groups.get_stats()
        cancelled = sum(each.app is app and each.outcome == CANCELLED for each in messages)
        yield Finding("group-stats", has_counts(stats, expected, sent=cancelled), [app, expected, stats])

    def in_hindsight(self) -> Iterator[Finding]:
        calm = Calm(self.program.hosts, HINDRANCES)
        for chat in self.chats:
            chat.reckon()
            yield from chat.in_hindsight()
            lanes: defaultdict[tuple[str, str], list[Run]] = defaultdict(list)
            for message in chat.messages:
                yield from self._judge_send(message)
                for peer in message.recipients:
                    yield from self._judge_delay(message, peer, lanes[message.sender, peer], calm)
                for run in message.runs:
                    lanes[message.sender, run.app.peer_id].append(run)
            for runs in lanes.values():
                yield from self._judge_lane(sorted(runs, key=lambda run: run.begun))

    def _judge_send(self, message: Message) -> Iterator[Finding]:
        chat = message.chat
        lists = (message.before, message.after)
        may_send = [rank(roles.get(message.sender)) >= rank(MEMBER) for roles in lists]
        if isinstance(message.error, NotPermitted) or is_of_a_full_disk(message):
            yield Finding("group-no-effect", not message.runs, [message])
        if message.error and not is_excused(message):
            yield Finding("group-roles", isinstance(message.error, NotPermitted) and not all(may_send), [message])
        if not message.has_succeeded:
            return
        yield Finding("group-roles", may_send[0], [message])
        news = chat.unsettled(message.begun, message.ended)
        if lists[0] == lists[1] and len(news) < 2:
            yield Finding("group-recipients", {*message.recipients} == lists[0].keys() - {message.sender}, [message])
        for run in message.runs:
            yield Finding("group-recipients", run.app.peer_id in message.recipients, [run, *chat.changes[-6:]])
            if run.outcome == RAISED and run.ended < run.app.stopping_at:
                if _is_retried(run):  # the log is throttled
                    is_logged = run.app.has_logged("raise DoNotRetry")
                else:
                    is_logged = run.app.has_logged(f"Invalid('{message.id}')", run.ended)
                yield Finding("group-error-logged", is_logged, [run])

    def _judge_delay(self, message: Message, peer: str, earlier: list[Run], calm: Calm) -> Iterator[Finding]:
        """earlier: the runs of the sender's earlier messages at this recipient."""
        if (latest := self.program.latest.get(peer)) is None:
            return
        ready = max([message.ended, *(run.ended for run in earlier)])
        is_quick = calm.lasts(ready - _RETRY_S, ready + _TRAVEL_S) and not message.chat.unsettled(ready, ready + 1)
        pair = Calm([message.app.host, latest.host], HINDRANCES)
        due = ready + _TRAVEL_S + message.length / _MIN_BYTES_A_SECOND if is_quick else pair.after(ready, _RETRY_S)
        lives = [app for app in latest.host.lives if app.peer_id == peer and due < min(app.ended_at, app.removed_at)]
        has_handler = lives and self.handler_since.get(lives[0], math.inf) < due - _RETRY_S
        is_sender_there = due < min(message.app.ended_at, message.app.removed_at)
        if has_handler and is_sender_there and not message.may_fail_for(peer, due):
            is_in_time = any(run.begun < due for run in message.runs_at(peer))
            yield Finding("group-prompt", is_in_time, [f"due on {lives[0]} at {due:.3f}", message])

    def _judge_lane(self, runs: list[Run]) -> Iterator[Finding]:
        """Judge all that one member has handled of one sender in one group."""
        last_of_life = {run.app: run for run in runs}
        for one, other in itertools.pairwise(runs):
            yield Finding("group-one-at-a-time", one.ended < other.begun, [one, other])
        seen: dict[Operation, Run] = {}
        for run in runs:
            yield from judge_period("group-grace", run, 2.0)
            message = run.operation
            if (before := seen.get(message)) and _is_retried(before):
                is_on_time = before.app is not run.app or run.begun > before.ended + _RETRY_DELAY_S - SLACK_S
                yield Finding("group-retry", is_on_time, [before, run])
            elif before:
                is_cut_short = before.outcome == CANCELLED or (
                    before.app.is_killed and before is last_of_life[before.app]
                )
                may_repeat = before.app is not run.app and (is_cut_short or _may_be_undone(before))
                yield Finding("group-once", may_repeat, [before, run])
            elif seen and not hits(message.app.host, [RESTORE], message.begun, run.begun):
                yield Finding("group-order", (previous := next(reversed(seen))).begun < message.begun, [previous, run])
            seen[message] = run
        if len(seen) == len(runs):
            yield Finding("group-once", True)


def _is_retried(run: Run) -> bool:
    return run.outcome == RAISED and not isinstance(run.error, Invalid)


def _may_be_undone(run: Run) -> bool:
    """Return whether a member's disk may have forgotten that it has handled a message."""
    host = run.app.host
    if any(run.app.ended_at <= each.ended for each in hits(host, [FULL_DISK], run.ended, run.ended)):
        return True
    return bool(hits(host, [POWER], run.ended, run.ended + WRITEBACK_S) or hits(host, [RESTORE], run.begun, run.ended))
