"""The v1.2 message router in plain Python: what the native one is measured and compared with.

It keeps v1.2's bugs where they are behaviour: an id is noted before the message is sent and for good, the result's id
is not the one that was noted, the first agent of a capability gets everything, peers are sent to one after the other, a
routing table that is never read. Left out: ``logging.basicConfig`` at import, which would reconfigure the process that
imports this, and the peer service's module, which is the stack's own: without one the router has the service that it is
given.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

from registry import get_registry

try:
    from peer_service import get_service
except ImportError:

    def get_service() -> Any:
        """The process's peer service: there is none."""
        return None


class RoutingStrategy(Enum):
    """To whom a message goes."""

    DIRECT = "direct"
    BROADCAST = "broadcast"
    MULTICAST = "multicast"
    ANYCAST = "anycast"


@dataclass
class RoutingResult:
    """What became of a message."""

    success: bool
    message_id: str
    recipients: List[str]  # noqa: UP006
    failed_recipients: List[str]  # noqa: UP006
    timestamp: datetime
    errors: List[str]  # noqa: UP006


class MessageRouter:
    """Sends messages through a peer service."""

    def __init__(self, peer_service: Optional[Any] = None) -> None:  # noqa: UP045
        self.peer_service = peer_service or get_service()
        self.registry = get_registry()
        self._routing_table: Dict[str, Dict[str, Any]] = {}  # noqa: UP006
        self._message_handlers: Dict[str, Any] = {}  # noqa: UP006
        self._sent_messages: Dict[str, datetime] = {}  # noqa: UP006

    async def route_message(
        self,
        message: Dict[str, Any],  # noqa: UP006
        strategy: RoutingStrategy = RoutingStrategy.DIRECT,
        target: Optional[str] = None,  # noqa: UP045
        capability: Optional[str] = None,  # noqa: UP045
    ) -> RoutingResult:
        message_id = message.get("msg_id") or message.get("nonce") or f"msg_{time.time()}"
        if message_id in self._sent_messages:
            return _refused(message_id, "Duplicate message")
        self._sent_messages[message_id] = datetime.now(UTC)
        if strategy == RoutingStrategy.DIRECT:
            return await self._route_direct(message, target)
        if strategy == RoutingStrategy.BROADCAST:
            return await self._route_broadcast(message)
        if strategy == RoutingStrategy.MULTICAST:
            return await self._route_multicast(message, capability)
        if strategy == RoutingStrategy.ANYCAST:
            return await self._route_anycast(message, target, capability)
        return _refused(message_id, f"Unknown routing strategy: {strategy}")

    async def _route_direct(self, message: dict[str, Any], target: str | None) -> RoutingResult:
        message_id = message.get("msg_id", "unknown")
        if not target:
            return _refused(message_id, "Target required for direct routing")
        if not self.peer_service:
            return RoutingResult(False, message_id, [], [target], datetime.now(UTC), ["PeerService not available"])
        if await self.peer_service.send_message(target, message.get("msg_type", "message"), message):
            return RoutingResult(True, message_id, [target], [], datetime.now(UTC), [])
        return RoutingResult(False, message_id, [], [target], datetime.now(UTC), ["Send failed"])

    async def _route_broadcast(self, message: dict[str, Any]) -> RoutingResult:
        message_id = message.get("msg_id", "unknown")
        if not self.peer_service:
            return _refused(message_id, "PeerService not available")
        answers = await self.peer_service.broadcast_message(message.get("msg_type", "message"), message)
        recipients = [peer for peer, success in answers.items() if success]
        failed = [peer for peer, success in answers.items() if not success]
        errors = [] if recipients else ["All sends failed"]
        return RoutingResult(bool(recipients), message_id, recipients, failed, datetime.now(UTC), errors)

    async def _route_multicast(self, message: dict[str, Any], capability: str | None) -> RoutingResult:
        message_id = message.get("msg_id", "unknown")
        if not capability:
            return _refused(message_id, "Capability required for multicast routing")
        agents = self.registry.find_by_capability(capability)
        if not agents:
            return _refused(message_id, f"No agents found with capability: {capability}")
        if not self.peer_service:
            failed = [agent.entity_id for agent in agents]
            return RoutingResult(False, message_id, [], failed, datetime.now(UTC), [])
        recipients, failed, errors = [], [], []
        for agent in agents:
            if await self.peer_service.send_message(agent.entity_id, message.get("msg_type", "message"), message):
                recipients.append(agent.entity_id)
            else:
                failed.append(agent.entity_id)
                errors.append(f"Failed to send to {agent.entity_id}")
        return RoutingResult(bool(recipients), message_id, recipients, failed, datetime.now(UTC), errors)

    async def _route_anycast(
        self, message: dict[str, Any], target: str | None, capability: str | None
    ) -> RoutingResult:
        if target and self.peer_service and target in self.peer_service.peers:
            return await self._route_direct(message, target)
        if capability:
            agents = self.registry.find_by_capability(capability)
            if agents:
                return await self._route_direct(message, agents[0].entity_id)
        return _refused(message.get("msg_id", "unknown"), "No suitable peer found for anycast")

    def add_route(self, destination: str, next_hop: str, metric: int = 1) -> None:
        self._routing_table[destination] = {
            "next_hop": next_hop,
            "metric": metric,
            "updated_at": datetime.now(UTC).isoformat(),
        }

    def get_routing_table(self) -> Dict[str, Any]:  # noqa: UP006
        return self._routing_table.copy()

    def get_stats(self) -> Dict[str, Any]:  # noqa: UP006
        return {
            "routing_table_size": len(self._routing_table),
            "sent_messages": len(self._sent_messages),
            "peers": len(self.peer_service.peers) if self.peer_service else 0,
        }


def _refused(message_id: str, error: str) -> RoutingResult:
    return RoutingResult(False, message_id, [], [], datetime.now(UTC), [error])


_router: Optional[MessageRouter] = None  # noqa: UP045


def init_router(peer_service: Optional[Any] = None) -> MessageRouter:  # noqa: UP045
    global _router
    _router = MessageRouter(peer_service)
    return _router


def get_router() -> Optional[MessageRouter]:  # noqa: UP045
    return _router
