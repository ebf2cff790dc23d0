"""Chooses which of a recipient's messages to deliver next, and when to retry failed ones.

Messages should arrive in order, but a poison message must not block the rest forever. Each sender therefore has a
*lane*, an ordered queue that is tried from its oldest message in *rounds* with exponential backoff. A failing message
blocks its lane for `HOLD_S`. After that, each round tries it once and then passes over it.

The mailbox server and the mesh's mail use this module. It performs no I/O and reads no clock.
"""

from __future__ import annotations

import itertools
import math
from collections import OrderedDict
from collections.abc import Container, Iterable
from dataclasses import dataclass, field

from peercore.base.backoff import backoff_delay

HOLD_S = 60.0
"""How long a message whose handler fails blocks the later messages in its lane."""
_OLD_S = 86_400.0
_FIRST_RETRY_S = 0.25
_MAX_RETRY_S = 10.0
# These rates limit the retries of messages that were passed over.
_RETRIES_PER_S = 50
_RETRIED_BYTES_PER_S = 1 << 20


@dataclass(eq=False, slots=True)
class Mail:
    """The scheduling state of an undelivered message, without its content."""

    id: str
    sender: str
    size: int
    expires: float
    number: int = 0  # its place in the backlog
    is_stuck: bool = False  # it was delivered and not handled
    failing_since: float = math.inf
    interruptions: int = 0  # deliveries that got no response
    lane: str = ""  # the messages of one lane keep their order; by default it is the sender
    stored: float = math.inf  # when a mailbox accepted it


@dataclass(slots=True)
class _Lane:
    """The messages of one sender. A round goes through them from the oldest, until one holds back the rest."""

    waiting: OrderedDict[str, Mail] = field(default_factory=OrderedDict)
    passed: dict[str, Mail] = field(default_factory=dict)  # failed and passed over in this round
    is_held: bool = False  # the first waiting message has failed, and blocks the lane until the next round
    rounds: int = 0
    next_round: float = math.inf
    turn: int = 0  # after a failure, other lanes' messages with numbers below this go first

    @property
    def head(self) -> Mail | None:
        return None if self.is_held else next(iter(self.waiting.values()), None)

    def rewind(self) -> None:
        """Start a new round, with all messages in their original order."""
        if self.passed:
            mails = sorted([*self.passed.values(), *self.waiting.values()], key=lambda mail: mail.number)
            self.waiting = OrderedDict((mail.id, mail) for mail in mails)
            self.passed = {}
        self.is_held = False
        self.next_round = math.inf

    def schedule(self, now: float) -> None:
        """Begin the next round if it is due, or plan it once all that failed before has been tried."""
        if self.next_round <= now:
            self.rewind()
        elif self.next_round == math.inf and (self.is_held or self.passed) and not (self.head and self.head.is_stuck):
            pause = sum(1 / _RETRIES_PER_S + mail.size / _RETRIED_BYTES_PER_S for mail in self.passed.values())
            self.next_round = now + max(pause, backoff_delay(self.rounds, _FIRST_RETRY_S, _MAX_RETRY_S))
            self.rounds += 1


class Backlog:
    """One recipient's messages, in the order in which they were added. A failure delays only those of its sender.

    Times are seconds on a monotonic clock. Not thread-safe.
    """

    def __init__(self) -> None:
        self.mails: dict[str, Mail] = {}
        self.bytes = 0
        self._lanes: dict[str, _Lane] = {}
        self._numbers = itertools.count(1)
        self._first_expiry = math.inf  # a lower bound, which lets `expired` skip its scan

    def add(self, mail: Mail) -> None:
        """Put a message behind all others."""
        mail.number = next(self._numbers)
        mail.lane = mail.lane or mail.sender
        self.mails[mail.id] = self._lanes.setdefault(mail.lane, _Lane()).waiting[mail.id] = mail
        self.bytes += mail.size
        self._first_expiry = min(self._first_expiry, mail.expires)

    def remove(self, mail: Mail) -> None:
        """Forget a message."""
        del self.mails[mail.id]
        self.bytes -= mail.size
        lane = self._lanes[mail.lane]
        if lane.passed.pop(mail.id, None) is None:
            if next(iter(lane.waiting)) == mail.id:
                lane.is_held = False
                lane.turn = 0
            del lane.waiting[mail.id]
        if not (lane.waiting or lane.passed):
            del self._lanes[mail.lane]

    def next(self, now: float, busy: Container[str] = ()) -> Mail | None:
        """Return the next message outside the `busy` lanes. After None, ask again at `next_round`."""
        for lane in self._lanes.values():
            lane.schedule(now)
        lanes = (lane for name, lane in self._lanes.items() if name not in busy)
        heads = [(max(head.number, lane.turn), head) for lane in lanes if (head := lane.head)]
        return min(heads, key=lambda each: each[0])[1] if heads else None

    def waiting_from(self, lane: str) -> Iterable[Mail]:
        """Return a lane's messages in order, without those that this round has passed over."""
        return self._lanes[lane].waiting.values() if lane in self._lanes else ()

    @property
    def next_round(self) -> float:
        """When messages that have failed are due again; infinity if there are none."""
        return min((lane.next_round for lane in self._lanes.values()), default=math.inf)

    def failed(self, mail: Mail, now: float, *, has_handler: bool) -> None:
        """Keep a failed message for the next round. A message without a handler does not block its lane."""
        lane = self._lanes[mail.lane]
        mail.is_stuck = True
        lane.turn = next(self._numbers)
        if has_handler and mail.failing_since == math.inf:
            # A restart forgets which messages have failed. Old poison messages must not each block the lane anew.
            has_had_its_hold = bool(lane.passed) and now > mail.stored + _OLD_S
            mail.failing_since = now - HOLD_S if has_had_its_hold else now
            lane.rounds = 0
        if has_handler and now - HOLD_S < mail.failing_since:
            lane.is_held = True
            lane.next_round = math.inf
        else:
            lane.passed[mail.id] = lane.waiting.pop(mail.id)

    def rewind(self) -> None:
        """Make everything due, for a recipient that has come back."""
        for lane in self._lanes.values():
            lane.rewind()
            # A delivery that is repeatedly interrupted may be crashing the recipient, so the other lanes go first.
            is_suspect = lane.head is not None and lane.head.interruptions > 1
            lane.rounds = 0
            lane.turn = next(self._numbers) if is_suspect else 0

    def expired(self, now: float) -> list[Mail]:
        """Return the expired messages, without removing them."""
        if now < self._first_expiry:
            return []
        self._first_expiry = min((mail.expires for mail in self.mails.values()), default=math.inf)
        return [mail for mail in self.mails.values() if mail.expires <= now]
