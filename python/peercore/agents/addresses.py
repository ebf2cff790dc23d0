"""Computes the addresses that a `P2PNode` binds to and advertises.

The two differ when ``start(host, port)`` overrides the configured address, for example to bind to 0.0.0.0. These
functions use `urlsplit`, because `parse_url` rejects port 0.
"""

from __future__ import annotations

import ipaddress
from contextlib import suppress
from urllib.parse import urlsplit

from peercore.base.url import scheme_of
from peercore.transports.addresses import public_form

_SCHEMES_WITH_PORT = ("tcp", "tls", "quic", "ws", "wss")


def is_local(address: str) -> bool:
    """Return whether only this host can reach a listener at the address."""
    if scheme_of(address) in _SCHEMES_WITH_PORT:
        with suppress(ValueError):
            host = urlsplit(public_form(address)).hostname or ""
            return host == "localhost" or ipaddress.ip_address(host).is_loopback
    return scheme_of(address) in ("memory", "pipe", "unix")


def with_host(address: str, host: str | None, port: int | None) -> str:
    """Return an address with another host or port, and without a password. Raises ValueError."""
    if scheme_of(address) not in _SCHEMES_WITH_PORT:
        raise ValueError(f"{public_form(address)} has no host and port to bind: call start() without them")
    url = urlsplit(public_form(address))
    host = (url.hostname if host is None else host.strip("[]")) or "0.0.0.0"
    port = url.port if port is None else port
    location = f"[{host}]" if ":" in host else host
    if port is not None:
        location += f":{port}"
    return url._replace(netloc=location).geturl()


def public_address(given: str, asked: str, bound: str) -> str | None:
    """Return the address to advertise, or None if the bound address can be advertised as it is.

    `given` is the configured address, `asked` is that address with the host and port passed to ``start``, and `bound`
    is the address that the listener really got.
    """
    url = urlsplit(public_form(given))
    actual = urlsplit(bound)
    if url.hostname in ("0.0.0.0", "::", actual.hostname):
        return None
    system_chose_port = 0 in (url.port, urlsplit(asked).port)
    return with_host(given, None, actual.port if system_chose_port else None)
