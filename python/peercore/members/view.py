"""The state that the driver shares with its helpers.

`Links`, `Joiner`, `DialBack` and `Twins` all need the decider and the member list. The driver gives each a `View`, so
that they do not depend on the driver itself.
"""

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
        The decider, for queries only. Pass events through `decider`, or their effects would wait for the next timer.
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
