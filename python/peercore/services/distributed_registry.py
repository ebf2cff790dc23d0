"""v1.2's `services.distributed_registry`: a registry of agents that several nodes share by gossip.

Importing it configures no logging, opens no file and starts no thread.
"""

from __future__ import annotations

from typing import Dict  # noqa: UP035  # v1.2's annotations

from peercore.registry.callbacks import logger
from peercore.registry.distributed import DistributedRegistry
from peercore.registry.entry import EntryStatus, RegistryEntry
from peercore.registry.vector_clock import VectorClock
from peercore.services.registry import ServiceRegistry

__all__ = [
    "DistributedRegistry",
    "EntryStatus",
    "RegistryEntry",
    "ServiceRegistry",
    "VectorClock",
    "get_distributed_registry",
    "logger",
]

_registry_instances: Dict[str, DistributedRegistry] = {}  # noqa: UP006


def get_distributed_registry(node_id: str) -> DistributedRegistry:
    """Return the process's registry for this node id. The first call for an id creates it.

    The registry for the id ``"local"`` gets a new `ServiceRegistry` as its ``local_registry``.
    """
    if node_id not in _registry_instances:
        local_registry = ServiceRegistry() if node_id == "local" else None
        _registry_instances[node_id] = DistributedRegistry(node_id, local_registry)
    return _registry_instances[node_id]


# Pickles name the public module, not the one that defines the class.
for _public in (DistributedRegistry, EntryStatus, RegistryEntry, VectorClock):
    _public.__module__ = __name__
del _public
