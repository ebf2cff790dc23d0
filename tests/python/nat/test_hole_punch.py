"""Nodes behind the NATs of nftables."""

from __future__ import annotations

import asyncio
import contextlib
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from node_pairs import identity
from waiting import until

from benchmarks.namespaces import Host
from benchmarks.node.nat import MIDDLE, ORDINARY, OUTSIDE, SYMMETRIC, Internet, Machine, internet, relay_in
from peercore import Node
from peercore.node.nat import check, hole_punch
from peercore.node.nat.hole_punch import may_dial, read_offer
from peercore.node.nat.relay_client import IpPort, Observation

ALICE, BOB = identity(1), identity(2)


@pytest.fixture
def net(namespaces: None) -> Iterator[Internet]:
    with internet() as made:
        yield made


def wait(condition: Callable[[], Any]) -> None:
    asyncio.run(until(condition))


class Pair:
    """Alice calls Bob through a relay. Numbered messages go both ways and requests one way until `settle`."""

    def __init__(self, stack: contextlib.ExitStack, net: Internet, hosts: tuple[Host, Host], **options: Any) -> None:
        self.relay = stack.enter_context(relay_in(net, ALICE.peer_id, BOB.peer_id))
        self.left, self.right = (stack.enter_context(Machine(host)) for host in hosts)
        self.alice = Node(ALICE, **{"listen": None, **options})
        self.bob = Node(BOB, **{"listen": None, "relays": self.relay.addresses, **options})
        self.arrived: tuple[list[int], ...] = [], [], []
        self.sent = 0
        self._ended = False
        self.alice.on("entry", lambda message: self.arrived[0].append(message.payload))
        self.bob.on("entry", lambda message: self.arrived[1].append(message.payload))
        self.bob.on("charge", self._charge)
        stack.enter_context(self.right.running(self.bob))
        stack.enter_context(self.left.running(self.alice))
        wait(lambda: self.relay.addresses[0] in self.bob.addresses)
        self.left.run(self._begin())

    def _charge(self, message: Any) -> None:
        self.arrived[2].append(message.payload)
        self.bob.post(ALICE.peer_id, "entry", message.payload)

    async def _begin(self) -> None:
        self.alice.add_peer(BOB.peer_id, self.relay.addresses)
        self._traffic = asyncio.ensure_future(self._send())

    async def _send(self) -> None:
        while not self._ended:
            numbers = range(self.sent, self.sent + 10)
            requests = (self.alice.request(BOB.peer_id, "charge", number) for number in numbers)
            await asyncio.gather(self.alice.post(BOB.peer_id, "entry", *numbers), *requests)
            self.sent += 10
            await asyncio.sleep(0.002)

    def runs_over(self, scheme: str) -> None:
        """Wait until both say so, and some more has got through."""
        self.left.run(until(lambda: self.alice.transports == {BOB.peer_id: scheme}))
        self.right.run(until(lambda: self.bob.transports == {ALICE.peer_id: scheme}))
        goal = self.sent + 30
        wait(lambda: self.sent >= goal)

    def settle(self) -> None:
        self._ended = True
        wait(lambda: self._traffic.done() and len(self.arrived[0]) >= self.sent)
        self._traffic.result()
        assert self.arrived == (list(range(self.sent)),) * 3


@pytest.mark.parametrize(
    "options", [{}, {"listen": "tcp://0.0.0.0:0", "network_key": bytes(32)}], ids=["plain", "listening"]
)
def test_the_link_moves_through_two_ordinary_nats_and_needs_the_relay_no_more(net: Internet, options: Any) -> None:
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, net.hosts, **options)
        pair.runs_over("tcp")
        pair.relay.close()
        pair.runs_over("tcp")
        pair.settle()


@pytest.mark.parametrize("public", [0, 1])
def test_a_host_without_a_nat_gets_a_direct_link_even_through_a_symmetric_one(net: Internet, public: int) -> None:
    net.set_nats(SYMMETRIC, SYMMETRIC)
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, (net.hosts[0], net.middle) if public else (net.middle, net.hosts[1]))
        pair.runs_over("tcp")
        pair.settle()


def test_the_relay_carries_on_between_two_nodes_behind_one_nat(
    net: Internet, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hole_punch, "_OPEN_TIMEOUT_S", 0.2)
    caplog.set_level("DEBUG", "peercore.node")
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, (net.hosts[0], net.hosts[0]))
        wait(lambda: "stays on its relay" in caplog.text)
        pair.runs_over("relay")
        pair.settle()


def test_the_relay_carries_on_through_a_symmetric_nat(
    net: Internet, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hole_punch, "_OPEN_TIMEOUT_S", 0.2)
    caplog.set_level("DEBUG", "peercore.node")
    net.set_nats(ORDINARY, SYMMETRIC)
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, net.hosts)
        wait(lambda: caplog.text.count("stays on its relay: no response") >= 2)
        pair.runs_over("relay")
        pair.settle()
        assert pair.relay.get_stats()["opened"] == 1


def test_the_relay_takes_over_from_a_silent_direct_link_until_that_works_again(net: Internet) -> None:
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, net.hosts)
        pair.runs_over("tcp")
        net.forward(False)
        pair.runs_over("relay")
        net.forward(True)
        pair.runs_over("tcp")
        pair.settle()


def test_a_relay_that_names_an_internal_address_gets_no_dial(
    net: Internet, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_line, dialled = hole_punch.RelayClient.read_line, []

    async def lying(client: Any) -> str:
        line = await read_line(client)
        return "from 192.168.1.1:8080" if line.startswith(f"from {OUTSIDE[1]}") else line

    monkeypatch.setattr(hole_punch.RelayClient, "read_line", lying)
    monkeypatch.setattr(hole_punch, "connect", lambda *arguments: dialled.append(arguments))
    caplog.set_level("DEBUG", "peercore.node")
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, net.hosts)
        wait(lambda: "192.168.1.1:8080 is internal" in caplog.text)
        pair.runs_over("relay")
        pair.settle()
    assert dialled == []


@pytest.mark.parametrize(
    ("local", "relay", "allowed", "refused"),
    [
        (
            "192.168.1.2",
            "198.51.100.1",
            "203.0.113.2:1024",
            "203.0.113.2:22 127.0.0.1:5000 0.0.0.0:5000 169.254.0.9:5000 224.0.0.1:5000 255.255.255.255:5000 "
            "10.0.0.1:5000 172.16.0.1:5000 192.168.7.1:5000 100.64.0.1:5000 [::ffff:7f00:1]:5000 [2001:db8::1]:5000",
        ),
        ("192.168.1.2", "10.0.0.1", "10.0.1.2:5000 203.0.113.2:5000", "192.168.1.1:5000 127.0.0.1:5000"),
        ("10.0.0.2", "10.0.0.1", "10.0.0.3:5000", "10.0.0.2:5000"),
        (
            "[2001:db8:1::2]",
            "[2001:db8::1]",
            "[2001:db8:2::2]:5000",
            "[::1]:5000 [fe80::1]:5000 [fd00::1]:5000 [64:ff9b::a00:1]:5000",
        ),
    ],
)
def test_which_addresses_are_dialled(local: str, relay: str, allowed: str, refused: str) -> None:
    own = IpPort.parse(f"{local}:40000")
    seen = Observation(own, IpPort.parse(f"{relay}:7500"), own, 0.0)
    assert [each for each in f"{allowed} {refused}".split() if may_dial(IpPort.parse(each), seen)] == allowed.split()


def test_offers_are_checked_and_their_round_trip_is_bounded() -> None:
    good = {"address": "203.0.113.2:5000", "round_trip": 10**400}
    assert read_offer(good) == (IpPort.of(("203.0.113.2", 5000)), 1.0)
    bad: list[Any] = [None, [], {}, *(good | {"round_trip": each} for each in (-1, "1", float("nan")))]
    bad += [
        good | {"address": each}
        for each in (7, "example.org:5000", "1.2.3.4", "1.2.3.4:0", "1.2.3.4:65536", "[::%x]:1")
    ]
    for offer in bad:
        with pytest.raises(ValueError, match="expected"):
            read_offer(offer)


def test_the_kind_of_nat_is_told_with_one_relay(net: Internet) -> None:
    net.set_nats(ORDINARY, SYMMETRIC)
    with relay_in(net) as relay:
        for host, outside, meaning in (
            (net.middle, MIDDLE, check.NO_NAT),
            (net.hosts[0], OUTSIDE[0], check.ORDINARY),
            (net.hosts[1], OUTSIDE[1], check.SYMMETRIC),
        ):
            with Machine(host) as machine:
                seen = machine.run(check.observe(relay.addresses[0], None))
            assert (str(seen[0].outside.ip), check.meaning(seen)) == (outside, meaning)


def test_the_commands_relay_and_check(net: Internet, tmp_path: Path) -> None:
    def run_check(name: str) -> subprocess.CompletedProcess[str]:
        command = net.hosts[0].command(*program, "check", *addresses, "--identity", str(tmp_path / name))
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    program = [sys.executable, "-m", "peercore", "node"]
    BOB.save(tmp_path / "bob.pem")
    listen = ["--listen", f"tcp://{MIDDLE}:0"] * 2
    with subprocess.Popen(
        net.middle.command(*program, "relay", "--allow", BOB.peer_id, *listen), stdout=subprocess.PIPE
    ) as relay:
        try:
            assert relay.stdout is not None
            addresses = json.loads(relay.stdout.readline())["addresses"]
            granted, refused = run_check("bob.pem"), run_check("new.pem")
        finally:
            relay.terminate()
    assert granted.returncode == 0
    assert granted.stdout.startswith(f"outside address: {OUTSIDE[0]}:")
    assert "an ordinary NAT: direct links should work" in granted.stdout
    assert refused.returncode == 1
    assert "grants no reservation" in refused.stderr
