"""Port mappings by a real miniupnpd. Whatever searches for a router runs inside namespaces."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from node_pairs import identity
from waiting import until

from benchmarks.node.nat import INSIDE, OUTSIDE, Internet, Machine, internet
from benchmarks.servers import Server, program
from peercore import Node
from peercore.node.nat import upnp

# miniupnpd refuses to map from the ranges that are reserved for examples.
PUBLIC = "11.0.0.2"
CONFIG = f"""
ext_ifname=wan0
ext_ip={PUBLIC}
listening_ip=lan
enable_natpmp=no
secure_mode=yes
uuid=3d3cec3a-8cf0-11e0-98ee-001a6bd2d07b
upnp_table_name=filter
upnp_nat_table_name=filter
upnp_forward_chain=miniupnpd
upnp_nat_chain=prerouting_miniupnpd
upnp_nat_postrouting_chain=postrouting_miniupnpd
allow 1024-65535 0.0.0.0/0 1024-65535
deny 0-65535 0.0.0.0/0 0-65535
"""


@pytest.fixture
def net(namespaces: None) -> Iterator[Internet]:
    with internet() as made:
        made.routers[0].run(f"ip address add {PUBLIC}/32 dev wan0")
        made.middle.run(f"ip route add {PUBLIC} via {OUTSIDE[0]}")
        yield made


@pytest.fixture
def daemon(net: Internet, tmp_path: Path) -> Iterator[Server]:
    """miniupnpd on the first router, not started yet."""
    (tmp_path / "config").write_text(CONFIG)
    router = net.routers[0]
    command = router.command(program("miniupnpd"), "-d", "-f", "config", "-P", "pid")
    server = Server(command, tmp_path, 0, "", is_ready=lambda: ":1900" in router.run("ss -uln"))
    yield server
    server.kill()


def outside(node: Node) -> list[str]:
    return [address for address in node.addresses if PUBLIC in address]


def is_mapped(net: Internet) -> bool:
    return INSIDE[0] in net.routers[0].run("nft list ruleset")


def reaches(net: Internet, node: Node) -> bool:
    with Machine(net.hosts[1]) as far, far.running(Node(identity(9), None)) as other:
        return far.run(other.dial(outside(node)[0])) == node.peer_id


@pytest.mark.parametrize("listen", ["tcp://0.0.0.0:7400", "tcp://127.0.0.1:0", "tcp://0.0.0.0:443"])
def test_the_mapped_port_is_an_address_until_the_node_stops(net: Internet, daemon: Server, listen: str) -> None:
    daemon.start()
    with Machine(net.hosts[0]) as home, home.running(Node(identity(1), listen, upnp=True)) as node:
        home.run(until(lambda: outside(node)))
        assert is_mapped(net)
        assert reaches(net, node)
    assert not is_mapped(net)


@pytest.mark.slow
def test_a_late_router_is_found_and_a_lost_mapping_renewed(
    net: Internet, daemon: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(upnp, "RENEW_INTERVAL_S", 0.1)
    monkeypatch.setattr(upnp, "_MAX_RETRY_S", 0.1)
    with Machine(net.hosts[0]) as home, home.running(Node(identity(1), None, upnp=True)) as node:
        home.run(until(lambda: "no router responds" in caplog.text))
        assert node.addresses == []
        daemon.start()
        home.run(until(lambda: outside(node)))
        before = node.addresses
        daemon.kill()
        net.set_nats("masquerade", "masquerade")
        home.run(until(lambda: not outside(node)))
        daemon.start()
        home.run(until(lambda: node.addresses == before))
        assert reaches(net, node)


@pytest.mark.slow
def test_the_mapping_follows_the_host_to_another_address(
    net: Internet, daemon: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upnp, "RENEW_INTERVAL_S", 0.1)
    daemon.start()
    host, moved = net.hosts[0], INSIDE[0].rpartition(".")[0] + ".77"
    route = host.run("ip route show default").split()
    device = route[route.index("dev") + 1]
    with Machine(host) as home, home.running(Node(identity(1), None, upnp=True)) as node:
        home.run(until(lambda: outside(node)))
        host.run(f"ip address flush dev {device}")
        host.run(f"ip address add {moved}/24 dev {device}")
        host.run(f"ip route add {' '.join(route)}")
        home.run(until(lambda: moved in net.routers[0].run("nft list ruleset") and outside(node)))
        assert not any(f"//{INSIDE[0]}:" in address for address in node.addresses)


@pytest.mark.parametrize("refusal", ["ConflictInMappingEntry", "Action not authorized", "Action Failed"])
def test_another_port_and_a_permanent_lease_are_tried(refusal: str) -> None:
    def add(port: int, *arguments: Any) -> None:
        if arguments[-1] or port == 7400:
            raise Exception("OnlyPermanentLeasesSupported" if arguments[-1] else refusal)

    device = SimpleNamespace(
        discover=int, selectigd=int, lanaddr=INSIDE[0], externalipaddress=lambda: PUBLIC, addportmapping=add
    )
    router = upnp.Router(lambda: device, "test")
    router.find()
    address = router.map(7400)
    assert address != f"tcp://{PUBLIC}:7400"
    assert router.map(7400) == address


@pytest.mark.parametrize(("ip", "warnings"), [(PUBLIC, 0), ("100.64.0.7", 1), ("192.168.0.7", 1)])
def test_a_router_behind_another_nat_is_logged_once(caplog: pytest.LogCaptureFixture, ip: str, warnings: int) -> None:
    device = SimpleNamespace(
        discover=int, selectigd=int, lanaddr=INSIDE[0], externalipaddress=lambda: ip, addportmapping=lambda *_: None
    )
    router = upnp.Router(lambda: device, "test")
    router.find()
    assert router.map(7400) == router.map(7400) == f"tcp://{ip}:7400"
    assert caplog.text.count(f"{ip} is not public") == warnings


async def test_start_names_the_missing_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "miniupnpc", None)
    node = Node(identity(1), upnp=True)
    with pytest.raises(ModuleNotFoundError, match=r"peercore\[upnp\]"):
        await node.start()
    assert node.addresses == []
