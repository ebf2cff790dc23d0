"""Keeps a router's jobs away from an agent that fails all those of a capability, by the rule of `error_streak`."""

from __future__ import annotations

import math
from typing import Any

from peercore import _core
from peercore.base.failures.error_streak import MAX_STREAKS, ErrorStreak
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.routing.delivery import Outcome, Send, describe

logger = get_logger("services.message_router")

_BROKEN_4XX = (401, 403, 404, 405, 429)
"""These say that the agent is misconfigured or out of quota. With any other 4xx, a healthy agent rejects a bad job."""


class _Streak(ErrorStreak):
    """The errors of an agent at one endpoint."""

    __slots__ = ("endpoint",)

    def __init__(self, first_call: int, endpoint: Any) -> None:
        super().__init__(first_call)
        self.endpoint = endpoint


class Ejections:
    """Counts each agent's consecutive errors for each capability, and tells the balancer when to eject it.

    Attributes
    ----------
    streaks
        The streaks by capability and agent id. While it is empty, `record` need not be told of a success.
    """

    def __init__(self, balancer: _core.Balancer) -> None:
        self.streaks: dict[str, dict[str, _Streak]] = {}
        self._balancer = balancer
        self._throttle = LogThrottle(3, 60.0)

    def record(self, capability: str, send: Send, outcome: Outcome) -> None:
        """Record how a send has ended that the agent may have taken."""
        agent, endpoint, number = send
        if outcome is True or rejects_only_this_job(outcome):
            streak = self.streaks.get(capability, {}).get(agent)
            if streak and streak.is_ended_by(number):
                self._forget(capability, agent)
        else:
            self._count_error(capability, agent, self._streak_of(capability, agent, endpoint, number), outcome)

    def count_ejected(self) -> dict[str, int]:
        """Return the number of ejected agents by capability. Any thread may call this."""
        return {
            capability: ejected
            for capability, streaks in self.streaks.copy().items()
            if (ejected := sum(streak.is_ejected for streak in streaks.copy().values()))
        }

    def forget_moved(self, capability: str, agents: list[Any]) -> None:
        """Forget the errors of those listed `agents` that have a new endpoint, and so probably a new process."""
        streaks = self.streaks[capability]
        for agent in agents:
            if (streak := streaks.get(agent.entity_id)) and streak.endpoint != getattr(agent, "endpoint", None):
                self._forget(capability, agent.entity_id)

    def _count_error(self, capability: str, agent: str, streak: ErrorStreak, outcome: Outcome) -> None:
        if streak.is_ejected:  # the balancer has forgotten that if the agent has left and returned
            self._balancer.eject(capability, agent, streak.ejected_until)
            return
        streak.errors += 1
        if not streak.is_failing:
            return
        for departed in [each for each in self.streaks[capability] if not self._balancer.is_member(capability, each)]:
            self._forget(capability, departed)
        streaks = self.streaks.get(capability, {})
        size = self._balancer.size(capability)
        if sum(each.is_failing for each in streaks.values()) == size:
            for each in list(streaks):
                self._forget(capability, each)
        # The errors may still be the callers' fault: a wrong model name also gives 404.
        elif streak.calls_for_ejection and sum(each.is_ejected for each in streaks.values()) < math.ceil(size / 2):
            streak.eject()
            self._balancer.eject(capability, agent, streak.ejected_until)
            self._log(capability, agent, streak, outcome)

    def _streak_of(self, capability: str, agent: str, endpoint: Any, number: int) -> ErrorStreak:
        if capability not in self.streaks and len(self.streaks) >= MAX_STREAKS:
            del self.streaks[next(iter(self.streaks))]
        streaks = self.streaks.setdefault(capability, {})
        if agent not in streaks and len(streaks) >= MAX_STREAKS:
            del streaks[next(iter(streaks))]
        return streaks.setdefault(agent, _Streak(number, endpoint))

    def _forget(self, capability: str, agent: str) -> None:
        streaks = self.streaks[capability]
        if streaks.pop(agent).is_ejected:
            self._balancer.eject(capability, agent, -math.inf)
        if not streaks:
            del self.streaks[capability]

    def _log(self, capability: str, agent: str, streak: ErrorStreak, outcome: Outcome) -> None:
        if self._throttle.admit() is not None:
            logger.warning(
                "Jobs for %r avoid %r for %g s, after %d consecutive errors. The last was %.300r",
                capability,
                agent,
                streak.ejection_s,
                streak.errors,
                describe(outcome) if isinstance(outcome, Exception) else "Send failed",
                extra={"peer_id": agent},
            )


def rejects_only_this_job(outcome: Outcome) -> bool:
    """Return whether an error is a healthy agent's response to a bad job."""
    status = getattr(outcome, "status", None)
    return isinstance(status, int) and 400 <= status < 500 and status not in _BROKEN_4XX
