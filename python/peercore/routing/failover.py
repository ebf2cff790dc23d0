"""The agents that remain for one `MessageRouter.call` after an agent did not take its message."""

from __future__ import annotations

from typing import Any

from peercore.base import clock
from peercore.routing.http_service import is_saturation

_SLOW_S = 0.1
"""After failures that took this long, the agents are listed again. Doing so after each open breaker would block the
event loop while a large fleet is down."""
_MAX_SATURATIONS = 2
"""One agent without a free connection may be on a silent host. After two, the fleet is probably overloaded, and each
further agent would make the caller wait as long again."""


class Failover:
    """The agents that have a capability and have not been tried yet.

    `agents` is the registry's list at the monotonic time `listed_at`. A call builds this object only at its first
    failure. Building it for every call would add about 3% to a whole dispatch.

    Attributes
    ----------
    agents, ids
        The remaining agents and their ids, in the registry's order.
    was_slow
        The last failures took long, as when a host does not respond.
    """

    def __init__(self, registry: Any, capability: str, agents: list[Any], listed_at: float) -> None:
        self._registry = registry
        self._capability = capability
        self._listed_at = listed_at
        self._tried: set[str] = set()
        self._saturations = 0
        self.was_slow = False
        self._keep_untried(agents)

    @property
    def is_exhausted(self) -> bool:
        """Whether the call should give up."""
        return not self.ids or self._saturations >= _MAX_SATURATIONS

    def remove_failed(self, agent_id: str, error: Exception) -> None:
        """Remove an agent that did not take the message. Other agents may have left or joined during a slow attempt."""
        self._tried.add(agent_id)
        if is_saturation(error):
            self._saturations += 1
        self.was_slow = clock.monotonic() - self._listed_at > _SLOW_S
        if self.was_slow:
            self._keep_untried(self._registry.find_by_capability(self._capability))
            self._listed_at = clock.monotonic()
        else:
            position = self.ids.index(agent_id)
            del self.ids[position], self.agents[position]

    def _keep_untried(self, agents: list[Any]) -> None:
        self.agents = [each for each in agents if each.entity_id not in self._tried]
        self.ids: list[str] = [each.entity_id for each in self.agents]
