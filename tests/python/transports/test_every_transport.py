"""What holds on every transport. A scheme joins with one function under `@medium`."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from node_pairs import identity
from stream_proxy import Ledger, proxy_to
from tls_brokers import trusted_broker
from waiting import until

from benchmarks import servers
from peercore import Node, Relay
from peercore.base.url import parse_url
from peercore.node import Protocol
from peercore.node.errors import WrongPeerError
from peercore.node.nat.udp_addresses import TurnAddress
from peercore.transports import Host, Stream

MEDIA: dict[str, Any] = {}


def medium(listening: Callable[[Path], AsyncIterator[str]]) -> None:
    """Add a scheme by a function of that name: it gets a folder, starts what it needs, and yields where to listen."""
    MEDIA[listening.__name__] = contextlib.asynccontextmanager(listening)


@medium
async def memory(folder: Path) -> AsyncIterator[str]:
    yield "memory://right"


@medium
async def pipe(folder: Path) -> AsyncIterator[str]:
    yield "pipe://tests/right"


@medium
async def unix(folder: Path) -> AsyncIterator[str]:
    yield f"unix://{folder}/right"


@medium
async def tcp(folder: Path) -> AsyncIterator[str]:
    yield "tcp://127.0.0.1:0"


@medium
async def tls(folder: Path) -> AsyncIterator[str]:
    yield "tls://127.0.0.1:0"


@medium
async def quic(folder: Path) -> AsyncIterator[str]:
    yield "quic://127.0.0.1:0"


@medium
async def ws(folder: Path) -> AsyncIterator[str]:
    yield "ws://127.0.0.1:0/any/path"


@medium
async def wss(folder: Path) -> AsyncIterator[str]:
    yield "wss://127.0.0.1:0"


@medium
async def relay(folder: Path) -> AsyncIterator[str]:
    yield "tcp://127.0.0.1:0"


@medium
async def reservation(folder: Path) -> AsyncIterator[str]:
    with Relay(allow=[identity(2).peer_id]) as started:
        yield started.addresses[0]


@medium
async def turn(folder: Path) -> AsyncIterator[str]:
    with servers.coturn() as server:
        yield server.url


@medium
async def redis(folder: Path) -> AsyncIterator[str]:
    with servers.redis() as server:
        yield f"{server.url}/right"


@medium
async def nats(folder: Path) -> AsyncIterator[str]:
    with servers.nats() as server:
        yield f"{server.url}/right"


@medium
async def amqp(folder: Path) -> AsyncIterator[str]:
    with servers.rabbitmq() as server:
        yield f"{server.url}/right"


@medium
async def rediss(folder: Path) -> AsyncIterator[str]:
    with trusted_broker("rediss", folder) as server:
        yield f"{server.url}/right"


@medium
async def amqps(folder: Path) -> AsyncIterator[str]:
    with trusted_broker("amqps", folder) as server:
        yield f"{server.url}/right"


@medium
async def libp2p(folder: Path) -> AsyncIterator[str]:
    yield "libp2p://127.0.0.1:0"


@dataclass
class Way:
    """`left` reaches `right` at `address`; `cut` breaks the streams between them."""

    scheme: str
    left: Node
    right: Node
    address: str
    cut: Callable[[], None]


def cutting_what_is_accepted(host: Host, stack: contextlib.AsyncExitStack) -> Callable[[], None]:
    accepted: list[Stream | socket.socket] = []
    accept = host.accept

    def remember(stream: Stream | socket.socket, *arguments: Any, **options: Any) -> None:
        accepted.append(stream if isinstance(stream, Stream) else stack.enter_context(stream.dup()))
        accept(stream, *arguments, **options)

    def cut() -> None:
        for stream in accepted:
            with contextlib.suppress(OSError):
                stream.close() if isinstance(stream, Stream) else stream.shutdown(socket.SHUT_RDWR)

    host.accept = remember  # type: ignore[method-assign,assignment]
    stack.callback(cut)
    return cut


async def opened_turn_address(node: Node) -> str:
    """Return the node's address at its TURN server, open to this host. Nodes do not punch on loopback."""
    (client,) = Protocol(node).attached(TurnAddress)
    await until(lambda: client.allocation)
    client.allocation.sendto(b"\0", parse_url(node.addresses[0])[2:4])
    await until(lambda: node.get_stats()["quic_stray_datagrams"])
    return f"quic://{client.allocation.address}"


@pytest.fixture
async def way(
    scheme: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Way]:
    folder = tmp_path_factory.mktemp("way")
    monkeypatch.setenv("PEERCORE_PIPE_BASE", str(folder))
    async with contextlib.AsyncExitStack() as stack:
        where = await stack.enter_async_context(MEDIA[scheme](folder))
        options = {
            "reservation": {"listen": None, "relays": where},
            "turn": {"listen": "quic://127.0.0.1:0", "turn": where},
        }
        right = Node(identity(2), **options.get(scheme, {"listen": where}))
        cut = cutting_what_is_accepted(right.transport_host, stack)  # before a transport takes hold of `accept`
        await stack.enter_async_context(right)
        await until(lambda: right.addresses)
        right.on("echo", lambda message: message.payload)
        address = await opened_turn_address(right) if scheme == "turn" else right.addresses[0]
        if address.startswith(("tcp:", "tls:", "unix:")):
            proxy = await stack.enter_async_context(proxy_to(address))
            address, cut = proxy.address, proxy.cut
        if scheme == "relay":
            address = stack.enter_context(Relay(peers={right.peer_id: address})).addresses[0]
        left = await stack.enter_async_context(Node(identity(1), None))
        left.add_peer(right.peer_id, address)
        yield Way(scheme, left, right, address, cut)


MARKS = {
    **{each: [pytest.mark.integration] for each in ("redis", "rediss", "nats")},
    "quic": [pytest.mark.linux_only("QUIC")],
    "turn": [pytest.mark.integration, pytest.mark.linux_only("STUN or TURN")],
    "amqp": [pytest.mark.slow],
    "amqps": [pytest.mark.outside],
    "libp2p": [pytest.mark.outside, pytest.mark.libp2p],
}
pytestmark = pytest.mark.parametrize("scheme", [pytest.param(each, marks=MARKS.get(each, [])) for each in MEDIA])


async def test_messages_of_any_size_go_both_ways_and_the_scheme_is_reported(way: Way) -> None:
    left, right = way.left, way.right
    for size in (0, 200, 70_000, 3_000_000):
        payload = os.urandom(size)
        assert await left.request(right.peer_id, "echo", payload) == payload
    scheme = "relay" if way.scheme == "reservation" else way.scheme
    assert left.transports == {right.peer_id: "quic" if scheme == "turn" else scheme}
    assert right.transports == {left.peer_id: "tcp" if way.scheme == "relay" else scheme}
    assert dict(left.peers) == {right.peer_id: way.address}
    await left.stop()
    await until(lambda: not right.get_stats()["connections"])
    assert (right.get_stats()["links_left"], right.get_stats()["links_lost"]) == (1, 0)


async def test_nothing_is_lost_doubled_or_reordered_while_the_way_is_cut(way: Way) -> None:
    async with Ledger(way.left, way.right) as ledger:
        for _ in range(4):
            way.cut()
            await ledger.advances()
    assert way.left.get_stats()["links_opened"] >= 5


async def test_dial_checks_who_responds(way: Way) -> None:
    assert await way.left.dial(way.address, way.right.peer_id) == way.right.peer_id
    if not way.address.startswith("relay:"):  # which goes by the peer id
        with pytest.raises(WrongPeerError):
            await asyncio.wait_for(way.left.dial(way.address, identity(3).peer_id), 60)
