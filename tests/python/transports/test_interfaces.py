"""The order of the addresses that a wildcard listener advertises in the POSIX build."""

from ipaddress import ip_interface

import pytest

from peercore import _core
from peercore.base.platform import interfaces
from peercore.transports.addresses import advertised

# In the order of getifaddrs on a laptop with two VPNs, a virtual machine and an unplugged adapter.
LAPTOP = [
    ("lo0", "127.0.0.1/8", True),
    ("lo0", "::1/128", True),
    ("lo0", "fe80::1/64", True),
    ("en5", "169.254.7.7/16", True),
    ("en4", "203.0.113.4/24", False),
    ("bridge100", "192.168.64.1/24", True),
    ("awdl0", "fe80::2/64", True),
    ("utun0", "fe80::3/64", True),
    ("utun3", "100.64.0.9/32", True),
    ("utun3", "fd7a::9/48", True),
    ("en0", "fe80::4/64", True),
    ("en0", "2001:db8::5/64", True),
    ("en0", "192.0.2.5/24", True),
]


@pytest.fixture
def devices(monkeypatch):
    listed = list(LAPTOP)

    def interface_addresses():
        parsed = [(name, ip_interface(text), is_running) for name, text, is_running in listed]
        return [(name, each.ip.packed, each.netmask.packed, is_running) for name, each, is_running in parsed]

    monkeypatch.setattr(interfaces, "POSIX", True)
    monkeypatch.setattr(_core, "interface_addresses", interface_addresses, raising=False)
    return listed


def hosts_for(wildcard):
    return [each.removeprefix("tcp://").removesuffix(":1") for each in advertised([f"tcp://{wildcard}:1"])]


@pytest.mark.usefixtures("devices")
def test_the_lan_comes_before_a_vpn_and_both_before_guests_and_loopback():
    lan, vpn = ["192.0.2.5", "[2001:db8::5]"], ["100.64.0.9", "[fd7a::9]"]
    unlikely = ["169.254.7.7", "192.168.64.1", "203.0.113.4"]
    assert hosts_for("[::]") == [*lan, *vpn, *unlikely, "127.0.0.1", "[::1]"]
    assert hosts_for("0.0.0.0") == [lan[0], vpn[0], *unlikely, "127.0.0.1"]


def test_a_new_network_is_listed_at_once_with_its_prefix(devices):
    assert interfaces.interfaces()[0].address == ip_interface("192.0.2.5/24")
    devices[-1] = ("en0", "198.51.100.5/25", True)
    assert interfaces.interfaces()[0].address == ip_interface("198.51.100.5/25")
