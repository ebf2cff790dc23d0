"""Keeps a router's jobs away from an agent that fails all those of a capability, by the rule of `error_streak`."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

from peercore import _core
from peercore._core import Send
from peercore.base import clock
from peercore.base.failures.error_streak import FIRST_EJECTION_S, MAX_STREAKS, ErrorStreak
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.routing.delivery import describe, status_of

logger = get_logger("services.message_router")

_BROKEN_4XX = (401, 403, 404, 405, 429)
"""These say that the agent is misconfigured or out of quota. With any other 4xx, a healthy agent rejects a bad job."""
_SHORT_BREAK_S = 1.0
"""An error may be one caller's fault, such as a wrong model name. The other callers can wait for this long."""
_MIN_HANG_S = 1.0
"""A send that is cancelled sooner says nothing about its agent."""


class _Streak(ErrorStreak):
    """An agent's errors for one capability."""

    __slots__ = ("cancelled_before",)

    def __init__(self, first_call: int) -> None:
        super().__init__(first_call)
        self.cancelled_before = 0  # sends with a lower number overlap one whose cancellation has been counted


@dataclass(slots=True)
class _FleetErrors:
    """The streaks of a fleet's members, by agent id."""

    streaks: dict[str, _Streak] = field(default_factory=dict)
    failing: set[str] = field(default_factory=set)  # those whose streak `is_failing`


class Ejections:
    """Counts each agent's consecutive errors for each capability, and tells the balancer when to eject it.

    Record an error only while its agent is listed at the send's endpoint.
    """

    def __init__(self, balancer: _core.Balancer) -> None:
        self._errors: dict[str, _FleetErrors] = {}  # only those with a streak
        self._balancer = balancer
        self._throttle = LogThrottle(3, 60.0)

    def end_succeeded(self, send: Send) -> None:
        """End a send that has succeeded. The native code calls this only if the agent has errors."""
        self._record_response(send)
        send.succeed()

    def record_error(self, send: Send, error: Exception) -> None:
        """Record the error of a send that the agent may have taken."""
        if rejects_only_this_job(error):
            self._record_response(send)
        else:
            self._count_error(send, self._streak_of(send), error, may_be_callers=status_of(error) is not None)

    def record_cancellation(self, send: Send) -> None:
        """Count a caller's own timeout. Sends that overlap count once, since one cause may have cancelled them all."""
        waited = clock.monotonic() - send.began_at
        if waited >= _MIN_HANG_S and send.number > (streak := self._streak_of(send)).cancelled_before:
            streak.cancelled_before = self._balancer.next_number()
            error = TimeoutError(f"the caller cancelled its send after {waited:.1f} s")
            self._count_error(send, streak, error, may_be_callers=True)

    def count_ejected(self) -> dict[str, int]:
        """Return the number of ejected agents by capability. Any thread may call this."""
        return {
            capability: ejected
            for capability, fleet in self._errors.copy().items()
            if (ejected := sum(streak.is_ejected for streak in fleet.streaks.copy().values()))
        }

    def forget_departed(self, capability: str, moved: Iterable[str]) -> None:
        """Forget the errors of the agents that have left a fleet, and all those of the agents that have `moved`."""
        if fleet := self._errors.get(capability):
            for agent in [agent for agent in fleet.streaks if not self._balancer.is_member(capability, agent)]:
                self._forget(capability, agent)
        for agent in moved:
            for each in [each for each, fleet in self._errors.items() if agent in fleet.streaks]:
                self._forget(each, agent)

    def _record_response(self, send: Send) -> None:
        fleet = self._errors.get(send.capability)
        if fleet and (streak := fleet.streaks.get(send.agent)) and streak.is_ended_by(send.number):
            self._forget(send.capability, send.agent)

    def _count_error(self, send: Send, streak: _Streak, error: Exception, *, may_be_callers: bool) -> None:
        capability, balancer = send.capability, self._balancer
        if streak.is_ejected:
            return
        streak.errors += 1
        if not streak.is_failing:
            return
        fleet = self._errors[capability]
        fleet.failing.add(send.agent)
        size = balancer.size(capability)
        balancer.advance(clock.monotonic())  # ends the ejections that are over
        if len(fleet.failing) >= size:
            for agent in list(fleet.streaks):
                self._forget(capability, agent)
        elif streak.calls_for_ejection and may_be_callers and not balancer.has_substitute(capability, send.agent):
            # No other agent can show that the cause is shared, and an ejection would fail the good callers' jobs too.
            balancer.pause(send.agent, clock.monotonic() + _SHORT_BREAK_S)
        # The errors may still be the callers' fault: a wrong model name also gives 404.
        elif streak.calls_for_ejection and balancer.count_ejected(capability) < math.ceil(size / 2):
            streak.eject(FIRST_EJECTION_S if status_of(error) is None else _SHORT_BREAK_S)
            balancer.eject(capability, send.agent, streak.ejected_until)
            self._log(send, streak, error)

    def _streak_of(self, send: Send) -> _Streak:
        if send.capability not in self._errors and len(self._errors) >= MAX_STREAKS:
            del self._errors[next(iter(self._errors))]
        self._balancer.set_has_errors(send.capability, send.agent, True)
        streaks = self._errors.setdefault(send.capability, _FleetErrors()).streaks
        return streaks.setdefault(send.agent, _Streak(send.number))

    def _forget(self, capability: str, agent: str) -> None:
        fleet = self._errors[capability]
        streak = fleet.streaks.pop(agent)
        fleet.failing.discard(agent)
        if not fleet.streaks:
            del self._errors[capability]
        self._balancer.set_has_errors(capability, agent, False)
        if streak.is_ejected:
            self._balancer.eject(capability, agent, -math.inf)

    def _log(self, send: Send, streak: _Streak, error: Exception) -> None:
        if self._throttle.admit() is not None:
            logger.warning(
                "Jobs for %r avoid %r for %g s, after %d consecutive errors. The last was %.300r",
                send.capability,
                send.agent,
                streak.ejection_s,
                streak.errors,
                describe(error),
                extra={"peer_id": send.agent},
            )


def rejects_only_this_job(error: Exception) -> bool:
    """Return whether an error is a healthy agent's response to a bad job."""
    status = status_of(error)
    return status is not None and 400 <= status < 500 and status not in _BROKEN_4XX
