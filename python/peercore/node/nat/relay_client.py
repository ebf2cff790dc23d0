"""The client of a relay's line-based control protocol (docs/internals/formats/wire_format.md, "Relays").

Each connection begins with one request: "where" asks for its outside address, "lease" asks for a reservation, and
"fetch" picks up a caller that the relay has announced. The client uses bare sockets, because hole punching reuses their
local ports and the core takes over fetched connections.
"""

from __future__ import annotations

import asyncio
import ipaddress
import re
import socket
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from peercore import _core
from peercore.base import clock, routes
from peercore.base.url import parse_url, scheme_of, without_credentials
from peercore.identity import Identity

if TYPE_CHECKING:
    from peercore.transports.schemes import Transports
    from peercore.transports.stream import Stream

_MAX_LINE = 128
_NEXT_ADDRESS_AFTER_S = 2.0
_TOKEN = re.compile("[0-9a-f]{64}")
NO_ARGUMENT = "0" * 64  # fills the argument field of a request that needs none


class Refused(ConnectionError):
    """The relay does not grant this identity a reservation."""


class IpPort(NamedTuple):
    """An IP address and a port."""

    ip: ipaddress.IPv4Address | ipaddress.IPv6Address
    port: int

    @classmethod
    def of(cls, name: tuple[Any, ...]) -> IpPort:
        """Return the address of a socket's name. IPv4 within IPv6, as a dual-stack socket has it, becomes IPv4."""
        ip = ipaddress.ip_address(name[0])
        return cls(getattr(ip, "ipv4_mapped", None) or ip, name[1])

    @classmethod
    def parse(cls, text: object) -> IpPort:
        """Parse `1.2.3.4:5` or `[::1]:5`. Raises ValueError for anything else, including a host name."""
        parts = (
            re.fullmatch(r"(?:([0-9.]{7,15})|\[([0-9a-f:.]{2,45})\]):([0-9]{1,5})", text)
            if isinstance(text, str)
            else None
        )
        if parts is None or not 0 < int(parts[3]) < 1 << 16:
            raise ValueError("expected an IP address and a port")
        return cls.of((parts[1] or parts[2], int(parts[3])))

    @property
    def name(self) -> tuple[str, int]:
        """The address in the form that sockets use."""
        return str(self.ip), self.port

    @property
    def family(self) -> int:
        """The address family of a socket for this address."""
        return socket.AF_INET if self.ip.version == 4 else socket.AF_INET6

    def __str__(self) -> str:
        return f"{self.ip}:{self.port}" if self.ip.version == 4 else f"[{self.ip}]:{self.port}"


class Observation(NamedTuple):
    """The two ends of a connection to a relay, where the relay saw it come from, and the seconds it took to say so."""

    local: IpPort
    relay: IpPort
    outside: IpPort
    round_trip: float


def check_address(address: object) -> str:
    """Return a relay's address in normal form. Raises TypeError or ValueError."""
    if not isinstance(address, str):
        raise TypeError(f'a relay must be an address such as "relay://host:7500", not {type(address).__name__}')
    address = address.strip()
    if scheme_of(address) != "relay" or without_credentials(address) != address:
        raise ValueError(f'"{without_credentials(address)}" is not the address of a relay: expected relay://host:port')
    _core.Node.check_address(address)
    return "relay" + address[len("relay") :]


def shared_socket(family: int, local: IpPort | None = None) -> socket.socket:
    """Return a non-blocking socket whose local port can be shared, so that a punch can listen and dial on one port."""
    made = socket.socket(family)
    try:
        made.setblocking(False)
        if family != socket.AF_UNIX:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if local is not None:
            made.bind(local.name)
    except OSError:
        made.close()
        raise
    return made


async def connect(family: int, to: Any, local: IpPort | None = None) -> socket.socket:
    """Return a connected `shared_socket`."""
    made = shared_socket(family, local)
    try:
        await asyncio.get_running_loop().sock_connect(made, to)
    except BaseException:
        made.close()
        raise
    return made


class RelayClient:
    """One connection to a relay, for one request. Calls raise OSError, and have no timeout of their own."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._input = b""

    @property
    def connection(self) -> socket.socket:
        """The socket, which exists after `open`."""
        assert self._socket is not None
        return self._socket

    async def open(self, address: str, local: IpPort | None = None) -> None:
        """Connect to the first of the relay's addresses that works."""
        loop = asyncio.get_running_loop()
        url = parse_url(address)
        if not url.host:
            self._socket = await connect(socket.AF_UNIX, url.rest)
            return
        family = socket.AF_UNSPEC if local is None else local.family
        try:  # a numeric address needs no resolver thread
            found = socket.getaddrinfo(url.host, url.port, family, socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            found = await loop.getaddrinfo(url.host, url.port, family=family, type=socket.SOCK_STREAM)

        def dial(family: int, to: Any) -> Awaitable[socket.socket]:
            # Bind first. A port that `connect` picks may be another connection's too, and then a punch cannot listen.
            return connect(family, to, local or IpPort.of(("::" if family == socket.AF_INET6 else "0.0.0.0", 0)))

        for each in found[:-1]:
            with suppress(OSError):
                self._socket = await asyncio.wait_for(dial(each[0], each[4]), _NEXT_ADDRESS_AFTER_S)
                return
        self._socket = await dial(found[-1][0], found[-1][4])

    async def observe(self, address: str, local: IpPort | None = None) -> Observation:
        """Connect, and ask where the relay sees the connection come from."""
        await self.open(address, local)
        begun = clock.monotonic()
        await self._send(request_for("where", NO_ARGUMENT))
        word, _, outside = (await self.read_line()).partition(" ")
        with suppress(ValueError):
            if word == "from":
                ends = IpPort.of(self.connection.getsockname()), IpPort.of(self.connection.getpeername())
                return Observation(*ends, IpPort.parse(outside), clock.monotonic() - begun)
        raise ConnectionError("the response names no IP address and port")

    async def round_trip(self, address: str) -> float:
        """Connect, and return the seconds in which the relay responds."""
        return (await self.observe(address)).round_trip

    async def reserve(self, address: str, identity: Identity, name: str | None = None) -> None:
        """Connect, and get a reservation that lasts as long as the connection.

        It replaces the identity's reservation of the same `name`, by default the address. Raises Refused.
        """
        await self._connect(address)
        await self._send(request_for("lease", identity.peer_id))
        line = await self.read_line()
        if challenge := token_in(line, "challenge"):
            await self._send(proof(identity, challenge, name or address))
            line = await self.read_line()
        if line == "refused":
            raise Refused(f"it grants no reservation to {identity.peer_id}: add that peer id to the relay's `allow`")
        if line != "granted":
            raise ConnectionError("the response does not follow the relay protocol")

    @contextmanager
    def ended_by_a_move(self) -> Iterator[None]:
        """Abort the connection and leave the block without an error if the host's IP address changes.

        TCP does not report such a change, so a read in the block would otherwise just hang.
        """
        has_moved = False

        def end() -> None:
            nonlocal has_moved
            has_moved = True
            self._abort()

        try:
            with routes.on_move(ip, end) if (ip := self._peer_ip()) else nullcontext():
                yield
        except OSError:
            if not has_moved:
                raise

    async def ping(self) -> None:
        """Keep the reservation; the relay responds with a line."""
        await self._send(b"\n")

    async def fetch(self, token: str, transports: Transports) -> socket.socket | Stream:
        """Return a new connection to the same relay, which carries the link that it has announced."""
        relayed = await connect(self.connection.family, self.connection.getpeername())
        try:
            await asyncio.get_running_loop().sock_sendall(relayed, request_for("fetch", token))
        except BaseException:
            relayed.close()
            raise
        return relayed

    async def read_line(self) -> str:
        """Return the relay's next line. May be cancelled and called again."""
        while b"\n" not in self._input:
            if len(self._input) > _MAX_LINE:
                raise ConnectionError("the response does not follow the relay protocol")
            await asyncio.sleep(0)  # a relay that sends without pause must not starve the event loop
            if not (data := await self._receive()):
                raise ConnectionError("the connection was closed: the relay has stopped, or is too old for this")
            self._input += data
        line, _, self._input = self._input.partition(b"\n")
        return line.decode("ascii", "replace")

    # -- I/O, which `WebRelayClient` overrides

    async def _connect(self, address: str) -> None:
        await self.open(address)

    def _peer_ip(self) -> str | None:
        return None if self.connection.family == socket.AF_UNIX else str(self.connection.getpeername()[0])

    def _abort(self) -> None:
        with suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)

    async def _receive(self) -> bytes:
        return await asyncio.get_running_loop().sock_recv(self.connection, 4096)

    async def _send(self, data: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self.connection, data)

    def __enter__(self) -> RelayClient:
        return self

    def __exit__(self, *exception: object) -> None:
        if self._socket is not None:
            self._socket.close()


def token_in(line: str, word: str) -> str | None:
    """Return the token of a line that is `word` and a token."""
    first, _, token = line.partition(" ")
    return token if first == word and _TOKEN.fullmatch(token) else None


def proof(identity: Identity, challenge: str, name: str) -> bytes:
    """Return the response to a relay's challenge."""
    digest = _core.sha256(name.encode())
    return identity.public_key + identity.sign(b"peercore lease 1 " + challenge.encode() + digest) + digest


def request_for(verb: str, argument: str) -> bytes:
    """Return the request line with which a connection to a relay begins."""
    return f"peercore {verb} 1 {argument}\n".encode()
