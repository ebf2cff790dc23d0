"""Nodes that listen on QUIC behind the NATs of nftables, with coturn or a hub in the middle."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import aioice
import pytest
from nat_pairs import ALICE, BOB, Pair, wait
from waiting import SAFETY_S, until

from benchmarks.node.nat import (
    INSIDE,
    MIDDLE,
    ORDINARY,
    OUTSIDE,
    REJECTS,
    RESPONDS,
    SYMMETRIC,
    Internet,
    Machine,
    coturn_in,
    entered,
    internet,
    relay_in,
)
from benchmarks.node.quic import change_address
from peercore import Identity, Mesh, Node
from peercore.bench.certificates import Authority
from peercore.node.nat import check, hole_punch, udp_addresses, udp_punch
from peercore.node.nat.servers import StunServer
from peercore.node.protocol import Protocol

pytestmark = pytest.mark.linux_only("QUIC")

QUIC = "quic://0.0.0.0:0"
SHIFTING = 'meta l4proto udp masquerade to :30000-30999; oifname "wan*" masquerade'
"""An ordinary NAT that does not keep a UDP port, which only STUN can find out."""
_CROSSING = """
table ip crossing {
    set dialled { type ipv4_addr . inet_service; flags dynamic; }
    chain transit {
        type filter hook forward priority 0;
        tcp flags == syn add @dialled { ip saddr . tcp sport } ip daddr . tcp dport != @dialled drop
    }
}
"""


@pytest.fixture
def net(namespaces: None) -> Iterator[Internet]:
    with internet() as made:
        yield made


@pytest.fixture
def stack(net: Internet) -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


@pytest.fixture
def turn_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(udp_punch, "TURN_AFTER_S", 0)


def set_nats_that_refuse_tcp(net: Internet, kind: str, unasked: str) -> None:
    """Also refuse a SYN that crosses the one from inside. Or TCP would win whenever both dial within 20 µs."""
    net.set_nats(kind, kind, unasked=unasked)
    for router in net.routers:
        router.run('nft insert rule inet filter forward iifname "wan*" tcp flags == syn reject with tcp reset')


def make_dials_cross(net: Internet) -> None:
    """Let no SYN reach a router before that router's host has dialled too, as on a long path."""
    net.middle.run("nft -f -", _CROSSING)


@pytest.mark.parametrize("unasked", [REJECTS, RESPONDS])
def test_the_link_moves_to_quic_through_routers_that_do_not_drop(net: Internet, stack: ExitStack, unasked: str) -> None:
    set_nats_that_refuse_tcp(net, SHIFTING if unasked == REJECTS else ORDINARY, unasked)
    server = stack.enter_context(coturn_in(net))
    pair = Pair(stack, net, net.hosts, listen=QUIC, stun=f"stun:{MIDDLE}:{server.port}")
    pair.runs_over("quic")
    pair.relay.close()
    server.kill()
    pair.runs_over("quic")
    pair.settle()


@pytest.mark.parametrize("unasked", [REJECTS, RESPONDS])
def test_dials_that_cross_get_tcp_through_routers_that_do_not_drop(
    net: Internet, stack: ExitStack, unasked: str
) -> None:
    net.set_nats(ORDINARY, ORDINARY, unasked=unasked)
    make_dials_cross(net)
    pair = Pair(stack, net, net.hosts, listen=QUIC)
    pair.runs_over("tcp")
    pair.settle()


@pytest.mark.parametrize("spoiled", [[0], [1], [0, 1]], ids=["caller", "called", "both"])
def test_new_ports_get_past_a_nat_that_has_moved_the_usual_port(
    net: Internet, stack: ExitStack, spoiled: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """After one clash, Linux gives every new flow of that port the second mapping, while STUN still sees the first."""
    monkeypatch.setattr(udp_punch, "PROBE_FOR_S", 0.5)
    monkeypatch.setattr(udp_punch, "_UNUSED_CHECK_S", 0.02)
    monkeypatch.setattr(hole_punch, "tcp_targets", lambda *_: [])
    monkeypatch.setattr(hole_punch, "retry_delay", lambda _: 0)
    net.set_nats(SHIFTING, SHIFTING, unasked=RESPONDS)
    server = stack.enter_context(coturn_in(net))
    for side in spoiled:
        with entered(net.hosts[side]), socket.socket(type=socket.SOCK_DGRAM) as usual:
            usual.bind(("0.0.0.0", 7400))
            usual.settimeout(SAFETY_S)
            usual.sendto(bytes.fromhex("0001 0000 2112a442") + bytes(12), (MIDDLE, server.port))
            outside = aioice.stun.parse_message(usual.recv(1500)).attributes["XOR-MAPPED-ADDRESS"]
            with entered(net.middle), socket.socket(type=socket.SOCK_DGRAM) as early:
                early.bind((MIDDLE, 0))
                early.settimeout(SAFETY_S)
                early.sendto(b"x", outside)
                usual.sendto(b"x", early.getsockname())
                assert early.recvfrom(1)[1] != outside
    pair = Pair(stack, net, net.hosts, listen="quic://0.0.0.0:7400", stun=f"stun:{MIDDLE}:{server.port}")
    pair.runs_over("quic")
    pair.settle()
    pair.right.run(pair.bob.stop())
    wait(lambda: len(net.hosts[0].run("ss --udp --all --no-header").splitlines()) == 1)


def test_a_new_port_gets_past_the_entry_that_an_early_dial_has_left_in_a_nat(
    net: Internet, stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(udp_punch, "PROBE_FOR_S", 0.5)
    monkeypatch.setattr(udp_punch, "_UNUSED_CHECK_S", 0.02)
    monkeypatch.setattr(hole_punch, "tcp_targets", lambda *_: [])
    monkeypatch.setattr(hole_punch, "retry_delay", lambda _: 0)
    net.set_nats(ORDINARY, ORDINARY, unasked=RESPONDS)
    with entered(net.hosts[0]), socket.socket(type=socket.SOCK_DGRAM) as early:
        early.bind(("0.0.0.0", 7400))
        early.sendto(b"x", (OUTSIDE[1], 7400))
    pair = Pair(stack, net, net.hosts, listen="quic://0.0.0.0:7400")
    pair.runs_over("quic")
    assert not pair.bob.transport_host.quic_endpoints[0].connections
    pair.settle()
    pair.left.run(pair.alice.stop())
    wait(lambda: len(net.hosts[1].run("ss --udp --all --no-header").splitlines()) == 1)


async def test_an_attempt_goes_on_without_a_new_port_that_cannot_be_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Node(Identity.create(), "quic://127.0.0.1:0") as node:
        monkeypatch.setattr(node.transport_host.quic_endpoints[0], "address", ("192.0.2.1", 7400))  # no longer ours
        with udp_punch.at_new_port(Protocol(node), node.transport_host) as endpoint:
            assert endpoint is None


def test_a_host_that_moves_turns_to_its_relay_and_servers_at_once(
    net: Internet, stack: ExitStack, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for timer in ("reservation.PING_INTERVAL_S", "udp_addresses.ASK_INTERVAL_S", "turn.RENEW_INTERVAL_S"):
        monkeypatch.setattr(f"peercore.node.nat.{timer}", 1000)
    net.set_nats(SYMMETRIC, SYMMETRIC)
    server, relay = stack.enter_context(coturn_in(net)), stack.enter_context(relay_in(net, BOB.peer_id))
    left, right = (stack.enter_context(Machine(host)) for host in net.hosts)
    bob = Node(BOB, QUIC, relays=relay.addresses, stun=f"stun:{MIDDLE}:{server.port}", turn=server.url)
    bob.on("echo", lambda message: message.payload)
    stack.enter_context(right.running(bob))
    turn = next(each for each in bob._protocols.attached if isinstance(each, udp_addresses.TurnAddress))
    wait(lambda: turn.allocation and len(bob.addresses) == 3)
    allocation, addresses = turn.allocation, set(bob.addresses)
    change_address(net.hosts[1], INSIDE[1], "192.168.2.20", "lan")
    net.hosts[1].run("ip route add default via 192.168.2.1")
    wait(lambda: turn.allocation not in (None, allocation) and set(bob.addresses) - addresses)
    alice = Node(ALICE, None)
    alice.add_peer(BOB.peer_id, relay.addresses)
    stack.enter_context(left.running(alice))
    assert left.run(_echoed(alice, 7)) == 7
    assert "retrying" not in caplog.text


def test_without_stun_the_local_port_is_tried_at_the_outside_address(net: Internet, stack: ExitStack) -> None:
    set_nats_that_refuse_tcp(net, ORDINARY, REJECTS)
    pair = Pair(stack, net, net.hosts, listen="quic://[::]:0")
    pair.runs_over("quic")
    pair.settle()


@pytest.mark.parametrize("own", [({"listen": QUIC}, {"listen": QUIC}), ({"listen": QUIC}, {}), ({}, {"listen": QUIC})])
def test_tcp_is_taken_where_it_works(net: Internet, stack: ExitStack, own: Any) -> None:
    pair = Pair(stack, net, net.hosts, own)
    pair.runs_over("tcp")
    pair.settle()


@pytest.mark.parametrize("public", [0, 1])
def test_a_host_without_a_nat_follows_the_port_of_a_symmetric_one(
    net: Internet, stack: ExitStack, public: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    net.set_nats(SYMMETRIC, SYMMETRIC)
    monkeypatch.setattr(hole_punch, "tcp_targets", lambda *_: [])
    pair = Pair(stack, net, (net.hosts[0], net.middle) if public else (net.middle, net.hosts[0]), listen=QUIC)
    pair.runs_over("quic")
    pair.settle()


@pytest.mark.parametrize("holder", [0, 1])
@pytest.mark.usefixtures("turn_at_once")
def test_one_side_s_turn_server_carries_the_link_between_symmetric_nats(
    net: Internet, stack: ExitStack, holder: int
) -> None:
    net.set_nats(SYMMETRIC, SYMMETRIC)
    turn = {"turn": stack.enter_context(coturn_in(net)).url}
    pair = Pair(stack, net, net.hosts, ({}, turn) if holder else (turn, {}), listen=QUIC)
    pair.runs_over("turn")
    pair.relay.close()
    pair.runs_over("turn")
    pair.settle()


@pytest.mark.usefixtures("turn_at_once")
def test_turn_over_tcp_and_tls_works_where_udp_is_blocked(
    net: Internet, stack: ExitStack, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca_file))
    net.set_nats(SYMMETRIC, SYMMETRIC)
    for router in net.routers:
        router.run("nft insert rule inet filter forward meta l4proto udp drop")
    files = authority.issue("middle", (MIDDLE,))
    url = stack.enter_context(coturn_in(net, f"--cert={files.certificate_file}", f"--pkey={files.key_file}")).url
    own = {"turn": f"{url}?transport=tcp"}, {"turn": url.replace("turn:", "turns:")}
    pair = Pair(stack, net, net.hosts, own, listen=QUIC)
    pair.runs_over("turn")
    pair.bob.on("echo", lambda message: message.payload)
    payload = os.urandom(1_000_000)
    assert pair.left.run(_echoed(pair.alice, payload)) == payload
    pair.settle()


async def _echoed(node: Node, payload: object, peer_id: str = BOB.peer_id) -> object:
    return await node.request(peer_id, "echo", payload, timeout=60)


def test_a_direct_path_is_preferred_to_turn(net: Internet, stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(udp_punch, "TURN_AFTER_S", 3)  # for a loaded machine
    set_nats_that_refuse_tcp(net, ORDINARY, REJECTS)
    turn = {"turn": stack.enter_context(coturn_in(net)).url}
    pair = Pair(stack, net, net.hosts, (turn, turn), listen=QUIC)
    pair.runs_over("quic")
    pair.settle()


@pytest.mark.slow
def test_the_relay_bridges_a_restart_of_the_turn_server(net: Internet, stack: ExitStack) -> None:
    net.set_nats(SYMMETRIC, SYMMETRIC)
    server = stack.enter_context(coturn_in(net))
    pair = Pair(stack, net, net.hosts, ({}, {"turn": server.url}), listen=QUIC)
    pair.runs_over("turn")
    server.kill()
    with entered(net.middle):
        server.start()
    pair.runs_over("relay")
    pair.runs_over("turn")
    pair.settle()


def test_the_outside_address_is_published_and_replaced(
    net: Internet, stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(udp_addresses, "ASK_INTERVAL_S", 0.02)
    servers = [f"stun:{MIDDLE}:{stack.enter_context(coturn_in(net)).port}" for _ in range(2)]
    machine = stack.enter_context(Machine(net.hosts[0]))
    node = stack.enter_context(machine.running(Node(BOB, "quic://0.0.0.0:7400", stun=servers)))
    wait(lambda: node.addresses == ["quic://0.0.0.0:7400", f"quic://{OUTSIDE[0]}:7400"])
    moved = "198.51.100.77"
    net.routers[0].run(f"ip address del {OUTSIDE[0]}/24 dev wan0")
    net.routers[0].run(f"ip address add {moved}/24 dev wan0")
    wait(lambda: node.addresses == ["quic://0.0.0.0:7400", f"quic://{moved}:7400"])


@pytest.mark.parametrize("listen", [["tcp://0.0.0.0:7400"], ["tcp://0.0.0.0:7400", "quic://0.0.0.0:7401"]])
def test_members_learn_their_outside_address_from_a_hub(net: Internet, stack: ExitStack, listen: list[str]) -> None:
    async def make(**options: Any) -> Mesh:
        return Mesh(None, **options)

    def start(machine: Machine, **options: Any) -> Any:
        return stack.enter_context(machine.running(machine.run(make(**options))))

    set_nats_that_refuse_tcp(net, SHIFTING, REJECTS)
    middle, left, right = (stack.enter_context(Machine(host)) for host in (net.middle, *net.hosts))
    hub = start(middle, create=True, name="hub", hub=True, listen=listen)
    alice = start(left, join=middle.run(hub.invite("alice")))
    bob = start(right, join=middle.run(hub.invite("bob")))
    bob.node.on("echo", lambda message: message.payload)
    left.run(until(lambda: "bob" in alice.members))
    assert left.run(_echoed(alice.node, 7, bob.node.peer_id)) == 7
    left.run(until(lambda: alice.node.transports.get(bob.node.peer_id) == "quic"))


def test_the_kind_of_nat_is_told_with_two_stun_servers(net: Internet, stack: ExitStack) -> None:
    net.set_nats(ORDINARY, SYMMETRIC)
    one, other = (StunServer(MIDDLE, stack.enter_context(coturn_in(net)).port) for _ in range(2))
    for host, servers, meaning in (
        (net.middle, [one], check.NO_NAT),
        (net.hosts[0], [one, other], check.ORDINARY),
        (net.hosts[1], [one, one], check.UNKNOWN),
    ):
        with Machine(host) as machine:
            assert check.meaning(machine.run(check.observe_by_stun(servers))) == meaning
    command = net.hosts[1].command(sys.executable, "-m", "peercore", "node", "check", str(one), str(other))
    lines = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.splitlines()
    assert lines[0].startswith(f"outside address for UDP: {OUTSIDE[1]}:")
    assert lines[1:] == [check.SYMMETRIC]
