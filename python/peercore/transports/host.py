"""The two sides of the interface between a node and a transport."""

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
    from peercore.transports.quic import Endpoint

_MAX_EARLY = 1024
"""Accepted streams that wait for the node to finish starting."""


class Transport:
    """Base class of a scheme's implementation. It is untrusted: the link authenticates, encrypts and resumes.

    A node makes one when the scheme is first used, perhaps before its loop runs, and a new one after `close`.
    Addresses come with their passwords; the node removes those from what is returned or raised.
    """

    def __init__(self, host: Host) -> None:
        self.host = host

    def check(self, address: str) -> None:
        """Raise ValueError for a malformed address. Called before `listen` and `dial`, and by `Node.add_peer`."""

    async def listen(self, address: str) -> str:
        """Pass incoming streams to `host.accept` from now on, and return the address for `Node.addresses`.

        An exception fails `Node.start`.
        """
        raise ValueError(f"cannot listen on {address}: this scheme only dials")

    async def dial(self, address: str, peer_id: str) -> Stream | socket.socket:
        """Return a new stream, or a connected socket. Cancelled after `host.connection_timeout`.

        `peer_id` is empty if any peer will do. The node retries, and also dials only to see whether a way works.
        """
        raise NotImplementedError

    def may_dial_learned(self, address: str) -> bool:
        """Return whether to dial an address that came from the network. It has no user or password."""
        return False

    def stats(self) -> dict[str, int]:
        """Return counters for `Node.get_stats`. Those of the same name are added up."""
        return {}

    async def close(self) -> None:
        """Release everything. Called when the node has stopped, or has failed to start."""


class Host:
    """A node as its transports see it: `Node.transport_host`. Belongs to the node's event loop.

    Attributes
    ----------
    peer_id, connection_timeout, tls_certificate
        The node's; the last is a path, or empty.
    quic_endpoints
        One for each ``quic://`` address that the node listens on, for STUN and hole punching.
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
        self._early: list[Callable[[], None]] | None = None  # a list while the node starts

    @property
    def identity(self) -> Identity:
        """The node's key, for a medium with identities of its own. Read it in `listen` or `dial`.

        Raises RuntimeError where there is no node, as when a command only checks an address.
        """
        if self._identity is None:
            raise RuntimeError("this host belongs to no node, and so has no identity")
        return self._identity

    def accept(self, stream: Stream | socket.socket, scheme: str, source: str = "") -> None:
        """Take over an incoming stream or connected socket. It is closed if the node does not run.

        Parameters
        ----------
        scheme
            For `Node.transports`, and to rank the link against other addresses.
        source
            The key for `max_links_per_source`, such as the client's IP address; empty for no limit.
        """
        if self._core is not None and self._core.running:
            self._core.accept(native_form(stream), scheme, source)
        elif self._early is not None and len(self._early) < _MAX_EARLY:
            self._early.append(partial(self.accept, stream, scheme, source))
        else:
            stream.close()

    async def connect(self, stream: Stream | socket.socket, scheme: str, peer_id: str) -> None:
        """Take over an outgoing stream or connected socket, and move the peer's link there. The peer must `accept`.

        When it breaks, the link returns to the peer's addresses.

        Raises
        ------
        ConnectionError
            The handshake has failed, or the node does not run. The present link stays.
        """
        if self._core is None or not self._core.running:
            stream.close()
            raise ConnectionError("the node is not running")
        await self._core.dial_over(native_form(stream), scheme, peer_id)

    def add_address(self, address: str) -> None:
        """Add an address at which the node is reached to `Node.addresses`, until it is removed or the node stops."""
        if (self._core is not None or self._early is not None) and public_form(address) not in self._addresses:
            self._addresses.append(public_form(address))

    def remove_address(self, address: str) -> None:
        """Remove an address from `Node.addresses`, if it is there."""
        with suppress(ValueError):
            self._addresses.remove(public_form(address))


def native_form(stream: Stream | socket.socket) -> Stream | int:
    """Return what the native node takes: a socket gives up its descriptor."""
    if isinstance(stream, Stream):
        return stream
    if not isinstance(stream, socket.socket):
        raise TypeError(f"expected a peercore.transports.Stream or a socket, not {type(stream).__name__}")
    stream.setblocking(False)
    with suppress(OSError):  # not TCP
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return stream.detach()
