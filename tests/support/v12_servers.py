"""v1.2's two servers of `POST /message`, as the example stack has them, for tests in this process."""

import importlib.util
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import ModuleType
from typing import Any

from fastapi import FastAPI
from node_pairs import serving
from stack_process import STACK

SERVERS = ("api", "peer")


def _load(name: str) -> ModuleType:
    """Under a name of its own: the overlay's tests need v1.2's names free."""
    spec = importlib.util.spec_from_file_location(f"v12_{name}", STACK / "services" / f"{name}.py")
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


_service, _servers = _load("peer_service"), _load("message_servers")


class V12Server:
    """An ASGI application. `got` has the messages of type "note"; the handler of "broken" raises."""

    def __init__(self, kind: str, burst: int = 10, address_burst: int = 1000) -> None:
        self.got: list[dict[str, Any]] = []
        self.requests = 0
        self.url = ""
        service = _service.PeerService("old", enable_queue=False, burst=burst)
        service.register_handler("note", self._keep)
        service.register_handler("broken", self._fail)
        self._app = _servers.peer_server(service) if kind == "peer" else FastAPI()
        if kind == "api":
            _servers.add_api_route(self._app, service, _service.Rate(address_burst))

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        self.requests += scope["type"] == "http"
        await self._app(scope, receive, send)

    async def _keep(self, message: dict[str, Any]) -> None:
        self.got.append(message)

    async def _fail(self, message: dict[str, Any]) -> None:
        raise LookupError("no such\nthing")


@asynccontextmanager
async def v12_server(kind: str, port: int = 0, **bursts: int) -> AsyncIterator[V12Server]:
    server = V12Server(kind, **bursts)
    async with serving(server, port) as server.url:
        yield server
