"""A way to a node that a test can break, and a ledger of what gets through meanwhile."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator

from waiting import until

from peercore import Node
from peercore.base.url import parse_url

OUTAGE_S = 150
"""How long a ledger's traffic waits. On a busy machine, RabbitMQ can take two minutes to start again."""


class Proxy:
    """Forwards TCP or Unix connections. While `silent` it drops all bytes; while `refusing` it hangs up."""

    def __init__(self, target: str, delay: float) -> None:
        self.address = ""
        self.silent = self.refusing = False
        self.bytes = 0
        self.turns = 0  # how often the bytes have changed their direction or connection
        self._last: asyncio.StreamWriter | None = None
        self.bytes_per_s = math.inf
        self._target, self._delay = target, delay
        self._writers: set[asyncio.StreamWriter] = set()
        self._forgotten: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    def cut(self) -> None:
        """Reset every connection."""
        for writer in self._writers:
            writer.transport.abort()

    def forget(self) -> None:
        """Drop all further bytes of the present connections, as a gateway does after a long silence."""
        self._forgotten |= self._writers

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        self._tasks.add(asyncio.ensure_future(self._serve(reader, writer)))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        url = parse_url(self._target)
        with contextlib.closing(writer), contextlib.suppress(OSError):
            if not self.refusing:
                far = await (
                    asyncio.open_connection(url.host, url.port) if url.host else asyncio.open_unix_connection(url.rest)
                )
                self._writers.add(far[1])
                await asyncio.gather(self._pass(reader, far[1]), self._pass(far[0], writer))

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        broken = False
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                await asyncio.sleep(self._delay + len(data) / self.bytes_per_s)
                broken = broken or self.silent or writer in self._forgotten
                if not broken and not writer.is_closing():
                    self.bytes += len(data)
                    self.turns, self._last = self.turns + (writer is not self._last), writer
                    writer.write(data)
                    await writer.drain()


@contextlib.asynccontextmanager
async def proxy_to(target: str, delay: float = 0.0) -> AsyncIterator[Proxy]:
    """A proxy whose `address` has the scheme of `target`. delay: seconds, each way."""
    proxy, url = Proxy(target, delay), parse_url(target)
    if url.host:
        server = await asyncio.start_server(proxy._accept, "127.0.0.1", 0)
        proxy.address = f"{url.scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}{url.rest}"
    else:
        server = await asyncio.start_unix_server(proxy._accept, url.rest + "2")
        proxy.address = target + "2"
    try:
        yield proxy
    finally:
        server.close()
        proxy.refusing = True
        await asyncio.sleep(0.001)  # for connections that are being accepted
        proxy.cut()
        await asyncio.gather(*proxy._tasks)


class Ledger:
    """Numbered messages both ways and requests one way, while the context lasts. Each must arrive once and in order."""

    def __init__(self, left: Node, right: Node) -> None:
        self.sent = 0
        self._left, self._right = left, right
        self._arrived: tuple[list[int], ...] = [], [], []
        self._ended = False
        left.on("entry", lambda message: self._arrived[0].append(message.payload))
        right.on("entry", lambda message: self._arrived[1].append(message.payload))
        right.on("charge", lambda message: self._arrived[2].append(message.payload))

    async def advances(self) -> None:
        """Wait until some more has got through."""
        goal = self.sent + 30
        await until(lambda: self.sent >= goal or self._traffic.done())

    async def _send(self) -> None:
        left, right = self._left, self._right
        await left.request(right.peer_id, "charge", -1)
        self._arrived[2].clear()
        while not self._ended:
            numbers = range(self.sent, self.sent + 10)
            await asyncio.gather(
                left.post(right.peer_id, "entry", *numbers),
                right.post(left.peer_id, "entry", *numbers),
                *(left.request(right.peer_id, "charge", number, timeout=OUTAGE_S) for number in numbers),
            )
            self.sent += 10
            await asyncio.sleep(0.001)

    async def __aenter__(self) -> Ledger:
        self._traffic = asyncio.ensure_future(self._send())
        await self.advances()
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        self._ended = True
        if kind is not None:
            self._traffic.cancel()
            return
        await self._traffic
        assert self._arrived == (list(range(self.sent)),) * 3
