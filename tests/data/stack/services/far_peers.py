"""Messages to agents that only other agents can reach; each hop goes over the peer service's connections."""

from multi_hop_router import MultiHopRouter


class FarPeers(MultiHopRouter):
    def __init__(self, peer_service, storage_path):
        super().__init__(peer_service.entity_id, storage_path)
        self.peer_service = peer_service
        peer_service.register_handler("hop", self._arrived)

    async def _arrived(self, message):
        await self.handle_incoming_message(message["sender_id"], message["payload"])

    async def _send_to_peer(self, peer_id, message):
        return await self.peer_service.send_message(peer_id, "hop", message)
