"""Nodes for the tests of peercore.Node."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import uvicorn
from waiting import until

from peercore import Identity, Node

SAFETY_S = 60.0


def identity(number: int) -> Identity:
    """The same identity for the same number."""
    return Identity.from_seed(bytes([number]) * 32)


@contextlib.asynccontextmanager
async def pair(**options: Any) -> AsyncIterator[tuple[Node, Node]]:
    """Two nodes, of which the first knows where the second is."""
    async with Node(identity(1), **options) as left, Node(identity(2), **options) as right:
        left.add_peer(right.peer_id, right.addresses[0])
        yield left, right


@contextlib.asynccontextmanager
async def serving(app: Any, port: int = 0) -> AsyncIterator[str]:
    """The URL of an ASGI application under uvicorn, on this loop."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        server = uvicorn.Server(uvicorn.Config(app, log_level="error"))
        running = asyncio.ensure_future(server.serve([listener]))
        await until(lambda: server.started)
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        server.should_exit = True
        await running
