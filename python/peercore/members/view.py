"""What the parts of one run of the membership know in common."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from peercore import _core
from peercore.base import clock
from peercore.members.records import Entry


@dataclass(frozen=True)
class View:
    """The decider and the member list of one run. Only the driver changes `own`, `entries` and `neighbours`.

    Attributes
    ----------
    core
        The decider, for questions. An event goes through `decider`, or its effects would wait for the next timer.
    flush_soon
        Has the driver perform the decider's effects.
    """

    core: _core.Membership
    own: Entry
    entries: dict[str, Entry]
    neighbours: set[str]
    flush_soon: Callable[[], None]

    def decider(self) -> _core.Membership:
        """Return the decider for an event. The effects are performed in the next turn of the loop at the latest."""
        self.core.advance(clock.monotonic())
        self.flush_soon()
        return self.core
