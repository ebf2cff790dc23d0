"""The records of mail, and what follows from them about where a message can be."""

from __future__ import annotations

import math
from collections import defaultdict
from typing import TYPE_CHECKING

from peercore.errors import DoNotRetry, RetryLater
from tests.sim.mesh.judge.faults import FULL_DISK, RESTORE, SLOW_DISK, STILL, between, hits, restarts_with_a_wrong_clock
from tests.sim.mesh.judge.judge import was_postponed
from tests.sim.mesh.judge.records import KILLED, RAISED, RETURNED, Operation, Run, Script

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program

HANDLER = "mail handler"
BAD_DISK = FULL_DISK, SLOW_DISK
MAX_CRASHES = 5
TRAVEL_S = 1.5
RETRY_S = 5.0
"""Without a fault, a message gets to another disk within the first, and a holder tries again within the second."""
_ENVELOPE_BYTES = 3000
_SHARE_BY_NAME = 0.8  # the other messages are addressed by peer id
_HUB_GONE_S = 60.0  # a hub that ended for good this long ago no longer counts
RETRIED = "retried"
"""The only message type whose handler has retries."""
RETRIES = 2
RETRY_DELAY_S = 0.25


def _is_ordinary_failure(run: Run) -> bool:
    return run.outcome == RAISED and not isinstance(run.error, RetryLater | DoNotRetry)


def retry_delay_after(run: Run) -> float | None:
    """Return the delay after which the manual promises another attempt, or None if it promises none."""
    if isinstance(run.error, RetryLater):
        return run.error.seconds
    if run.operation.type != RETRIED or not _is_ordinary_failure(run):
        return None
    earlier = [each for each in run.operation.runs if each.app is run.app and each.begun < run.begun]
    retries_used = sum(map(_is_ordinary_failure, earlier))
    return RETRY_DELAY_S * 2**retries_used if retries_used < RETRIES else None


def _cannot_be_redelivered(run: Run) -> bool:
    """What an ephemeral member sends to itself has no next start to wait for, so a shutdown makes a failure final."""
    return run.operation.app is run.app and not run.app.host.folder


def _has_failed_in_shutdown(run: Run) -> bool:
    return _is_ordinary_failure(run) and was_postponed(run) and not _cannot_be_redelivered(run)


def is_final(run: Run) -> bool:
    """Return whether a run has succeeded, or has failed for the last time."""
    if run.outcome != RAISED:
        return run.outcome == RETURNED
    if (delay := retry_delay_after(run)) is None:
        return not _has_failed_in_shutdown(run)
    is_retry_cancelled = run is run.operation.runs[-1] and run.app.stop_called_at < run.ended + delay
    return is_retry_cancelled and _cannot_be_redelivered(run)


def may_be_unstored(run: Run) -> bool:
    """Return whether a full disk may have kept a final failure from becoming a dead letter."""
    if run.outcome != RAISED or not is_final(run):
        return False
    host = run.app.host
    delays = hits(host, (*STILL, SLOW_DISK), run.ended, run.ended + TRAVEL_S)
    stored_by = max([run.ended, *(each.ended for each in delays)]) + TRAVEL_S
    return bool(hits(host, [FULL_DISK], run.ended, stored_by))


def _counts_as_crash(run: Run) -> bool:
    return run.outcome == KILLED or _has_failed_in_shutdown(run)


class Message(Operation):
    """One `send`. address: a name or a peer id. receiver: the peer id. kills: so many of its runs end their process.

    status: of the receiver as the sender saw it, or None. hubs: the hosts that could keep it for the two.
    copies: how many of those had stored something new when the call returned, and again a little later.
    """

    def __init__(self, step: Step, to: App, kind: str, script: Script, length: int = 0) -> None:
        super().__init__(step, f"{kind} mail of {length} B to {to}", script, length)
        self.to = to
        self.type = kind
        self.address = to.peer_id
        self.receiver = to.peer_id
        self.waits = True  # the `wait` option
        self.kills = 0.0
        self.cancels_itself = False
        self.status = None
        self.seemed_gone = False  # its receiver, to the sender, when the call returned
        self.hubs: list[Host] = []
        self.copies: list[int] = []
        self.errors: list[Exception] = []  # what its next runs raise
        self.is_replay_requested = False
        self.is_replay_stored = False
        self.is_replayed = False
        self.is_discarded = False

    @property
    def handled_at(self) -> float:
        return next((run.ended for run in self.runs if is_final(run)), math.inf)

    @property
    def removed_at(self) -> float:
        return min(self.app.removed_at, self.to.removed_at)

    @property
    def is_from_a_handler(self) -> bool:
        """Whether a handler of mail has sent it, also by way of other code on its member."""
        run = self.step.run
        while run and run.app is self.app and run.kind != HANDLER:
            run = run.operation.step.run
        return run is not None and run.app is self.app


class CatchUp(Operation):
    def __init__(self, step: Step, timeout: float) -> None:
        super().__init__(step, f"catch_up({timeout:g})")
        self.timeout = timeout


class Post:
    """All mail of a run. handlers: since when each life has had one for each type. killers: of the lives that they end.

    cancellations: the runs that have cancelled themselves. The limits are the manual's, unless the seed lowers them.
    """

    def __init__(self, program: Program) -> None:
        self.program = program
        self.max_messages = 10_000
        self.max_bytes = 256 << 20
        self.expiry_s = 3600.0
        self.messages: list[Message] = []
        self.by_host: defaultdict[Host, list[Message]] = defaultdict(list)  # of the receiver
        self.catch_ups: list[CatchUp] = []
        self.handlers: defaultdict[App, dict[str, float]] = defaultdict(dict)
        self.killers: dict[App, Message] = {}
        self.cancellations: list[Run] = []
        self.dead_letters: dict[App, set[Message]] = {}  # as each life has last listed them

    def enter(self, message: Message) -> None:
        """Address a message that is about to be sent."""
        message.app.check_alive()
        members = message.app.mesh.members
        if member := members.get(message.receiver):
            message.status = member.status
            if members[member.name] is member and message.step.dice.random() < _SHARE_BY_NAME:
                message.address = member.name
        message.hubs = [host for host in self.hubs() if host not in (message.app.host, message.to.host)]
        self.messages.append(message)
        self.by_host[message.to.host].append(message)

    def on_sent(self, message: Message) -> None:
        """A message to a name whose run has left goes to the next run, if that joins in time."""
        message.seemed_gone = not getattr(message.app.mesh.members.get(message.receiver), "is_living", False)
        if message.status == "left" and not (message.to.host.folder or message.runs):
            member = message.app.mesh.members.get(message.address)
            message.receiver = member.peer_id if member else message.receiver

    def hubs(self) -> list[Host]:
        return [host for host in self.program.hosts if host.seat.is_hub]

    def beside(self, message: Message) -> list[Message]:
        """Return the other messages between the same two members, in the order of their calls."""
        pair = (message.app.peer_id, message.receiver)
        others = self.by_host[message.to.host]
        return [each for each in others if (each.app.peer_id, each.receiver) == pair and each is not message]

    def handler_since(self, app: App, message: Message) -> float:
        return min(self.handlers[app].get(each, math.inf) for each in (message.type, "*"))

    def receiver_at(self, message: Message, at: float) -> App | None:
        lives = (app for app in message.to.host.lives if app.peer_id == message.receiver)
        return next((app for app in lives if app.begun_at < at < app.ended_at), None)

    def is_calm(self, one: Host, other: Host, since: float, until: float) -> bool:
        """Return whether nothing has held up the mail between two hosts."""
        return not (
            between(one, other, since, until)
            or any(hits(host, BAD_DISK, since - RETRY_S, until) for host in (one, other))
            or any(app.removed_at < until and since < app.ended_at for app in (*one.lives, *other.lives))
            or any(run.app.host is other and since - RETRY_S < run.ended < until for run in self.cancellations)
        )

    def may_be_skipped(self, message: Message) -> bool:
        """Return whether it has crashed often enough, and not only beside a message that kills."""
        crashes = [self.killers.get(run.app, message) for run in message.runs if _counts_as_crash(run)]
        return len(crashes) >= MAX_CRASHES and crashes[-1] is message

    def runs_one_alone(self, app: App, since: float, until: float) -> bool:
        """Return whether a message that has met two crashes may have held up a life's other mail."""
        for each in self.by_host[app.host]:
            crashes = [run.ended for run in each.runs if _counts_as_crash(run)]
            if len(crashes) > 1 and crashes[1] < until and since < each.runs[-1].ended:
                return True
        return False

    def may_be_dropped(self, message: Message, at: float) -> bool:
        """Return whether a removal or its age may have ended a message."""
        if message.removed_at < at or message.to.host.folder:
            return message.removed_at < at
        has_stepped = any(
            restarts_with_a_wrong_clock(host, message.begun) for host in (message.app.host, *message.hubs)
        )
        return has_stepped or message.begun + self.expiry_s < at

    def is_undone(self, message: Message) -> bool:
        """Return whether its sender has gone back to a backup without it."""
        return bool(hits(message.app.host, [RESTORE], message.begun, message.ended))

    def may_be_full(self, holder: Host, message: Message) -> bool:
        """Return whether a holder's quota may have had no room for a message."""

        def may_be_held(each: Message) -> bool:
            if (at := each.handled_at) + RETRY_S > message.begun or hits(holder, [RESTORE], each.begun, message.ended):
                return True
            ends = (holder, each.app.host)  # a sender that has not heard of the end still gives it to a hub
            return not all(self.is_calm(host, each.to.host, at, at + RETRY_S) for host in ends)

        def is_too_much(held: list[Message]) -> bool:
            return len(held) > self.max_messages or sum(each.length + _ENVELOPE_BYTES for each in held) > self.max_bytes

        sent = [each for each in self.by_host[message.to.host] if each.begun < message.ended]
        sent = [each for each in sent if holder.seat.is_hub or each.app.host is holder]
        return is_too_much(sent) and is_too_much([*filter(may_be_held, sent)])

    def willing_hubs(self, message: Message, until: float) -> list[Host]:
        """Return the hubs of which the sender's nearest must have taken a message, or none if that is in doubt."""

        def is_willing(hub: Host) -> bool:
            is_calm = self.is_calm(message.app.host, hub, message.begun, until)
            return bool(hub.folder) and is_calm and lists_receiver(hub) and not self.may_be_full(hub, message)

        def lists_receiver(hub: Host) -> bool:
            host = message.to.host
            if not host.folder:
                return bool(self.receiver_at(message, until)) and self.is_calm(hub, host, message.begun, until)
            return host.lives[0].started_at < message.begun - RETRY_S

        if message.to.host is message.app.host or message.removed_at < until:
            return []
        hubs = [hub for hub in message.hubs if not (hub.is_retired and hub.app.ended_at < message.begun - _HUB_GONE_S)]
        return hubs if all(map(is_willing, hubs)) else []

    def may_hurry(self, message: Message) -> bool:
        """Return whether `send` may return from its own disk: on request, or in a handler behind earlier mail."""
        if not message.waits and message.app.host.folder:
            return True
        if not (message.is_from_a_handler and message.app.host.folder):
            return False
        others = self.by_host[message.to.host] if message.app.host.seat.is_hub else self.beside(message)
        is_calm = self.is_calm(message.app.host, message.to.host, message.begun - RETRY_S, message.begun)
        return not is_calm or any(each.begun < message.begun < each.handled_at + TRAVEL_S for each in others)

    def is_at_a_hub(self, message: Message, at: float) -> bool:
        """Return whether a hub must have an acknowledged message, if that has not been handled."""
        if not message.app.host.folder:
            hubs = [hub for hub in self.hubs() if hub is not message.to.host]
        else:
            hubs = [] if self.may_hurry(message) else self.willing_hubs(message, message.ended)
        is_lost = any(hub.removed_at < at or hits(hub, [RESTORE], message.begun, at) for hub in hubs)
        return bool(hubs) and not is_lost
