"""The v1.2 distributed registry in plain Python: what the native one is measured and compared with.

It keeps v1.2's bugs where they are behaviour: scans for every query, stamps that start again with the process, a merge
that is no join, digests of per-node versions, messages that are not validated, callbacks that are never awaited. It
does v1.2's work the straightforward way, neither slowed down nor doing less.

Two things differ, and neither can be seen in a result or a message: ``logging.basicConfig`` at import is left out, as
it would reconfigure the process that imports this, and so is v1.2's import of ``services.dht``, which nothing uses.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from typing import Any, Dict, List, Optional, Tuple  # noqa: UP035  # v1.2's annotations

try:
    from .registry import ServiceRegistry
except ImportError:  # imported by its bare name
    from registry import ServiceRegistry

logger = logging.getLogger(__name__)


class EntryStatus(Enum):
    """State of an entry; v1.2 makes no tombstones."""

    ACTIVE = "active"
    TOMBSTONE = "tombstone"


@dataclass
class VectorClock:
    """Event counts by node."""

    clocks: Dict[str, int] = field(default_factory=dict)  # noqa: UP006

    def increment(self, node_id: str) -> VectorClock:
        clocks = self.clocks.copy()
        clocks[node_id] = clocks.get(node_id, 0) + 1
        return VectorClock(clocks)

    def merge(self, other: VectorClock) -> VectorClock:
        clocks = self.clocks.copy()
        for node_id, count in other.clocks.items():
            clocks[node_id] = max(clocks.get(node_id, 0), count)
        return VectorClock(clocks)

    def compare(self, other: VectorClock) -> int:
        """Return -1 when this clock happened before `other`, 1 when after, 0 when equal or concurrent."""
        before = after = False
        for node_id in self.clocks.keys() | other.clocks.keys():
            mine, theirs = self.clocks.get(node_id, 0), other.clocks.get(node_id, 0)
            before = before or mine < theirs
            after = after or mine > theirs
        return after - before

    def is_concurrent_with(self, other: VectorClock) -> bool:
        """Tell whether neither came first; an explicit zero differs from an absent node."""
        return self.compare(other) == 0 and self.clocks != other.clocks

    def to_dict(self) -> Dict[str, int]:  # noqa: UP006
        return self.clocks.copy()

    @classmethod
    def from_dict(cls, data: Dict[str, int]) -> VectorClock:  # noqa: UP006
        return cls(data)


@dataclass
class RegistryEntry:
    """An agent somewhere in the cluster."""

    entity_id: str
    entity_name: str
    endpoint: str
    capabilities: List[str]  # noqa: UP006
    registered_at: datetime
    last_heartbeat: datetime
    version: int = 1
    node_id: str = ""
    signature: Optional[str] = None  # noqa: UP045
    status: EntryStatus = EntryStatus.ACTIVE
    vector_clock: VectorClock = field(default_factory=VectorClock)
    hlc: Tuple[int, int] = (0, 0)  # noqa: UP006

    def to_dict(self) -> dict[str, Any]:
        return {
            "entity_id": self.entity_id,
            "entity_name": self.entity_name,
            "endpoint": self.endpoint,
            "capabilities": self.capabilities,
            "registered_at": self.registered_at.isoformat(),
            "last_heartbeat": self.last_heartbeat.isoformat(),
            "version": self.version,
            "node_id": self.node_id,
            "signature": self.signature,
            "status": self.status.value,
            "vector_clock": self.vector_clock.to_dict(),
            "hlc": list(self.hlc),
        }

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> RegistryEntry:
        """Make an entry from its wire form, as unchecked as it came."""
        return cls(
            entity_id=data["entity_id"],
            entity_name=data["entity_name"],
            endpoint=data["endpoint"],
            capabilities=data["capabilities"],
            registered_at=datetime.fromisoformat(data["registered_at"]),
            last_heartbeat=datetime.fromisoformat(data["last_heartbeat"]),
            version=data.get("version", 1),
            node_id=data.get("node_id", ""),
            signature=data.get("signature"),
            status=EntryStatus(data.get("status", "active")),
            vector_clock=VectorClock.from_dict(data.get("vector_clock", {})),
            hlc=tuple(data.get("hlc", [0, 0])),
        )

    def is_expired(self, timeout_sec: int = 120) -> bool:
        if self.status == EntryStatus.TOMBSTONE:
            return False
        return (datetime.now(UTC) - self.last_heartbeat).total_seconds() > timeout_sec

    def is_alive(self, timeout_sec: int = 60) -> bool:
        if self.status == EntryStatus.TOMBSTONE:
            return False
        return (datetime.now(UTC) - self.last_heartbeat).total_seconds() < timeout_sec

    def merge(self, other: RegistryEntry) -> RegistryEntry:
        """Return the winner of the two; with three of them it depends on the order."""
        order = self.vector_clock.compare(other.vector_clock)
        if order:
            return self if order > 0 else other
        if self.hlc != other.hlc:
            return self if self.hlc > other.hlc else other
        return self if self.node_id > other.node_id else other


class DistributedRegistry:
    """The cluster's agents as this node knows them, kept up to date by gossip."""

    def __init__(
        self,
        node_id: str,
        local_registry: Optional[ServiceRegistry] = None,  # noqa: UP045
        gossip_interval: int = 30,
        cleanup_interval: int = 300,
        max_gossip_peers: int = 3,
        anti_entropy_interval: int = 60,
        tombstone_ttl: int = 600,
    ) -> None:
        self.node_id = node_id
        self.local_registry = local_registry
        self.gossip_interval = gossip_interval
        self.cleanup_interval = cleanup_interval
        self.max_gossip_peers = max_gossip_peers
        self.anti_entropy_interval = anti_entropy_interval
        self.tombstone_ttl = tombstone_ttl
        self._entries: Dict[str, RegistryEntry] = {}  # noqa: UP006
        self._known_nodes: set[str] = set()  # nothing fills it, nor _peers
        self._peers: dict[str, Any] = {}
        self._gossip_round = 0
        self._gossip_callbacks: list[Callable[[str, dict], Any]] = []
        self._vector_clock = VectorClock()
        self._local_version = 0
        self._hlc_time = 0
        self._hlc_counter = 0
        self._gossip_task: asyncio.Task[None] | None = None
        self._cleanup_task: asyncio.Task[None] | None = None
        self._anti_entropy_task: asyncio.Task[None] | None = None  # never made
        self._lock = asyncio.Lock()
        self._running = False

    async def register_local(
        self,
        entity_id: str,
        entity_name: str,
        endpoint: str,
        capabilities: List[str],  # noqa: UP006
    ) -> RegistryEntry:
        """Store an agent of this node; return what is stored, which may be another node's."""
        async with self._lock:
            now = datetime.now(UTC)
            self._local_version += 1
            self._vector_clock = self._vector_clock.increment(self.node_id)
            entry = RegistryEntry(
                entity_id=entity_id,
                entity_name=entity_name,
                endpoint=endpoint,
                capabilities=capabilities,
                registered_at=now,
                last_heartbeat=now,
                version=self._local_version,
                node_id=self.node_id,
                vector_clock=self._vector_clock,
                hlc=self._update_hlc(),
            )
            existing = self._entries.get(entity_id)
            if existing is not None:
                entry = entry.merge(existing)
            self._entries[entity_id] = entry
            if self.local_registry:
                self.local_registry.register(entity_id, entity_name, endpoint, capabilities)
            return entry

    def update_heartbeat(self, entity_id: str) -> bool:
        """Note that an agent is there, whichever node owns it; its stamps stay as they are."""
        entry = self._entries.get(entity_id)
        if entry is None:
            return False
        entry.last_heartbeat = datetime.now(UTC)
        entry.version += 1
        if self.local_registry:
            self.local_registry.heartbeat(entity_id)
        return True

    def merge_entry(self, entry: RegistryEntry) -> bool:
        """Take over an entry from elsewhere if it is unknown or wins; return whether it was taken."""
        existing = self._entries.get(entry.entity_id)
        if existing is not None and existing.merge(entry) is not entry:
            return False
        self._entries[entry.entity_id] = entry
        return True

    def get_entry(self, entity_id: str) -> Optional[RegistryEntry]:  # noqa: UP045
        entry = self._entries.get(entity_id)
        return None if entry is None or entry.is_expired() else entry

    def find_by_capability(self, capability: str) -> List[RegistryEntry]:  # noqa: UP006
        return [
            entry for entry in self._entries.values() if capability in entry.capabilities and not entry.is_expired()
        ]

    def get_all_entries(self) -> List[RegistryEntry]:  # noqa: UP006
        return [entry for entry in self._entries.values() if not entry.is_expired()]

    def get_digest(self) -> Dict[str, int]:  # noqa: UP006
        return {entity_id: entry.version for entity_id, entry in self._entries.items() if not entry.is_expired()}

    def get_entries_since(self, versions: Dict[str, int]) -> List[RegistryEntry]:  # noqa: UP006
        """Return what is not in `versions` or has a larger version here, whichever node counted it."""
        return [
            entry
            for entity_id, entry in self._entries.items()
            if not entry.is_expired() and (entity_id not in versions or entry.version > versions[entity_id])
        ]

    def cleanup_expired(self) -> int:
        """Remove expired entries of other nodes; return how many. Own ones stay for ever."""
        expired = [
            entity_id
            for entity_id, entry in self._entries.items()
            if entry.is_expired() and entry.node_id != self.node_id
        ]
        for entity_id in expired:
            del self._entries[entity_id]
        if expired:
            logger.info("Removed %d expired entries", len(expired))
        return len(expired)

    async def start(self) -> None:
        """Start gossip and cleanup; a second call leaks the first one's tasks."""
        self._running = True
        self._gossip_task = asyncio.create_task(self._gossip_loop())
        self._cleanup_task = asyncio.create_task(self._cleanup_loop())

    async def stop(self) -> None:
        """Cancel both tasks without waiting for their end."""
        self._running = False
        for task in (self._gossip_task, self._cleanup_task):
            if task is not None:
                task.cancel()

    def on_gossip(self, from_node: str, message: Dict) -> None:  # noqa: UP006
        """Take a message from another node. A malformed one raises."""
        kind = message.get("type")
        if kind == "gossip_digest":
            self._request_updates(from_node, message.get("digest", {}))
        elif kind == "gossip_entries":
            for data in message.get("entries", []):
                try:
                    self.merge_entry(RegistryEntry.from_dict(data))
                except Exception as error:
                    logger.error("Entry from %s not merged: %s", from_node, error)

    def add_gossip_callback(self, callback: Callable[[str, dict], Any]) -> None:
        self._gossip_callbacks.append(callback)

    def get_stats(self) -> dict[str, Any]:
        local = sum(entry.node_id == self.node_id for entry in self._entries.values())
        return {
            "node_id": self.node_id,
            "total_entries": len(self._entries),
            "local_entries": local,
            "remote_entries": len(self._entries) - local,
            "expired_entries": sum(entry.is_expired() for entry in self._entries.values()),
            "gossip_round": self._gossip_round,
            "known_nodes": len(self._known_nodes),
        }

    async def _gossip_loop(self) -> None:
        while self._running:
            await asyncio.sleep(self.gossip_interval)
            try:
                await self._do_gossip_round()
            except Exception as error:
                logger.error("Gossip round failed: %s", error)

    async def _cleanup_loop(self) -> None:
        while self._running:
            await asyncio.sleep(self.cleanup_interval)
            try:
                self.cleanup_expired()
            except Exception as error:
                logger.error("Cleanup failed: %s", error)

    async def _do_gossip_round(self) -> None:
        """Give the whole digest to every callback, under this node's own id."""
        self._gossip_round += 1
        self._emit(self.node_id, {"type": "gossip_digest", "digest": self.get_digest(), "round": self._gossip_round})

    def _request_updates(self, from_node: str, their_digest: Dict[str, int]) -> None:  # noqa: UP006
        """Send `from_node` what is newer here; nothing is requested, for all the name says."""
        entries = self.get_entries_since(their_digest)
        if entries:
            self._emit(from_node, {"type": "gossip_entries", "entries": [entry.to_dict() for entry in entries]})

    def _emit(self, node_id: str, message: dict[str, Any]) -> None:
        for callback in self._gossip_callbacks:
            try:
                callback(node_id, message)  # a coroutine is dropped
            except Exception as error:
                logger.error("Gossip callback failed: %s", error)

    def _update_hlc(self) -> Tuple[int, int]:  # noqa: UP006
        """Advance the hybrid clock for a local event; return (milliseconds, counter)."""
        now_ms = int(time.time() * 1000)
        if now_ms > self._hlc_time:
            self._hlc_time, self._hlc_counter = now_ms, 0
        else:
            self._hlc_counter += 1
        return self._hlc_time, self._hlc_counter

    def _merge_hlc(self, remote: Tuple[int, int]) -> Tuple[int, int]:  # noqa: UP006
        """Advance the hybrid clock past a remote stamp; nothing calls it."""
        remote_ms, remote_counter = remote
        if remote_ms > self._hlc_time:
            self._hlc_time, self._hlc_counter = remote_ms, remote_counter + 1
        elif remote_ms == self._hlc_time:
            self._hlc_counter = max(self._hlc_counter, remote_counter) + 1
        else:
            self._hlc_counter += 1
        return self._hlc_time, self._hlc_counter


_registry_instances: Dict[str, DistributedRegistry] = {}  # noqa: UP006


def get_distributed_registry(node_id: str) -> DistributedRegistry:
    if node_id not in _registry_instances:
        local_registry = ServiceRegistry() if node_id == "local" else None
        _registry_instances[node_id] = DistributedRegistry(node_id, local_registry)
    return _registry_instances[node_id]
