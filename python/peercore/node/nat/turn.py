"""One allocation at a TURN server (RFC 8656), as a datagram transport.

When no direct UDP path exists, a TURN server lends the node a public address and forwards its datagrams. `Allocation`
makes that address look like a UDP socket to a QUIC endpoint. `TurnAddress` in `udp_addresses.py` calls `open`, `keep`
and `release`, in that order.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, cast

from aioice import stun, turn

from peercore.base import routes
from peercore.base.eager_task import start_eagerly
from peercore.base.race import first_success
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within
from peercore.node.nat.relay_client import IpPort
from peercore.node.nat.servers import TurnServer
from peercore.node.nat.stun import addresses_of, reason_of
from peercore.transports.addresses import is_loopback

RENEW_INTERVAL_S = 20.0
"""Frequent renewals keep the NAT's mapping alive, and soon reveal that the server has lost the allocation."""
RESPONSE_TIMEOUT_S = 5.0
_HEAD_START_S = 1.0
"""The delay before a server's next address is tried too. It is long, since each allocation uses the user's quota."""
_MAX_REDIRECTS = 3
_LIFETIME_S = 600
_CHANNEL_RENEWAL_S = 120  # which also renews the permission, whose lifetime is 300 s
_RELEASE_TIMEOUT_S = 0.5
_MAX_WAITING = 256
"""How many datagrams may wait for the server to bind a channel."""
_MAX_BUFFERED_BYTES = 256 << 10
_RECEIVE_BUFFER_BYTES = 1 << 20

# aioice skips the attributes that its tables lack.
for _attribute in (
    (0x8023, "ALTERNATE-SERVER", stun.pack_address, stun.unpack_address),
    (0x8003, "ALTERNATE-DOMAIN", stun.pack_string, stun.unpack_string),
):
    stun.ATTRIBUTES_BY_TYPE[_attribute[0]] = stun.ATTRIBUTES_BY_NAME[_attribute[1]] = _attribute


class Allocation(asyncio.DatagramProtocol):
    """A relayed address. Sending to a peer also makes the server forward what comes from that peer's IP address.

    From `open` on, the allocation is the transport of the datagram protocol `receiver`.
    It uses aioice's client directly, because the transport that aioice wraps around it renews only after 500 s.

    Attributes
    ----------
    address
        The relayed address, which `open` sets.
    """

    address: IpPort

    def __init__(self, server: TurnServer, receiver: asyncio.DatagramProtocol) -> None:
        super().__init__()
        self._server = server
        self._receiver = receiver
        self._client: Any = None
        self._connection: Any = None
        self._tried: list[Any] = []  # the other clients that may have a connection
        self._server_ip = ""
        self._sending = TaskGroup()
        self._in_doubt = asyncio.Event()  # wakes `keep` to check the allocation at once

    async def open(self) -> None:
        """Allocate at the first of the server's addresses that grants that.

        Raises OSError or TimeoutError; call `release` in any case.
        """
        failures: list[Exception] = []

        async def attempt(where: IpPort) -> Any:
            try:
                return await self._allocate_from(where)
            except OSError as error:
                failures.append(error)
                return None

        found = await addresses_of(self._server.host, self._server.port)
        client = await first_success(found, attempt, min(_HEAD_START_S, RESPONSE_TIMEOUT_S / len(found)))
        if client is None:  # prefer an error from a server that responded to one from an unreachable address
            raise min(failures, key=lambda each: type(each) not in (ConnectionError, ssl.SSLCertVerificationError))
        self._tried.remove(client)
        self._client = client
        self._connection = client.transport
        self._server_ip = client.server[0]
        self.address = IpPort.of(client.relayed_address)
        client.receiver = self
        await _release(self._tried)
        self._tried.clear()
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
                await _transact(self._client.request_with_retry(request))

    def renew_now(self) -> None:
        """Find out whether the server still has the allocation."""
        self._in_doubt.set()

    async def release(self) -> None:
        """Release the allocation, without waiting long for a server that is offline."""
        self._sending.cancel()
        await _release([*self._tried, *filter(None, [self._client])])

    # -- for the receiver

    def get_extra_info(self, name: str) -> object:
        """Return the relayed address as "sockname"."""
        return self.address.name if name == "sockname" else None

    def close(self) -> None:
        """Do nothing: whoever opened the allocation releases it."""

    def sendto(self, data: bytes, addr: tuple[Any, ...]) -> None:
        """Send a datagram to a peer. Drop it if the buffers are full, as a congested network would."""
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

    async def _allocate_from(self, where: IpPort) -> Any:
        """Allocate at `where`, following redirects (RFC 8489, section 10), and return the aioice client."""
        asked = set()
        name = self._server.host
        while True:
            asked.add(where)
            client = await self._connect(where, name)
            try:
                await _transact(client.connect())
                return client
            except _TryAlternate as alternate:
                client.transport.abort()
                where = alternate.where
                name = alternate.name or name
            if where in asked:
                raise ConnectionError(f"its redirects lead back to {where}")
            if len(asked) > _MAX_REDIRECTS:
                raise ConnectionError(f"it redirects more than {_MAX_REDIRECTS} times")
            if not _may_redirect(IpPort.of(client.server), where, name):
                raise ConnectionError(f"its redirect to {where} names no other server")

    async def _connect(self, where: IpPort, name: str) -> Any:
        """Return a connected client. `name` is what a certificate has to be for."""
        loop = asyncio.get_running_loop()
        server = self._server
        kind = turn.TurnClientUdpProtocol if server.transport == "udp" else turn.TurnClientTcpProtocol
        client: Any = kind(where.name, server.user, server.password, _LIFETIME_S, _CHANNEL_RENEWAL_S)
        if server.transport == "udp":
            connection, _ = await loop.create_datagram_endpoint(lambda: client, remote_addr=where.name)
            connection.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        elif server.transport == "tls":
            await loop.create_connection(
                lambda: client, *where.name, ssl=ssl.create_default_context(), server_hostname=name
            )
        else:
            await loop.create_connection(lambda: client, *where.name)
        self._tried.append(client)
        return client


class _TryAlternate(ConnectionError):
    """Error 300, with the other server's address and, for TLS, perhaps its name."""

    def __init__(self, where: IpPort, name: str) -> None:
        super().__init__(f"it redirects to {where}")
        self.where = where
        self.name = name


def _may_redirect(server: IpPort, to: IpPort, name: str) -> bool:
    """Return whether a redirect is safe to follow.

    Redirects need not be authenticated, so a remote server must not be able to point at this host's own services.
    """
    try:
        name.encode("idna")
    except UnicodeError:
        return False
    is_internal = is_loopback(str(to.ip)) or to.ip.is_link_local
    return (
        bool(to.port) and name.isprintable() and not to.ip.is_multicast and (server.ip.is_loopback or not is_internal)
    )


async def _transact[Result](request: Coroutine[Any, Any, Result]) -> Result:
    """Await a request to the server, and convert aioice's errors to ConnectionError or `_TryAlternate`."""
    try:
        return await asyncio.wait_for(request, RESPONSE_TIMEOUT_S)
    except stun.TransactionError as error:
        code, attributes = (error.response.error_code, error.response.attributes) if error.response else (None, {})
        reason = "the user or the password is wrong" if code == 401 else reason_of(error)
    if code == 300 and "ALTERNATE-SERVER" in attributes:
        raise _TryAlternate(IpPort.of(attributes["ALTERNATE-SERVER"]), attributes.get("ALTERNATE-DOMAIN", ""))
    raise ConnectionError(reason)


async def _release(clients: list[Any]) -> None:
    """Close the clients. One that has logged in may have an allocation, even if the response has not come yet."""
    try:
        with suppress(TimeoutError):
            await asyncio.wait_for(
                asyncio.gather(*(each.delete() for each in clients if each.integrity_key)), _RELEASE_TIMEOUT_S
            )
    finally:
        for client in clients:
            client.transport.abort()
