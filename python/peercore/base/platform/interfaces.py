"""Lists the host's current IP addresses, with those first that other hosts are most likely to reach.

A node that listens on a wildcard address must advertise real ones, and should not prefer a container bridge. The
standard library cannot list them, so the Linux build uses ioctls (see netdevice(7)) and /proc/net. The POSIX build has
only getifaddrs(3), which tells neither routes nor drivers, and judges a device by its name.
"""

from __future__ import annotations

import array
import fcntl
import socket
import struct
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Interface, IPv6Address, IPv6Interface, ip_interface
from pathlib import Path
from typing import NamedTuple

from peercore import _core
from peercore.base import clock
from peercore.base.platform import POSIX

_SIOCGIFCONF = 0x8912
_SIOCGIFFLAGS = 0x8913
_SIOCGIFNETMASK = 0x891B
_SIOCETHTOOL = 0x8946
# In a `struct ifreq`, bytes 0 to 15 are the device's name, and 20 to 23 an IPv4 address or netmask.
_IFREQ_BYTES = struct.calcsize("16sLLHBBB0L")
_IFF_RUNNING = 0x40
_ETHTOOL_GDRVINFO = 3
_DRVINFO_BYTES = 196
_GUEST_NAMES = ("docker", "cali", "cilium", "flannel", "kube-", "nodelocaldns", "tunl", "vboxnet", "vmnet")
"""Name prefixes of devices for containers and virtual machines. Most are not bridges, so `_is_bridge` misses them."""
_BRIDGE_NAMES = ("bridge", "vmenet", "vnic", "feth", "br-", "virbr", "lxcbr", "lxdbr", "podman", "cni")
"""The usual name prefixes of the bridges to such guests, on macOS and on Linux."""
_LAN_NAMES = ("en", "eth", "wl")
"""Name prefixes of Ethernet and Wi-Fi devices. Others, such as a VPN's ``utun``, lead to fewer of a user's hosts."""


class Interface(NamedTuple):
    """One address of the host.

    `for_guests`: it leads to the host's own containers or virtual machines. `is_preferred`: its device has a default
    route or, in the POSIX build, is connected to a LAN.
    """

    address: IPv4Interface | IPv6Interface
    is_up: bool
    for_guests: bool
    is_preferred: bool


def interfaces() -> tuple[Interface, ...]:
    """Return the host's addresses, apart from IPv6's link-local ones. Raises OSError without a free descriptor."""
    if POSIX:
        return _judge_by_name(tuple(_core.interface_addresses()))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        # The first call returns the size of the table of IPv4 addresses, and the second fills it.
        size = struct.unpack("iP", fcntl.ioctl(probe, _SIOCGIFCONF, struct.pack("iP", 0, 0)))[0]
        table = array.array("B", bytes(size + _IFREQ_BYTES))
        filled = fcntl.ioctl(probe, _SIOCGIFCONF, struct.pack("iP", len(table), table.buffer_info()[0]))
    return _describe(table.tobytes()[: struct.unpack("iP", filled)[0]], int(clock.monotonic()))


@lru_cache(maxsize=1)
def _judge_by_name(listed: tuple[tuple[str, bytes, bytes, bool], ...]) -> tuple[Interface, ...]:
    """Describe the result of getifaddrs. Apple's ``awdl`` and ``llw`` drop out, having only link-local addresses."""
    found = []
    for name, packed, mask, is_running in listed:
        address = ip_interface((packed, int.from_bytes(mask, "big").bit_count()))
        if address.version == 6 and address.is_link_local:
            continue
        # A device gives itself a link-local IPv4 address if no DHCP server responds.
        is_on_lan = name.startswith(_LAN_NAMES) and not address.is_link_local
        found.append(Interface(address, is_running, name.startswith(_GUEST_NAMES + _BRIDGE_NAMES), is_on_lan))
    found.sort(key=lambda each: (each.address.is_link_local, each.address.version))
    return tuple(sorted(found, key=_rank))


@lru_cache(maxsize=1)
def _describe(ipv4_table: bytes, _second: int) -> tuple[Interface, ...]:
    """Query each device. The result is cached until the IPv4 addresses or the current `_second` change."""
    default_routes = {row[0] for row in _rows("route") if row[1] == row[7] == "00000000"}  # destination and netmask
    named: list[tuple[bytes, IPv4Interface | IPv6Interface]] = []
    found = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for at in range(0, len(ipv4_table), _IFREQ_BYTES):
            entry = ipv4_table[at : at + _IFREQ_BYTES]
            mask = b"\xff" * 4
            with suppress(OSError):  # the device may just have gone
                mask = fcntl.ioctl(probe, _SIOCGIFNETMASK, entry)[20:24]
            named.append((entry[:16], IPv4Interface((entry[20:24], int.from_bytes(mask, "big").bit_count()))))
        for digits, _, prefix, *_, name in _rows("if_inet6"):
            if not (host := IPv6Address(int(digits, 16))).is_link_local:
                named.append((name.encode("latin-1"), IPv6Interface((host, int(prefix, 16)))))
        for label, address in named:
            device = label.partition(b"\0")[0].partition(b":")[0]
            name = device.decode("latin-1")
            for_guests = name not in default_routes and (name.startswith(_GUEST_NAMES) or _is_bridge(probe, device))
            found.append(Interface(address, _is_up(probe, device), for_guests, name in default_routes))
    return tuple(sorted(found, key=_rank))


def _rank(each: Interface) -> tuple[bool, ...]:
    # A bridge may also be the host's way to its LAN, but on the network of its guests the host is the gateway.
    is_gateway = each.for_guests and int(each.address.ip) == int(each.address.network.network_address) + 1
    return not each.is_up, each.for_guests, is_gateway, not each.is_preferred


def _rows(name: str) -> list[list[str]]:
    try:
        return [line.split() for line in Path("/proc/net", name).read_text("latin-1").splitlines() if line.strip()]
    except OSError:
        return []


def _is_up(probe: socket.socket, device: bytes) -> bool:
    with suppress(OSError):
        flags = fcntl.ioctl(probe, _SIOCGIFFLAGS, device.ljust(_IFREQ_BYTES, b"\0"))
        return bool(struct.unpack_from("H", flags, 16)[0] & _IFF_RUNNING)
    return True


def _is_bridge(probe: socket.socket, device: bytes) -> bool:
    """Return whether the device's driver is "bridge". /sys is not used, as it may show another network namespace."""
    info = array.array("B", struct.pack("I", _ETHTOOL_GDRVINFO).ljust(_DRVINFO_BYTES, b"\0"))
    with suppress(OSError):  # loopback has no driver
        fcntl.ioctl(probe, _SIOCETHTOOL, struct.pack("16sP", device, info.buffer_info()[0]).ljust(_IFREQ_BYTES, b"\0"))
    return info.tobytes()[4:].startswith(b"bridge\0")
