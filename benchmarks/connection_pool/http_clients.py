"""Other packages' HTTP clients, each as its own users would write it. One that is not installed is None."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack, suppress
from typing import Any
from urllib.parse import urlsplit

from peercore.bench.connection_pool import IN_FLIGHT, Client, Target
from peercore.bench.harness import installed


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

    return Client(get, session.close, post, download, upload)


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

    return Client(get, close)


async def aiosonic(target: Target) -> Client | None:
    """Open an aiosonic client."""
    package: Any = installed("aiosonic")
    if package is None:
        return None
    client, url = package.HTTPClient(), target.url

    async def get(path: str) -> Any:
        return await (await client.get(url + path)).json()

    return Client(get, client.connector.cleanup)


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
        response = await reader.readuntil(b"\r\n\r\n")
        if not response.startswith(b"HTTP/1.1 200 "):
            raise ValueError(response)
        lower = response.lower()
        start = lower.index(b"content-length:") + len(b"content-length:")
        body = await reader.readexactly(int(lower[start : lower.index(b"\r\n", start)]))
        free.append((reader, writer))
        return json.loads(body)

    return Client(get, opened.aclose)
