"""One agent: its peers, what it knows of others, and the ways that its messages can take."""

import os

from connection_pool import PooledConnectionManager, WebSocketConnectionPool
from dispatcher import Dispatcher
from distributed_registry import RegistryEntry
from entry_validator import EntrySignatureValidator, KeyManager, create_signed_entry
from far_peers import FarPeers
from message_router import MessageRouter, RoutingStrategy
from peer_discovery import PeerDiscovery
from peer_service import PeerService
from persistent_offline_queue import PersistentOfflineQueue


class Agent:
    def __init__(self, entity_id, data_dir="data", burst=10):
        self.entity_id = entity_id
        self.inbox = []
        self.pool = PooledConnectionManager(default_max_connections=4)
        self.sockets = WebSocketConnectionPool()
        self.peers = PeerService(entity_id, self.pool, burst=burst)
        self.discovery = PeerDiscovery(self.peers)
        self.router = MessageRouter(self.peers)
        self.dispatcher = Dispatcher(self.peers)
        self.far = FarPeers(self.peers, os.path.join(data_dir, f"{entity_id}.hops.json"))
        self.offline = PersistentOfflineQueue(os.path.join(data_dir, f"{entity_id}.db"))
        self.keys = KeyManager()
        self.validator = EntrySignatureValidator()
        self.refused = []  # ids of entries whose signature is wrong
        self.peers.register_handler("task", self._keep)
        self.peers.register_handler("registry_sync", self._merge)
        self.far.register_handler("default", self._keep_from_afar)

    async def start(self):
        for part in (self.pool, self.sockets, self.peers, self.discovery.cluster, self.far):
            await part.start()

    async def stop(self):
        for part in (self.far, self.discovery.cluster, self.peers, self.sockets, self.pool):
            await part.stop()
        await self.offline.close()

    async def send(self, message, strategy, target=None, capability=None):
        """Route a message; one that a single peer does not take waits for it on disk."""
        strategy = RoutingStrategy(strategy)
        message = {"msg_type": "task", **message}
        result = await self.router.route_message(message, strategy, target=target, capability=capability)
        if strategy is RoutingStrategy.DIRECT and result.failed_recipients:
            await self.offline.enqueue(self.entity_id, target, "task", message, priority=message.get("priority", 5))
        return result

    async def meet(self, peer_id, url):
        """Register a peer and give it what has waited for it; return the number of those messages."""
        self.peers.register_peer(peer_id, url)
        delivered = 0
        for message in await self.offline.mark_peer_online(peer_id):
            if await self.peers.send_message(peer_id, message.message_type, message.payload):
                await self.offline.mark_delivered(message.message_id)
                delivered += 1
            else:
                await self.offline.mark_failed(message.message_id, "not taken")
        return delivered

    async def announce(self, endpoint, capabilities):
        """Sign an entry about this agent and send it to all peers."""
        about = (self.entity_id, self.entity_id.title(), endpoint, capabilities, self.entity_id)
        entry = create_signed_entry(*about, self.keys, self.validator)
        signed = {"entry": entry.to_dict(), "public_key": entry.public_key}
        return await self.peers.broadcast_message("registry_sync", signed)

    async def _merge(self, message):
        payload = message["payload"]
        entry = RegistryEntry.from_dict(payload["entry"])
        entry.public_key = payload["public_key"]
        if self.validator.validate_entry(entry).valid:
            self.discovery.cluster.merge_entry(entry)
        else:
            self.refused.append(entry.entity_id)

    async def _keep(self, message):
        self.inbox.append({"from": message["sender_id"], **message["payload"]})

    async def _keep_from_afar(self, payload):
        self.inbox.append({"from": "afar", **payload})
