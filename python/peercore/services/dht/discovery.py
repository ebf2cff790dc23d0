"""v1.2's `services.dht.discovery`: finds other nodes in the background.

A DHT has no list of its nodes. Looking up a random id returns the nodes near it, so repeated lookups sample the
network.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Callable

from peercore.base import life_cycle
from peercore.base.logs import get_logger
from peercore.base.waiting import end_task
from peercore.http_dht import types
from peercore.http_dht.callbacks import notify
from peercore.services.dht.node import NodeID, NodeInfo
from peercore.services.dht.router import DHTRouter

__all__ = ["DHTDiscovery", "DHTRouter", "NodeID", "NodeInfo", "logger"]

logger = get_logger("services.dht.discovery")

_INTERVAL_S = 300.0


class DHTDiscovery:
    """Finds other nodes by looking up a random id every five minutes.

    Parameters
    ----------
    bootstrap_nodes
        The nodes through which to join the network, each as ``"host:port"``.
    """

    def __init__(self, router: DHTRouter, bootstrap_nodes: list[str] | None = None) -> None:
        self.router = router
        self.bootstrap_nodes = bootstrap_nodes or []
        self.discovery_callbacks: list[Callable[[NodeInfo], object]] = []
        self._running = False
        self._discovery_task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Join the network through the bootstrap nodes, and start the lookups. A second call does nothing."""
        if not self._running and self.bootstrap_nodes:
            await self.router.bootstrap(self.bootstrap_nodes)
        if not self._running:
            self._running = True  # first, because an eager task factory starts the loop at once
            self._discovery_task = asyncio.create_task(self._discovery_loop())

    async def stop(self) -> None:
        """End the lookups. The router's node keeps running."""
        task = self._discovery_task
        self._discovery_task = None
        self._running = False
        if task and task is not asyncio.current_task():  # a callback may call this
            await end_task(task)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    def on_peer_discovered(self, callback: Callable[[NodeInfo], object]) -> None:
        """Add a sync or async function that is called with the `NodeInfo` of each node that a lookup finds.

        The function is called again each time that another lookup finds the same node.
        """
        self.discovery_callbacks.append(callback)

    def get_random_peers(self, count: int = 10) -> list[types.NodeInfo]:
        """Return up to `count` of the router's contacts, chosen at random."""
        nodes = self.router.routing_table.get_all_nodes()
        return random.sample(nodes, len(nodes))[:count]

    def get_closest_peers(self, target_id: NodeID | bytes, count: int = 10) -> list[types.NodeInfo]:
        """Return up to `count` of the router's contacts, the closest to `target_id` first."""
        target = target_id if isinstance(target_id, NodeID) else NodeID(target_id)
        return self.router.routing_table.find_closest(target, count)

    async def announce(self, node_info: NodeInfo) -> bool:
        """Store a contact as JSON in the DHT, with its id as the key. The result is that of `DHTNode.store`."""
        return await self.router.store(node_info.id_bytes, json.dumps(node_info.to_dict()).encode())

    def __repr__(self) -> str:
        return f"<{type(self).__name__} running={self._running}>"

    async def _discovery_loop(self) -> None:
        while self._running:
            try:
                for node in await self.router.find_node(NodeID()):
                    await notify(self.discovery_callbacks, node, logger)
            except Exception:
                logger.exception("A random lookup has failed")
            if self._running:
                await asyncio.sleep(_INTERVAL_S)
