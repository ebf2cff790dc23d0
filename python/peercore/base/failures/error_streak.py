"""The rule by which the mesh's balancer and the message router eject an agent that keeps failing.

Both prefer the agent with the fewest running calls. One that fails instantly never has any, so it would attract nearly
all calls. As in Envoy's outlier detection, consecutive errors therefore *eject* an agent for a while.

Calls are numbered in the order in which they begin. Errors during an ejection are ignored, because most belong to calls
that began before it. If all agents are failing, the cause is shared, such as bad requests or a database that is down.
The balancers then end all ejections, or the one agent that happened not to be ejected would carry the whole load.
"""

from __future__ import annotations

import math

from peercore.base import clock
from peercore.base.backoff import backoff_delay

MAX_STREAKS = 10_000
"""How many streaks a balancer keeps."""
FIRST_EJECTION_S = 10.0

_ERRORS_TO_EJECT = 5
_ERRORS_TO_SUSPECT = 3  # fewer, since agents that fail for the same cause do not reach the limit together
_MAX_EJECTION_S = 60.0


class ErrorStreak:
    """An agent's consecutive errors. `first_call` is the number of the call whose error began the streak."""

    __slots__ = ("ejected_until", "ejection_s", "errors", "first_call")

    def __init__(self, first_call: int) -> None:
        self.first_call = first_call
        self.errors = 0
        self.ejected_until = -math.inf
        self.ejection_s = 0.0  # the length of the latest ejection

    @property
    def is_failing(self) -> bool:
        """Whether the agent counts towards "all are failing"."""
        return self.errors >= _ERRORS_TO_SUSPECT

    @property
    def calls_for_ejection(self) -> bool:
        """Whether the streak is so long that each error ejects the agent."""
        return self.errors >= _ERRORS_TO_EJECT

    @property
    def is_ejected(self) -> bool:
        """Whether calls should avoid the agent."""
        return clock.monotonic() < self.ejected_until

    def eject(self, first_s: float = FIRST_EJECTION_S) -> None:
        """Begin an ejection. It lasts for `first_s`, doubled for each further error."""
        self.ejection_s = backoff_delay(self.errors - _ERRORS_TO_EJECT, first_s, _MAX_EJECTION_S)
        self.ejected_until = clock.monotonic() + self.ejection_s

    def is_ended_by(self, call_number: int) -> bool:
        """Return whether a proper response to this call ends the streak.

        During an ejection, only a call that began after the streak's first call shows a recovery. That also undoes a
        false alarm: bad requests fail faster than good ones succeed, so a few in a batch look consecutive at first.
        """
        return call_number > self.first_call or not self.is_ejected
