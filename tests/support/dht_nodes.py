"""DHT nodes on loopback: ours, the `kademlia` package's, and a bare socket that speaks its wire."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import umsgpack
from kademlia.network import Server

from peercore import Identity, Node
from peercore.dht import Dht
from peercore.dht.addresses import Address, read_address
from peercore.discovery import Discovery

ANY_PORT = "udp://127.0.0.1:0"


class Network:
    """Starts nodes, each with the first as its seed, and stops them at the end."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack = stack
        self.seeds: list[str] = []

    async def ours(self, host: str = "127.0.0.1", port: int = 0) -> Dht:
        node = await self.stack.enter_async_context(Dht(str(Address(host, port)), self.seeds))
        self.seeds = self.seeds or [node.address]
        return node

    async def plain(self, host: str = "127.0.0.1") -> Server:
        server = Server()
        await server.listen(0, host)
        self.stack.callback(server.stop)
        await server.bootstrap([tuple(read_address("seed", seed)) for seed in self.seeds])
        self.seeds = self.seeds or [str(Address(host, server.transport.get_extra_info("sockname")[1]))]
        return server

    @asynccontextmanager
    async def agent(self, *capabilities: str, node: Node | None = None, **options: Any) -> AsyncIterator[Discovery]:
        """Run a node, which responds to "where" with its addresses, and its Discovery."""
        async with node or Node(Identity.create(), "tcp://127.0.0.1:0") as running:
            running.on("where", lambda _: running.addresses)
            async with Discovery(running, ANY_PORT, self.seeds, capabilities, **options) as discovery:
                self.seeds = self.seeds or [discovery.address]
                yield discovery

    async def add_agent(self, *capabilities: str, **options: Any) -> Discovery:
        return await self.stack.enter_async_context(self.agent(*capabilities, **options))

    def socket(self, to: str, host: str = "127.0.0.1") -> Socket:
        return Socket(self.stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)), host, to)


class Socket:
    """Blocks, so the node at the other end has to respond without the event loop."""

    def __init__(self, raw: socket.socket, host: str, to: str) -> None:
        self.raw, self.id = raw, os.urandom(20)
        raw.bind((host, 0))
        raw.connect(read_address("to", to))
        raw.settimeout(60)

    def ask(self, name: str, *arguments: Any) -> int:
        return self.raw.send(b"\0" + os.urandom(20) + umsgpack.packb([name, list(arguments)]))

    def call(self, name: str, *arguments: Any) -> Any:
        """Return the response, and ignore requests."""
        self.ask(name, *arguments)
        while (datagram := self.raw.recv(9000))[0] == 0:
            pass
        return umsgpack.unpackb(datagram[21:])


@asynccontextmanager
async def network() -> AsyncIterator[Network]:
    async with AsyncExitStack() as stack:
        yield Network(stack)
    await asyncio.sleep(0)  # asyncio closes the package's sockets in the next iteration
