"""``python broadcast_receivers.py COUNT [URL]`` prints each message once all of COUNT WebSockets have received it.

It opens the sockets to URL. Without one, it prints a URL of its own and accepts them there. It ends when the sockets
close, or when they receive different messages.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

import aiohttp
from aiohttp import web


async def _print_messages(sockets: list[Any]) -> None:
    print("connected", flush=True)
    while True:
        first, *others = await asyncio.gather(*(socket.receive() for socket in sockets))
        if first.type is not aiohttp.WSMsgType.TEXT or any(other != first for other in others):
            return
        print(first.data, flush=True)


async def _connect(count: int, url: str) -> None:
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=count)) as session:
        await _print_messages([await session.ws_connect(f"{url}/{number}", compress=0) for number in range(count)])


async def _accept(count: int) -> None:
    accepted: asyncio.Queue[web.WebSocketResponse] = asyncio.Queue()

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        socket = web.WebSocketResponse(compress=False)
        await socket.prepare(request)
        accepted.put_nowait(socket)
        await asyncio.Event().wait()  # returning would close the socket
        return socket

    server = await asyncio.get_running_loop().create_server(web.Server(handle), "127.0.0.1", 0)
    print(f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/", flush=True)
    await _print_messages([await accepted.get() for _ in range(count)])


if __name__ == "__main__":
    asyncio.run(_connect(int(sys.argv[1]), sys.argv[2]) if sys.argv[2:] else _accept(int(sys.argv[1])))
