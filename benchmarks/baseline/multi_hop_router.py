"""The v1.2 multi-hop router in plain Python: what the native one is measured and compared with.

It keeps v1.2's bugs where they are behaviour: one attempt for each message, one fixed URL for all peers, messages
handed over that stay in the queue, drops that are not counted. It does v1.2's work the straightforward way, neither
slowed down nor doing less.

Two things differ, and neither can be seen in a result or a message: ``logging.basicConfig`` at import is left out, as
it would reconfigure the process that imports this, and the URL that every message goes to stands in a method, so that
the benchmark can have it resolved.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

import aiohttp

logger = logging.getLogger(__name__)

_FORWARD_INTERVAL_S = 1
_CLEANUP_INTERVAL_S = 60
_REMEMBERED_S = 3600
_OK = 200


class MessageStatus(Enum):
    """Where a message is on its way."""

    PENDING = "pending"
    FORWARDING = "forwarding"
    DELIVERED = "delivered"
    FAILED = "failed"
    EXPIRED = "expired"


@dataclass
class RoutingEntry:
    """The route to one destination."""

    destination: str
    next_hop: str
    metric: int
    hop_count: int
    path: List[str]  # noqa: UP006
    last_updated: datetime
    is_direct: bool = False


@dataclass
class QueuedMessage:
    """A message that this node sends or forwards."""

    message_id: str
    original_sender: str
    final_destination: str
    payload: Dict  # type: ignore[type-arg]  # noqa: UP006
    path: List[str]  # noqa: UP006
    hop_count: int
    max_hops: int
    ttl: int
    created_at: datetime
    expires_at: datetime
    last_attempt: Optional[datetime] = None  # noqa: UP045
    status: MessageStatus = MessageStatus.PENDING
    retry_count: int = 0
    max_retries: int = 3
    delivery_confirmed: bool = False
    confirmation_received_at: Optional[datetime] = None  # noqa: UP045

    def is_expired(self) -> bool:
        return datetime.now(UTC) > self.expires_at

    def should_retry(self) -> bool:
        return self.status != MessageStatus.DELIVERED and self.retry_count < self.max_retries and not self.is_expired()


class MultiHopRouter:
    """Sends messages to peers that only other peers can reach."""

    def __init__(
        self,
        entity_id: str,
        storage_path: Optional[str] = None,  # noqa: UP045
        max_queue_size: int = 1000,
        default_ttl: int = 3600,
    ) -> None:
        self.entity_id = entity_id
        self.storage_path = Path(storage_path) if storage_path else None
        self.max_queue_size = max_queue_size
        self.default_ttl = default_ttl
        self._routing_table: dict[str, RoutingEntry] = {}
        self._message_queue: dict[str, QueuedMessage] = {}
        self._forwarded_messages: dict[str, datetime] = {}
        self._message_handlers: dict[str, Callable[[Any], Awaitable[Any]]] = {}
        self._session: aiohttp.ClientSession | None = None
        self._forward_task: asyncio.Task[None] | None = None
        self._cleanup_task: asyncio.Task[None] | None = None
        self._stats = {
            "messages_forwarded": 0,
            "messages_delivered": 0,
            "messages_failed": 0,
            "messages_expired": 0,
        }
        if self.storage_path:
            self._load_queue()

    async def start(self) -> None:
        """Make the session and the two tasks; a second call leaks the first ones."""
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=30, connect=10))
        self._forward_task = asyncio.create_task(self._forward_loop())
        self._cleanup_task = asyncio.create_task(self._cleanup_loop())

    async def stop(self) -> None:
        if self._forward_task:
            self._forward_task.cancel()
        if self._cleanup_task:
            self._cleanup_task.cancel()
        if self._session:
            await self._session.close()
        if self.storage_path:
            self._save_queue()

    # -- routes

    def add_route(
        self,
        destination: str,
        next_hop: str,
        metric: int,
        path: List[str],  # noqa: UP006
        is_direct: bool = False,
    ) -> None:
        """Keep the route if it is the first, or strictly better."""
        known = self._routing_table.get(destination)
        if known is None or metric < known.metric:
            self._routing_table[destination] = RoutingEntry(
                destination, next_hop, metric, len(path), path, datetime.now(UTC), is_direct
            )

    def remove_route(self, destination: str) -> None:
        self._routing_table.pop(destination, None)

    def get_route(self, destination: str) -> Optional[RoutingEntry]:  # noqa: UP045
        return self._routing_table.get(destination)

    # -- messages

    async def send_message(
        self,
        destination: str,
        payload: Dict,  # type: ignore[type-arg]  # noqa: UP006
        ttl: Optional[int] = None,  # noqa: UP045
    ) -> Optional[str]:  # noqa: UP045
        """Queue a message; its id, or None without a route or room."""
        ttl = ttl or self.default_ttl
        route = self.get_route(destination)
        if not route:
            logger.warning("No route to %s", destination)
            return None
        if len(self._message_queue) >= self.max_queue_size:
            logger.warning("Message queue is full")
            return None
        message_id = self._generate_message_id(destination, payload)
        now = datetime.now(UTC)
        self._message_queue[message_id] = QueuedMessage(
            message_id=message_id,
            original_sender=self.entity_id,
            final_destination=destination,
            payload=payload,
            path=[self.entity_id],
            hop_count=0,
            max_hops=10,
            ttl=ttl,
            created_at=now,
            expires_at=now + timedelta(seconds=ttl),
        )
        if route.is_direct:
            asyncio.create_task(self._forward_message(message_id))  # noqa: RUF006
        return message_id

    async def handle_incoming_message(
        self,
        sender: str,
        message_data: Dict,  # type: ignore[type-arg]  # noqa: UP006
    ) -> bool:
        """Deliver or queue a forwarded message; False only if it is none."""
        forward = message_data.get("forward")
        if not forward:
            return False
        message_id = message_data.get("message_id")
        if message_id in self._forwarded_messages:
            return True
        path = forward.get("path", [])
        if self.entity_id in path:
            return True
        ttl = forward.get("ttl", self.default_ttl)
        if ttl <= 0:
            return True
        destination = forward.get("final_destination")
        payload = message_data.get("payload", {})
        if destination == self.entity_id:
            await self._deliver_local(payload)
            return True
        hop_count, max_hops = forward.get("hop_count", 0), forward.get("max_hops", 10)
        if hop_count >= max_hops or not self.get_route(destination):
            return True
        now = datetime.now(UTC)
        self._message_queue[message_id] = QueuedMessage(  # type: ignore[index]
            message_id=message_id,  # type: ignore[arg-type]
            original_sender=forward.get("original_sender", sender),
            final_destination=destination,
            payload=payload,
            path=[*path, self.entity_id],
            hop_count=hop_count + 1,
            max_hops=max_hops,
            ttl=ttl - 1,
            created_at=now,
            expires_at=now + timedelta(seconds=ttl - 1),
        )
        self._forwarded_messages[message_id] = now  # type: ignore[index]
        asyncio.create_task(self._forward_message(message_id))  # type: ignore[arg-type]  # noqa: RUF006
        return True

    def register_handler(self, message_type: str, handler: Callable[[Any], Awaitable[Any]]) -> None:
        self._message_handlers[message_type] = handler

    def get_stats(self) -> Dict:  # type: ignore[type-arg]  # noqa: UP006
        return {
            **self._stats,
            "routing_table_size": len(self._routing_table),
            "queue_size": len(self._message_queue),
            "forwarded_cache_size": len(self._forwarded_messages),
        }

    async def _deliver_local(self, payload: Any) -> None:
        handler = self._message_handlers.get(payload.get("type", "default"))
        if handler is None:
            logger.warning("No handler for %s", payload.get("type", "default"))
            return
        try:
            await handler(payload)
        except Exception as error:
            logger.error("Handler failed: %s", error)

    # -- forwarding

    async def _forward_message(self, message_id: str) -> bool:
        """Try once to send a message to its next hop."""
        message = self._message_queue.get(message_id)
        if message is None:
            return False
        if message.is_expired():
            message.status = MessageStatus.EXPIRED
            self._stats["messages_expired"] += 1
            return False
        route = self.get_route(message.final_destination)
        if not route:
            message.status = MessageStatus.FAILED
            self._stats["messages_failed"] += 1
            return False
        message.status = MessageStatus.FORWARDING
        message.last_attempt = datetime.now(UTC)
        message.retry_count += 1
        sent = await self._send_to_peer(
            route.next_hop,
            {
                "message_id": message.message_id,
                "forward": {
                    "original_sender": message.original_sender,
                    "final_destination": message.final_destination,
                    "path": message.path,
                    "hop_count": message.hop_count,
                    "max_hops": message.max_hops,
                    "ttl": message.ttl,
                },
                "payload": message.payload,
            },
        )
        if sent:
            if route.is_direct and route.next_hop == message.final_destination:
                message.status = MessageStatus.DELIVERED
                self._stats["messages_delivered"] += 1
            else:
                self._stats["messages_forwarded"] += 1
            return True
        if message.retry_count >= message.max_retries:
            message.status = MessageStatus.FAILED
            self._stats["messages_failed"] += 1
        return False

    def _url_of(self, peer_id: str) -> str:
        return "http://localhost:8000/message"  # whatever the peer

    async def _send_to_peer(self, peer_id: str, message: Dict) -> bool:  # type: ignore[type-arg]  # noqa: UP006
        try:
            if self._session is None:
                return False
            async with self._session.post(self._url_of(peer_id), json=message) as response:
                return response.status == _OK
        except Exception as error:
            logger.error("Sending to %s failed: %s", peer_id, error)
            return False

    async def _forward_loop(self) -> None:
        while True:
            await asyncio.sleep(_FORWARD_INTERVAL_S)
            for message_id, message in list(self._message_queue.items()):
                retry = message.status == MessageStatus.FAILED and message.should_retry()
                if message.status == MessageStatus.PENDING or retry:
                    await self._forward_message(message_id)

    async def _cleanup_loop(self) -> None:
        while True:
            await asyncio.sleep(_CLEANUP_INTERVAL_S)
            self._cleanup()

    def _cleanup(self) -> None:
        over = (MessageStatus.DELIVERED, MessageStatus.FAILED)
        for message_id, message in list(self._message_queue.items()):
            if message.is_expired() or message.status in over:
                del self._message_queue[message_id]
        oldest = datetime.now(UTC) - timedelta(seconds=_REMEMBERED_S)
        for message_id, at in list(self._forwarded_messages.items()):
            if at < oldest:
                del self._forwarded_messages[message_id]

    def _generate_message_id(self, destination: str, payload: Any) -> str:
        text = f"{self.entity_id}:{destination}:{time.time()}:{json.dumps(payload, sort_keys=True)}"
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    # -- the file

    def _load_queue(self) -> None:
        """Take what the file holds; the first error ends it."""
        assert self.storage_path is not None
        try:
            if not self.storage_path.exists():
                return
            data = json.loads(self.storage_path.read_text())
            for stored in data.get("messages", []):
                message = QueuedMessage(
                    message_id=stored["message_id"],
                    original_sender=stored["original_sender"],
                    final_destination=stored["final_destination"],
                    payload=stored["payload"],
                    path=stored.get("path", []),
                    hop_count=stored.get("hop_count", 0),
                    max_hops=stored.get("max_hops", 10),
                    ttl=stored.get("ttl", 3600),
                    created_at=datetime.fromisoformat(stored["created_at"]),
                    expires_at=datetime.fromisoformat(stored["expires_at"]),
                    status=MessageStatus(stored.get("status", "pending")),
                    retry_count=stored.get("retry_count", 0),
                )
                self._message_queue[message.message_id] = message
        except Exception as error:
            logger.error("Loading the queue failed: %s", error)

    def _save_queue(self) -> None:
        assert self.storage_path is not None
        try:
            self.storage_path.parent.mkdir(parents=True, exist_ok=True)
            messages = [
                {
                    "message_id": message.message_id,
                    "original_sender": message.original_sender,
                    "final_destination": message.final_destination,
                    "payload": message.payload,
                    "path": message.path,
                    "hop_count": message.hop_count,
                    "max_hops": message.max_hops,
                    "ttl": message.ttl,
                    "created_at": message.created_at.isoformat(),
                    "expires_at": message.expires_at.isoformat(),
                    "status": message.status.value,
                    "retry_count": message.retry_count,
                }
                for message in self._message_queue.values()
            ]
            self.storage_path.write_text(json.dumps({"messages": messages}, indent=2))
        except Exception as error:
            logger.error("Saving the queue failed: %s", error)


_router: Optional[MultiHopRouter] = None  # noqa: UP045


def init_multi_hop_router(entity_id: str, storage_path: Optional[str] = None) -> MultiHopRouter:  # noqa: UP045
    """Make a router, keep it as the global one and return it."""
    global _router
    _router = MultiHopRouter(entity_id, storage_path)
    return _router


def get_multi_hop_router() -> Optional[MultiHopRouter]:  # noqa: UP045
    return _router
