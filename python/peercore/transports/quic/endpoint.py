"""One UDP port with its QUIC connections, which STUN and hole punching may share.

All traffic must use the same port for a NAT's mapping to apply to it. `Endpoint` therefore demultiplexes incoming
datagrams: a known connection id goes to its `Connection`, a QUIC Initial may open a new one, and non-QUIC datagrams go
to the registered handlers. An endpoint runs on its own socket, or on a datagram transport such as a TURN allocation.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING, Any

from peercore.base import clock, routes
from peercore.base.logs import get_logger
from peercore.base.loop_io import io_of
from peercore.base.platform import route_changes
from peercore.transports.addresses import source_of
from peercore.transports.quic import admission
from peercore.transports.quic.udp import Address, Arrival, UdpSocket
from peercore.transports.stream import Stream, respond_now

if TYPE_CHECKING:
    from peercore.transports.quic.connection import Connection

logger = get_logger("peercore.transports")

Handler = Callable[[bytes, Address], bool]
Accept = Callable[[Stream, str, str], None]
"""Takes an incoming stream with its scheme and its source, as `Host.accept` does."""

MAX_HANDSHAKES = 256
"""The limit on incoming handshakes in progress. One more evicts the oldest of the source that has the most."""
_FIRST_QUIC_BYTE = b"\x40"


class Endpoint(asyncio.DatagramProtocol):
    """Accepts and dials QUIC connections through one socket. Belongs to the node's event loop.

    `Host.quic_endpoints` lists those that listen, from before the node's protocols start until the node has stopped.
    Accepted connections go to `accept` by themselves, under `scheme`. A handshake may take `timeout` seconds.

    Attributes
    ----------
    address
        Where the socket is bound, perhaps ``0.0.0.0``, or ``::``, which serves IPv4 too.
    scheme_of_source
        Another scheme for what is accepted from an address, such as a peer's at a TURN server.
    """

    def __init__(
        self, accept: Accept, timeout: float, counts: Counter[str], scheme: str = "quic", *, listens: bool = True
    ) -> None:
        self._accept = accept
        self.timeout = timeout
        self.counts = counts
        self.scheme = scheme
        self.address: Address = ("", 0)
        self.scheme_of_source: dict[Address, str] = {}
        self.by_id: dict[bytes, Connection] = {}
        self.connections: set[Connection] = set()
        self._tokens = admission.Tokens() if listens else None
        self._handshakes: dict[Connection, str] = {}  # incoming handshakes and their sources, the oldest first
        self._handlers: list[Handler] = []
        self._socket: UdpSocket | None = None
        self._carrier: Any = None  # a datagram transport that is used in place of the socket
        self._unwatch: Callable[[], None] | None = None
        self._receiving: dict[Connection, None] = {}  # an ordered set of those that got datagrams in this batch
        self._asked: tuple[Address, str] | None = None  # while a handler runs: the source, and the local address

    # -- for the node's protocols

    def send(self, datagram: bytes, address: Address, *, hops: int = 0) -> None:
        """Send one datagram from this socket to an IP address. It never raises: the datagram may be lost.

        `hops` is its time to live, in place of the system's.
        """
        local = self._asked[1] if self._asked is not None and self._asked[0] == address else ""
        if hops and self._socket is not None:
            self._socket.send_nearby(datagram, address, hops)
        else:
            self.send_all([datagram], address, local)

    def add_handler(self, handler: Handler) -> None:
        """Call ``handler(datagram, source)`` for datagrams whose first byte is below 64, such as STUN's (RFC 9443).

        It returns whether the datagram was its own. One that no handler takes is counted as stray.
        """
        self._handlers.append(handler)

    def remove_handler(self, handler: Handler) -> None:
        """Undo `add_handler`, if it was called."""
        with suppress(ValueError):
            self._handlers.remove(handler)

    async def dial(self, address: Address, *, punching: bool = True) -> Stream:
        """Open a connection from this socket to an IP address, and return its stream, as for ``host.connect``.

        The first packet is repeated after 0.3 s, and then at doubling intervals. The caller sets the timeout.

        Parameters
        ----------
        punching
            Go on after ICMP's "port unreachable", which a NAT may send until its side has punched.

        Raises
        ------
        OSError
            There is no route, the endpoint is closed, or the handshake has failed.
        """
        from peercore.transports.quic.connection import Connection

        if self._socket is None and self._carrier is None:
            raise ConnectionError(f"the {self.scheme} endpoint is closed")
        connection = Connection(self, address, routes.source_toward(address[0]) if self.is_wildcard else "")
        connection.minds_refusals = not punching
        self._add(connection)
        try:
            connection.transmit()
            if (failure := await connection.opened) is not None:
                raise failure
        except BaseException:
            connection.end(None)
            raise
        return connection.stream

    def sibling(self, scheme: str) -> Endpoint:
        """Return a new endpoint of this node, to `bind` or as a datagram transport's protocol. The caller closes it.

        Such a transport needs `sendto`, `close` and ``get_extra_info("sockname")``.
        """
        return Endpoint(self._accept, self.timeout, self.counts, scheme)

    def close(self) -> None:
        """End the connections, and close the socket or the transport."""
        for connection in list(self.connections):
            connection.end(ConnectionError("the endpoint was closed"))
        parts = self._socket, self._carrier
        self._socket = self._carrier = None
        for part in filter(None, parts):
            part.close()

    # -- over another transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin to send through `transport`."""
        self._carrier = transport
        self.address = transport.get_extra_info("sockname")[:2]

    def datagram_received(self, data: bytes, addr: Address) -> None:
        """Take a datagram from the transport."""
        self._on_arrivals([([data], addr[:2], "")])

    def connection_lost(self, exc: Exception | None) -> None:
        """End the connections, since the transport has gone."""
        self._carrier = None
        self.close()

    # -- for the transport and the connections

    def bind(self, address: Address) -> None:
        """Open the socket. Raises OSError."""
        self._socket = UdpSocket(address, self._on_arrivals, self._on_refused)
        self.address = self._socket.address

    @property
    def is_wildcard(self) -> bool:
        """Whether the socket sends from whichever address the route has."""
        return self.address[0] in ("0.0.0.0", "::")

    @property
    def is_busy(self) -> bool:
        """Whether a connection may still have bytes to deliver."""
        return any(each.is_open for each in self.connections)

    def send_all(self, datagrams: list[bytes], address: Address, local: str = "") -> None:
        """Send datagrams, from the IP address `local` if that is given."""
        if self._socket is not None:
            self._socket.send(datagrams, address, local)
        elif self._carrier is not None:
            for datagram in datagrams:
                self._carrier.sendto(datagram, address)

    def is_receiving(self, connection: Connection) -> bool:
        """Return whether the connection is in the current batch of arrivals, after which it will transmit anyway."""
        return connection in self._receiving

    def on_open(self, connection: Connection) -> None:
        """Hand an incoming connection to the node, now that its handshake is complete."""
        if (source := self._handshakes.pop(connection, None)) is not None:
            self._accept(connection.stream, self.scheme_of_source.get(connection.remote, self.scheme), source)

    def forget(self, connection: Connection) -> None:
        """Remove a connection that has ended."""
        self.connections.discard(connection)
        self._handshakes.pop(connection, None)
        for connection_id in connection.ids:
            self.by_id.pop(connection_id, None)
        if self._unwatch is not None and not self.connections:
            self._unwatch()
            self._unwatch = None

    # -- private

    def _add(self, connection: Connection) -> None:
        self.connections.add(connection)
        if self._unwatch is None and self._socket is not None:  # from the start, since a handshake cannot migrate
            self._unwatch = route_changes.watch(self._on_routes_changed)

    def _on_arrivals(self, arrivals: list[Arrival]) -> None:
        """Route a batch of datagrams, and then let each affected connection transmit once."""
        receiving = self._receiving
        try:
            for datagrams, source, local in arrivals:
                for connection_id, group in groupby(datagrams, admission.destination_id):
                    if (connection := self.by_id.get(connection_id)) is not None:
                        receiving[connection] = None
                        connection.receive(list(group), source)
                    else:
                        for datagram in group:
                            self._on_unknown(datagram, source, local)
            if receiving:
                # Let the links respond now, so that QUIC's acknowledgements travel with the responses.
                respond_now(io_of(asyncio.get_running_loop()), [each.stream for each in receiving])
        finally:
            self._receiving = {}
            for connection in receiving:
                connection.transmit()

    def _on_unknown(self, datagram: bytes, source: Address, local: str) -> None:
        if datagram < _FIRST_QUIC_BYTE:
            is_taken = bool(datagram) and self._ask_handlers(datagram, source, local)
        else:
            is_taken = self._admit(datagram, source, local)
        if not is_taken:
            self.counts["quic_stray_datagrams"] += 1

    def _ask_handlers(self, datagram: bytes, source: Address, local: str) -> bool:
        self._asked = source, local
        try:
            return any(handler(datagram, source) for handler in list(self._handlers))
        except Exception:
            logger.exception("A handler of datagrams failed")
            return False
        finally:
            self._asked = None

    def _admit(self, datagram: bytes, source: Address, local: str) -> bool:
        """Respond to an Initial: with a Retry, which costs no memory, until the source has proved its address."""
        if self._tokens is None or (initial := admission.read_initial(datagram)) is None:
            return False
        from peercore.transports.quic.connection import Connection
        from peercore.transports.quic.settings import retry_packet

        now = clock.monotonic()
        if (first_id := self._tokens.first_id(source, initial, now)) is None:
            retry = retry_packet(initial, *self._tokens.issue(source, initial.destination_id, now))
            self.send_all([retry], source, local)
            return True
        if (connection := self.by_id.get(initial.destination_id)) is None:
            if len(self._handshakes) >= MAX_HANDSHAKES:
                self._displace_handshake()
            connection = Connection(self, source, local, (first_id, initial.destination_id))
            self._add(connection)
            self._handshakes[connection] = source_of(source)
        self._receiving[connection] = None
        connection.receive([datagram], source)
        return True

    def _displace_handshake(self) -> None:
        busiest = Counter(self._handshakes.values()).most_common(1)[0][0]
        self.counts["quic_displaced_handshakes"] += 1
        next(each for each, source in self._handshakes.items() if source == busiest).end(None)

    def _on_refused(self, address: Address, quoted: bytes) -> None:
        for connection in [each for each in self.connections if each.remote == address]:
            connection.on_refused(quoted)

    def _on_routes_changed(self) -> None:
        for connection in list(self.connections):
            connection.on_routes_changed()
