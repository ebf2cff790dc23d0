"""A node's addresses as others may see them: without passwords, and without wildcards."""

from __future__ import annotations

import array
import fcntl
import ipaddress
import re
import socket
import struct
import traceback
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

from peercore.base.url import HTTP_SCHEMES, parse_url, scheme_of, without_credentials

_WILDCARD = re.compile(r"(\w+://)(0\.0\.0\.0|\[::\])([:/].*|)", re.DOTALL)
_SIOCGIFCONF = 0x8912
_IFREQ_BYTES = struct.calcsize("16sLLHBBB0L")
_MAX_INTERFACES = 256


def public_form(address: str) -> str:
    """Return an address without user and password, and with its scheme in lower case."""
    scheme = scheme_of(address)
    address = scheme + address[len(scheme) :]
    if scheme in ("ws", "wss", *HTTP_SCHEMES):  # whose path may have an "@"
        with suppress(ValueError):
            if not parse_url(address).userinfo and "password=" not in address.lower():
                return address
    return without_credentials(address)


def without_password(error: Exception, address: str) -> Exception:
    """Return the error, or if its traceback shows the address's password, one of its kind that does not."""
    secrets = re.findall(r"(?i)[?&]\w*password=([^&]+)", address)
    if public_form(address).count("@") < address.count("@"):
        userinfo = address.partition("://")[2].rpartition("@")[0]
        secrets.append(userinfo.split(":", 1)[-1])  # a name alone is a token
    # A parser that stops at an unescaped delimiter quotes only a part.
    parts = [part for secret in secrets for part in re.split("[/?#@:]", secret) if len(part) > 2]
    secrets = [form for secret in secrets + parts for form in (secret, unquote(secret)) if form]
    shown = "".join(traceback.format_exception(error)) + repr(error)
    if not any(secret in shown for secret in secrets):
        return error
    text = str(error).replace(address, public_form(address))
    for secret in secrets:
        text = text.replace(secret, "***")
    for kind in type(error).__mro__:
        with suppress(Exception):
            if str(clean := kind(text)) == text and isinstance(clean, Exception):
                return clean
    return Exception(text)


def advertised(addresses: Iterable[str]) -> list[str]:
    """Return addresses with this host's own in place of a wildcard; those that only this host can dial come last."""
    found: list[str] = []
    for address in addresses:
        if parts := _WILDCARD.fullmatch(address):
            hosts = _ipv4_addresses() + (_ipv6_addresses() if parts[2] == "[::]" else [])
            found += [parts[1] + host + parts[3] for host in hosts]
        else:
            found.append(address)
    return sorted(dict.fromkeys(found), key=_locality)


def _locality(address: str) -> int:
    if scheme_of(address) in ("memory", "pipe", "unix"):
        return 1
    with suppress(ValueError):
        host = parse_url(address).host
        return 2 if host == "localhost" or ipaddress.ip_address(host).is_loopback else 0
    return 0


def _ipv4_addresses() -> list[str]:
    table = array.array("B", bytes(_MAX_INTERFACES * _IFREQ_BYTES))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        filled = fcntl.ioctl(any_socket, _SIOCGIFCONF, struct.pack("iP", len(table), table.buffer_info()[0]))
    size = struct.unpack("iP", filled)[0]
    return [socket.inet_ntoa(table[at + 20 : at + 24].tobytes()) for at in range(0, size, _IFREQ_BYTES)]


def _ipv6_addresses() -> list[str]:
    try:
        lines = Path("/proc/net/if_inet6").read_text(encoding="ascii").splitlines()
    except OSError:
        return []
    hosts = [ipaddress.IPv6Address(int(line.split()[0], 16)) for line in lines]
    return [f"[{host}]" for host in hosts if not host.is_link_local]
