"""The two sides of the interface between a node and a transport.

The node calls a `Transport` to listen and to dial. The transport calls the node's `Host` to hand over incoming streams
and to publish addresses. `node/connector.py` sets the host's private attributes when the node starts and stops.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from peercore import _core
from peercore.identity import Identity
from peercore.transports.addresses import public_form
from peercore.transports.stream import Stream

if TYPE_CHECKING:
    from peercore.transports.quic.endpoint import Endpoint

_MAX_EARLY = 1024
"""How many accepted streams may wait for the node to finish starting."""


class Transport:
    """The base class for the implementation of an address scheme.

    A transport only carries bytes, and need not be trusted. The link on top of it authenticates the peer, encrypts the
    data, and resumes after a broken stream.

    A node creates the transport when the scheme is first used, which may be before the event loop runs. After `close`,
    the node creates a new transport when it needs one.

    The methods receive addresses with their passwords. The node removes the passwords from what the methods return or
    raise.
    """

    def __init__(self, host: Host) -> None:
        self.host = host

    def check(self, address: str) -> None:
        """Raise ValueError if the address is malformed.

        The node calls this method before `listen` and `dial`, and in `Node.add_peer`.
        """

    async def listen(self, address: str) -> str:
        """Begin to listen at an address, and return the address that `Node.addresses` should list.

        The transport passes each incoming stream to `Host.accept` of ``self.host``. An exception makes `Node.start`
        fail. The default implementation raises ValueError, which suits a scheme that only dials.
        """
        raise ValueError(f"cannot listen on {address}: this scheme supports only outgoing connections")

    async def dial(self, address: str, peer_id: str) -> Stream | socket.socket:
        """Connect to an address, and return a new `Stream` or a connected socket.

        `peer_id` is empty if the node accepts any peer at the address. The node cancels the call after its
        ``connection_timeout``, and retries a failed dial itself. It also dials just to test whether an address works.
        """
        raise NotImplementedError

    def may_dial_learned(self, address: str) -> bool:
        """Return whether the node may dial an address that it has learned from the network. The default is False.

        Such an address never contains a user or a password.
        """
        return False

    def stats(self) -> dict[str, int]:
        """Return counters for `Node.get_stats`. The node adds up the counters of the same name from all transports."""
        return {}

    async def close(self) -> None:
        """Release all resources. The node calls this method when it has stopped, or has failed to start."""


class Host:
    """The interface through which transports use their node. `Node.transport_host` returns it.

    It belongs to the node's event loop.

    Attributes
    ----------
    peer_id
        The node's peer id.
    connection_timeout
        The seconds that one attempt to connect may take.
    tls_certificate
        The path of the node's certificate file. It is empty if the node was given none.
    quic_endpoints
        One endpoint for each ``quic://`` address on which the node listens. STUN and hole punching use them.
    """

    def __init__(
        self, peer_id: str, connection_timeout: float, tls_certificate: str, identity: Identity | None = None
    ) -> None:
        self._identity = identity
        self.peer_id = peer_id
        self.connection_timeout = connection_timeout
        self.tls_certificate = tls_certificate
        self.quic_endpoints: list[Endpoint] = []
        self._core: _core.Node | None = None
        self._addresses: list[str] = []
        self._early: list[Callable[[], None]] | None = None  # the deferred `accept` calls; None unless starting

    @property
    def identity(self) -> Identity:
        """The node's key pair, for a transport whose network has its own authentication.

        Read it in `Transport.listen` or `Transport.dial`. It raises RuntimeError if the host belongs to no node, as
        when a command only checks an address.
        """
        if self._identity is None:
            raise RuntimeError("this host belongs to no node, and so has no identity")
        return self._identity

    def accept(self, stream: Stream | socket.socket, scheme: str, source: str = "") -> None:
        """Hand an incoming stream or connected socket to the node.

        If the node is neither running nor starting, the stream is closed.

        Parameters
        ----------
        scheme
            The scheme that `Node.transports` shows for the link. The node also uses it to rank the link against the
            peer's other addresses.
        source
            Where the stream comes from, such as the client's IP address. The node applies ``max_links_per_source`` to
            each source. An empty source has no limit.
        """
        if self._core is not None and self._core.running:
            self._core.accept(native_form(stream), scheme, source)
        elif self._early is not None and len(self._early) < _MAX_EARLY:
            self._early.append(partial(self.accept, stream, scheme, source))
        else:
            stream.close()

    async def connect(self, stream: Stream | socket.socket, scheme: str, peer_id: str) -> None:
        """Hand an outgoing stream or connected socket to the node, and move the link to the peer onto it.

        The peer must pass the other end to its own `accept`. When the stream breaks, the link returns to the peer's
        addresses.

        Raises
        ------
        ConnectionError
            The handshake has failed, or the node is not running. An existing link to the peer stays.
        """
        if self._core is None or not self._core.running:
            stream.close()
            raise ConnectionError("the node is not running")
        await self._core.dial_over(native_form(stream), scheme, peer_id)

    def add_address(self, address: str) -> None:
        """Add an address at which the node can be reached to `Node.addresses`.

        The address stays until you remove it or the node stops. The call does nothing if the node is neither running
        nor starting.
        """
        if (self._core is not None or self._early is not None) and public_form(address) not in self._addresses:
            self._addresses.append(public_form(address))

    def remove_address(self, address: str) -> None:
        """Remove an address from `Node.addresses`, if it is there."""
        with suppress(ValueError):
            self._addresses.remove(public_form(address))


def native_form(stream: Stream | socket.socket) -> Stream | int:
    """Return a stream in the form that the core takes. A socket is detached, and its descriptor is returned."""
    if isinstance(stream, Stream):
        return stream
    if not isinstance(stream, socket.socket):
        raise TypeError(f"expected a peercore.transports.Stream or a socket, not {type(stream).__name__}")
    stream.setblocking(False)
    with suppress(OSError):  # not TCP
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return stream.detach()
