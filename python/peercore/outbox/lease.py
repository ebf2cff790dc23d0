"""A claimed message, with the states that it goes through in an outbox. `Schedule` makes most of the transitions."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from peercore.outbox.store import Message


class Phase(enum.Enum):
    """Where a claimed message is."""

    WAITING = enum.auto()
    SENDING = enum.auto()
    RECORDING = enum.auto()
    REPORTING = enum.auto()  # the store has ended the lease, and a hook runs
    RELEASING = enum.auto()
    GONE = enum.auto()


class Outcome(enum.Enum):
    """How a send ended."""

    DONE = enum.auto()  # delivered or dead: the recipient's next message may go
    RETRY = enum.auto()  # failed: holds back the later ones where order is kept
    LOST = enum.auto()  # another owner has the lease
    UNSENT = enum.auto()  # not begun, or cancelled: the lease has to be released


@dataclass(eq=False, slots=True)
class Lease:
    """A claimed message. A message that is claimed again gets another lease."""

    message: Message
    owner: str  # unique to the claim, so that a late call for an earlier lease cannot affect a later one
    until: float  # when the lease expires
    expires: float | None  # when the message expires
    phase: Phase = Phase.WAITING
    online_mark: int = 0  # the schedule's latest online mark when the send began
    lost: bool = False  # a renewal found that the lease is no longer ours
    recalled: bool = False  # its send must not start
    suspect: bool = False  # a worker died with it
    repeat_suspect: bool = False  # more than one worker died with it
    alone: bool = False  # a suspect that is blamed if the process dies during its send; see `isolation`
    give_up: bool = False  # too many workers have died with it
    overlapped: bool = False  # it was delivered, and has given up its slot before that was recorded
    outcome: Outcome = Outcome.UNSENT

    @property
    def is_active(self) -> bool:
        """Whether the lease still has to be renewed."""
        return self.phase in (Phase.WAITING, Phase.SENDING, Phase.RECORDING) and not self.lost
