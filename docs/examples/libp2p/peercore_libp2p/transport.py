"""The plug-in: what the node calls, on its asyncio loop. It is the part to copy for a scheme of your own."""

import asyncio
import re
import socket
from functools import partial

from peercore.transports import Host, Transport
from peercore_libp2p.peer import Peer
from peercore_libp2p.trio_thread import TrioThread

_ADDRESS = re.compile(r"(?ai)libp2p://(?:([\w.-]+)|\[([\da-f:.]+)\]):(\d{1,5})")


class Libp2pTransport(Transport):
    """Gives the node one end of a socket pair for each stream, so backpressure needs no code here."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._running: tuple[TrioThread, Peer] | None = None  # not before it is needed: a loop may not run yet

    def check(self, address: str) -> None:
        _split(address)

    def may_dial_learned(self, address: str) -> bool:
        return True  # as for tcp://

    async def listen(self, address: str) -> str:
        thread, peer = self._start()
        port = await thread.call(partial(peer.listen, *_split(address)))
        return f"{address.rpartition(':')[0]}:{port}"

    async def dial(self, address: str, peer_id: str) -> socket.socket:
        thread, peer = self._start()
        return await thread.call(partial(peer.dial, *_split(address)), discard=socket.socket.close)

    async def close(self) -> None:
        if self._running is not None:
            await self._running[0].stop()

    def _start(self) -> tuple[TrioThread, Peer]:
        loop = asyncio.get_running_loop()

        def accept(stream: socket.socket, source: str) -> None:  # on trio's thread, while `host` belongs to the loop
            try:
                loop.call_soon_threadsafe(self.host.accept, stream, "libp2p", source)
            except RuntimeError:  # the loop is closed
                stream.close()

        if self._running is None:
            peer = Peer(self.host.identity.export_seed(), accept)
            self._running = TrioThread(peer.running), peer
        return self._running


def _split(address: str) -> tuple[str, int]:
    if not (parts := _ADDRESS.fullmatch(address)) or int(parts[3]) > 65535:
        raise ValueError(f'"{address}" is not a node address: expected libp2p://HOST:PORT')
    return parts[1] or parts[2], int(parts[3])
