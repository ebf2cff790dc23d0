"""The libp2p side, on trio: TCP, Noise and yamux, with a socket pair for each stream of a link."""

import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import trio
from libp2p import new_host
from libp2p.crypto import ed25519, x25519
from libp2p.exceptions import BaseLibp2pError
from libp2p.io.trio import TrioTCPStream
from libp2p.network.config import ConnectionConfig
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.protocol_muxer.multiselect_client import MultiselectClient
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.security.noise import transport as noise
from multiaddr import Multiaddr

PROTOCOL = "/peercore/link/1"
_CHUNK_BYTES = 60_000  # one message of Noise
_CLOSE_TIMEOUT_S = 1.0
_FAILURES = (BaseLibp2pError, OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Peer:
    """A libp2p host with the Ed25519 key of `seed`. `accept` gets each incoming stream, and its IP address."""

    def __init__(self, seed: bytes, accept: Callable[[socket.socket, str], None]) -> None:
        self._keys, self._accept = ed25519.create_new_key_pair(seed), accept

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Respond to ping, identify and the link's protocol."""
        # By default the library would take plaintext too.
        security = {noise.PROTOCOL_ID: noise.Transport(self._keys, x25519.create_new_key_pair().private_key)}
        limits = ConnectionConfig(max_connections_per_peer=16)
        host = new_host(self._keys, sec_opt=security, connection_config=limits)
        host.set_stream_handler(PROTOCOL, self._on_stream)
        self._swarm = host.get_network()
        async with host.run([]), trio.open_nursery() as self._carriers:
            await self._swarm.auto_connector.stop()  # it dials whatever addresses strangers tell it of
            try:
                yield
                with trio.move_on_after(_CLOSE_TIMEOUT_S):  # for the last bytes of the links
                    while self._carriers.child_tasks:  # noqa: ASYNC110
                        await trio.sleep(0.01)
            finally:
                self._carriers.cancel_scope.cancel()
                await _close(host)

    async def listen(self, host: str, port: int) -> int:
        """Return the port. Raises OSError."""
        family, *_, place = (await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))[0]
        with socket.create_server(place, family=family) as probe:  # the library would share a port that is taken
            ip, port = probe.getsockname()[:2]
        if not await self._swarm.listen(Multiaddr(f"/ip{4 if family == socket.AF_INET else 6}/{ip}/tcp/{port}")):
            raise OSError(f"libp2p cannot listen on {host}:{port}")
        return port

    async def dial(self, host: str, port: int) -> socket.socket:
        """Return a stream on a connection of its own. Raises OSError.

        `host.connect` wants the other's libp2p id, which a peer id does not reveal. So this takes its steps itself, and
        leaves it to the link to find out who is there.
        """
        tcp, upgrader = await trio.open_tcp_stream(host, port), self._swarm.upgrader
        async with AsyncExitStack() as undo:
            undo.push_async_callback(trio.aclose_forcefully, tcp)
            try:
                secured = await upgrader.security_multistream.secure_outbound(
                    RawConnection(TrioTCPStream(tcp), True), None
                )
                muxed = await upgrader.upgrade_connection(secured, secured.get_remote_peer())
                connection = await self._swarm.add_conn(muxed, direction="outbound")
                undo.push_async_callback(_close, connection)
                stream = await connection.new_stream()
                await MultiselectClient().select_one_of([PROTOCOL], MultiselectCommunicator(stream))
            except BaseLibp2pError as error:
                raise ConnectionError(f"{host}:{port} does not speak {PROTOCOL} of libp2p: {error!r:.200}") from None
            near, far = socket.socketpair()
            self._carriers.start_soon(_carry, stream, far, undo.pop_all())
        return near

    async def _on_stream(self, stream: Any) -> None:
        if self._carriers.cancel_scope.cancel_called:
            return
        near, far = socket.socketpair()
        self._accept(near, (stream.get_remote_address() or [""])[0])
        cleanup, has_ended = AsyncExitStack(), trio.Event()
        cleanup.callback(has_ended.set)
        self._carriers.start_soon(_carry, stream, far, cleanup)
        await has_ended.wait()  # the library takes the handler's end for the stream's


async def _carry(stream: Any, end: socket.socket, cleanup: AsyncExitStack) -> None:
    """Copy bytes both ways, until either side ends."""
    local = trio.SocketStream(trio.socket.from_stdlib_socket(end))

    async def copy(read: Any, write: Any) -> None:
        with suppress(*_FAILURES):
            while data := await read(_CHUNK_BYTES):
                await write(data)
        nursery.cancel_scope.cancel()

    async with cleanup, local:
        cleanup.push_async_callback(_close, stream)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(copy, stream.read, local.send_all)
            nursery.start_soon(copy, local.receive_some, stream.write)


async def _close(closable: Any) -> None:
    with trio.move_on_after(_CLOSE_TIMEOUT_S, shield=True), suppress(*_FAILURES):
        await closable.close()
