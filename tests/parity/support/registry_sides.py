"""The registries that the parity tests run on: three v1.2 modules, and how to make their objects."""

from __future__ import annotations

import asyncio
import base64
import importlib
import inspect
import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import ModuleType
from typing import Any

from baseline_modules import baseline, second_copy

BASELINE = "baseline"
NATIVE = "native"
NATIVE_V1_2 = "native, compat v1.2"
SIDES = (BASELINE, NATIVE, NATIVE_V1_2)

Message = dict[str, Any]

ENTRY_FIELDS = (
    *("entity_id", "entity_name", "endpoint", "capabilities", "registered_at", "last_heartbeat"),
    *("version", "node_id", "signature", "status", "vector_clock", "hlc"),
)
MOMENT = "2026-01-02T03:04:05.678900+00:00"
"""A time with an exact text."""

# A test vector for v1.2's signatures.
SEED = bytes(range(32))
PUBLIC_KEY = "A6EHv/POEL4dcN0Y50vAmWfk1jCbpQ1fHdyGZBJVMbg="
SIGNATURE = "VpyL81zjEcdHjZbfJpwapi5g2RKOfs/To+GAADIn2hsq7qSb5GCNzyTxZ6xr7p/CLrQ8ndopDa1ZoH21xP8DBA=="


@dataclass(frozen=True)
class Side:
    """One implementation: its three modules, and how to make what they have, with files in `folder`."""

    name: str
    folder: Path

    @property
    def compat(self) -> dict[str, Any]:
        """Options that select the v1.2 side of the decisions, where this side is to behave so."""
        return {"compat": "v1.2"} if self.name == NATIVE_V1_2 else {}

    def module(self, name: str) -> ModuleType:
        return baseline(name) if self.name == BASELINE else importlib.import_module(f"peercore.services.{name}")

    @property
    def distributed(self) -> ModuleType:
        return self.module("distributed_registry")

    @property
    def local(self) -> ModuleType:
        return self.module("registry")

    @property
    def signatures(self) -> ModuleType:
        return self.module("entry_validator")

    def bare_distributed(self) -> ModuleType:
        """The module that an import by the other spelling gives."""
        return second_copy("distributed_registry") if self.name == BASELINE else self.distributed

    # -- distributed_registry

    def registry(self, node_id: str = "here", **options: Any) -> Any:
        return self.distributed.DistributedRegistry(node_id, **options, **self.compat)

    def clock(self, **clocks: int) -> Any:
        return self.distributed.VectorClock(clocks)

    def entry(self, entity_id: str = "x", **fields: Any) -> Any:
        """Make an entry: fresh, of node "there", with stamps that any other given is above."""
        now = datetime.now(UTC)
        values = {
            "entity_name": entity_id.upper(),
            "endpoint": f"http://{entity_id}",
            "capabilities": ["cap"],
            "registered_at": now,
            "last_heartbeat": now,
            "node_id": "there",
            **fields,
        }
        if isinstance(values.get("status"), str):
            values["status"] = self.distributed.EntryStatus(values["status"])
        return self.distributed.RegistryEntry(entity_id, **values)

    def tombstone(self, entity_id: str = "x", **fields: Any) -> Any:
        return self.entry(entity_id, **{"status": "tombstone", "hlc": (now_ms(), 0), **fields})

    # -- registry

    def service_registry(self, auto_save: bool = True, folder: str = "agents") -> Any:
        return self.local.ServiceRegistry(str(self.folder / folder), auto_save, **self.compat)

    # -- entry_validator

    def validator(self, trusted_keys: set[str] | None = None) -> Any:
        """Make a validator as v1.2's is where the package ``ed25519`` is installed: it requires a v1 signature."""
        options = {**self.compat, "allow_unsigned_dev": False} if self.compat else {}
        if self.name == NATIVE:
            options["signature_scheme"] = "v1"
        return self.signatures.EntrySignatureValidator(trusted_keys, **options)

    def key_manager(self) -> Any:
        return self.signatures.KeyManager()

    def signed_entry(self, **fields: Any) -> Any:
        """The entry of the test vector, or one like it, signed with the vector's key."""
        moment = datetime.fromisoformat(MOMENT)
        values = {"registered_at": moment, "capabilities": ["review", "code"], "node_id": "node-a", **fields}
        entry = self.entry("agent-1", **{"endpoint": "http://localhost:8001", **values})
        return self.validator().sign_entry(entry, self.vector_key())

    def vector_key(self) -> Any:
        """The private key of the test vector."""
        keys = self.key_manager()
        keys.load_key("agent-1", base64_of(SEED))
        return keys.get_private_key("agent-1")


def base64_of(raw: bytes) -> str:
    return base64.b64encode(raw).decode("ascii")


def now_ms() -> int:
    return int(datetime.now(UTC).timestamp() * 1000)


def ago(**age: float) -> datetime:
    """A moment so long ago; in the future with a negative age."""
    return datetime.now(UTC) - timedelta(**age)


def over_the_wire(message: Any) -> Any:
    """What the receiver's transport makes of it: JSON text in between."""
    return json.loads(json.dumps(message))


def ids(entries: Any) -> list[str]:
    """The ids of entries or agents, in order."""
    return [entry.entity_id for entry in entries]


def fields_of(entry: Any) -> dict[str, Any]:
    """The twelve fields of an entry by name, comparable between sides."""
    values = {name: getattr(entry, name) for name in ENTRY_FIELDS}
    return {**values, "status": entry.status.value, "vector_clock": entry.vector_clock.to_dict()}


def parameters(function: Any) -> list[Any]:
    """Names, with the default where there is one."""
    found = inspect.signature(function).parameters.values()
    return [each.name if each.default is each.empty else (each.name, each.default) for each in found]


def positional(function: Any) -> list[Any]:
    """The parameters a v1.2 caller can pass in order: names, with their default where there is one."""
    kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    return [
        each.name if each.default is each.empty else (each.name, each.default)
        for each in inspect.signature(function).parameters.values()
        if each.kind in kinds and each.name != "self"
    ]


async def register(registry: Any, *entity_ids: str, capabilities: tuple[str, ...] = ("cap",)) -> list[Any]:
    """Register agents of this node; what `register_local` gives."""
    return [
        await registry.register_local(each, each.upper(), f"http://{each}", list(capabilities)) for each in entity_ids
    ]


class Recorder:
    """A gossip callback that keeps what it is given."""

    def __init__(self, registry: Any) -> None:
        self.sent: list[tuple[str, Message]] = []
        registry.add_gossip_callback(self)

    def __call__(self, node_id: str, message: Message) -> None:
        self.sent.append((node_id, message))

    @property
    def types(self) -> list[str]:
        return [message["type"] for _, message in self.sent]


def connect(one: Any, other: Any) -> None:
    """Carry every message of each to the other, whoever it is addressed to, as JSON."""
    one.add_gossip_callback(lambda _, message: other.on_gossip(one.node_id, over_the_wire(message)))
    other.add_gossip_callback(lambda _, message: one.on_gossip(other.node_id, over_the_wire(message)))


async def settle() -> None:
    """Let what was scheduled run."""
    for _ in range(20):
        await asyncio.sleep(0)


async def outcome(action: Callable[[], Any]) -> Any:
    """Return what `action()` gives, awaited if it has to be, or the name of the exception it raises."""
    try:
        result = action()
        return await result if inspect.isawaitable(result) else result
    except Exception as error:
        return type(error).__name__
