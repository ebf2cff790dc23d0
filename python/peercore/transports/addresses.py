"""Prepares addresses for other nodes and for logs.

A configured address may contain a password, or a wildcard host such as 0.0.0.0 that nobody can dial. These helpers
remove passwords from addresses and errors, replace wildcards with the host's real addresses, and rank addresses by how
likely they are to work.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from peercore.base.logs import format_exception
from peercore.base.platform.interfaces import interfaces
from peercore.base.url import HTTP_SCHEMES, parse_url, scheme_of, without_credentials

WEB_RELAY_SCHEMES = ("relay+ws", "relay+wss")
RELAY_SCHEMES = ("relay", *WEB_RELAY_SCHEMES)

# The ranks of advertised addresses, best first.
_USUAL, _UNLIKELY, _ON_THIS_HOST, _LOOPBACK = range(4)
_WILDCARD = re.compile(r"(\w+://)(0\.0\.0\.0|\[::\])([:/].*|)", re.DOTALL)


def public_form(address: str) -> str:
    """Return an address without user and password, and with its scheme in lower case."""
    scheme = scheme_of(address)
    address = scheme + address[len(scheme) :]
    if scheme in ("ws", "wss", *WEB_RELAY_SCHEMES, *HTTP_SCHEMES):  # here an "@" may be part of the path
        with suppress(ValueError):
            if not parse_url(address).userinfo and "password=" not in address.lower():
                return address
    return without_credentials(address)


def without_password(error: Exception, address: str) -> Exception:
    """Return the error, or a redacted copy if its message or traceback contains the address's password."""
    secrets = re.findall(r"(?i)[?&]\w*password=([^&]+)", address)
    if public_form(address).count("@") < address.count("@"):
        userinfo = address.partition("://")[2].rpartition("@")[0]
        secrets.append(userinfo.split(":", 1)[-1])  # a user without a password is a token
    # A parser that stops at an unescaped delimiter quotes only a part.
    parts = [part for secret in secrets for part in re.split("[/?#@:]", secret) if len(part) > 2]
    secrets = [form for secret in secrets + parts for form in (secret, unquote(secret)) if form]
    shown = "".join(format_exception(error)) + repr(error)
    if not any(secret in shown for secret in secrets):
        return error
    text = str(error).replace(address, public_form(address))
    for secret in secrets:
        text = text.replace(secret, "***")
    # Use the most specific class of the error that can be constructed from a message alone.
    for kind in type(error).__mro__:
        with suppress(Exception):
            if str(clean := kind(text)) == text and isinstance(clean, Exception):
                return clean
    return Exception(text)


def is_wildcard(address: str) -> bool:
    """Return whether the address's host is 0.0.0.0 or [::], which others cannot dial."""
    return _WILDCARD.fullmatch(address) is not None


def is_loopback(host: str) -> bool:
    """Return whether a URL's host can only mean the machine that dials it."""
    host = host.rstrip(".")
    with suppress(OSError, ValueError):
        host = socket.inet_ntoa(socket.inet_aton(host))  # the resolver also takes forms such as 127.1
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return f".{host}".endswith(".localhost")
    ip = getattr(ip, "ipv4_mapped", None) or ip
    return ip.is_loopback or ip.is_unspecified


def websocket_of(web_relay: str) -> str:
    """Return the WebSocket address at which the relay of a ``relay+ws://`` or ``relay+wss://`` address listens."""
    return web_relay[len("relay+") :]


def advertised(addresses: Iterable[str]) -> list[str]:
    """Return addresses with this host's own in place of a wildcard, in the order in which others should try them.

    Peers keep only the first few. So those of container bridges and of interfaces that are down come late, and those
    that only this host can dial come last.
    """
    ranks: dict[str, int] = {}
    for address in addresses:
        if (parts := _WILDCARD.fullmatch(address)) is None:
            ranks[address] = _rank(address)
            continue
        for each in interfaces():
            ip = each.address.ip
            if ip.version == 4 or parts[2] == "[::]":
                rank = _LOOPBACK if ip.is_loopback else _USUAL if each.is_up and not each.for_guests else _UNLIKELY
                ranks.setdefault(parts[1] + (str(ip) if ip.version == 4 else f"[{ip}]") + parts[3], rank)
    return sorted(ranks, key=ranks.__getitem__)


def nearest(addresses: list[str], count: int) -> list[str]:
    """Return at most `count` of a peer's addresses. If some must go, those in this host's own networks stay."""
    if len(addresses) <= count:
        return addresses
    own = []
    with suppress(OSError):
        own = [each.address for each in interfaces() if not each.for_guests and not each.address.is_loopback]

    def is_far(address: str) -> bool:
        with suppress(ValueError):
            ip = ipaddress.ip_address(parse_url(address).host)
            is_near = any(ip in each.network and ip != each.ip for each in own)
            return scheme_of(address) not in RELAY_SCHEMES and not is_near
        return False  # a name works from anywhere, as a relay does

    return sorted(addresses, key=is_far)[:count]


def source_of(client: Sequence[Any] | None) -> str:
    """Return the key for `max_links_per_source` of a socket address: an IPv4 address or an IPv6 /64, as for TCP."""
    try:
        address = ipaddress.ip_address(client[0] if client else "")
    except ValueError:
        return ""
    return (getattr(address, "ipv4_mapped", None) or address).packed[:8].hex()


def _rank(address: str) -> int:
    if scheme_of(address) in ("memory", "pipe", "unix"):
        return _ON_THIS_HOST
    with suppress(ValueError):
        return _LOOPBACK if is_loopback(parse_url(address).host) else _USUAL
    return _USUAL
