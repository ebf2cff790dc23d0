"""Parses, resolves and binds ``udp://`` addresses for `Dht`, whose native node accepts only numeric addresses."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import threading
from concurrent.futures import Future
from typing import NamedTuple

from peercore.base.url import parse_url, scheme_of, without_credentials

_RECEIVE_BUFFER_BYTES = 2**21
"""The requested size. The kernel grants up to net.core.rmem_max."""


class Address(NamedTuple):
    """A host name or IP address, and a port. `str` gives the URL."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"udp://[{self.host}]:{self.port}" if ":" in self.host else f"udp://{self.host}:{self.port}"

    @property
    def is_numeric(self) -> bool:
        """Whether the host needs no name lookup."""
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return False
        return True

    @property
    def is_group(self) -> bool:
        """Whether it is a multicast or broadcast address, which cannot identify a single node."""
        return self.is_numeric and (ipaddress.ip_address(self.host).is_multicast or self.host == "255.255.255.255")


def read_address(name: str, text: object, *, any_port: bool = False) -> Address:
    """Parse ``udp://host:port`` or ``host:port``. `any_port` also allows port 0.

    Raises TypeError or ValueError, whose message calls the value `name`.
    """
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a string such as 'udp://host:8468', got {text!r:.80}")
    full = text.strip() if scheme_of(text.strip()) else f"udp://{text.strip()}"
    problem = f"{name} must be udp://host:port, got {without_credentials(text)!r:.200}"
    try:
        url = parse_url(full.rstrip("/").removesuffix(":0") if any_port else full)
    except ValueError as error:
        raise ValueError(f"{problem}: {error}") from None
    has_port = url.port or (any_port and full.rstrip("/").endswith(":0"))
    if url.scheme != "udp" or not url.host or not has_port or url.userinfo or url.rest.strip("/"):
        raise ValueError(problem)
    return Address(url.host, url.port)


async def resolve(address: Address) -> list[Address]:
    """Return the IP addresses of a host, IPv4 first. Raises OSError."""
    if address.is_numeric:
        return [address]
    result: Future[list[Address]] = Future()
    result.set_running_or_notify_cancel()  # a cancelled caller must not make the thread's `set_result` fail

    def look_up() -> None:
        try:
            found = socket.getaddrinfo(address.host, None, type=socket.SOCK_DGRAM)
            result.set_result([Address(str(info[4][0]), address.port) for info in sorted(found)])
        except (OSError, UnicodeError) as error:
            result.set_exception(OSError(f"cannot resolve {address}: {error}"))

    # The loop's executor is avoided: hanging lookups would fill it, and `asyncio.run` waits for it at exit.
    threading.Thread(target=look_up, name="peercore-dht-resolver", daemon=True).start()
    return await asyncio.wrap_future(result)


def bind(address: Address) -> socket.socket:
    """Return a UDP socket at a numeric address; ``[::]`` takes IPv4 too. Raises OSError."""
    made = socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET, socket.SOCK_DGRAM)
    try:
        if made.family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        made.bind(address)
    except OSError as error:
        made.close()
        raise OSError(error.errno, f"cannot listen on {address}: {error.strerror}") from None
    return made
