"""Outlier detection: keeps calls away from a provider that fails all of them, or all those of one method or tool.

`error_streak` has the rule. An ejected provider is only the balancer's later choice, and still gets the calls that no
other provider accepts.

Each call counts in two *scopes*: its capability, and its method or tool. The first alone would miss a provider whose
reads succeed between its failing writes. The second alone would cost five errors for each tool of a broken provider.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.base.failures.error_streak import MAX_STREAKS, ErrorStreak
from peercore.base.log_throttle import LogThrottle

Provider = tuple[str, str]
"""A node's id, and the name of one of its agents."""

_MAX_OPERATION_CHARACTERS = 200  # the name may come from a gateway's client


class Scope(NamedTuple):
    """The calls whose errors count together. `operation` is from `operation_of`, or empty for the whole capability."""

    capability: str
    operation: str = ""

    def __str__(self) -> str:
        return f"{self.capability!r} for {self.operation!r}" if self.operation else repr(self.capability)


def operation_of(method: str, params: object) -> str:
    """Return what a call does: its method, and for an MCP tool call also the tool's name."""
    tool = params.get("name") if method == "tools/call" and isinstance(params, dict) else None
    operation = f"{method} {tool}" if isinstance(tool, str) else method
    return operation[:_MAX_OPERATION_CHARACTERS]


def _scopes_of(capability: str, operation: str) -> list[Scope]:
    return [Scope(capability), Scope(capability, operation)] if operation else [Scope(capability)]


class Outliers:
    """Tracks each scope separately, since an agent may fail at only one. `name_of` names a node in the log."""

    def __init__(self, name_of: Callable[[str], str]) -> None:
        self._name_of = name_of
        self._streaks: dict[tuple[Scope, Provider], ErrorStreak] = {}  # in the order of their latest errors
        self._throttle = LogThrottle(3, 60.0)

    def ejected(self, capability: str, operation: str, providers: list[Provider]) -> list[Provider]:
        """Return the providers that a call should avoid."""
        if not self._streaks:
            return []
        return [each for scope in _scopes_of(capability, operation) for each in self._ejected_from(scope, providers)]

    def on_success(self, capability: str, operation: str, provider: Provider, call_number: int) -> None:
        """Record that a provider has responded properly."""
        if not self._streaks:
            return
        for scope in _scopes_of(capability, operation):
            streak = self._streaks.get((scope, provider))
            if streak and streak.is_ended_by(call_number):
                del self._streaks[scope, provider]

    def on_error(
        self, capability: str, operation: str, provider: Provider, call_number: int, error: rpc.RpcError
    ) -> None:
        """Record the error of a call that the provider did not refuse."""
        if isinstance(error, rpc.Interrupted):  # a lost link says nothing about the agent
            return
        if error.code != rpc.INTERNAL_ERROR:  # a healthy agent rejects bad requests too
            self.on_success(capability, operation, provider, call_number)
            return
        scopes = [each for each in _scopes_of(capability, operation) if not self._is_ejected(each, provider)]
        for scope in scopes:
            self._count_error(scope, provider, call_number)
        if widest := next((each for each in scopes if self._is_ejected(each, provider)), None):
            self._log_ejection(widest, provider, error)

    def forget(self, node_id: str) -> None:
        """Forget a node's errors, because its next process may be healthy."""
        for scope, provider in list(self._streaks):
            if provider[0] == node_id:
                del self._streaks[scope, provider]

    def _ejected_from(self, scope: Scope, providers: list[Provider]) -> list[Provider]:
        """Return the providers that are ejected from a scope. If all are failing, end their ejections instead."""
        ejected = [each for each in providers if self._is_ejected(scope, each)]
        if not ejected or not all(self._is_failing(scope, each) for each in providers):
            return ejected
        for provider in providers:
            self._streaks.pop((scope, provider), None)
        return []

    def _is_ejected(self, scope: Scope, provider: Provider) -> bool:
        streak = self._streaks.get((scope, provider))
        return streak is not None and streak.is_ejected

    def _is_failing(self, scope: Scope, provider: Provider) -> bool:
        streak = self._streaks.get((scope, provider))
        return streak is not None and streak.is_failing

    def _count_error(self, scope: Scope, provider: Provider, call_number: int) -> None:
        """Extend a provider's streak. From the threshold on, each error ejects it, with exponential backoff."""
        streak = self._streaks.pop((scope, provider), None) or ErrorStreak(call_number)
        self._streaks[scope, provider] = streak
        if len(self._streaks) > MAX_STREAKS:
            del self._streaks[next(iter(self._streaks))]
        streak.errors += 1
        if streak.calls_for_ejection:
            streak.eject()

    def _log_ejection(self, scope: Scope, provider: Provider, error: rpc.RpcError) -> None:
        if self._throttle.admit() is not None:
            node_id, agent = provider
            streak = self._streaks[scope, provider]
            logger.warning(
                "Calls to %s avoid %r for %g s, after %d consecutive internal errors. The last was %.300r",
                scope,
                f"{self._name_of(node_id)}:{agent}",
                streak.ejection_s,
                streak.errors,
                error.message,
            )
