"""Who is there and what they can do: the agents of this machine, and by gossip those of others."""

import asyncio

from distributed_registry import DistributedRegistry
from registry import get_registry

__all__ = ["PeerDiscovery", "get_registry"]


class PeerDiscovery:
    """Tells the peers of a peer service what is known here, and learns from them."""

    def __init__(self, peer_service):
        self.peer_service = peer_service
        self.cluster = DistributedRegistry(node_id=peer_service.entity_id, gossip_interval=1)
        self.cluster.add_gossip_callback(self._tell)
        self._telling = set()
        peer_service.register_handler("gossip", self._hear)

    async def _hear(self, message):
        self.cluster.on_gossip(message["sender_id"], message["payload"])

    def _tell(self, node_id, message):
        peers = self.peer_service.peers
        for peer_id in [node_id] if node_id in peers else list(peers):
            task = asyncio.create_task(self.peer_service.send_message(peer_id, "gossip", message))
            self._telling.add(task)
            task.add_done_callback(self._telling.discard)
