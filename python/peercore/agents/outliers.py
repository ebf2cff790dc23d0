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
_ERRORS_TO_SUSPECT = 3  # fewer, since providers that fail for the same cause do not reach the limit together
_FIRST_EJECTION_S = 10.0
_MAX_EJECTION_S = 60.0
_MAX_STREAKS = 10_000


@dataclass(slots=True)
class _ErrorStreak:
    """A provider's consecutive internal errors."""

    first_call: int  # the number of the call whose error began the streak
    errors: int = 0
    ejected_until: float = -math.inf

    @property
    def is_ejected(self) -> bool:
        return clock.monotonic() < self.ejected_until


class Outliers:
    """Tracks each capability separately, since an agent may fail at only one. `name_of` names a node in the log.

    Calls are numbered in the order in which they begin. Errors during an ejection are ignored, because most belong to
    calls that began before it.
    """

    def __init__(self, name_of: Callable[[str], str]) -> None:
        self._name_of = name_of
        self._streaks: dict[tuple[str, Provider], _ErrorStreak] = {}
        self._throttle = LogThrottle(3, 60.0)

    def ejected(self, capability: str, providers: list[Provider]) -> list[Provider]:
        """Return the providers to avoid. If all providers are failing, end their ejections instead."""
        if not self._streaks:
            return []
        ejected = [each for each in providers if self._is_ejected(capability, each)]
        if not ejected or not all(self._is_failing(capability, each) for each in providers):
            return ejected
        # The cause is shared, such as bad requests or a database that is down. Otherwise the one provider that
        # happened not to be ejected would carry the whole load afterwards.
        for provider in providers:
            self._streaks.pop((capability, provider), None)
        return []

    def on_success(self, capability: str, provider: Provider, call_number: int) -> None:
        """Record that a provider has responded properly."""
        streak = self._streaks.get((capability, provider)) if self._streaks else None
        # During an ejection, only a call that began after the streak's first call shows a recovery. That also undoes
        # a false alarm: bad requests fail faster than good ones succeed, so a few in a batch look consecutive at
        # first.
        if streak and (call_number > streak.first_call or not streak.is_ejected):
            del self._streaks[capability, provider]

    def on_error(self, capability: str, provider: Provider, call_number: int, error: rpc.RpcError) -> None:
        """Record the error of a call that the provider did not refuse."""
        if isinstance(error, rpc.Interrupted):  # a lost link says nothing about the agent
            return
        if error.code != rpc.INTERNAL_ERROR:  # a healthy agent rejects bad requests too
            self.on_success(capability, provider, call_number)
        elif not self._is_ejected(capability, provider):
            self._count_error(capability, provider, call_number, error)

    def forget(self, node_id: str) -> None:
        """Forget a node's errors, because its next process may be healthy."""
        for capability, provider in list(self._streaks):
            if provider[0] == node_id:
                del self._streaks[capability, provider]

    def _is_ejected(self, capability: str, provider: Provider) -> bool:
        streak = self._streaks.get((capability, provider))
        return streak is not None and streak.is_ejected

    def _is_failing(self, capability: str, provider: Provider) -> bool:
        streak = self._streaks.get((capability, provider))
        return streak is not None and streak.errors >= _ERRORS_TO_SUSPECT

    def _count_error(self, capability: str, provider: Provider, call_number: int, error: rpc.RpcError) -> None:
        """Extend a provider's streak. From the threshold on, each error ejects it, with exponential backoff."""
        if len(self._streaks) > _MAX_STREAKS:
            self._streaks.clear()
        streak = self._streaks.setdefault((capability, provider), _ErrorStreak(call_number))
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
