"""Finds the poison message among the suspects of a crash, without stopping delivery for long.

A crash is blamed on a suspect whose lease has the mark ``ALONE``. The surest way to blame the right one is to *halt*
all other sends while it is in flight. But suspects are often messages to stalled peers, so one halt of 10 s has to
serve all of them. After the halt:

- First-time suspects are sent with everything else, and are not blamed. Most crashes have another cause.
- Repeat suspects take turns of up to 10 s, while other messages are sent as usual. A suspect that outlasts its turn is
  *cleared*: it stays in flight, and loses the mark.

Each isolated send costs two commits that nothing else shares, and a worker that prefetched leaves several suspects for
each slot. So even during the halt, only a limited number of first-time suspects are isolated. If the poison message is
among the others, it crashes the process once more, and is then a repeat suspect.

`Schedule` calls `decide` before a send, and reports its start and its end.
"""

from __future__ import annotations

import enum
import math

from peercore.outbox.lease import Lease

_MAX_ALONE_S = 10.0
"""The length of a halt, and of a repeat suspect's turn."""
_RECOVERY_GAP_S = 60.0
"""A suspect that comes this long after the previous one is taken to be from another crash, and gets a new halt."""
_MIN_ISOLATED = 16
"""A halt isolates one first-time suspect for each slot, but at least this many."""


class Decision(enum.Enum):
    """What to do with the message that is next in the round robin."""

    SEND = enum.auto()
    HALT = enum.auto()  # start nothing for now
    SKIP = enum.auto()  # go on with the other recipients


class Isolation:
    """The state of the recovery from crashes. Times are seconds on the store's clock."""

    def __init__(self, concurrency: int) -> None:
        self.isolated: Lease | None = None  # the suspect that is in flight with the mark
        self._isolated_at = -math.inf
        self._halt_began = -math.inf
        self._last_suspect_at = -math.inf
        self._max_isolated = max(concurrency, _MIN_ISOLATED)
        self._isolated_count = 0  # the first-time suspects that the latest halt has isolated

    def decide(self, lease: Lease, now: float, last_start: float | None) -> Decision:
        """Decide about a waiting lease. `last_start` is when the latest send began, or None if none is in flight."""
        if lease.alone:
            if not _is_within(_RECOVERY_GAP_S, self._last_suspect_at, now):
                self._halt_began = now
                self._isolated_count = 0
            self._last_suspect_at = now
            lease.alone = lease.repeat_suspect or self._isolated_count < self._max_isolated
        if not lease.alone and self.isolated is None:
            return Decision.SEND
        if _is_within(_MAX_ALONE_S, self._halt_began, now):
            # Sends that have run for a long time are unlikely to crash the process, or to end soon.
            if last_start is not None and _is_within(_MAX_ALONE_S, last_start, now):
                return Decision.HALT
        elif not lease.repeat_suspect:
            lease.alone = False
        return Decision.SKIP if lease.alone and self._is_turn_taken(now) else Decision.SEND

    def started(self, suspect: Lease, now: float) -> Lease | None:
        """Note that a suspect is being sent. Returns the earlier suspect that this clears, if any."""
        cleared = None
        if self.isolated is not None and not self._is_turn_taken(now):
            cleared, self.isolated = self.isolated, None
            cleared.alone = False
        if suspect.alone:
            self.isolated = suspect
            self._isolated_at = now
            if not suspect.repeat_suspect:
                self._isolated_count += 1
        return cleared

    def finished(self, lease: Lease) -> None:
        """Note that a send has ended."""
        if lease is self.isolated:
            self.isolated = None

    def _is_turn_taken(self, now: float) -> bool:
        has_turn = self.isolated is not None and self.isolated.repeat_suspect
        return has_turn and _is_within(_MAX_ALONE_S, self._isolated_at, now)


def _is_within(seconds: float, since: float, now: float) -> bool:
    """Whether a period is still running. It ends if the clock is set back."""
    return 0 <= now - since < seconds
