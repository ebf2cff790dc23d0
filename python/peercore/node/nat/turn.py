"""One allocation at a TURN server (RFC 8656), as a datagram transport."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, TypeVar, cast

from aioice import stun, turn

from peercore.base import routes
from peercore.base.eager_task import start_eagerly
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within, wait_for
from peercore.node.nat.relay_client import IpPort
from peercore.node.nat.servers import TurnServer
from peercore.node.nat.stun import reason_of

_Result = TypeVar("_Result")

RENEW_INTERVAL_S = 20.0
"""Far below the lifetime: it keeps the NAT's mapping, and shows soon that the server has forgotten the allocation."""
RESPONSE_TIMEOUT_S = 5.0
_LIFETIME_S = 600
_CHANNEL_RENEWAL_S = 120  # which also renews the permission, whose lifetime is 300 s
_RELEASE_TIMEOUT_S = 0.5
_MAX_WAITING = 256
"""Datagrams that wait for the server to bind a channel."""
_MAX_BUFFERED_BYTES = 256 << 10
_RECEIVE_BUFFER_BYTES = 1 << 20


class Allocation(asyncio.DatagramProtocol):
    """A relayed address. What it sends to a peer also makes the server pass what comes from that IP address.

    `receiver` is its protocol, from `open` on.
    It uses aioice's client directly, because the transport that aioice wraps around it renews only after 500 s.

    Attributes
    ----------
    address
        The relayed one, after `open`.
    """

    address: IpPort

    def __init__(self, server: TurnServer, receiver: asyncio.DatagramProtocol) -> None:
        super().__init__()
        self._server, self._receiver = server, receiver
        kind = turn.TurnClientUdpProtocol if server.transport == "udp" else turn.TurnClientTcpProtocol
        where = server.host, server.port
        self._client: Any = kind(where, server.user, server.password, _LIFETIME_S, _CHANNEL_RENEWAL_S)
        self._connection: Any = None
        self._server_ip = ""
        self._sending = TaskGroup()
        self._in_doubt = asyncio.Event()

    async def open(self) -> None:
        """Connect and allocate. Raises OSError or TimeoutError; call `release` in any case."""
        loop, server, client = asyncio.get_running_loop(), self._server, self._client
        if server.transport == "udp":
            self._connection, _ = await loop.create_datagram_endpoint(lambda: client, remote_addr=client.server)
            udp = self._connection.get_extra_info("socket")
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        else:
            context = ssl.create_default_context() if server.transport == "tls" else None
            self._connection, _ = await loop.create_connection(lambda: client, server.host, server.port, ssl=context)
        self._server_ip = self._connection.get_extra_info("peername")[0]
        self.address = IpPort.of(await self._transact(client.connect()))
        client.receiver = self
        self._receiver.connection_made(cast(asyncio.DatagramTransport, self))

    async def keep(self) -> None:
        """Renew the allocation until the host's address changes. Raises OSError or TimeoutError if that fails."""
        has_moved = False

        def on_move() -> None:  # the server knows an allocation by the address that has asked for it
            nonlocal has_moved
            has_moved = True
            self._in_doubt.set()

        with routes.on_move(self._server_ip, on_move):
            while True:
                await is_set_within(self._in_doubt, RENEW_INTERVAL_S)
                self._in_doubt.clear()
                if has_moved:
                    self._connection.abort()
                    return
                if self._connection.is_closing() or self._client.channel_number > turn.CHANNEL_NUMBER_MAX:
                    raise ConnectionError("the allocation has ended")
                request = stun.Message(stun.Method.REFRESH, stun.Class.REQUEST, attributes={"LIFETIME": _LIFETIME_S})
                await self._transact(self._client.request_with_retry(request))

    def renew_now(self) -> None:
        """Find out whether the server still has the allocation."""
        self._in_doubt.set()

    async def release(self) -> None:
        """Release the allocation, without waiting long for a server that is away."""
        try:
            self._sending.cancel()
            if self._client.receiver is not None:
                with suppress(asyncio.TimeoutError):
                    await wait_for(self._client.delete(), _RELEASE_TIMEOUT_S)
        finally:
            if self._connection is not None:
                self._connection.abort()

    # -- for the receiver

    def get_extra_info(self, name: str) -> object:
        """Return the relayed address as "sockname"."""
        return self.address.name if name == "sockname" else None

    def close(self) -> None:
        """Do nothing: whoever opened the allocation releases it."""

    def sendto(self, data: bytes, addr: tuple[Any, ...]) -> None:
        """Send a datagram to a peer, or drop it as a full network does."""
        is_full = len(self._sending) >= _MAX_WAITING or self._connection.get_write_buffer_size() > _MAX_BUFFERED_BYTES
        if not is_full and not self._connection.is_closing():
            task = start_eagerly(self._send(data, addr[:2]))
            if not task.done():
                self._sending.keep(task)

    # -- for aioice

    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        """Pass on what aioice has unwrapped."""
        self._receiver.datagram_received(data, addr)

    def connection_lost(self, exc: Exception | None) -> None:
        """End `keep`."""
        self.renew_now()

    # -- private

    async def _send(self, data: bytes, addr: tuple[Any, ...]) -> None:
        with suppress(OSError, stun.TransactionError):  # the server may forbid this peer
            await self._client.send_data(data, addr)

    async def _transact(self, request: Coroutine[Any, Any, _Result]) -> _Result:
        try:
            return await wait_for(request, RESPONSE_TIMEOUT_S)
        except stun.TransactionError as error:
            is_unauthorized = error.response is not None and error.response.error_code == 401
            reason = "the user or the password is wrong" if is_unauthorized else reason_of(error)
        raise ConnectionError(reason)
