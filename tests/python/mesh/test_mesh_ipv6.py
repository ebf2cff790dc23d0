"""Where a member listens by default, on hosts with and without IPv6."""

import socket
from ipaddress import ip_interface

import pytest

from benchmarks.servers import reusable_address
from peercore import Mesh
from peercore.base.platform.interfaces import Interface
from peercore.base.url import parse_url
from peercore.mesh import mesh as mesh_module
from peercore.transports import addresses

pytestmark = pytest.mark.usefixtures("ipv6")


def port_of(mesh):
    return parse_url(mesh.node.addresses[0]).port


def listens_at(host, port):
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        return probe.connect_ex((host, port)) == 0


@pytest.mark.parametrize(("options", "has_ipv6"), [({}, True), ({"listen": "tcp://0.0.0.0:0"}, False)])
async def test_only_the_default_includes_ipv6_and_keeps_the_port_of_an_earlier_run(tmp_path, options, has_ipv6):
    async with Mesh(tmp_path, create=True, listen=reusable_address()) as mesh:
        port = port_of(mesh)
    async with Mesh(tmp_path, **options) as mesh:
        assert (listens_at("127.0.0.1", port), listens_at("::1", port)) == (True, has_ipv6)


async def test_a_member_keeps_its_port_if_only_ipv6_is_taken_there(tmp_path):
    async with Mesh(tmp_path, create=True, listen=reusable_address()) as mesh:
        port = port_of(mesh)
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        async with Mesh(tmp_path) as mesh:
            assert mesh.node.addresses[0] == f"tcp://0.0.0.0:{port}"


async def test_a_host_without_a_dual_stack_listens_on_ipv4(monkeypatch):
    monkeypatch.setattr(mesh_module, "_has_dual_stack", lambda: False)
    async with Mesh(None, create=True) as mesh:
        assert mesh.node.addresses[0].startswith("tcp://0.0.0.0:")


async def test_many_ipv6_addresses_crowd_no_ipv4_address_out_of_a_ticket(monkeypatch):
    ips = ["192.0.2.1", *(f"2001:db8::{n}" for n in range(1, 9)), "198.51.100.1", "127.0.0.1", "::1"]
    listed = [Interface(ip_interface(each), True, False, False) for each in ips]
    monkeypatch.setattr(addresses, "interfaces", lambda: listed)
    async with Mesh(None, create=True) as mesh:
        hosts = [parse_url(each).host for each in mesh.addresses]
    assert hosts[:5] == ["192.0.2.1", "198.51.100.1", "2001:db8::1", "2001:db8::2", "127.0.0.1"]
    assert "::1" not in hosts
