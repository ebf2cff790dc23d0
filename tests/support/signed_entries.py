"""Registry entries for tests of signatures: a test vector, and stand-ins that are no RegistryEntry."""

from __future__ import annotations

import hashlib
import json
from datetime import datetime
from types import SimpleNamespace
from typing import Any

from peercore.registry.entry import EntryStatus, RegistryEntry
from peercore.registry.vector_clock import VectorClock

SEED = bytes(range(32))
REGISTERED = datetime.fromisoformat("2026-01-02T03:04:05.678900+00:00")
PUBLIC_KEY = "A6EHv/POEL4dcN0Y50vAmWfk1jCbpQ1fHdyGZBJVMbg="
SIGNATURE = "VpyL81zjEcdHjZbfJpwapi5g2RKOfs/To+GAADIn2hsq7qSb5GCNzyTxZ6xr7p/CLrQ8ndopDa1ZoH21xP8DBA=="


def fields(**changes: Any) -> dict[str, Any]:
    """Return the fields of the test vector's entry, with those of `changes` in their place."""
    return {
        "entity_id": "agent-1",
        "entity_name": "Agent",
        "endpoint": "http://localhost:8001",
        "capabilities": ["review", "code"],
        "registered_at": REGISTERED,
        "last_heartbeat": REGISTERED,
        "node_id": "node-a",
        **changes,
    }


def entry(**changes: Any) -> RegistryEntry:
    """Return that entry, unsigned."""
    return RegistryEntry(**fields(**changes))


def stand_in(**changes: Any) -> Any:
    """Return an object that has the attributes of an entry and is none; `changes` may have any values."""
    plain = {"version": 1, "signature": None, "status": EntryStatus.ACTIVE, "hlc": (0, 0)}
    return SimpleNamespace(**{**plain, "vector_clock": VectorClock(), **fields(**changes)})


def v1_message(of: Any) -> bytes:
    """Return what scheme v1 signs, built independently of the product."""
    capabilities = hashlib.sha256(json.dumps(sorted(of.capabilities)).encode()).hexdigest()[:16]
    parts = (of.entity_id, of.endpoint, capabilities, str(of.version), of.registered_at.isoformat(), of.node_id)
    return hashlib.sha256("|".join(parts).encode()).digest()
