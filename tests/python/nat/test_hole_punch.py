"""Nodes behind the NATs of nftables."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from nat_pairs import BOB, Pair, wait

from benchmarks.namespaces import connect, hosts
from benchmarks.node.nat import (
    INSIDE,
    MIDDLE,
    ORDINARY,
    OUTSIDE,
    SYMMETRIC,
    Internet,
    Machine,
    entered,
    internet,
    relay_in,
)
from peercore.base.platform import POSIX
from peercore.node.nat import check, hole_punch

pytestmark = pytest.mark.integration


@pytest.fixture
def net(namespaces: None) -> Iterator[Internet]:
    with internet() as made:
        yield made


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


@pytest.mark.parametrize("busy", [0, 1])
def test_a_host_whose_other_connections_share_their_ports_punches(net: Internet, busy: int) -> None:
    """Linux dials from the even ports, and shares each between destinations. Nothing can listen on such a port."""
    net.hosts[busy].run("tee /proc/sys/net/ipv4/ip_local_port_range", "40000 40099")
    with contextlib.ExitStack() as stack:
        with entered(net.hosts[busy]):
            server = stack.enter_context(socket.create_server((INSIDE[busy], 7400), backlog=50))
            for _ in range(50):
                stack.enter_context(socket.create_connection(server.getsockname()))
        pair = Pair(stack, net, net.hosts)
        pair.runs_over("tcp")
        pair.settle()


def test_two_nodes_on_one_host_behind_a_nat_link_at_its_local_address(net: Internet) -> None:
    with contextlib.ExitStack() as stack:
        pair = Pair(stack, net, (net.hosts[0], net.hosts[0]))
        pair.runs_over("tcp")
        pair.settle()


@pytest.mark.parametrize("scheme", ["tcp", pytest.param("quic", marks=pytest.mark.linux_only("QUIC"))])
def test_two_hosts_behind_one_nat_link_at_their_local_addresses(net: Internet, scheme: str) -> None:
    with contextlib.ExitStack() as stack:
        (neighbour,) = stack.enter_context(hosts(1))
        connect("office", neighbour, "10.1.0.2", net.routers[0], "10.1.0.1")
        neighbour.run("ip route add default via 10.1.0.1")
        if scheme == "quic":
            net.routers[0].run("nft add rule inet filter forward iifname lan oifname office meta l4proto tcp drop")
        pair = Pair(stack, net, (net.hosts[0], neighbour), listen=None if POSIX else "quic://0.0.0.0:0")
        pair.runs_over(scheme)
        pair.relay.close()
        net.routers[0].run("ip link set wan0 down")
        pair.runs_over(scheme)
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


@pytest.mark.slow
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


@pytest.mark.slow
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
