"""The objects whose methods are measured: made with default arguments, and filled with an entry for each key."""

from __future__ import annotations

import json
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from peercore.bench.message_router import PeerStub
from peercore.bench.queue_disk import execute
from peercore.services.registry import ServiceRegistry

PAYLOAD = {"text": "x" * 160, "number": 17, "tags": ["report", "weekly"]}
SKILLS = 50
"""Each agent has "chat", and one of so many skills."""


class Setting(NamedTuple):
    """module: the service of one side. folder: empty. url: of an HTTP server."""

    module: ModuleType
    keys: Sequence[str]
    folder: Path
    url: str


class SocketStub:
    """An accepted WebSocket that never waits."""

    async def accept(self) -> None: ...

    async def close(self) -> None: ...

    async def send_json(self, message: Any) -> None: ...

    async def receive_json(self) -> Any:
        return PAYLOAD


async def deliver(*_: object) -> bool:
    """Be a handler or a send function that succeeds at once."""
    return True


def large_registry(module: ModuleType, folder: Path, count: int) -> Any:
    """Return a ServiceRegistry without `auto_save` that has served a lookup. Ten of its agents have each skill."""
    keys = [f"agent-{number}" for number in range(count)]
    made = module.ServiceRegistry(_write_agents(folder / "large", keys, count // 10), auto_save=False)
    assert len(made.find_by_capability("skill-7")) == 10
    return made


def _skills(number: int, skills: int = SKILLS) -> list[str]:
    return ["chat", f"skill-{number % skills}"]


def _write_agents(folder: Path, keys: Sequence[str], skills: int = SKILLS) -> str:
    """Make a registry's folder as v1.2 leaves it."""
    now = datetime.now(UTC).isoformat()
    common = {"registered_at": now, "last_heartbeat": now, "solana_address": None}
    agents = [
        {
            "entity_id": key,
            "entity_name": key,
            "endpoint": f"http://{key}",
            "capabilities": _skills(n, skills),
            **common,
        }
        for n, key in enumerate(keys)
    ]
    folder.mkdir()
    document = {"services": agents, "saved_at": now, "count": len(agents)}
    (folder / "registry.json").write_text(json.dumps(document, indent=2), encoding="utf-8")
    return str(folder)


@asynccontextmanager
async def limiter(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.TokenBucketRateLimiter()
    for key in setting.keys:
        await made.check_rate_limit(key)
    yield made


@asynccontextmanager
async def endpoint_limiter(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.EndpointRateLimiter()
    made.set_limit("/message", 60)
    for key in setting.keys:
        await made.check(key, "/message")
    yield made


@asynccontextmanager
async def service_registry(setting: Setting) -> AsyncIterator[Any]:
    """The folder "unopened" beside its own has the same file."""
    shutil.copytree(_write_agents(setting.folder / "opened", setting.keys), setting.folder / "unopened")
    made = setting.module.ServiceRegistry(str(setting.folder / "opened"))
    yield made
    if hasattr(made, "flush"):  # or a save in the background would disturb the next sample
        made.flush()


@asynccontextmanager
async def distributed_registry(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.DistributedRegistry("here")
    for number, key in enumerate(setting.keys):
        await made.register_local(key, key, f"http://{key}", _skills(number))
    yield made


@asynccontextmanager
async def router(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.MessageRouter(PeerStub(setting.keys))
    # Our router would take v1.2's registry, because that is imported in this process too.
    kind = ServiceRegistry if setting.module.__name__.startswith("peercore.") else type(made.registry)
    made.registry = kind(_write_agents(setting.folder / "agents", setting.keys))
    for key in setting.keys:
        made.add_route(f"behind-{key}", key)
    if hasattr(made, "register_agent"):
        made.register_agent("local", deliver)
    yield made


@asynccontextmanager
async def hop_router(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.MultiHopRouter("here")
    for key in setting.keys:
        made.add_route(key, "neighbour", 2, ["neighbour", key])
    made.register_handler("note", deliver)
    yield made
    await made.stop()


@asynccontextmanager
async def http_pool(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.PooledConnectionManager()
    for key in setting.keys:
        made.register_peer(key, setting.url)
    yield made
    await made.stop()


@asynccontextmanager
async def websocket_pool(setting: Setting) -> AsyncIterator[Any]:
    made = setting.module.WebSocketConnectionPool()
    for key in setting.keys:
        made.register_peer(key, f"ws://{key}")
        await made.accept_connection(key, SocketStub())
    yield made
    await made.stop()


@asynccontextmanager
async def breaker(setting: Setting) -> AsyncIterator[Any]:
    yield setting.module.CircuitBreaker()


@asynccontextmanager
async def offline_queue(setting: Setting) -> AsyncIterator[Any]:
    """The keys are the ids of pending messages, for the recipients "peer-0" to "peer-9"."""
    path = setting.folder / "queue.db"
    await (await setting.module.create_offline_queue(str(path))).close()
    execute(
        path,
        "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, expires_at)"
        " VALUES (?, 'here', ?, 'note', ?, '2999-01-01 00:00:00+00:00')",
        [(key, f"peer-{number % 10}", json.dumps(PAYLOAD)) for number, key in enumerate(setting.keys)],
    )
    made = await setting.module.create_offline_queue(str(path))
    yield made
    await made.close()


@asynccontextmanager
async def message_queue(setting: Setting) -> AsyncIterator[Any]:
    """The messages are for ten targets."""
    made = setting.module.MessageQueue()
    for number in range(len(setting.keys)):
        await made.enqueue(f"peer-{number % 10}", "note", PAYLOAD)
    yield made
    await made.stop_retry_processor()
