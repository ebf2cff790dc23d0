"""Helpers for the server processes of the benchmarks and the demo.

A server must not outlive its parent. It therefore runs until its stdin is closed, which also happens if the parent
dies.
"""

from __future__ import annotations

import asyncio
import importlib
import socket
import sys
from typing import Any


async def stdin_closed() -> None:
    """Wait for the end of standard input."""
    ended = asyncio.Event()
    asyncio.get_running_loop().add_reader(sys.stdin, ended.set)
    await ended.wait()
    asyncio.get_running_loop().remove_reader(sys.stdin)


def tcp_listener(port: int = 0, host: str = "127.0.0.1") -> socket.socket:
    """Return a listening socket.

    It names its protocol: otherwise asyncio leaves Nagle's algorithm on for the connections that it accepts there, and
    responses written in two parts take 40 ms, which servers that bind their own sockets do not.
    """
    made = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    made.bind((host, port))
    made.listen(511)
    return made


async def serve(app: Any, listener: socket.socket, lifespan: str = "off") -> None:
    """Serve an ASGI application under uvicorn until standard input ends."""
    uvicorn: Any = importlib.import_module("uvicorn")
    # v1.2 loses a message that it sends just as the server closes an idle connection, so the client closes first.
    config = uvicorn.Config(app, log_level="warning", access_log=False, lifespan=lifespan, timeout_keep_alive=600)
    server = uvicorn.Server(config)
    closed = asyncio.create_task(stdin_closed())
    closed.add_done_callback(lambda _: setattr(server, "should_exit", True))
    await server.serve([listener])
