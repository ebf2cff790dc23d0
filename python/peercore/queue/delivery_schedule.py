"""What a DeliveryWorker does next: which message may be sent, when to claim more. No loop, no clock, no file."""

from __future__ import annotations

import enum
import itertools
from collections import OrderedDict, deque
from collections.abc import Iterable
from datetime import datetime, timezone
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from peercore.queue.delivery_send import DeliveryTask
    from peercore.queue.messages import QueuedMessage


class Phase(enum.Enum):
    """Where a claimed message is on its way through the worker."""

    WAITING = "waiting"
    SENDING = "sending"
    SETTLING = "settling"
    """Sent or given up; the outcome is being written to the file."""
    HOOK = "hook"
    RETURNING = "returning"
    """Its lease is being given back, unsent."""
    GONE = "gone"


_LEASED = (Phase.WAITING, Phase.SENDING, Phase.SETTLING)
_MOST_NAMED = 1000
"""Recipients that one claim names: bounds how long it keeps others from the file."""
_MAX_ALONE_S = 10.0
"""How long a suspect waits for other sends to end, and others wait for it: one send that hangs must not stop all."""


class Outcome(enum.Enum):
    """How a message left its slot."""

    DONE = "done"
    """Delivered or dead: the recipient's next message may go."""
    RETRY = "retry"
    """Failed, to be tried again: holds its recipient back where order is kept."""
    LOST = "lost"
    """Another worker holds its lease now."""
    GIVEN_BACK = "given back"
    """Not sent, or the send was cancelled: the lease has to be released."""


class Held:
    """A message this worker holds the lease of. Compared by identity: a message claimed again is another one.

    owner: name the lease is held under, of one claim alone, so that what is late for an earlier one of the same message
    cannot touch a later one. suspect: a worker died with it, so it is sent alone. give_up: it is not sent again.
    """

    __slots__ = (
        "cancelled_for",
        "expires",
        "give_up",
        "lost",
        "message",
        "outcome",
        "owner",
        "phase",
        "started",
        "suspect",
        "task",
        "until",
    )

    def __init__(self, message: QueuedMessage, owner: str, until: float, now: float) -> None:
        self.message = message
        self.owner = owner
        self.until = until
        # A message that was claimed although past its time is one that the queue was told to return anyway.
        expires = _epoch(message.expires_at)
        self.expires = expires if expires is not None and expires > now else None
        self.phase = Phase.WAITING
        self.started = 0
        self.lost = self.suspect = self.give_up = False
        self.outcome: Outcome | None = None
        self.cancelled_for: Outcome | None = None
        self.task: DeliveryTask | None = None

    @property
    def is_leased(self) -> bool:
        """Whether its lease is to be kept."""
        return self.phase in _LEASED and not self.lost

    def __repr__(self) -> str:
        return f"<Held {self.message.message_id} for {self.message.recipient_id!r} {self.phase.value}>"


class ClaimRequest(NamedTuple):
    """What to claim: messages for the recipients in `news`, or else for up to `recipients` after the cursor `after`.

    news: name -> mark of the last time it came online, 0 when its back-off counts.
    """

    news: dict[str, int]
    after: str
    recipients: int


class Turns(NamedTuple):
    """What `start` decided: messages to send now; messages to release unsent; how many of the latter have expired."""

    send: list[Held]
    give_back: list[Held]
    expired: int


class _Recipient:
    __slots__ = ("in_flight", "returning", "waiting")

    def __init__(self) -> None:
        self.waiting: deque[Held] = deque()
        self.in_flight = 0
        self.returning = 0


def by_owner(helds: Iterable[Held]) -> dict[str, list[Held]]:
    """The messages by the owner of their leases."""
    groups: dict[str, list[Held]] = {}
    for held in helds:
        groups.setdefault(held.owner, []).append(held)
    return groups


class DeliverySchedule:
    """The rules of delivery: who may be sent to, in which order, how much at once, when to look into the file.

    concurrency: most sends at once (int >= 1). per_recipient: most messages claimed of one recipient at a time, and
    without order also most sends at once to one. in_order: one send at a time to a recipient, in the order of the
    claim; a message that is to be retried holds the later ones back.

    A claim names the recipients that there is news of: something was stored for them, a send has failed, or more was in
    the file than one claim takes. Or it takes the next ones in the file: all are looked at when a retry falls due, and
    now and then for what others have changed. These two take turns, so that a recipient with many messages, or with new
    ones all the time, starves nobody. A claim takes no more recipients than there are free slots.
    All times are epoch seconds of the queue's clock, by which leases are judged. Not thread-safe.
    """

    def __init__(self, *, concurrency: int, per_recipient: int, in_order: bool) -> None:
        self.concurrency = concurrency
        self.per_recipient = per_recipient
        self.in_order = in_order
        self.in_flight = 0
        self._recipients: dict[str, _Recipient] = {}
        self._ready: OrderedDict[str, None] = OrderedDict()
        self._held: dict[Held, None] = {}
        self._latest: dict[str, Held] = {}  # by message id: the last claim's
        self._news: dict[str, int] = {}  # as in ClaimRequest: they may have messages in the file that are not held
        self._marks = 0
        self._news_had_turn = False
        self._request: ClaimRequest | None = None
        self._done_meanwhile: set[str] = set()  # messages that became final while a claim was under way
        self._cursor = ""
        self._ends_to_reach = 1  # of the recipients in the file, before everything has been looked at
        self._next_due: float | None = None
        self._last_start = 0.0
        self._alone: Held | None = None  # the suspect in flight, if nothing was started after it

    # -- what happens outside

    def look(self) -> None:
        """Anything may have changed in the file: look at all of it."""
        is_looking = self._cursor != "" or (self._request is not None and not self._request.news)
        self._ends_to_reach = 2 if is_looking else 1

    def poll(self) -> None:
        """Others may have changed the file: look at all of it, unless that is being done."""
        self._ends_to_reach = max(1, self._ends_to_reach)

    def enqueued(self, recipient_id: str) -> None:
        """This process has stored a message."""
        self._note(recipient_id)

    def came_online(self, recipient_id: str) -> None:
        """The recipient can be reached now: its messages are due whatever their back-off says."""
        self._marks += 1
        self._note(recipient_id, self._marks)

    # -- claiming

    def wants_claim(self) -> bool:
        """Whether `begin_claim` would give a request."""
        return self._request is None and self._next_request() is not None

    def begin_claim(self) -> ClaimRequest | None:
        """Return what to claim now, None when there is nothing to look for or no room. One claim at a time."""
        request = self._request = self._next_request()
        self._done_meanwhile.clear()
        if request is not None:
            for recipient_id in request.news:
                del self._news[recipient_id]  # what comes from now on is news again
            if not request.news and request.after == "":
                self._next_due = None
        return request

    def claim_failed(self) -> None:
        """The claim that was begun has failed; it stays wanted."""
        for recipient_id, mark in self._end_claim().news.items():
            self._note(recipient_id, mark)

    def claimed(
        self,
        messages: Iterable[QueuedMessage],
        *,
        owner: str,
        cursor: str,
        next_due: float | None,
        until: float,
        now: float,
        suspects: Iterable[tuple[str, bool]] = (),
    ) -> int:
        """Take in what a claim brought, under its own `owner`; how many messages that is. until: when leases end."""
        request = self._end_claim()
        count = self._hold(messages, request.news, owner, until, now)
        for message_id, give_up in suspects:
            held = self._latest.get(message_id)
            if held is not None and held.phase is Phase.WAITING:
                held.suspect, held.give_up = not give_up, give_up
        if next_due is not None and (self._next_due is None or next_due < self._next_due):
            self._next_due = next_due
        self._news_had_turn = bool(request.news)
        if not request.news:
            self._cursor = cursor
            if cursor == "":
                self._ends_to_reach = max(0, self._ends_to_reach - 1)
        return count

    def sleep_s(self, now: float) -> float | None:
        """How long nothing is to be claimed unless something happens: seconds; None: for ever."""
        is_due = self._next_due is not None and self._next_due <= now
        if is_due:
            self.look()
        if self._next_request() is not None:
            return 0.0
        return None if self._next_due is None or is_due else self._next_due - now

    def is_idle(self) -> bool:
        """Whether nothing is held and, as far as is known, nothing is due."""
        return not (self._recipients or self._ends_to_reach or self._news or self._request)

    # -- sending

    def start(self, now: float) -> Turns:
        """Take as many messages as may be sent now out of the line; recipients have their turns one after another."""
        send: list[Held] = []
        give_back: list[Held] = []
        expired = 0
        while self._ready and self.in_flight < self.concurrency:
            recipient_id = next(iter(self._ready))
            recipient = self._recipients[recipient_id]
            held = recipient.waiting[0]
            if (held.suspect or self._alone) and self.in_flight and 0 <= now - self._last_start < _MAX_ALONE_S:
                break
            del self._ready[recipient_id]
            if held.until <= now:
                self._note(recipient_id)
                give_back.extend(self._take_back(recipient, list(recipient.waiting)))
            elif held.expires is not None and held.expires <= now:
                expired += 1
                give_back.extend(self._take_back(recipient, [held]))
            else:
                recipient.waiting.popleft()
                recipient.in_flight += 1
                self.in_flight += 1
                held.phase = Phase.SENDING
                held.started = self._marks
                self._last_start, self._alone = now, held if held.suspect else None
                send.append(held)
                self._make_ready(recipient_id, recipient)
        return Turns(send, give_back, expired)

    def finished(self, held: Held, outcome: Outcome) -> list[Held]:
        """A message that was being sent is through; returns those to release: itself, or what it holds back."""
        recipient_id = held.message.recipient_id
        recipient = self._recipients[recipient_id]
        recipient.in_flight -= 1
        self.in_flight -= 1
        if held is self._alone:
            self._alone = None
        give_back: list[Held] = []
        if outcome is Outcome.GIVEN_BACK:
            held.phase = Phase.RETURNING
            recipient.returning += 1
            give_back.append(held)
        else:
            self._forget(held)
        if outcome is Outcome.DONE:
            self._done(held, recipient)
        else:
            if self._news.get(recipient_id, 0) <= held.started:
                self._news[recipient_id] = 0  # has failed since it came online: its back-off counts again
            if self.in_order:
                give_back.extend(self._take_back(recipient, list(recipient.waiting)))
        self._settle(recipient_id, recipient)
        return give_back

    def returned(self, helds: Iterable[Held]) -> None:
        """The leases of these have been released (or will run out)."""
        for held in helds:
            recipient_id = held.message.recipient_id
            recipient = self._recipients[recipient_id]
            recipient.returning -= 1
            self._forget(held)
            self._settle(recipient_id, recipient)

    def drain(self) -> list[Held]:
        """Take everything out of the line that has not been sent: to be released."""
        return [
            held
            for recipient in self._recipients.values()
            for held in self._take_back(recipient, list(recipient.waiting))
        ]

    # -- leases

    def leased(self) -> list[Held]:
        """Everything whose lease is to be kept."""
        return [held for held in self._held if held.is_leased]

    def held(self) -> list[Held]:
        """Everything that was claimed and is not through yet."""
        return list(self._held)

    def renewed(
        self, owner: str, helds: Iterable[Held], kept: set[str], until: float
    ) -> tuple[list[Held], list[Held], int]:
        """Note which of `helds` are still `owner`'s: message ids in `kept`, until then.

        Returns (sends to cancel, messages to release, number of leases lost). What waited behind a lost one is released
        where order is kept: whoever has the first one will want the rest.
        """
        cancel: list[Held] = []
        give_back: list[Held] = []
        lost = 0
        for held in helds:
            if held.owner != owner:
                continue  # claimed again meanwhile
            if held.message.message_id in kept:
                held.until = max(held.until, until)
            elif held.phase is Phase.SENDING:
                held.lost = True
                lost += 1
                cancel.append(held)
            elif held.phase is Phase.WAITING:
                lost += 1
                give_back.extend(self._lose(held))
        return cancel, give_back, lost

    # -- numbers

    @property
    def recipients_active(self) -> int:
        """Recipients that messages are held for."""
        return len(self._recipients)

    @property
    def waiting(self) -> int:
        """Messages that are held and not being sent."""
        return len(self._held) - self.in_flight

    # -- inside

    def _room(self) -> int:
        """How many more recipients may be claimed for."""
        if self.in_order:
            return self.concurrency - len(self._recipients)
        if self._ready or len(self._held) >= self.concurrency * self.per_recipient:
            return 0
        return self.concurrency - self.in_flight

    def _next_request(self) -> ClaimRequest | None:
        room = self._room()
        if room <= 0:
            return None
        # In turns, so that news coming all the time do not starve the others.
        if self._news and not (self._news_had_turn and self._ends_to_reach > 0):
            claimable = (each for each in self._news.items() if self._is_claimable(*each))
            if news := dict(itertools.islice(claimable, min(room, _MOST_NAMED))):
                return ClaimRequest(news, "", room)
        return ClaimRequest({}, self._cursor, room) if self._ends_to_reach > 0 else None

    def _end_claim(self) -> ClaimRequest:
        request, self._request = self._request, None
        if request is None:
            raise RuntimeError("no claim was begun")
        return request

    def _is_claimable(self, recipient_id: str, mark: int) -> bool:
        # Where order is kept the file gives a recipient to nobody, this worker neither, until its turn is over.
        recipient = self._recipients.get(recipient_id)
        if recipient is None:
            return True
        return not (self.in_order or mark or recipient.waiting) and recipient.in_flight < self.per_recipient

    def _note(self, recipient_id: str, mark: int = 0) -> None:
        self._news[recipient_id] = max(mark, self._news.get(recipient_id, 0))

    def _hold(
        self, messages: Iterable[QueuedMessage], news: dict[str, int], owner: str, until: float, now: float
    ) -> int:
        counts: dict[str, int] = {}
        for message in messages:
            if message.message_id in self._done_meanwhile:
                continue  # the claim saw it just before
            known = self._latest.get(message.message_id)
            if known is not None and known.is_leased:
                # Its lease ran out here and nobody else took it: it goes on under the new one, and is sent once.
                known.owner, known.until = owner, until
                continue
            recipient_id = message.recipient_id
            recipient = self._recipients.get(recipient_id)
            if recipient is None:
                recipient = self._recipients[recipient_id] = _Recipient()
            held = Held(message, owner, until, now)
            self._held[held] = None
            self._latest[message.message_id] = held
            recipient.waiting.append(held)
            counts[recipient_id] = counts.get(recipient_id, 0) + 1
        for recipient_id, count in counts.items():
            if count >= self.per_recipient:
                self._note(recipient_id, news.get(recipient_id, 0))
            self._make_ready(recipient_id, self._recipients[recipient_id])
        return sum(counts.values())

    def _make_ready(self, recipient_id: str, recipient: _Recipient) -> None:
        """Let it have a turn, as the last one, if it may have one."""
        at_once = 1 if self.in_order else self.per_recipient
        if recipient.waiting and recipient.in_flight < at_once:
            self._ready[recipient_id] = None
        else:
            self._ready.pop(recipient_id, None)

    def _take_back(self, recipient: _Recipient, helds: list[Held]) -> list[Held]:
        for held in helds:
            recipient.waiting.remove(held)
            recipient.returning += 1
            held.phase = Phase.RETURNING
            self._make_ready(held.message.recipient_id, recipient)
        return helds

    def _done(self, held: Held, recipient: _Recipient) -> None:
        """It is final, and is not to be sent again for having been claimed twice."""
        message_id = held.message.message_id
        if self._request is not None:
            self._done_meanwhile.add(message_id)
        twin = self._latest.get(message_id)
        if twin is not None and twin.phase is Phase.WAITING:
            recipient.waiting.remove(twin)
            self._forget(twin)

    def _lose(self, held: Held) -> list[Held]:
        recipient_id = held.message.recipient_id
        recipient = self._recipients[recipient_id]
        behind = list(recipient.waiting)[recipient.waiting.index(held) + 1 :] if self.in_order else []
        recipient.waiting.remove(held)
        self._note(recipient_id)
        self._forget(held)
        self._take_back(recipient, behind)
        self._settle(recipient_id, recipient)
        return behind

    def _forget(self, held: Held) -> None:
        held.phase = Phase.GONE
        del self._held[held]
        if self._latest.get(held.message.message_id) is held:
            del self._latest[held.message.message_id]

    def _settle(self, recipient_id: str, recipient: _Recipient) -> None:
        """Its turn goes on or ends."""
        self._make_ready(recipient_id, recipient)
        if not (recipient.waiting or recipient.in_flight or recipient.returning):
            del self._recipients[recipient_id]


def _epoch(when: datetime | str | None) -> float | None:
    """Epoch seconds of an expiry as the queue returns it: datetime, or the stored text; None for what says nothing."""
    if isinstance(when, str):
        try:
            when = datetime.fromisoformat(when)
        except ValueError:
            return None
    if not isinstance(when, datetime):
        return None
    return (when if when.tzinfo is not None else when.replace(tzinfo=timezone.utc)).timestamp()
