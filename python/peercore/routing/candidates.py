"""The agents among which one `MessageRouter.call` chooses.

In a large fleet, the first attempt chooses from a random sample, provided that the sample has an idle agent. Ranking
1,000 agents costs several times as much as the HTTP request that follows, and no agent is less busy than an idle one.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any

from peercore.base import clock

_MIN_SAMPLE = 64
_MIN_FLEET = 2 * _MIN_SAMPLE
_SLOW_S = 0.1
"""After failures that took this long, the agents are listed again. Doing so after each open breaker would block the
event loop while a large fleet is down."""
_id_of = attrgetter("entity_id")


class Candidates:
    """The agents that have a capability and have not been tried yet. `is_idle=None` disables sampling.

    Attributes
    ----------
    ids
        Their ids, in the registry's order.
    was_slow
        The last failures took long, as when a host does not respond.
    """

    __slots__ = ("_agents", "_capability", "_is_sample", "_listed_at", "_registry", "_tried", "ids", "was_slow")

    def __init__(self, registry: Any, capability: str, is_idle: Callable[[str], bool] | None) -> None:
        self._registry = registry
        self._capability = capability
        self._tried: set[str] = set()
        self._listed_at = clock.monotonic()
        self._agents = list(registry.find_by_capability(capability))
        self._is_sample = False
        if is_idle is not None and len(self._agents) >= _MIN_FLEET:
            sample = _sample_of(self._agents)
            if any(map(is_idle, map(_id_of, sample))):
                self._agents = sample
                self._is_sample = True
        self.ids: list[str] = list(map(_id_of, self._agents))
        self.was_slow = False

    def endpoint_of(self, agent_id: str) -> Any:
        """Return one agent's endpoint. Reading all, as an anycast does, would cost a tenth of an HTTP request."""
        return getattr(self._agents[self.ids.index(agent_id)], "endpoint", None)

    def remove_failed(self, agent_id: str) -> None:
        """Remove an agent that did not take the message. Other agents may have left or joined during a slow attempt."""
        self._tried.add(agent_id)
        self.was_slow = clock.monotonic() - self._listed_at > _SLOW_S
        if self.was_slow or self._is_sample:
            self._list_again()
        else:
            position = self.ids.index(agent_id)
            del self.ids[position], self._agents[position]

    def _list_again(self) -> None:
        listed = self._registry.find_by_capability(self._capability)
        self._agents = [each for each in listed if each.entity_id not in self._tried]
        self.ids = list(map(_id_of, self._agents))
        self._listed_at = clock.monotonic()
        self._is_sample = False


def _sample_of(agents: list[Any]) -> list[Any]:
    """Return about 64 to 96 of at least `_MIN_FLEET` agents. Each is equally likely to be among them."""
    from peercore.base import randomness  # slow to import

    step = len(agents) // _MIN_SAMPLE  # agents that registered together often fail together
    return agents[randomness.source.randrange(step) :: step]
