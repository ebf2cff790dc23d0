"""``python broadcast_clients.py URL COUNT`` opens WebSockets, and prints each message once all have received it.

It ends when the sockets close, or when they receive different messages.
"""

from __future__ import annotations

import asyncio
import sys

import aiohttp


async def _receive(url: str, count: int) -> None:
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=count)) as session:
        sockets = [await session.ws_connect(f"{url}/{number}", compress=0) for number in range(count)]
        print("connected", flush=True)
        while True:
            first, *others = await asyncio.gather(*(socket.receive() for socket in sockets))
            if first.type is not aiohttp.WSMsgType.TEXT or any(other != first for other in others):
                return
            print(first.data, flush=True)


if __name__ == "__main__":
    asyncio.run(_receive(sys.argv[1], int(sys.argv[2])))
