"""Outlier detection: keeps calls away from a provider that fails all of them.

The balancer prefers the provider with the fewest running calls. One that fails instantly never has any, so it would
attract nearly all calls. As in Envoy, consecutive internal errors therefore *eject* a provider for a while. An ejected
provider is only the balancer's later choice, and still gets the calls that no other provider accepts.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.log_throttle import LogThrottle

Provider = tuple[str, str]
"""A node's id, and the name of one of its agents."""

_ERRORS_TO_EJECT = 5
_FIRST_EJECTION_S = 10.0
_MAX_EJECTION_S = 60.0
_MAX_STREAKS = 10_000


@dataclass(slots=True)
class _Streak:
    """A provider's consecutive internal errors."""

    errors: int = 0
    ejected_until: float = -math.inf

    @property
    def is_ejected(self) -> bool:
        return clock.monotonic() < self.ejected_until


class Outliers:
    """Tracks each capability separately, since an agent may fail at only one. `name_of` names a node in the log.

    Responses during an ejection are ignored, because most belong to calls that began before it.
    """

    def __init__(self, name_of: Callable[[str], str]) -> None:
        self._name_of = name_of
        self._streaks: dict[tuple[str, Provider], _Streak] = {}
        self._throttle = LogThrottle(3, 60.0)

    def ejected(self, capability: str, providers: list[Provider]) -> list[Provider]:
        """Return the providers to avoid. If that would be all of them, end their ejections instead."""
        if not self._streaks:
            return []
        ejected = [each for each in providers if self._is_ejected(capability, each)]
        if len(ejected) < len(providers):
            return ejected
        # The cause is shared, such as a database that is down. If the ejections kept growing, the first provider to
        # return would carry the whole load long after the outage.
        for provider in providers:
            self._streaks.pop((capability, provider), None)
        return []

    def on_success(self, capability: str, provider: Provider) -> None:
        """Record that a provider has responded properly."""
        if self._streaks and not self._is_ejected(capability, provider):
            self._streaks.pop((capability, provider), None)

    def on_error(self, capability: str, provider: Provider, error: rpc.RpcError) -> None:
        """Record the error of a call that the provider did not refuse."""
        if isinstance(error, rpc.Interrupted):  # a lost link says nothing about the agent
            return
        if error.code != rpc.INTERNAL_ERROR:  # a healthy agent rejects bad requests too
            self.on_success(capability, provider)
        elif not self._is_ejected(capability, provider):
            self._count_error(capability, provider, error)

    def forget(self, node_id: str) -> None:
        """Forget a node's errors, because its next process may be healthy."""
        for capability, provider in list(self._streaks):
            if provider[0] == node_id:
                del self._streaks[capability, provider]

    def _is_ejected(self, capability: str, provider: Provider) -> bool:
        streak = self._streaks.get((capability, provider))
        return streak is not None and streak.is_ejected

    def _count_error(self, capability: str, provider: Provider, error: rpc.RpcError) -> None:
        if len(self._streaks) > _MAX_STREAKS:
            self._streaks.clear()
        streak = self._streaks.setdefault((capability, provider), _Streak())
        streak.errors += 1
        if streak.errors < _ERRORS_TO_EJECT:
            return
        seconds = backoff_delay(streak.errors - _ERRORS_TO_EJECT, _FIRST_EJECTION_S, _MAX_EJECTION_S)
        streak.ejected_until = clock.monotonic() + seconds
        if self._throttle.admit() is not None:
            node_id, agent = provider
            logger.warning(
                "Calls to %r avoid %r for %g s, after %d consecutive internal errors. The last was %.300r",
                capability,
                f"{self._name_of(node_id)}:{agent}",
                seconds,
                streak.errors,
                error.message,
            )
