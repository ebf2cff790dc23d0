"""Finds the application's peer service and registry, for a router that was not given them.

v1.2 keeps both in module-level singletons, and applications import those modules with or without the ``services.``
prefix. We look for each name in `sys.modules`, because a module that has not been imported has no service yet.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

lazy from peercore.services import registry as own_registry


def find_peer_service() -> Any:
    """Return the process's peer service as v1.2's `peer_service.get_service` gives it, or None."""
    for spelling in ("peer_service", "services.peer_service"):
        get_service = getattr(sys.modules.get(spelling), "get_service", None)
        service = get_service() if callable(get_service) else None
        if service:
            return service
    return None


def agents_with(registry: Any, capability: str) -> dict[str, Any]:
    """Return the addresses of the agents that have a capability, by id. An agent without an address maps to None."""
    find = registry.find_by_capability
    own = sys.modules.get("peercore.registry.service_registry")
    # peercore's registry has a faster lookup, which we may use unless `find_by_capability` was overridden.
    if own is not None and getattr(find, "__func__", None) is own.ServiceRegistry.find_by_capability:
        endpoints: dict[str, Any] = registry.find_endpoints(capability)
        return endpoints
    return {agent.entity_id: getattr(agent, "endpoint", None) for agent in find(capability)}


def lookup_by_id(registry: Any) -> Callable[[str], Any] | None:
    """Return the method by which a service registry or a distributed registry finds one agent, if it has one."""
    return getattr(registry, "find_by_id", None) or getattr(registry, "get_entry", None)


def find_registry(*, create: bool = True) -> Any:
    """Return the process's service registry: the application's own if it has one, or else peercore's.

    Creating a registry also creates its data directory. With ``create=False``, return None instead of creating one.
    """
    for spelling in ("registry", "services.registry", "peercore.services.registry"):
        module: Any = sys.modules.get(spelling)
        if callable(getattr(module, "get_registry", None)):
            return module.get_registry() if create or getattr(module, "_global_registry", True) else None
    if not create:
        return None
    return own_registry.get_registry()
