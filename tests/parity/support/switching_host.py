"""One host of a stack that uses all five services, at any stage of docs/services/switch_a_stack.md."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import glob
import importlib
import itertools
import socket
import uuid
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import aiohttp
import uvicorn
from baseline_modules import baseline
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from peercore import Identity
from peercore.base.shared_memory import path_of

BURST = 3
"""The messages that a host admits between two calls of `refill`."""


class Stage(enum.Enum):
    V1_2 = "v1.2"
    COMPAT = "--compat v1.2"
    RAISE_ON_LIMIT = "our defaults, with raise_on_limit=True"
    DEFAULTS = "our defaults"
    WORKERS = "two workers with one limiter store"


class _Server(uvicorn.Server):
    def capture_signals(self) -> Any:
        return contextlib.nullcontext()  # the signals stay pytest's


class Host:
    """Serves one agent over HTTP. Its port, its folder and its records for the test outlast a restart."""

    def __init__(self, name: str, folder: Path, clock: Callable[[], float], signs: bool) -> None:
        self.name, self.folder = name, folder
        self.peers: dict[str, str] = {}
        self.inbox: set[str] = set()
        self.acknowledged: set[tuple[str, str]] = set()  # recipient and text
        self.gossip: list[tuple[str, dict[str, Any]]] = []
        self._registry_options = {"clock": clock, "identity": Identity.create() if signs else None}
        self._store = f"switch-{uuid.uuid4().hex}"
        self._running = contextlib.AsyncExitStack()
        self._reserved = socket.socket()  # keeps the port, and refuses connections while the host is down
        self._reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self._reserved.bind(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._reserved.getsockname()[1]}"

    async def start(self, stage: Stage) -> None:
        self.stage = stage
        options = {"compat": "v1.2"} if stage is Stage.COMPAT else {}
        self.local = self._module("registry").ServiceRegistry(str(self.folder), **options)
        self._running.callback(self.local.force_save_sync)
        self.registry = self._module("distributed_registry").DistributedRegistry(
            self.name, self.local, **options, **({} if stage is Stage.V1_2 else self._registry_options)
        )
        self.registry.add_gossip_callback(self._queue_gossip)
        await self.registry.register_local(self.name, self.name, self.url, ["chat"])
        self.queue = self._module("persistent_offline_queue").PersistentOfflineQueue(
            str(self.folder / "queue.db"), **options
        )
        self._running.push_async_callback(self.queue.close)
        self.pool = self._module("connection_pool").PooledConnectionManager(**options)
        self._running.push_async_callback(self.pool.stop)
        for peer, url in self.peers.items():  # Retries and open breakers take real seconds, so the queue retries.
            self.pool.register_peer(peer, url, max_retries=1, failure_threshold=1000)
        self.router = self._module("message_router").MessageRouter(self, **options)
        await self._serve([self._worker(options) for _ in range(2 if stage is Stage.WORKERS else 1)])

    async def stop(self) -> None:
        await self._running.aclose()

    def remove(self) -> None:
        self._reserved.close()
        for path in glob.glob(path_of(f"{self._store}.*")):
            Path(path).unlink()

    def agents(self) -> set[str]:
        return {entry.entity_id for entry in self.registry.find_by_capability("chat")}

    async def say(self, agent: str) -> bool:
        """Send a new message, or else queue it. Return whether it was sent."""
        text = f"{self.name} ({self.stage.value}) #{len(self.acknowledged)}"
        result = await self.router.route_message({"msg_id": text}, target=agent)
        if not result.success:
            await self.queue.enqueue(self.name, agent, "message", {"msg_id": text})
        self.acknowledged.add((agent, text))
        return bool(result.success)

    async def send_queued(self, agent: str) -> None:
        for message in await self.queue.mark_peer_online(agent):
            if not await self.send_message(agent, message.message_type, message.payload):
                return
            await self.queue.mark_delivered(message.message_id)

    async def send_message(self, target: str, message_type: str, payload: dict[str, Any]) -> bool:
        """The router's peer service. Like v1.2's callers, it takes a post that returns for one that was accepted."""
        try:
            await self.pool.post(target, f"/{message_type}", json=payload)
        except aiohttp.ClientError:
            return False
        return True

    async def refill(self) -> None:
        await self._limiter.reset()

    def _module(self, name: str) -> ModuleType:
        return baseline(name) if self.stage is Stage.V1_2 else importlib.import_module(f"peercore.services.{name}")

    def _queue_gossip(self, node: str, message: dict[str, Any]) -> None:
        for peer in self.peers if node == self.name else [node]:
            self.gossip.append((peer, {"from": self.name, "message": message}))

    def _worker(self, options: dict[str, Any]) -> Starlette:
        async def message(request: Request) -> JSONResponse:
            self.inbox.add((await request.json())["msg_id"])
            return JSONResponse({})

        async def gossip(request: Request) -> JSONResponse:
            body = await request.json()
            self.registry.on_gossip(body["from"], body["message"])
            return JSONResponse({})

        limits = self._module("rate_limiter")
        store = {"store": f"shm://{self._store}", "name": "api"} if self.stage is Stage.WORKERS else {}
        self._limiter = limits.TokenBucketRateLimiter(limits.RateLimitConfig(1, BURST), **options, **store)
        if self.stage is Stage.RAISE_ON_LIMIT:
            options = {"raise_on_limit": True}
        app = Starlette(routes=[Route(f"/{each.__name__}", each, methods=["POST"]) for each in (message, gossip)])
        app.add_middleware(limits.RateLimitMiddleware, rate_limiter=self._limiter, exclude_paths=["/gossip"], **options)
        return app

    async def _serve(self, workers: list[Starlette]) -> None:
        turns = itertools.cycle(workers)

        async def app(scope: Any, receive: Any, send: Any) -> None:
            # Starlette has sent status 500 by then. uvicorn would also close the connection under the next request.
            with contextlib.suppress(HTTPException):
                await next(turns)(scope, receive, send)

        listener = socket.create_server(self._reserved.getsockname(), reuse_port=True)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        server = _Server(uvicorn.Config(app, lifespan="off", ws="none", log_config=None, timeout_keep_alive=3600))
        serving = asyncio.create_task(server.serve([listener]))

        @self._running.push_async_callback
        async def stop() -> None:
            server.should_exit = True
            await serving
