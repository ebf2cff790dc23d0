"""The HTTP clients compared: each as its own users would write it, behind the same few calls.

Rivals are imported when they are asked for; one that is not installed is None.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any
from urllib.parse import urlsplit

from peercore.bench.rate_limiter_checks import installed

IN_FLIGHT = 50
"""Requests under way at the same time, and connections that a client may have."""

PEERCORE = "peercore"
AIOHTTP = "aiohttp"
WREQ = "wreq"
AIOSONIC = "aiosonic"
STREAMS = "asyncio streams, json.loads"

_PEER = "peer"


@dataclass(frozen=True)
class Target:
    """A server. url: without a slash at its end. ca_file: of the authority of its certificate, for https."""

    url: str
    ca_file: Path | None = None


@dataclass(frozen=True)
class Client:
    """An open client. get: path -> decoded JSON; post: path, object sent as JSON -> decoded JSON; download: path ->
    bytes; upload: path, bytes -> decoded JSON. What a client is not compared in is None."""

    name: str
    get: Callable[[str], Awaitable[Any]]
    close: Callable[[], Awaitable[object]]
    post: Callable[[str, Any], Awaitable[Any]] | None = None
    download: Callable[[str], Awaitable[bytes]] | None = None
    upload: Callable[[str, bytes], Awaitable[Any]] | None = None


Open = Callable[[Target], Awaitable[Client]]


async def native(module: ModuleType, target: Target, **options: Any) -> Client:
    """Open the native manager. options: of its constructor."""
    manager = module.PooledConnectionManager(**options)
    tls = {} if target.ca_file is None else {"ca_file": str(target.ca_file)}
    manager.register_peer(_PEER, target.url, max_connections=IN_FLIGHT, **tls)

    async def post(path: str, body: Any) -> Any:
        return await manager.post(_PEER, path, json=body)

    async def download(path: str) -> bytes:
        answer = await manager.request_full(_PEER, "GET", path)
        content: bytes = answer.content
        return content

    async def upload(path: str, body: bytes) -> Any:
        return await manager.post(_PEER, path, data=body)

    return Client(PEERCORE, partial(manager.get, _PEER), manager.stop, post, download, upload)


async def v1_2(name: str, module: ModuleType, target: Target) -> Client:
    """Open the other side's manager: one aiohttp session for the peer."""
    manager = module.PooledConnectionManager()
    manager.register_peer(_PEER, target.url, max_connections=IN_FLIGHT)
    tls = {} if target.ca_file is None else {"ssl": ssl.create_default_context(cafile=str(target.ca_file))}

    async def post(path: str, body: Any) -> Any:
        return await manager.post(_PEER, path, json=body, **tls)

    return Client(name, partial(manager.get, _PEER, **tls), manager.stop, post)


async def aiohttp(target: Target) -> Client | None:
    """Open an aiohttp session that is shared, and nothing around it."""
    package: Any = installed("aiohttp")
    if package is None:
        return None
    session = package.ClientSession(connector=package.TCPConnector(limit=IN_FLIGHT))
    url = target.url

    async def get(path: str) -> Any:
        async with session.get(url + path) as response:
            return await response.json()

    async def post(path: str, body: Any) -> Any:
        async with session.post(url + path, json=body) as response:
            return await response.json()

    async def download(path: str) -> bytes:
        async with session.get(url + path) as response:
            content: bytes = await response.read()
            return content

    async def upload(path: str, body: bytes) -> Any:
        async with session.post(url + path, data=body) as response:
            return await response.json()

    return Client(AIOHTTP, get, session.close, post, download, upload)


async def wreq(target: Target) -> Client | None:
    """Open a wreq client: Rust, on threads of its own."""
    package: Any = installed("wreq")
    if package is None:
        return None
    client, url = package.Client(), target.url

    async def get(path: str) -> Any:
        return await (await client.get(url + path)).json()

    async def close() -> None:
        """It has nothing to close."""

    return Client(WREQ, get, close)


async def aiosonic(target: Target) -> Client | None:
    """Open an aiosonic client."""
    package: Any = installed("aiosonic")
    if package is None:
        return None
    client, url = package.HTTPClient(), target.url

    async def get(path: str) -> Any:
        return await (await client.get(url + path)).json()

    return Client(AIOSONIC, get, client.connector.cleanup)


async def streams(target: Target) -> Client:
    """Open bare asyncio streams: what one would write by hand for this server, no errors handled."""
    split = urlsplit(target.url)
    free: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
    opened = AsyncExitStack()
    head = f" HTTP/1.1\r\nHost: {split.netloc}\r\nAccept: */*\r\n\r\n".encode()

    async def connect() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(split.hostname, split.port)

        async def close() -> None:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()

        opened.push_async_callback(close)
        return reader, writer

    async def get(path: str) -> Any:
        reader, writer = free.pop() if free else await connect()
        writer.write(b"GET " + path.encode() + head)
        answer = await reader.readuntil(b"\r\n\r\n")
        if not answer.startswith(b"HTTP/1.1 200 "):
            raise ValueError(answer)
        lower = answer.lower()
        start = lower.index(b"content-length:") + len(b"content-length:")
        body = await reader.readexactly(int(lower[start : lower.index(b"\r\n", start)]))
        free.append((reader, writer))
        return json.loads(body)

    return Client(STREAMS, get, opened.aclose)
