"""Decides what an outbox does next: which message to send, and when to claim more.

Order, fairness and crash recovery depend on how events interleave, so these rules are a state machine without I/O or a
clock. `Outbox` reports each event, and carries out the result. A message normally passes through `changed`,
`begin_claim`, `claimed`, `start` and `finished`.

A *slot* is room for one concurrent send. An *online mark* is the sequence number of a `came_online` event, or 0 for
none. It lets a claim ignore the recipient's backoff, until a send that started after the event fails. It is unrelated
to the marks on leases.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import NamedTuple

from peercore.outbox.holds import Health, Holds
from peercore.outbox.isolation import Decision, Isolation
from peercore.outbox.lease import Lease, Outcome, Phase
from peercore.outbox.prefetch import Prefetch
from peercore.outbox.rounds import Rounds
from peercore.outbox.store import Claim, Message, Recall, generation

_MAX_NAMED = 1000
"""Recipients that one claim names, which bounds how long it locks the store."""
_FEW_LEASES = 4
"""With no more claimed messages than this, sending each suspect alone delays little."""


class ClaimPlan(NamedTuple):
    """Claim for the `named` recipients, or else scan for up to `recipients` after the cursor `after`."""

    named: dict[str, int]  # recipient -> the mark of its coming online; 0 if its back-off applies
    after: str
    recipients: int
    per_recipient: int


class Started(NamedTuple):
    """What `Schedule.start` decided."""

    send: list[Lease]
    release: list[Lease]
    expired: int  # how many of the messages in `release` have expired
    cleared: list[Lease]  # suspects in flight whose mark has to change from ALONE to SUSPECT
    is_waiting: bool  # a message waits because of a suspect, which the passing of time can end


@dataclass(slots=True)
class _Recipient:
    """The leases of one recipient: those that wait, and the number in each later phase."""

    waiting: deque[Lease] = field(default_factory=deque)
    in_flight: int = 0
    recording: int = 0  # overlapped leases
    releasing: int = 0
    had_suspect: bool = False
    online_mark: int = 0  # the online mark with which the recipient was claimed


class Schedule:
    """The rules of delivery: who is sent to, in which order, how much at once, and when to ask the store.

    concurrency: max sends at once. per_recipient: max messages claimed for one recipient, and without order also its
    max sends at once. in_order: one send at a time to a recipient; a failed message holds back the later ones.

    A claim either names the recipients that have changed (a message was stored, a send failed, a batch was full), or
    continues a scan of all recipients, which runs when a retry is due and at each poll. The two alternate, so that a
    busy recipient starves no other. A claim takes no more recipients than there are free slots, unless `prefetch` is
    told of fast sends. Either way, the leases never exceed `concurrency * per_recipient`.

    Times are seconds on the store's clock. Not thread-safe.
    """

    def __init__(self, *, concurrency: int, per_recipient: int, in_order: bool) -> None:
        self.concurrency = concurrency
        self.per_recipient = per_recipient
        self.in_order = in_order
        self.in_flight = 0
        self.prefetch = Prefetch(per_recipient)
        self.holds = Holds(concurrency)
        self.rounds = Rounds()
        self._isolation = Isolation(concurrency)
        self._recording = 0
        self.leases: dict[Lease, None] = {}  # an ordered set
        self._recipients: defaultdict[str, _Recipient] = defaultdict(_Recipient)
        self._ready: OrderedDict[str, None] = OrderedDict()  # the recipients that can send now, in round-robin order
        self._skipped: list[str] = []  # the recipients that `start` took out of it, since their suspect has to wait
        self._latest: dict[str, Lease] = {}  # the newest lease for each message id
        self._changed: dict[str, int] = {}  # the recipients that may have unclaimed messages, with their online marks
        self._online_mark = 0
        self._last_was_named = False
        self._plan: ClaimPlan | None = None  # the claim in progress
        self._done_during_claim: dict[str, Message] = {}
        self._recalls_during_claim: list[Recall] = []
        self._cursor = ""
        self._scans_left = 1  # including the one in progress
        self._next_due: float | None = None
        self._last_start = 0.0

    @property
    def recipients_active(self) -> int:
        """Recipients with claimed messages."""
        return len(self._recipients)

    @property
    def waiting(self) -> int:
        """Messages that are claimed and not being sent or recorded."""
        return len(self.leases) - self.in_flight - self._recording

    @property
    def has_prefetched(self) -> bool:
        """Whether more recipients are claimed than can be sent to at once."""
        return self.in_order and len(self._recipients) > self.concurrency

    # -- changes in the store

    def rescan(self) -> None:
        """Anything may have changed: scan all recipients, also those that a running scan has passed."""
        is_scanning = self._cursor != "" or (self._plan is not None and not self._plan.named)
        self._scans_left = 2 if is_scanning else 1

    def poll(self) -> None:
        """Scan all recipients, unless a scan is running."""
        self._scans_left = max(1, self._scans_left)

    def changed(self, recipient_id: str, online_mark: int = 0) -> None:
        """The recipient may have unclaimed messages."""
        if recipient_id not in self.holds:  # else it is claimed for when its hold ends
            self._changed[recipient_id] = max(online_mark, self._changed.get(recipient_id, 0))

    def came_online(self, recipient_id: str) -> None:
        """The recipient is reachable: its messages are due despite their back-off."""
        self._online_mark += 1
        self.holds.lift(recipient_id)
        self.changed(recipient_id, self._online_mark)

    def recall(self, recall: Recall) -> list[Lease]:
        """Keep the selected messages from starting, and return the leases to release."""
        if self._plan is not None:  # the store may have made this claim before the change
            self._recalls_during_claim.append(recall)
        if recall.offline:  # an earlier `came_online` would override the offline mark in the next claim
            for online_marks in (self._changed, self._plan.named if self._plan is not None else {}):
                if recall.recipient_id in online_marks:
                    online_marks[recall.recipient_id] = 0
        self._mark_recalled(recall)
        return [lease for recipient in self._recipients.values() for lease in self._withdraw_recalled(recipient)]

    def _mark_recalled(self, recall: Recall) -> None:
        for lease in self.leases:
            if recall.matches(lease.message):
                lease.recalled = True

    def _withdraw_recalled(self, recipient: _Recipient) -> list[Lease]:
        if self.in_order:  # a recalled message may still be pending, and the later ones must not overtake it
            return self._withdraw(itertools.dropwhile(lambda lease: not lease.recalled, recipient.waiting))
        return self._withdraw(lease for lease in recipient.waiting if lease.recalled)

    # -- claiming

    def wants_claim(self) -> bool:
        """Whether `begin_claim` would return a plan."""
        return self._plan is None and self._next_plan() is not None

    def is_blocked(self, recipient_id: str) -> bool:
        """Whether no change of a recipient can lead to a claim now, because order is kept and it has a lease."""
        return self.in_order and recipient_id in self._recipients

    def begin_claim(self) -> ClaimPlan | None:
        """Return what to claim now; None if there is no need or no room. One claim at a time."""
        plan = self._plan = self._next_plan()
        self._done_during_claim.clear()
        self._recalls_during_claim.clear()
        if plan is not None:
            for recipient_id in plan.named:
                self._changed.pop(recipient_id, None)
                self.holds.parked.pop(recipient_id, None)
            if not plan.named and plan.after == "":
                self._next_due = None
                if self.in_order:  # the scan skips the recipients with leases, and may promote messages for them
                    for recipient_id in self._recipients:
                        self.changed(recipient_id)
            if not plan.named:
                for recipient_id in self._backed_up():  # the scan skips them, so they need a claim of their own later
                    self.changed(recipient_id)
        return plan

    def excluded(self) -> list[str]:
        """Return the recipients that a scan should skip."""
        return self.holds.held() + self._backed_up()

    def _backed_up(self) -> list[str]:
        """Return the recipients whose claimed messages still wait. Scans would pile all leases onto a stalled one."""
        if self.in_order:  # the store skips a recipient that has any lease
            return []
        return [recipient_id for recipient_id, recipient in self._recipients.items() if recipient.waiting]

    def claim_failed(self) -> None:
        """The claim has failed and has to be repeated."""
        for recipient_id, mark in self._end_claim().named.items():
            self.changed(recipient_id, mark)

    def claimed(self, claim: Claim, *, owner: str, until: float, now: float) -> int:
        """Take in a claim whose leases end at `until`, and return the number of new messages."""
        plan = self._end_claim()
        counts = Counter(each.recipient_id for each in claim.messages if self._add(each, owner, until, now))
        for recipient_id, count in counts.items():
            online_mark = self._recipients[recipient_id].online_mark = plan.named.get(recipient_id, 0)
            if count >= plan.per_recipient or claim.corrupt:  # corrupt messages took up room in the batch
                self.changed(recipient_id, online_mark)
            self._update(recipient_id)
        if not self.in_order:
            for recipient_id in self.rounds.claimed(plan.named, claim.messages, plan.per_recipient, now):
                self.changed(recipient_id)
        if claim.suspects:
            self._note_suspects(claim)
        for recall in self._recalls_during_claim:
            self._mark_recalled(recall)
        if claim.next_due is not None and (self._next_due is None or claim.next_due < self._next_due):
            self._next_due = claim.next_due
        self._last_was_named = bool(plan.named)
        if not plan.named:
            self._cursor = claim.cursor
            if claim.cursor == "":
                self._scans_left = max(0, self._scans_left - 1)
        if claim.corrupt:
            self.rescan()
        self.prefetch.claimed(counts, has_backlog=bool(self._changed or self._cursor))
        return counts.total()

    def _note_suspects(self, claim: Claim) -> None:
        """Decide which of a dead worker's messages are sent alone, to find out whether they crash the process.

        Without order, everything that the worker had claimed is suspect, and most crashes have another cause. Such
        suspects are first sent concurrently, and each lease is marked as its send starts. After a second crash, only
        the marked ones are sent alone.
        """
        isolate_all = self.in_order or len(self.leases) <= _FEW_LEASES
        repeat_suspects = set(claim.repeat_suspects)
        for message_id, give_up in claim.suspects:
            lease = self._latest.get(message_id)
            if lease is not None and lease.phase is Phase.WAITING:
                lease.give_up = give_up
                lease.suspect = not give_up
                lease.repeat_suspect = message_id in repeat_suspects
                lease.alone = lease.suspect and (isolate_all or lease.repeat_suspect)
                self._recipients[lease.message.recipient_id].had_suspect = True

    def sleep_s(self, now: float) -> float | None:
        """Return the seconds until the next claim, unless something happens first; None: no claim is planned."""
        is_due = self._next_due is not None and self._next_due <= now
        if is_due:
            self.rescan()
        for recipient_id in self.holds.resume(now):
            self.changed(recipient_id)
        if self._next_plan() is not None:
            return 0.0
        next_retry = math.inf if self._next_due is None or is_due else self._next_due
        wake_at = min(next_retry, self.holds.next_resume)
        return None if wake_at == math.inf else wake_at - now

    def is_idle(self) -> bool:
        """Whether nothing is claimed and, as far as is known, nothing is due."""
        return not (self._recipients or self._scans_left or self._changed or self._plan or self.holds.parked)

    def _next_plan(self) -> ClaimPlan | None:
        """Return the claim that is needed and fits the free slots and leases, or None. This changes no state."""
        has_named = self._changed or self.holds.parked
        if not (has_named or self._scans_left):
            return None
        free_leases = self.concurrency * self.per_recipient - len(self.leases)
        if self.in_order:
            room = self.concurrency - len(self._recipients) + len(self._skipped)
        else:
            room = 0 if self._ready else self.concurrency - self.in_flight
        room = min(room, free_leases)
        if room <= 0:
            return None
        if self.in_order:
            room = self.prefetch.recipients(room, free_leases)
        if has_named and not (self._last_was_named and self._scans_left > 0):
            claimable = self._claimable()
            candidates = itertools.chain(self._next_parked(), claimable) if self.holds.parked else claimable
            if named := dict(itertools.islice(candidates, min(room, _MAX_NAMED))):
                return ClaimPlan(named, "", room, min(self.per_recipient, free_leases // len(named)))
        if self._scans_left > 0:
            return ClaimPlan({}, self._cursor, room, min(self.per_recipient, free_leases // room))
        return None

    def _claimable(self) -> Iterable[tuple[str, int]]:
        """Return the changed recipients that a claim may name, each with its online mark."""
        if not self.in_order:
            return (each for each in self._changed.items() if self._is_claimable(*each))
        # Under load nearly all of them have leases, so this filter must not call a Python function for each.
        without_leases = itertools.filterfalse(self._recipients.__contains__, self._changed)
        return ((recipient_id, self._changed[recipient_id]) for recipient_id in without_leases)

    def _next_parked(self) -> Iterable[tuple[str, int]]:
        """Return the parked recipients for which there are slots, each with the online mark 0."""
        claimable = ((recipient_id, 0) for recipient_id in self.holds.parked if self._is_claimable(recipient_id, 0))
        return itertools.islice(claimable, self._free_stalled_slots())

    def _free_stalled_slots(self) -> int:
        stalled = self.holds.stalled
        used = sum(each.in_flight for recipient_id, each in self._recipients.items() if recipient_id in stalled)
        return max(0, self.holds.stalled_slots - used)

    def _is_claimable(self, recipient_id: str, online_mark: int) -> bool:
        # Where order is kept, the store skips a recipient that has any lease, also one of this outbox.
        recipient = self._recipients.get(recipient_id)
        if recipient is None:
            return True
        return not (self.in_order or online_mark or recipient.waiting) and recipient.in_flight < self.per_recipient

    def _end_claim(self) -> ClaimPlan:
        plan, self._plan = self._plan, None
        if plan is None:
            raise RuntimeError("no claim was begun")
        return plan

    def _add(self, message: Message, owner: str, until: float, now: float) -> bool:
        """Add a lease for a claimed message. Return False if we already hold the message, or have just finished it."""
        done = self._done_during_claim.get(message.message_id)
        if done is not None and _is_same(done, message):
            return False
        known = self._latest.get(message.message_id)
        if known is not None and known.is_active and not known.recalled and _is_same(known.message, message):
            # Our lease expired, and we claimed the message again. Update the lease, so that the message is sent once.
            known.owner = owner
            known.until = until
            return False
        expires = to_epoch(message.expires_at)
        # A store returns expired messages only if it is configured to deliver them, so ignore a past expiry.
        lease = Lease(message, owner, until, expires if expires is not None and expires > now else None)
        self.leases[lease] = None
        self._latest[message.message_id] = lease
        self._recipients[message.recipient_id].waiting.append(lease)
        return True

    # -- sending

    def can_start(self) -> bool:
        """Whether a message is ready to be sent, and a slot is free."""
        return bool(self._ready or self._skipped) and self.in_flight < self.concurrency

    def start(self, now: float) -> Started:
        """Take as many messages as may be sent now, from one recipient after another."""
        send: list[Lease] = []
        release: list[Lease] = []
        cleared: list[Lease] = []
        expired = 0
        decision = Decision.SEND
        if self._skipped:
            self._restore_skipped()
        while self._ready and self.in_flight < self.concurrency:
            recipient_id = next(iter(self._ready))
            recipient = self._recipients[recipient_id]
            lease = recipient.waiting[0]
            decision = Decision.SEND
            if lease.alone or self._isolation.isolated:
                decision = self._isolation.decide(lease, now, self._last_start if self.in_flight else None)
                if decision is Decision.HALT:
                    break
            del self._ready[recipient_id]
            if decision is Decision.SKIP:
                self._skipped.append(recipient_id)
            elif lease.until <= now:
                self.changed(recipient_id)
                release += self._withdraw(recipient.waiting)
            elif lease.recalled:
                release += self._withdraw_recalled(recipient)
            elif lease.expires is not None and lease.expires <= now:
                expired += 1
                release += self._withdraw([lease])
            elif recipient_id in self.holds.paused:
                release += self._withdraw(recipient.waiting)
            elif recipient_id in self.holds.stalled and not self._free_stalled_slots():
                self.holds.parked[recipient_id] = None
                self._changed.pop(recipient_id, None)
                release += self._withdraw(recipient.waiting)
            else:
                recipient.waiting.popleft()
                recipient.in_flight += 1
                self.in_flight += 1
                lease.phase = Phase.SENDING
                lease.online_mark = self._online_mark
                self._last_start = now
                if lease.suspect and (earlier := self._isolation.started(lease, now)):
                    cleared.append(earlier)
                send.append(lease)
                self._update(recipient_id)
        return Started(send, release, expired, cleared, decision is Decision.HALT or bool(self._skipped))

    def _restore_skipped(self) -> None:
        for recipient_id in self._skipped:
            if recipient_id in self._recipients:
                self._update(recipient_id)
        self._skipped.clear()

    def note_health(self, recipient_id: str, health: Health, now: float) -> None:
        """Take in what a send has shown about its recipient, before the send is `finished`."""
        was_held = recipient_id in self.holds
        self.holds.note(recipient_id, health, now)
        if recipient_id in self.holds:
            self._changed.pop(recipient_id, None)
        elif was_held:
            self.changed(recipient_id)

    def end_optional_pauses(self) -> None:
        """Resume the recipients that have not asked for their pause."""
        for recipient_id in list(self.holds.optional):
            self.holds.lift(recipient_id)
            self.changed(recipient_id)

    def may_continue(self, lease: Lease) -> bool:
        """Whether a send that has ended may keep its slot for the recipient's next message."""
        return lease.outcome is Outcome.DONE and self.in_flight <= self.concurrency and not self.waiting

    def continue_with(self, lease: Lease, message: Message) -> None:
        """Reuse the lease and its slot for the recipient's next message, which its owner has just claimed."""
        self._latest.pop(lease.message.message_id, None)
        self._latest[message.message_id] = lease
        lease.message = message
        lease.phase = Phase.SENDING
        lease.outcome = Outcome.UNSENT

    def overlap(self, lease: Lease) -> bool:
        """Let a waiting message have the slot while this delivery is being recorded. Returns whether it may.

        The recipient's next claim still waits for all records, so a crash repeats one batch at most. Nothing overlaps
        in a batch that a worker died with: if it kills again, its first unrecorded message must be the fatal one.
        """
        recipient = self._recipients[lease.message.recipient_id]
        is_slot_wanted = recipient.waiting or self._ready
        if not (self.in_order and is_slot_wanted) or recipient.had_suspect or lease.lost:
            return False
        lease.overlapped = True
        recipient.in_flight -= 1
        self.in_flight -= 1
        recipient.recording += 1
        self._recording += 1
        self._update(lease.message.recipient_id)
        return True

    def awaits_record(self, lease: Lease) -> bool:
        """Whether a delivery's recipient has nothing else to send until the delivery is recorded."""
        return not (lease.overlapped and self._recipients[lease.message.recipient_id].waiting)

    def finished(self, lease: Lease, outcome: Outcome) -> list[Lease]:
        """End a send, and return the leases to release: its own, or those that it holds back."""
        message_id = lease.message.message_id
        recipient_id = lease.message.recipient_id
        recipient = self._recipients[recipient_id]
        if lease.overlapped:
            recipient.recording -= 1
            self._recording -= 1
        else:
            recipient.in_flight -= 1
            self.in_flight -= 1
        self._isolation.finished(lease)
        release: list[Lease] = []
        if outcome is Outcome.UNSENT:
            lease.phase = Phase.RELEASING
            recipient.releasing += 1
            release.append(lease)
        else:
            self._forget(lease)
        if outcome is Outcome.DONE:  # it must not be sent again for having been claimed twice
            if self._plan is not None:
                self._done_during_claim[message_id] = lease.message
            twin = self._latest.get(message_id)
            if twin is not None and twin.phase is Phase.WAITING and _is_same(twin.message, lease.message):
                recipient.waiting.remove(twin)
                self._forget(twin)
        else:
            if self._changed.get(recipient_id, 0) <= lease.online_mark and recipient_id not in self.holds:
                self._changed[recipient_id] = 0  # it has failed since it came online: its back-off applies again
            if self.in_order:
                release += self._withdraw(recipient.waiting)
        self._update(recipient_id)
        return release

    # -- leases

    def drain(self) -> list[Lease]:
        """Return every waiting lease, to be released."""
        return self._withdraw(lease for recipient in self._recipients.values() for lease in recipient.waiting)

    def withdraw_prefetched(self) -> list[Lease]:
        """Return the leases of the recipients that wait for a slot, to be released and claimed again later."""
        release: list[Lease] = []
        for recipient_id in list(self._ready):
            recipient = self._recipients[recipient_id]
            if not recipient.had_suspect:  # a release would erase the evidence of the crash
                self.changed(recipient_id, recipient.online_mark)
                release += self._withdraw(recipient.waiting)
        return release

    def released(self, leases: Iterable[Lease]) -> None:
        """Forget leases that the outbox has released, or has left to expire."""
        for lease in leases:
            self._recipients[lease.message.recipient_id].releasing -= 1
            if lease.recalled:
                self.changed(lease.message.recipient_id)
            self._forget(lease)
            self._update(lease.message.recipient_id)

    def active(self) -> list[Lease]:
        """Return the leases to renew."""
        return [lease for lease in self.leases if lease.is_active]

    def renewed(
        self, owner: str, leases: Iterable[Lease], kept: Collection[str], until: float
    ) -> tuple[list[Lease], list[Lease], int]:
        """Extend the leases whose message ids are in `kept`; the others are lost.

        Returns the sends to cancel, the leases to release, and the number lost. Where order is kept, what waited behind
        a lost message is released, because its new owner needs the rest too.
        """
        cancel: list[Lease] = []
        release: list[Lease] = []
        lost = 0
        for lease in leases:
            if lease.owner != owner:
                continue  # claimed again meanwhile
            if lease.message.message_id in kept:
                lease.until = max(lease.until, until)
            elif lease.phase is Phase.SENDING:
                lease.lost = True
                lost += 1
                cancel.append(lease)
            elif lease.phase is Phase.WAITING:
                lost += 1
                waiting = self._recipients[lease.message.recipient_id].waiting
                if self.in_order:
                    release += self._withdraw(list(waiting)[waiting.index(lease) + 1 :])
                waiting.remove(lease)
                self._forget(lease)
                self.changed(lease.message.recipient_id)
                self._update(lease.message.recipient_id)
        return cancel, release, lost

    def _withdraw(self, waiting: Iterable[Lease]) -> list[Lease]:
        """Move waiting leases to the RELEASING phase. The outbox must release them, and then call `released`."""
        leases = list(waiting)
        for lease in leases:
            recipient = self._recipients[lease.message.recipient_id]
            recipient.waiting.remove(lease)
            recipient.releasing += 1
            lease.phase = Phase.RELEASING
            self._update(lease.message.recipient_id)
        return leases

    def _forget(self, lease: Lease) -> None:
        lease.phase = Phase.GONE
        del self.leases[lease]
        if self._latest.get(lease.message.message_id) is lease:
            del self._latest[lease.message.message_id]

    def _update(self, recipient_id: str) -> None:
        """Put a recipient into the round robin if it can send, and forget it if it has no lease."""
        recipient = self._recipients[recipient_id]
        if recipient.waiting and recipient.in_flight < (1 if self.in_order else self.per_recipient):
            self._ready[recipient_id] = None
        else:
            self._ready.pop(recipient_id, None)
        if not (recipient.waiting or recipient.in_flight or recipient.recording or recipient.releasing):
            del self._recipients[recipient_id]


def _is_same(first: Message, second: Message) -> bool:
    """Whether two messages with one id are the same. After a purge, the id can belong to a new message."""
    return generation(first) == generation(second)


def by_owner(leases: Iterable[Lease]) -> dict[str, list[Lease]]:
    """Group leases by their claim."""
    groups: dict[str, list[Lease]] = {}
    for lease in leases:
        groups.setdefault(lease.owner, []).append(lease)
    return groups


def to_epoch(when: datetime | str | None) -> float | None:
    """Return the epoch seconds of a datetime or its ISO text, in UTC if it has no zone; None for anything else."""
    if isinstance(when, str):
        try:
            when = datetime.fromisoformat(when)
        except ValueError:
            return None
    if not isinstance(when, datetime):
        return None
    return (when if when.tzinfo is not None else when.replace(tzinfo=timezone.utc)).timestamp()
