"""Keeps the balancer's view of the registry current, and has it choose an agent.

A *fleet* is the agents with one capability. A small one is listed for every job, so any change counts at once. Listing
a large one costs more than the job's request. So if the registry can look up one agent, only the chosen agent is
checked, and the fleet is listed again now and then to find new ones.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass
from typing import Any, Protocol

from peercore import _core
from peercore.base import clock
from peercore.routing.delivery import Send
from peercore.routing.ejections import Ejections
from peercore.routing.options import LEAST_BUSY

RELIST_S = 0.2
"""A new agent is found within this time if a job could use it."""
_LISTED_PER_JOB = 8
"""While a large fleet has an idle agent, listing it may cost each job only as much as listing so many agents."""


class Router(Protocol):
    """What choosing an agent needs of a `MessageRouter`. The application can replace any of it at any time."""

    _agents: dict[str, Callable[[Any], Any]]

    @property
    def registry(self) -> Any: ...

    @property
    def peer_service(self) -> Any: ...

    def _known_peers(self) -> Container[str] | None: ...


@dataclass(slots=True)
class _LargeFleet:
    """What is kept of a large fleet's latest listing."""

    look_up: Callable[[str, str], Any]  # the registry's `_find_provider`
    listed_at: float
    jobs_until_listing: int


class Fleets:
    """The fleets of one router, which passes itself to each method.

    `capacity` is the limit of running sends to an agent, or 0 for none.
    """

    def __init__(self, balancer: _core.Balancer) -> None:
        self.capacity = 0
        self.balancer = balancer
        self.ejections = Ejections(balancer)
        self._large: dict[str, _LargeFleet] = {}

    def forget_listings(self) -> None:
        """List each fleet at its next job, because the router's registry, service or local agents have changed."""
        self._large.clear()

    def choose(
        self,
        router: Router,
        capability: str,
        policy: int,
        now: float,
        key: str | None = None,
        tried: Iterable[str] | None = None,
        trusted: Iterable[str] | None = None,
    ) -> Send | bool:
        """Begin a send to the best agent. If none has room, return whether one is worth waiting for.

        The last five arguments are those of ``_core.Balancer.choose``.
        """
        balancer = self.balancer
        if (large := self._large.get(capability)) is not None:
            large.jobs_until_listing -= 1
            # Gateways agree on a key's agent only if they know the same agents, so an idle one is not enough then.
            if now - large.listed_at < RELIST_S or (
                key is None and large.jobs_until_listing > 0 and balancer.has_idle(capability)
            ):
                choice = balancer.choose(capability, policy, now, key, tried, trusted)
                if isinstance(choice, bool):
                    return choice
                if send := self.confirm(router, capability, choice):
                    return send
        agents = self.refresh(router, capability, policy == LEAST_BUSY)
        choice = balancer.choose(capability, policy, now, key, tried, trusted)
        if isinstance(choice, bool):
            return choice
        agent_id, position, number = choice
        return agent_id, getattr(agents[position], "endpoint", None), number

    def confirm(self, router: Router, capability: str, choice: tuple[str, int, int]) -> Send | None:
        """Complete a choice that rests on an earlier listing. If the agent has left, end the send and return None."""
        agent_id, _, number = choice
        agent = None
        try:
            if (large := self._large.get(capability)) is not None and _is_known(router, agent_id):
                agent = large.look_up(agent_id, capability)
            if agent is None:
                agent = next((each for each in self.refresh(router, capability) if each.entity_id == agent_id), None)
        finally:
            if agent is None:
                self.balancer.end_send(agent_id, False)
        return None if agent is None else (agent_id, getattr(agent, "endpoint", None), number)

    def has_local_agent(self, router: Router, capability: str) -> bool:
        """Return whether one of the router's local agents has a capability."""
        if capability not in self._large:
            self.refresh(router, capability)
        return any(self.balancer.is_member(capability, agent_id) for agent_id in router._agents)

    def refresh(self, router: Router, capability: str, is_ranked: bool = True) -> list[Any]:
        """Give the balancer the registry's agents with a capability, and return them.

        Only a choice that `is_ranked` prefers the service's peers, but a large fleet's listing serves later ones too.
        """
        registry = router.registry
        agents = registry.find_by_capability(capability)
        if type(agents) is not list:
            agents = list(agents)
        if capability in self.ejections.streaks:
            self.ejections.forget_moved(capability, agents)
        is_large = len(agents) > _core.MAX_ROTATION
        known = router._known_peers() if is_ranked or is_large else None
        self.balancer.set_members(capability, agents, router._agents, known, self.capacity)
        if is_large and (look_up := _lookup_of(registry)):
            self._large[capability] = _LargeFleet(look_up, clock.monotonic(), len(agents) // _LISTED_PER_JOB)
        elif self._large:
            self._large.pop(capability, None)
        return agents


def _is_known(router: Router, agent_id: str) -> bool:
    known: Container[str] | None = router._known_peers()
    return known is None or agent_id in known or agent_id in router._agents


def _lookup_of(registry: Any) -> Callable[[str, str], Any] | None:
    """Return the method by which one of peercore's registries checks one agent, unless its search was overridden."""
    for owner in type(registry).__mro__:
        if "_find_provider" in vars(owner):
            is_own = getattr(registry.find_by_capability, "__func__", None) is vars(owner)["find_by_capability"]
            return registry._find_provider if is_own else None
    return None
