"""Addresses that protocols find, hint at and advertise."""

import asyncio
import subprocess
import sys
from typing import Any

import pytest
from node_pairs import identity

from benchmarks.namespaces import NEAR, pair
from peercore import Node
from peercore.node import Protocol
from peercore.node.errors import UnknownPeer

RIGHT = identity(2).peer_id


class Book(Protocol):
    def __init__(self, node: Node, addresses: Any) -> None:
        super().__init__(node)
        self.addresses, self.asked = addresses, 0
        self.attach()

    async def find_addresses(self, peer_id: str) -> list[str]:
        self.asked += 1
        await asyncio.sleep(0.01)
        return [*self.addresses] if peer_id == RIGHT else []


async def test_every_call_needs_only_the_peer_id_and_they_keep_their_order() -> None:
    async with Node(identity(1), None) as left, Node(identity(2)) as right:
        got: list[int] = []
        right.on("note", lambda message: got.append(message.payload))
        book = Book(left, right.addresses)
        await asyncio.gather(
            left.post(RIGHT, "note", 0),
            left.post(RIGHT, "note", 1, 2),
            left.send(RIGHT, "note", 3),
            left.request(RIGHT, "note", 4),
            left.send_many(RIGHT, "note", [5, 6]),
        )
        assert (got, book.asked) == (list(range(7)), 1)


async def test_a_peer_is_followed_to_its_next_address() -> None:
    async with Node(identity(1), None) as left:
        book = Book(left, [])
        for listen in ("tcp://127.0.0.1:0", "memory://moved", "tcp://127.0.0.1:0"):
            async with Node(identity(2), listen) as right:
                right.on("where", lambda _, listen=listen: listen)
                book.addresses = right.addresses
                assert await left.request(RIGHT, "where") == listen


async def test_a_peer_that_nobody_knows_is_unknown(caplog: pytest.LogCaptureFixture) -> None:
    async with Node(identity(1), None) as node:
        Book(node, None)
        Book(node, ["http://127.0.0.1:9", "tcp://no-port", 7])
        for peer_id in (RIGHT, RIGHT, node.peer_id, "alice"):
            for call in (node.send, node.request, lambda *to: node.send_many(*to, [1]), lambda *to: node.post(*to, 1)):
                with pytest.raises(UnknownPeer, match=peer_id):
                    await call(peer_id, "note")
        assert (dict(node.peers), RIGHT in node.peers) == ({}, False)
        assert "Book failed" in caplog.text


@pytest.mark.parametrize("dead", range(3))
async def test_added_addresses_go_first_then_the_protocols_in_their_order(dead: int) -> None:
    async with Node(identity(1), None) as left, Node(identity(2), [f"memory://{n}" for n in range(3)]) as right:
        addresses = [f"memory://dead{n}" for n in range(dead)] + right.addresses[dead:]
        left.add_peer(RIGHT, addresses[0])
        Book(left, addresses[1:2])
        Book(left, addresses[2:])
        assert await left.send(RIGHT, "note")
        assert left.peers[RIGHT] == addresses[dead]


async def test_hints_are_used_but_replace_nothing() -> None:
    async with Node(identity(1), None) as left, Node(identity(2), ["memory://a", "tcp://127.0.0.1:0"]) as right:
        hints = Protocol(left)
        for bad in (None, 7, [None, b"x", "tcp://\n:1", "unix:///run/other", "tcp://" + "a" * 600 + ":1"]):
            hints.learn_addresses(RIGHT, bad)  # type: ignore[arg-type]
        hints.learn_addresses("alice", right.addresses)
        with pytest.raises(UnknownPeer):
            left.post(RIGHT, "note", 1)
        hints.learn_addresses(RIGHT, ["memory://nobody", "memory://a"])
        assert not left.peers
        assert await left.send(RIGHT, "note")
        await left.stop()
        left.add_peer(RIGHT, right.addresses[1])
        await left.start()
        hints.learn_addresses(RIGHT, ["memory://a"])
        assert await left.send(RIGHT, "note")
        assert left.transports == {RIGHT: "tcp"}


ADVERTISE = """
import asyncio, peercore, peercore.node
async def main():
    listen = ["tcp://0.0.0.0:7400", "memory://a", "tls://[::]:7401"]
    async with peercore.Node(peercore.Identity.create(), listen) as node:
        print(*peercore.node.Protocol(node).advertised_addresses())
asyncio.run(main())
"""


@pytest.mark.linux_only("Ranking addresses by routes and drivers")
def test_container_bridges_come_after_every_other_interface(namespaces: object) -> None:
    with pair() as (near, _):
        commands = []
        for number, name in enumerate(["docker0", *(f"net{each}" for each in range(11)), "lan", "uplink"]):
            address = f"172.{17 + number}.0.{1 if number != 12 else 9}/16"
            commands += [f"link add {name} type bridge", f"address add {address} dev {name}", f"link set {name} up"]
        commands += ["route add default via 172.30.0.2", "link add vpn0 type veth peer name vpn1"]
        commands += ["address add 10.9.0.2/24 dev vpn0", "link set vpn0 up", "link set vpn1 up"]
        near.run("ip -batch -", "\n".join(commands) + "\n")
        shown = subprocess.check_output(near.command(sys.executable, "-c", ADVERTISE), text=True).split()
        hosts = ["172.30.0.1", NEAR, "10.9.0.2"]
        assert shown[:7] == [
            *(f"tcp://{host}:7400" for host in hosts),
            *(f"tls://{host}:7401" for host in hosts),
            "tcp://172.29.0.9:7400",
        ]
        many = [*(f"tcp://172.{each}.0.1:1" for each in range(17, 29)), "tcp://10.9.0.3:1", "relay://relay.example:1"]
        code = f"from peercore.transports.addresses import nearest; print(*nearest({many}, 3))"
        assert near.run(f"{sys.executable} -", code).split() == [*many[-2:], many[0]]


def test_the_hosts_own_addresses_are_advertised_with_loopback_last(namespaces: object) -> None:
    with pair() as (near, _):
        shown = subprocess.check_output(near.command(sys.executable, "-c", ADVERTISE), text=True).split()
    remote = [f"tcp://{NEAR}:7400", f"tls://{NEAR}:7401"]
    assert shown[:5] == [*remote, "memory://a", "tcp://127.0.0.1:7400", "tls://127.0.0.1:7401"]
