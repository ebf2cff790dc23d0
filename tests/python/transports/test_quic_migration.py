"""``quic://`` between two network namespaces, whose addresses change."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import pytest
from node_pairs import identity
from waiting import until

from benchmarks.namespaces import FAR, NEAR, Host, connect, pair
from benchmarks.node.nat import Machine
from benchmarks.node.quic import change_address
from peercore import Node
from peercore.pool.errors import PeerConnectError
from peercore.transports.quic import connection

pytestmark = [pytest.mark.integration, pytest.mark.linux_only("QUIC")]


@dataclass
class Side:
    host: Host
    machine: Machine
    stack: ExitStack

    def start(self, number: int, listen: str | None) -> Node:
        node = Node(identity(number), listen)
        node.on("echo", lambda message: message.payload)
        return self.stack.enter_context(self.machine.running(node))

    def echoes(self, node: Node, peer: Node, size: int = 10) -> bool:
        async def ask() -> bool:
            payload = os.urandom(size)
            return bool(await node.request(peer.peer_id, "echo", payload, timeout=60) == payload)

        return self.machine.run(ask())

    def links_opened(self, node: Node) -> int:
        async def read() -> int:
            return int(node.get_stats()["links_opened"])

        return self.machine.run(read())


@pytest.fixture
def sides(namespaces: None) -> Iterator[list[Side]]:
    with ExitStack() as stack:
        yield [Side(host, stack.enter_context(Machine(host)), stack) for host in stack.enter_context(pair())]


def linked(sides: list[Side], left_at: str | None = None, right_at: str = FAR, dial: str = FAR) -> tuple[Node, Node]:
    right = sides[1].start(2, f"quic://{right_at}:7400")
    left = sides[0].start(1, left_at)
    sides[0].machine.run(left.dial(f"quic://{dial}:7400"))
    return left, right


def is_seen_at(node: Node, ip: str) -> bool:
    return any(each.remote[0] == ip and each.is_open for each in node.transport_host.quic_endpoints[0].connections)


def test_no_message_is_lost_or_repeated_while_the_dialer_moves(sides: list[Side]) -> None:
    (near, far), (left, right) = sides, linked(sides)
    asked, told, is_done = [], [], False
    left.on("tell", lambda message: told.append(message.payload))

    async def on_ask(message):
        asked.append(message.payload)
        await right.send(left.peer_id, "tell", message.payload)

    async def traffic() -> int:
        sent = 0
        while not is_done:
            await asyncio.gather(*(left.request(right.peer_id, "ask", sent + each, timeout=60) for each in range(10)))
            sent += 10
        return sent

    async def move() -> int:
        nonlocal is_done
        running, old = asyncio.ensure_future(traffic()), NEAR
        for new in (f"192.0.2.{number}" for number in (10, 11, 12, 13, 14, 13)):
            await asyncio.to_thread(change_address, near.host, old, new)
            goal, old = len(told) + 30, new
            await until(lambda goal=goal: len(told) >= goal or running.done())
        is_done = True
        return await running

    right.on("ask", on_ask)
    sent = near.machine.run(move())
    assert asked == told == list(range(sent))
    assert 2 <= far.links_opened(right) < 7


def test_three_changes_keep_the_connection_and_a_fourth_or_a_return_the_link(
    sides: list[Side], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "MOVE_TIMEOUT_S", 1000)
    (near, far), (left, right) = sides, linked(sides)
    opened, old = [], NEAR
    for new in (f"192.0.2.{number}" for number in (10, 11, 12, 13, 14, 13)):
        change_address(near.host, old, new)
        assert far.echoes(right, left)
        opened.append(near.links_opened(left))
        old = new
    assert opened == [1, 1, 1, 2, 2, 3]


@pytest.mark.parametrize("listen", [None, "quic://0.0.0.0:0", "quic://[::]:0"])
def test_an_idle_dialer_announces_its_new_network(
    sides: list[Side], listen: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "KEEP_ALIVE_S", 1000)
    monkeypatch.setattr(connection, "SILENCE_S", 1000)
    monkeypatch.setattr(connection, "MOVE_TIMEOUT_S", 1000)
    (near, far), (left, right) = sides, linked(sides, listen)
    near.host.run("ip link set veth0 down")
    connect("veth1", near.host, "198.51.100.1", far.host, "198.51.100.2")
    near.host.run("ip route add default via 198.51.100.2")
    assert far.echoes(right, left)
    assert near.links_opened(left) == 1


def test_a_move_during_the_handshake_ends_the_dial(sides: list[Side]) -> None:
    near, far = sides
    far.host.run("nft -f -", _drop(f"ip saddr {NEAR}"))
    left = near.start(1, "quic://0.0.0.0:0")

    async def dial() -> None:
        dialling = asyncio.ensure_future(left.dial(f"quic://{FAR}:7400"))
        await until(lambda: left.transport_host.quic_endpoints[0].connections)
        change_address(near.host, NEAR, "192.0.2.10")
        await dialling

    with pytest.raises(PeerConnectError, match="this host has moved"):
        near.machine.run(dial())


def test_a_connection_waits_while_the_dialer_has_no_network(sides: list[Side], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "MOVE_TIMEOUT_S", 1000)
    near, (left, right) = sides[0], linked(sides, "quic://0.0.0.0:0")
    (first,) = connections = left.transport_host.quic_endpoints[0].connections
    near.host.run(f"ip address del {NEAR}/24 dev veth0")

    async def stay_away() -> None:
        await until(lambda: not first._has_route)
        with monkeypatch.context() as patch:
            patch.setattr(connection, "SILENCE_S", 0.01)
            first._is_expecting = False  # so that the short time counts
            left.post(right.peer_id, "echo", 1)
            await asyncio.sleep(0.1)

    near.machine.run(stay_away())
    assert connections == {first}
    near.host.run("ip address add 192.0.2.10/24 dev veth0")
    assert near.echoes(left, right)


def test_a_dialer_soon_gives_up_a_new_path_that_a_nat_blocks(
    sides: list[Side], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "SILENCE_S", 1000)
    monkeypatch.setattr(connection, "MOVE_TIMEOUT_S", 0.05)
    (near, far), (left, right) = sides, linked(sides, "quic://0.0.0.0:0")
    (first,) = connections = left.transport_host.quic_endpoints[0].connections
    far.host.run("nft -f -", _drop("ip saddr 192.0.2.10"))
    change_address(near.host, NEAR, "192.0.2.10")
    near.machine.run(until(lambda: first not in connections))
    far.host.run("nft flush ruleset")
    assert near.echoes(left, right)


@pytest.mark.parametrize("zone", ["%veth0", "%25veth0"])
def test_a_link_local_address_is_dialled_in_its_zone(sides: list[Side], zone: str) -> None:
    for number, side in enumerate(sides, 1):
        side.host.run(f"ip address add fe80::{number}/64 dev veth0 nodad")
    assert sides[0].echoes(*linked(sides, right_at="[::]", dial=f"[fe80::2{zone}]"))


def test_a_dialer_that_listens_at_its_old_address_dials_anew(sides: list[Side]) -> None:
    near, (left, right) = sides[0], linked(sides, f"quic://{NEAR}:0")
    change_address(near.host, NEAR, "192.0.2.10")
    assert near.echoes(left, right)
    assert is_seen_at(right, "192.0.2.10")


def test_the_link_resumes_when_the_listener_moves(sides: list[Side]) -> None:
    (near, far), (left, right) = sides, linked(sides, right_at="0.0.0.0")

    async def add() -> None:
        left.add_peer(right.peer_id, [f"quic://{FAR}:7400", "quic://192.0.2.20:7400"])

    near.machine.run(add())
    change_address(far.host, FAR, "192.0.2.20")
    assert near.echoes(left, right)
    assert near.links_opened(left) == 2


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
def test_a_listener_responds_from_the_address_that_was_dialled(sides: list[Side], wildcard: str) -> None:
    near, far = sides
    far.host.run("ip address add 192.0.2.20/24 dev veth0")
    near.host.run("nft -f -", _drop(f"ip saddr {FAR}"))  # as a NAT would
    assert near.echoes(*linked(sides, right_at=wildcard, dial="192.0.2.20"))


@pytest.mark.parametrize("address", [FAR, "[2001:db8::2]"])
def test_a_path_with_an_mtu_of_1280_needs_no_fragments(sides: list[Side], address: str) -> None:
    for number, side in enumerate(sides, 1):
        side.host.run("ip link set veth0 mtu 1280")
        side.host.run(f"ip address add 2001:db8::{number}/64 dev veth0 nodad")
        side.host.run("nft -f -", _drop("ip frag-off & 0x3fff != 0") + _drop("exthdr frag exists"))
    assert sides[0].echoes(*linked(sides, right_at=address, dial=address), size=1_000_000)


def _drop(match: str) -> str:
    return f"table inet test {{ chain early {{ type filter hook prerouting priority -500; {match} drop; }}; }}\n"
