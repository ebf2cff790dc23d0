"""Tracks the recipients that may not be sent to for now, although they may have due messages.

A recipient is *paused* if it is unavailable or has asked for a delay, as with HTTP's Retry-After. It is *stalled* if
its last send timed out. Stalled recipients share half of the slots, so that healthy ones keep the rest. One that finds
those slots taken is *parked* until it is its turn. `Schedule` claims nothing for a paused or parked recipient, and
releases its leases.

A pause that the recipient has not asked for is *optional*. `Outbox.idle` promises that every due message has been
tried, so there is no such pause while somebody waits in it.

All of this is in memory, so each outbox learns it from its own sends.
"""

from __future__ import annotations

import math
from typing import NamedTuple

_MAX_PAUSE_S = 600.0
"""No pause is this long. One that seems to be began before the clock was set back."""


class Health(NamedTuple):
    """What the result of a send says about its recipient."""

    pause_s: float = 0.0  # how long to send it nothing
    is_stalled: bool | None = None  # None if the send did not get far enough to tell
    is_pause_optional: bool = False


class Holds:
    """The paused, stalled and parked recipients. Times are seconds on the store's clock."""

    def __init__(self, concurrency: int) -> None:
        self.stalled_slots = max(1, concurrency // 2)
        self.stalled: set[str] = set()
        self.parked: dict[str, None] = {}  # an ordered set of stalled recipients, none of which is paused
        self.paused: dict[str, float] = {}  # when each pause ends
        self.optional: set[str] = set()  # the paused recipients whose whole pause is optional
        self.next_resume = math.inf  # no pause ends before this

    def __contains__(self, recipient_id: str) -> bool:
        return recipient_id in self.paused or recipient_id in self.parked

    def held(self) -> list[str]:
        """Return the paused and the parked recipients."""
        return [*self.paused, *self.parked]

    def note(self, recipient_id: str, health: Health, now: float) -> None:
        """Take in the result of a send."""
        if health.is_stalled:
            self.stalled.add(recipient_id)
        elif health.is_stalled is not None:
            self.stalled.discard(recipient_id)
            self.parked.pop(recipient_id, None)
        if health.pause_s:
            if not health.is_pause_optional:
                self.optional.discard(recipient_id)
            elif recipient_id not in self.paused:
                self.optional.add(recipient_id)
            until = self.paused[recipient_id] = max(now + health.pause_s, self.paused.get(recipient_id, now))
            self.next_resume = min(self.next_resume, until)
            self.parked.pop(recipient_id, None)

    def lift(self, recipient_id: str) -> None:
        """Stop holding a recipient. It stays stalled until a send shows otherwise."""
        self.paused.pop(recipient_id, None)
        self.optional.discard(recipient_id)
        self.parked.pop(recipient_id, None)

    def resume(self, now: float) -> list[str]:
        """End the pauses that are over, and return their recipients."""
        if self.next_resume == math.inf or _is_ahead(self.next_resume, now):
            return []
        resumed = [recipient_id for recipient_id, until in self.paused.items() if not _is_ahead(until, now)]
        for recipient_id in resumed:
            self.lift(recipient_id)
        self.next_resume = min(self.paused.values(), default=math.inf)
        return resumed


def _is_ahead(when: float, now: float) -> bool:
    return 0 < when - now <= _MAX_PAUSE_S
