"""The rules for the delivery of mail."""

from __future__ import annotations

import itertools
import logging
import math
from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import FULL_DISK, POWER, RESTORE, STEP, STILL, STOP, between, hits, recovered_at
from tests.sim.mesh.judge.judge import SLACK_S, Finding, Rules
from tests.sim.mesh.judge.mail_records import (
    BAD_DISK,
    MAX_CRASHES,
    RETRY_S,
    TRAVEL_S,
    Message,
    Post,
    is_final,
    may_be_unstored,
    retry_delay_after,
)
from tests.sim.mesh.judge.mail_sending import judge_catch_up, judge_send
from tests.sim.mesh.judge.records import CANCELLED, KILLED, RAISED, RETURNED, Run, now

if TYPE_CHECKING:
    from peercore.mailbox.envelope import MailMessage
    from tests.sim.mesh.program.app import App
    from tests.sim.mesh.program.program import Program

UNSYNCED_S = 5.2  # how long a loss of power can still erase the record that a message was handled
_DEFAULT_GRACE_S = 5.0
_COMMIT_S = 0.1
_WARNING_S = 12.0  # the time within which a due warning must be logged
_WARNINGS_A_MINUTE = 10
_THROTTLE_WINDOW_S = 75.0  # covers that minute and `_WARNING_S`


class MailRules(Rules):
    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.post = Post(program)
        self._by_id: dict[str, Message] = {}
        self._ids: dict[Message, str] = {}
        self._runs: defaultdict[tuple[str, App], list[Run]] = defaultdict(list)  # by sender and the receiver's life

    def on_arrival(self, run: Run, handler: str, got: MailMessage) -> Iterator[Finding]:
        """Judge what a handler gets."""
        app = run.app
        message = run.operation
        sender = run.operation.app
        if len(message.runs) == 1 and not message.to.host.folder and app.name == message.address:
            message.receiver = app.peer_id
        is_own_type = message.type in self.post.handlers[app]
        is_right_handler = (app.peer_id, handler) == (message.receiver, message.type if is_own_type else "*")
        yield Finding("mail-target", is_right_handler, [run])
        is_named = got.sender == sender.name or (self._has_rival(sender) and sender.peer_id[:12] in got.sender)
        yield Finding("mail-attributes", is_named and got.type == message.type, [run, got])
        known = self._by_id.setdefault(got.id, message), self._ids.setdefault(message, got.id)
        yield Finding("mail-id", known == (message, got.id), [run, got])
        if message.removed_at < now():
            is_removal_unknown = not (app.mesh.is_removed or app.mesh.members.is_removed(sender.peer_id))
            yield Finding("mail-removed", is_removal_unknown, [run])
        earlier = self._runs[sender.peer_id, app]
        yield Finding("mail-one-at-a-time", not earlier or earlier[-1].outcome, [run, *earlier[-1:]])
        earlier.append(run)

    def on_replay(self, app: App, message: Message, got: MailMessage) -> Iterator[Finding]:
        """Judge what a handler gets from a replay."""
        yield Finding("mail-id", self._ids.get(message, got.id) == got.id, [message, got])
        earlier = self._runs[message.app.peer_id, app]
        yield Finding("mail-one-at-a-time", not earlier or earlier[-1].outcome, [message, *earlier[-1:]])

    def on_retry_list(self, app: App, message_ids: list[str]) -> Iterator[Finding]:
        """Judge a result of `retrying`."""
        for message in self.post.by_host[app.host]:
            if not message.runs or (run := message.runs[-1]).app is not app:
                continue
            is_listed = self._ids[message] in message_ids
            is_held_up = hits(app.host, STILL + BAD_DISK, run.begun, now())
            if is_held_up or now() < run.ended + _COMMIT_S or min(app.stop_called_at, message.removed_at) <= now():
                continue
            if run.outcome in (RAISED, RETURNED):
                yield Finding("mail-retry-listed", is_listed != is_final(run), [run])

    def _has_rival(self, app: App) -> bool:
        return any(each.name == app.name and each.host is not app.host for each in self.program.latest.values())

    def at_rest(self) -> Iterator[Finding]:
        post = self.post
        present = {app.peer_id: app for app in self.program.present()}
        are_hubs_up = all(hub.app.is_running for hub in post.hubs() if hub.removed_at == math.inf)
        may_wait = []
        for message in post.messages:
            app = present.get(message.receiver)
            if app:
                yield from self._judge_completion(message, app, is_sender_up=message.app.peer_id in present)
            if app and message.handled_at < math.inf and not hits(app.host, [RESTORE, POWER], message.begun, now()):
                yield Finding("mail-arrives", True)
            elif app and post.handler_since(app, message) < math.inf and not post.may_be_skipped(message):
                is_owed = message.has_succeeded and not post.may_be_dropped(message, now())
                is_kept = message.app.peer_id in present and not post.is_undone(message)
                if is_owed and (is_kept or (are_hubs_up and post.is_at_a_hub(message, now()))):
                    yield Finding("mail-arrives", message.handled_at < math.inf, [message])
            elif not self._must_be_dropped(message):
                may_wait.append(message)
        for app in present.values():
            most = sum(app.host.seat.is_hub or each.app.peer_id == app.peer_id for each in may_wait)
            waiting = app.mesh.mail.get_stats()["waiting"]
            yield Finding(
                "mail-copies-go", waiting <= most, [f"{app} holds {waiting} messages, and at most {most} can wait"]
            )

    def _judge_completion(self, message: Message, app: App, *, is_sender_up: bool) -> Iterator[Finding]:
        """The end-to-end rule: the work of an accepted message gets done, or the receiver lists it as failed."""
        post = self.post
        are_both_persistent = message.app.host.folder and app.host.folder and message.removed_at == math.inf
        is_restored = post.is_undone(message) or hits(app.host, [RESTORE], message.begun, now())
        can_be_delivered = is_sender_up and post.handler_since(app, message) < math.inf
        if not (message.has_succeeded and are_both_persistent and can_be_delivered) or is_restored:
            return
        if message.is_discarded:
            return
        is_done = message.is_replayed or any(run.outcome == RETURNED for run in message.runs)
        yield Finding("mail-completes", is_done or message in post.dead_letters.get(app, ()), [message])
        if message.is_replay_stored:
            is_resolved = message.is_replayed and message not in post.dead_letters.get(app, ())
            yield Finding("mail-replay", is_resolved, [message])

    def _must_be_dropped(self, message: Message) -> bool:
        # The removal of one run of a program without a folder can leave its earlier runs alone.
        ends = (message.app.peer_id, message.receiver)
        present = self.program.present()
        is_removed = any(app.mesh.members.is_removed(each) for app in present for each in ends)
        if is_removed or message.to.host.folder:
            return is_removed
        has_stepped = any(hits(host, [STEP], 0, now()) for host in (message.app.host, *self.post.hubs()))
        return message.ended + 2 * self.post.expiry_s < now() and not has_stepped  # a hub counts from its own copy

    def in_hindsight(self) -> Iterator[Finding]:
        for message in self.post.messages:
            yield from judge_send(self.post, message)
            yield from self._judge_runs(message)
            if message.runs:
                yield from self._judge_order(message, message.runs[0])
            if message.has_succeeded:
                yield from self._judge_delay(message)
                yield from self._judge_warnings(message)
        for call in self.post.catch_ups:
            yield from judge_catch_up(self.post, call)

    def _judge_runs(self, message: Message) -> Iterator[Finding]:
        for run, following in itertools.zip_longest(message.runs, message.runs[1:]):
            app = run.app
            if (delay := retry_delay_after(run)) is not None:
                yield from self._judge_retry(run, following, delay)
            if is_final(run):
                yield Finding("mail-once", not following or self._may_be_forgotten(run, following.app), [message])
            if run.outcome == CANCELLED and run not in self.post.cancellations:
                grace = _DEFAULT_GRACE_S if app.host.seat.grace is None else app.host.seat.grace
                yield Finding("mail-grace", run.ended > app.stopping_at + grace - SLACK_S, [run])
            if run.outcome == RAISED and delay is None:
                yield Finding("mail-logs", app.has_logged(repr(run.error), run.ended, logging.ERROR), [run])
        if kills := [app for app, killer in self.post.killers.items() if killer is message]:
            host = message.to.host
            last = kills[-1].ended_at
            if not hits(host, (STOP, POWER, RESTORE), kills[0].ended_at, last):
                # Counting begins with a life in which no earlier message has got its handler at last.
                firsts = [self._runs[message.app.peer_id, app][0].operation for app in kills[1:]]
                # Another message that is to run alone takes back the count of one that runs beside it.
                others = (each for each in self.post.by_host[host] if each is not message)
                has_rival = any(sum(run.outcome == KILLED for run in each.runs) > 1 for each in others)
                yield Finding("mail-deadly", firsts.count(message) <= MAX_CRASHES + has_rival, [message])
            later = [each for each in self.post.beside(message) if each.begun > message.begun and each.runs]
            if later and message.has_succeeded and message.handled_at == math.inf and not self.post.is_undone(message):
                is_named = any(app.has_logged(self._ids[message], last, logging.ERROR) for app in host.lives)
                yield Finding("mail-deadly", is_named, ["no error names it", message])

    def _judge_retry(self, run: Run, following: Run | None, delay: float) -> Iterator[Finding]:
        app = run.app
        due = run.ended + delay
        latest = due + _COMMIT_S
        retried_at = following.begun if following and following.app is app else math.inf
        is_ended = min(app.stopping_at, app.ended_at, run.operation.removed_at) < latest
        is_held_up = hits(app.host, STILL, run.ended, latest) or self.post.runs_one_alone(app, run.ended, latest)
        yield Finding("mail-retry", retried_at > due - SLACK_S, ["too early", run])
        yield Finding("mail-retry", retried_at < latest or is_ended or is_held_up, ["too late", run])

    def _may_be_forgotten(self, run: Run, until: App) -> bool:
        """Return whether a later life may not know that a run has ended."""
        app = run.app
        host = run.app.host
        if until is app:
            return False
        if may_be_unstored(run):
            return True
        # Until its mark is written, a handler counts as running. The sender's next one has not begun by then.
        is_last = self._runs[run.operation.app.peer_id, app][-1] is run
        is_held_up = hits(host, STILL + BAD_DISK, run.ended - TRAVEL_S, run.ended + _COMMIT_S)
        noted_at = max([run.ended, *(each.ended + TRAVEL_S for each in is_held_up)]) + _COMMIT_S
        if hits(host, [RESTORE], run.ended, noted_at) or (is_last and app.is_killed and app.ended_at < noted_at):
            return True
        for life in host.lives[app.number : until.number]:
            since = max(run.ended, life.started_at)
            end = life.ended_at
            starts = (since, end - UNSYNCED_S) if since + UNSYNCED_S < end else ()
            if any(not hits(host, STILL + BAD_DISK, at, at + UNSYNCED_S) for at in starts):
                return False
            if life.ended_by == POWER or hits(host, [FULL_DISK], end - UNSYNCED_S, end):
                return True
        return False

    def _judge_order(self, message: Message, run: Run) -> Iterator[Finding]:
        def is_overtaken(each: Message) -> bool:
            if not (each.begun < message.begun and each.has_succeeded and run.begun < each.handled_at):
                return False
            is_excused = post.may_be_skipped(each) or post.may_be_dropped(each, run.begun) or post.is_undone(each)
            return post.handler_since(run.app, each) < run.begun and not is_excused

        def is_at_each_hub(each: Message) -> bool:
            has_two = not each.to.host.seat.is_hub and len(post.willing_hubs(each, each.ended + TRAVEL_S)) == 2
            return each.hubs == message.hubs and (len(each.hubs) == 1 or has_two) and post.is_at_a_hub(each, run.begun)

        post = self.post
        sender = message.app
        overtaken = [*filter(is_overtaken, post.beside(message))]
        yield Finding("mail-order", not overtaken, [message, *overtaken[:2]])
        if not sender.host.folder and sender.ended_at < run.app.begun_at:
            for each in post.by_host[run.app.host]:
                is_of_name = each.app.name == sender.name and each.app.host is sender.host and each.app is not sender
                is_earlier = each.receiver == message.receiver and each.begun < message.begun < each.handled_at
                if is_of_name and is_earlier and is_at_each_hub(each):
                    yield Finding("mail-order-of-runs", not is_overtaken(each), [message, each])

    def _judge_delay(self, message: Message) -> Iterator[Finding]:
        """Stored mail goes on soon after the last thing that has held it up."""
        if not message.runs or self.post.is_undone(message):
            return
        post = self.post
        run = message.runs[0]
        host = message.app.host
        faults = between(host, run.app.host, message.begun, run.begun)
        faults += [each for end in (host, run.app.host) for each in hits(end, BAD_DISK, message.begun, run.begun)]
        ahead = [each.ended for each in self._runs[message.app.peer_id, run.app] if each.begun < run.begun]
        ready = max(message.ended, post.handler_since(run.app, message), *ahead, *map(recovered_at, faults))
        is_kept = host.folder or (run.begun < message.app.stopping_at and run.begun < message.app.ended_at)
        if is_kept and ready < run.begun < message.removed_at and not post.runs_one_alone(run.app, ready, run.begun):
            yield Finding("mail-prompt", run.begun < ready + RETRY_S + TRAVEL_S, [message])

    def _judge_warnings(self, message: Message) -> Iterator[Finding]:
        post = self.post
        sender = message.app
        to = message.to
        due = message.ended + _WARNING_S
        app = post.receiver_at(message, message.begun)
        if app and due < post.handler_since(app, message) and post.is_calm(sender.host, to.host, message.begun, due):
            is_busy = any(run.begun < due and message.ended < run.ended for run in self._runs[sender.peer_id, app])
            is_throttled = sum(due - _THROTTLE_WINDOW_S < at < due for at, *_ in app.log) >= _WARNINGS_A_MINUTE
            if not (is_busy or is_throttled or post.runs_one_alone(app, message.begun, due)):
                is_logged = app.has_logged(f"{message.type!r} waits")
                yield Finding("mail-logs", is_logged, ["no warning has its type", message])
        if message.runs or message.receiver != to.peer_id:
            return
        end = min(sender.stopping_at, sender.ended_at, sender.removed_at)
        expired_at = math.inf if to.host.folder else message.ended + post.expiry_s
        has_expired = expired_at + _WARNING_S < end and not hits(sender.host, STILL, expired_at, end)
        knows_removal = sender.mesh.members.is_removed(to.peer_id) and to.removed_at + _WARNING_S < end
        if has_expired or knows_removal:
            yield Finding("mail-drop-logged", sender.has_logged("Dropped", message.begun), [message])
        if to.host.folder:
            return
        for heir in to.host.lives[to.number + 1 :]:
            due = max(heir.started_at, message.ended) + 2 * _WARNING_S
            is_seen = due < min(end, heir.ended_at) and post.is_calm(sender.host, to.host, due - _WARNING_S, due)
            if is_seen and heir.name == to.name and not post.may_be_dropped(message, due):
                is_logged = sender.has_logged("probably lost", to.begun_at)
                yield Finding("mail-between-runs", is_logged, ["no warning", message])
