"""Keeps the balancer's view of the registry current.

A *fleet* is the agents with one capability. Listing one costs more than a small job's request. So peercore's registries
give a listing a stamp, by which the balancer tells whether it still holds. Any other registry is searched for each job.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sized
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from peercore import _core
from peercore._core import Send
from peercore.base import clock
from peercore.routing.ejections import Ejections
from peercore.routing.http_service import HttpPeerService

if TYPE_CHECKING:
    from peercore.registry.listing_stamp import ListingStamp


class ListingRouter(Protocol):
    """What a listing needs of a `MessageRouter`."""

    registry: Any
    peer_service: Any
    _agents: dict[str, Callable[[Any], Any]]

    def _known_peers(self) -> Container[str] | None: ...


class Fleets:
    """The fleets of one router, which passes itself to the methods that ask its registry."""

    def __init__(self, balancer: _core.Balancer) -> None:
        self.ejections = Ejections(balancer)
        self._balancer = balancer

    def forget_listings(self) -> None:
        """List each fleet at its next job, because the router's registry, service or local agents have changed."""
        self._balancer.stamps.clear()

    def is_listed(self, send: Send) -> bool:
        """Return whether the latest listing still has a send's agent, at the same endpoint."""
        balancer = self._balancer
        return balancer.is_member(send.capability, send.agent) and balancer.endpoints[send.agent] == send.endpoint

    def has_local_agent(self, router: ListingRouter, capability: str) -> bool:
        """Return whether one of the router's local agents has a capability."""
        self.update(router, capability)
        return any(self._balancer.is_member(capability, agent_id) for agent_id in router._agents)

    def update(self, router: ListingRouter, capability: str) -> None:
        """List a fleet again, unless its listing is current."""
        if not self._balancer.is_current(capability, clock.monotonic()):
            self.refresh(router, capability)

    def refresh(self, router: ListingRouter, capability: str) -> None:
        """Give the balancer the registry's agents with a capability."""
        registry, service = router.registry, router.peer_service
        self._balancer.stamps.pop(capability, None)
        # On the class, because a mock or a wrapper has every attribute. The stamp must be older than the listing.
        stamp = registry._listing_stamp(capability) if hasattr(type(registry), "_listing_stamp") else None
        agents = list(registry.find_by_capability(capability))
        known = router._known_peers()
        capacities = service._capacities(agents) if isinstance(service, HttpPeerService) else [0] * len(agents)
        if (moved := self._balancer.set_members(capability, agents, router._agents, known, capacities)) is not None:
            self.ejections.forget_departed(capability, moved)
        if stamp is not None and agents:
            self._keep_listing(capability, stamp, registry, None if known is None else service)

    def _keep_listing(self, capability: str, stamp: ListingStamp, registry: Any, service: Any) -> None:
        """Tell the balancer how to check a listing. Pass the `service` if only its peers count as known.

        The probes are all built-in functions, so the check runs no Python code.
        """
        functions: list[Callable[[], object]] = [partial(getattr, registry, "find_by_capability")]
        if isinstance(peers := getattr(service, "peers", None), Sized):
            functions += [partial(getattr, service, "peers"), partial(len, peers)]
        probes = (stamp.count_changes, stamp.changes), *((function, function()) for function in functions)
        self._balancer.stamps[capability] = clock.monotonic() + stamp.holds_s, probes
