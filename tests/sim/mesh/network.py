"""``sim://HOST:PORT``: connections that behave as those of TCP do, over lines that can be slow, lossy or cut."""

from __future__ import annotations

import asyncio
import errno
import itertools
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore.base.url import parse_url
from peercore.members import Members, links, twins
from peercore.pool import error_import, errors
from peercore.transports import Stream, Transport, schemes
from peercore.transports.stream import respond_now
from tests.sim.mesh.world import Loop, World, running_loop

_WINDOW_BYTES, _SEGMENT_BYTES = 256 << 10, 1448
_PIECE_BYTES = 5 * _SEGMENT_BYTES
"""A slow line delivers a write in such pieces, so the receiver hears from the sender before the last byte."""
_RETRANSMIT_S = 0.2
_MAX_RETRANSMIT_S = 1.0
"""The core caps the timeout of its sockets at this."""
_FIN, _RESET = b"fin", b"reset"
"""Told from data by their identity."""


@dataclass(frozen=True)
class Line:
    """What lies between a host and the rest of the network, in each direction."""

    delay_s: float
    bytes_per_s: float = 12e6
    loss: float = 0.0


@dataclass(eq=False)
class Port:
    """Where one process meets the network. A packet for a port that is not `is_up` gets no response at all."""

    host: str
    loop: Loop
    is_up: bool = True
    ends: dict[End, None] = field(default_factory=dict)
    refused_at: set[str] = field(default_factory=set)  # the addresses whose last dial was refused


class Network:
    """lines: by host. A host keeps its name, and `addresses` says under which name it is dialled at present."""

    def __init__(self, world: World) -> None:
        self.world, self.dice = world, world.dice("network")
        self.lines: dict[str, Line] = {}
        self.addresses: dict[str, str] = {}
        self.ports: dict[str, Port] = {}  # of the process that runs on each host
        self.listeners: dict[tuple[Port, int], SimTransport] = {}
        self.sent: Counter[str] = Counter()  # bytes, by host
        self.numbers = itertools.count(1024)
        self._dropped: Counter[tuple[str, str]] = Counter()
        self._refusing: Counter[str] = Counter()
        self._free_at: dict[str, float] = {}
        schemes.BUILT_IN["sim"] = f"{__name__}:SimTransport"
        _let_refusals_count()

    def plug_in(self, host: str, loop: Loop) -> Port:
        """Return the port of a new process."""
        self.addresses.setdefault(host, host)
        port = self.ports[host] = Port(host, loop)
        return port

    def unplug(self, port: Port, *, silently: bool) -> None:
        """End a process. Its kernel resets the connections, unless the power has gone too."""
        port.is_up = False
        if silently:
            del self.ports[port.host]
        for end in list(port.ends):
            end.forget(None if silently else _RESET)
            port.loop.call_soon(end.stream.connection_lost, None)

    # -- faults

    @contextmanager
    def dropping(self, senders: list[str], receivers: list[str]) -> Iterator[None]:
        """Drop all packets in one direction."""
        ways = Counter(itertools.product(senders, receivers))
        self._dropped += ways
        try:
            yield
        finally:
            self._dropped -= ways

    def cut(self, host: str) -> AbstractContextManager[None]:
        """Drop all packets from and to a host, also those of hosts that come later."""
        return self.dropping([host], ["*"])

    @contextmanager
    def refusing(self, host: str) -> Iterator[None]:
        """Refuse new connections to a host, as a firewall does."""
        self._refusing[host] += 1
        try:
            yield
        finally:
            self._refusing[host] -= 1

    def reset(self, host: str) -> None:
        """Reset all connections of a host at both ends, as a proxy does when it restarts."""
        for end in list(self.ports[host].ends) if host in self.ports else ():
            end.forget(_RESET)
            end.port.loop.call_soon(end.stream.connection_lost, ConnectionResetError())

    # -- packets

    def passes(self, sender: str, receiver: str) -> bool:
        """Return whether a packet would arrive now."""
        ways = (sender, receiver), (sender, "*"), (receiver, "*")
        return self._dropped.keys().isdisjoint(ways) and receiver in self.ports

    def is_slow(self, *hosts: str) -> bool:
        """Return whether one of the hosts has less than the usual bandwidth."""
        return any(self.lines[each].bytes_per_s < Line.bytes_per_s for each in hosts)

    def travel_time(self, sender: str, receiver: str, size: int) -> float:
        """Return how long data takes. All connections of the sender share its line, and each loss costs a timeout."""
        near, far, now = self.lines[sender], self.lines[receiver], self.world.now
        sent = max(now, self._free_at.get(sender, now)) + size / min(near.bytes_per_s, far.bytes_per_s)
        self._free_at[sender] = sent
        seconds = sent - now + (near.delay_s + far.delay_s) * self.dice.uniform(1, 1.3)
        chance_of_loss = 1 - ((1 - near.loss) * (1 - far.loss)) ** min(size // _SEGMENT_BYTES + 1, 8)
        while chance_of_loss and self.dice.random() < chance_of_loss:
            seconds += _RETRANSMIT_S
        return seconds

    async def connect(self, port: Port, name: str, number: int) -> Stream:
        """Shake hands with whoever has that name. Like a real dial, it may never get a response."""
        while True:
            host = next((host for host, address in self.addresses.items() if address == name), None)
            if host and port.is_up:
                await asyncio.sleep(self.travel_time(port.host, host, 0) + self.travel_time(host, port.host, 0))
                if port.is_up and self.passes(port.host, host) and self.passes(host, port.host):
                    break
            await asyncio.sleep(_MAX_RETRANSMIT_S)
        far = self.ports[host]
        if self._refusing[host] or not far.is_up or (far, number) not in self.listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "nothing listens there")
        ours, theirs = End(self, port), End(self, far)
        ours.other, theirs.other = theirs, ours
        ours.stream.connection_made(ours)
        far.loop.call_soon(theirs.stream.connection_made, theirs)
        far.loop.call_soon(self.listeners[far, number].host.accept, theirs.stream, "sim", port.host)
        return ours.stream


class End:
    """One end of a connection, as its `Stream` uses it. Nothing is lost: it waits until a packet gets through."""

    other: End

    def __init__(self, network: Network, port: Port) -> None:
        self.port, self.stream = port, Stream()
        self._network, self._world = network, network.world
        self._under_way: deque[tuple[float, bytes]] = deque()
        self._unread: deque[bytes] = deque()
        self._unconfirmed = 0  # bytes
        self._is_reading, self._is_paused = True, False
        port.ends[self] = None

    def write(self, data: bytes) -> None:
        self._send(data)
        self._network.sent[self.port.host] += len(data)
        self._unconfirmed += len(data)
        if self._unconfirmed > _WINDOW_BYTES and not self._is_paused:
            self._is_paused = True
            self.stream.pause_writing()

    def close(self) -> None:
        self.forget(_FIN)

    def abort(self) -> None:
        self.forget(_RESET)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self.port.loop.call_soon(self._read)

    def forget(self, last_word: bytes | None) -> None:
        """Give the connection up. Only an orderly close still sends what has not arrived."""
        if self in self.port.ends:
            if last_word is not _FIN:
                self._under_way = deque()
            if last_word is not None:
                self._send(last_word)
            del self.port.ends[self]

    def _send(self, data: bytes) -> None:
        if self in self.port.ends:
            self._put(data)

    def _put(self, data: bytes) -> None:
        if len(data) > _PIECE_BYTES and self._network.is_slow(self.port.host, self.other.port.host):
            for start in range(0, len(data), _PIECE_BYTES):
                self._put(data[start : start + _PIECE_BYTES])
            return
        arrival = self._world.now + self._network.travel_time(self.port.host, self.other.port.host, len(data))
        self._under_way.append((arrival, data))
        if len(self._under_way) == 1:
            self._world.at(arrival, partial(self._arrive, self._under_way))

    def _arrive(self, under_way: deque[tuple[float, bytes]]) -> None:
        world, other = self._world, self.other
        if under_way is not self._under_way:
            return
        if not self._network.passes(self.port.host, other.port.host):
            pause = self._network.dice.uniform(_RETRANSMIT_S, _MAX_RETRANSMIT_S)
            return world.at(world.now + pause, partial(self._arrive, under_way))
        while under_way and under_way[0][0] <= world.now:
            world.trace(data := under_way.popleft()[1])
            if other in other.port.ends:
                other._unread.append(data)
                other.port.loop.call_soon(other._read)
            elif not other._under_way and self in self.port.ends:
                other._put(_RESET)  # from a kernel that does not know the connection
        if under_way:
            world.at(under_way[0][0], partial(self._arrive, under_way))

    def _read(self) -> None:
        while self._unread and self._is_reading:
            data = self._unread.popleft()
            if data is _FIN or data is _RESET:
                self.forget(None)
                self.stream.connection_lost(None if data is _FIN else ConnectionResetError())
            else:
                self.stream.data_received(data)
                self.other._confirm(len(data))
        respond_now(self.port.loop.driver, [self.stream])  # as over a socket, which the core reads and writes itself

    def _confirm(self, size: int) -> None:
        self._unconfirmed -= size
        if self._is_paused and self._unconfirmed <= _WINDOW_BYTES // 2:
            self._is_paused = False
            self.port.loop.call_soon(self.stream.resume_writing)


class SimTransport(Transport):
    """The scheme, as a node loads it."""

    def may_dial_learned(self, address: str) -> bool:
        return True

    async def listen(self, address: str) -> str:
        (network, port), url = _place(), parse_url(address)
        number = url.port or next(network.numbers)
        network.listeners[port, number] = self
        return f"sim://{url.host}:{number}"

    async def dial(self, address: str, peer_id: str) -> Stream:
        (network, port), url = _place(), parse_url(address)
        port.refused_at.discard(address)
        try:
            return await network.connect(port, url.host, url.port)
        except ConnectionRefusedError:
            port.refused_at.add(address)
            raise

    async def close(self) -> None:
        listeners = _place()[0].listeners
        for key in [key for key, transport in listeners.items() if transport is self]:
            del listeners[key]


def _let_refusals_count() -> None:
    """The core takes an unknown scheme for a broker's, whose refusal says nothing about a peer, unlike TCP's."""
    report = Members.on_dial_failed

    def on_dial_failed(members: Members, peer_id: str, address: str, cause: str) -> None:
        report(members, peer_id, address, "gone" if address in _place()[1].refused_at else cause)

    Members.on_dial_failed = on_dial_failed
    links.DIRECT_SCHEMES = twins.DIRECT_SCHEMES = ("sim",)
    error_import._imported = errors  # or a thread would import them


def _place() -> tuple[Network, Port]:
    life: Any = running_loop().life
    return life.network, life.port
