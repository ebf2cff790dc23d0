"""The WebSocket clients compared: one message there and back after the other, awaited or by callbacks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from peercore.bench.harness import PEERCORE, installed
from peercore.bench.rounds import own_code

MESSAGE = bytes(range(256))

PICOWS = "picows, a Future per message"
PICOWS_CALLBACKS = "picows callbacks"
WEBSOCKETS = "websockets"
AIOHTTP = "aiohttp"


@dataclass(frozen=True)
class EchoClient:
    """An open connection. echo: number of messages -> after so many came back, the last one."""

    name: str
    echo: Callable[[int], Awaitable[bytes]]
    close: Callable[[], Awaitable[object]]


async def exchanges(send: Callable[[bytes], Any], receive: Callable[[], Awaitable[Any]], count: int) -> Any:
    """Send and receive, awaiting both."""
    for _ in range(count):
        await send(MESSAGE)
        response = await receive()
    return response


def awaited(name: str, send: Any, receive: Any, close: Callable[[], Awaitable[object]]) -> EchoClient:
    """A client with two async methods."""
    drive = own_code(exchanges)
    return EchoClient(name, lambda count: drive(send, receive, count), close)


async def picows(url: str) -> EchoClient | None:
    """Open a picows connection whose listener completes a Future for each message."""
    package: Any = installed("picows")
    if package is None:
        return None
    loop = asyncio.get_running_loop()
    binary = package.WSMsgType.BINARY

    class Listener(package.WSListener):  # type: ignore[misc]
        waiter: Any = None

        def on_ws_frame(self, transport: Any, frame: Any) -> None:
            if self.waiter is not None:
                self.waiter.set_result(frame.get_payload_as_bytes())

    transport, listener = await package.ws_connect(Listener, url)

    async def echo(count: int) -> Any:
        for _ in range(count):
            listener.waiter = loop.create_future()
            transport.send(binary, MESSAGE)
            response = await listener.waiter
        listener.waiter = None
        return response

    return EchoClient(PICOWS, echo, _picows_close(transport))


async def picows_callbacks(url: str) -> EchoClient | None:
    """Open a picows connection whose listener sends the next message itself."""
    package: Any = installed("picows")
    if package is None:
        return None
    loop = asyncio.get_running_loop()
    binary = package.WSMsgType.BINARY

    class Listener(package.WSListener):  # type: ignore[misc]
        left = 0
        finished: Any = None

        def on_ws_frame(self, transport: Any, frame: Any) -> None:
            response = frame.get_payload_as_bytes()
            self.left -= 1
            if self.left > 0:
                transport.send(binary, MESSAGE)
            elif self.finished is not None:
                self.finished.set_result(response)
                self.finished = None

    transport, listener = await package.ws_connect(Listener, url)

    async def echo(count: int) -> Any:
        listener.left, listener.finished = count, loop.create_future()
        finished = listener.finished
        transport.send(binary, MESSAGE)
        return await finished

    return EchoClient(PICOWS_CALLBACKS, echo, _picows_close(transport))


def _picows_close(transport: Any) -> Callable[[], Awaitable[object]]:
    async def close() -> None:
        transport.disconnect()
        await transport.wait_disconnected()

    return close


async def websockets(url: str) -> EchoClient | None:
    """Open a connection of the package `websockets`, without compression."""
    if installed("websockets") is None:
        return None
    from websockets.asyncio.client import connect

    websocket = await connect(url, compression=None)
    return awaited(WEBSOCKETS, websocket.send, websocket.recv, websocket.close)


async def aiohttp(url: str) -> EchoClient | None:
    """Open an aiohttp connection."""
    package: Any = installed("aiohttp")
    if package is None:
        return None
    session = package.ClientSession()
    websocket = await session.ws_connect(url)

    async def close() -> None:
        await websocket.close()
        await session.close()

    return awaited(AIOHTTP, websocket.send_bytes, websocket.receive_bytes, close)


async def native(url: str) -> EchoClient:
    """Open our own connection, and await what it sends and receives."""
    from peercore.pool.websocket.opening import open_websocket

    connection = await open_websocket(url)
    return awaited(PEERCORE, connection.send, connection.receive, connection.close)


async def native_callbacks(url: str) -> EchoClient:
    """Open our own connection with a callback that sends the next message itself."""
    from peercore.pool.websocket.opening import open_websocket

    loop = asyncio.get_running_loop()
    left, finished = 0, loop.create_future()

    def on_message(message: bytes) -> None:
        nonlocal left
        left -= 1
        if left > 0:
            connection.send(MESSAGE)
        else:
            finished.set_result(message)

    connection = await open_websocket(url, on_message=on_message)

    async def echo(count: int) -> Any:
        nonlocal left, finished
        left, finished = count, loop.create_future()
        connection.send(MESSAGE)
        return await finished

    return EchoClient(PEERCORE, echo, connection.close)
