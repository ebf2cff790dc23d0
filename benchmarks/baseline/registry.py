"""The v1.2 service registry in plain Python: what the native one is measured and compared with.

It keeps v1.2's bugs where they are behaviour: the seconds part of an age, an asynchronous method that waits for its own
lock, a save that fails without a word, the whole file written on the event loop under one temporary name.
``logging.basicConfig`` at import is left out: it would reconfigure the process that imports this.
"""

from __future__ import annotations

import asyncio
import copy
import json
import logging
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

logger = logging.getLogger(__name__)

_DEFAULT_FOLDER = "data/agents"


@dataclass
class ServiceInfo:
    """An agent on this machine."""

    entity_id: str
    entity_name: str
    endpoint: str
    capabilities: List[str]  # noqa: UP006
    registered_at: datetime
    last_heartbeat: datetime
    solana_address: Optional[str] = None  # noqa: UP045

    def is_alive(self, timeout_sec: int = 60) -> bool:
        """Tell whether the last heartbeat is recent: by the seconds part of its age, without the days."""
        return (datetime.now(UTC) - self.last_heartbeat).seconds < timeout_sec

    def to_dict(self) -> dict[str, Any]:
        return {
            "entity_id": self.entity_id,
            "entity_name": self.entity_name,
            "endpoint": self.endpoint,
            "capabilities": self.capabilities,
            "registered_at": self.registered_at.isoformat(),
            "last_heartbeat": self.last_heartbeat.isoformat(),
            "solana_address": self.solana_address,
        }

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> ServiceInfo:
        return cls(
            entity_id=data["entity_id"],
            entity_name=data["entity_name"],
            endpoint=data["endpoint"],
            capabilities=data.get("capabilities", []),
            registered_at=datetime.fromisoformat(data["registered_at"]),
            last_heartbeat=datetime.fromisoformat(data["last_heartbeat"]),
            solana_address=data.get("solana_address"),
        )


class ServiceRegistry:
    """The agents of one machine, in memory and in `registry.json`."""

    def __init__(self, data_dir: Optional[str] = None, auto_save: bool = True) -> None:  # noqa: UP045
        self.data_dir = Path(data_dir) if data_dir else Path(_DEFAULT_FOLDER)
        self.data_dir.mkdir(parents=True, exist_ok=True)
        self.data_file = self.data_dir / "registry.json"
        self.auto_save = auto_save
        self._services: Dict[str, ServiceInfo] = {}  # noqa: UP006
        self._lock = asyncio.Lock()
        self._load()

    def register(
        self,
        entity_id: str,
        name: str,
        endpoint: str,
        capabilities: List[str],  # noqa: UP006
        solana_address: Optional[str] = None,  # noqa: UP045
    ) -> bool:
        """Store an agent, replacing one of that id; True even when the file cannot be written."""
        self._store(entity_id, name, endpoint, capabilities, solana_address)
        if self.auto_save:
            self.force_save_sync()
        return True

    async def register_async(
        self,
        entity_id: str,
        name: str,
        endpoint: str,
        capabilities: List[str],  # noqa: UP006
        solana_address: Optional[str] = None,  # noqa: UP045
    ) -> bool:
        async with self._lock:
            self._store(entity_id, name, endpoint, capabilities, solana_address)
        if self.auto_save:
            await self.force_save()
        return True

    def unregister(self, entity_id: str) -> bool:
        if self._services.pop(entity_id, None) is None:
            return False
        if self.auto_save:
            self.force_save_sync()
        return True

    async def unregister_async(self, entity_id: str) -> bool:
        """Forget an agent. With auto-save it waits for ever: for the lock that it holds itself."""
        async with self._lock:
            if self._services.pop(entity_id, None) is None:
                return False
            if self.auto_save:
                await self.force_save()
            return True

    def heartbeat(self, entity_id: str) -> bool:
        """Note that an agent is there; not written to the file."""
        service = self._services.get(entity_id)
        if service is None:
            return False
        service.last_heartbeat = datetime.now(UTC)
        return True

    async def heartbeat_async(self, entity_id: str) -> bool:
        async with self._lock:
            return self.heartbeat(entity_id)

    def update_solana_address(self, entity_id: str, solana_address: str) -> bool:
        service = self._services.get(entity_id)
        if service is None:
            return False
        service.solana_address = solana_address
        if self.auto_save:
            self.force_save_sync()
        return True

    async def update_solana_address_async(self, entity_id: str, solana_address: str) -> bool:
        """Change an address; with auto-save it waits for ever."""
        async with self._lock:
            service = self._services.get(entity_id)
            if service is None:
                return False
            service.solana_address = solana_address
            if self.auto_save:
                await self.force_save()
            return True

    def find_by_id(self, entity_id: str) -> Optional[ServiceInfo]:  # noqa: UP045
        """Return a copy of an agent, alive or not."""
        service = self._services.get(entity_id)
        return copy.copy(service) if service is not None else None

    def find_by_capability(self, capability: str) -> List[ServiceInfo]:  # noqa: UP006
        return [each for each in self._services.values() if capability in each.capabilities and each.is_alive()]

    def list_all(self) -> List[ServiceInfo]:  # noqa: UP006
        return list(self._services.values())

    def list_alive(self, timeout_sec: int = 60) -> List[ServiceInfo]:  # noqa: UP006
        """Return the agents with a recent heartbeat. Raises TypeError for a naive time from the file."""
        return [each for each in self._services.values() if each.is_alive(timeout_sec)]

    def cleanup_stale(self, timeout_sec: int = 120) -> int:
        stale = [entity_id for entity_id, each in self._services.items() if not each.is_alive(timeout_sec)]
        for entity_id in stale:
            del self._services[entity_id]
        if stale and self.auto_save:
            self.force_save_sync()
        return len(stale)

    async def force_save(self) -> bool:
        """Write the file, on the event loop."""
        async with self._lock:
            return self.force_save_sync()

    def force_save_sync(self) -> bool:
        document = {
            "services": [each.to_dict() for each in self._services.values()],
            "saved_at": datetime.now(UTC).isoformat(),
            "count": len(self._services),
        }
        temporary = self.data_file.with_suffix(".tmp")
        try:
            with temporary.open("w", encoding="utf-8") as file:
                json.dump(document, file, indent=2, ensure_ascii=False)
            temporary.replace(self.data_file)
        except Exception as error:
            logger.error("Saving %s failed: %s", self.data_file, error)
            return False
        return True

    async def reload(self) -> bool:
        async with self._lock:
            self._services.clear()
            self._load()
        return True

    def get_stats(self) -> dict[str, Any]:
        alive = len(self.list_alive())
        return {
            "total_agents": len(self._services),
            "alive_agents": alive,
            "stale_agents": len(self._services) - alive,
            "data_file": str(self.data_file),
            "data_file_exists": self.data_file.exists(),
        }

    def _store(
        self, entity_id: str, name: str, endpoint: str, capabilities: list[str], solana_address: str | None
    ) -> None:
        now = datetime.now(UTC)
        self._services[entity_id] = ServiceInfo(entity_id, name, endpoint, capabilities, now, now, solana_address)

    def _load(self) -> None:
        """Read the file. What cannot be read is skipped, and lost with the next save."""
        if not self.data_file.exists():
            return
        try:
            with self.data_file.open(encoding="utf-8") as file:
                for data in json.load(file).get("services", []):
                    self._load_one(data)
        except Exception as error:
            logger.error("Reading %s failed: %s", self.data_file, error)

    def _load_one(self, data: dict[str, Any]) -> None:
        try:
            service = ServiceInfo.from_dict(data)
        except Exception as error:
            logger.warning("Skipped an entry of %s: %s", self.data_file, error)
            return
        self._services[service.entity_id] = service


_global_registry: ServiceRegistry | None = None


def get_registry() -> ServiceRegistry:
    global _global_registry
    if _global_registry is None:
        _global_registry = ServiceRegistry()
    return _global_registry


def reset_global_registry() -> None:
    global _global_registry
    _global_registry = None
