"""The `Transport` for ``quic://``, which parses and resolves addresses, and owns a node's UDP endpoints.

Each listening address gets an `Endpoint`. A dial reuses one of them if it can reach the peer, and otherwise uses a
dial-only endpoint, of which there is at most one for each IP version.
"""

from __future__ import annotations

import asyncio
import importlib.util
import ipaddress
import re
import socket
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from peercore.base import routes
from peercore.base.extras import needs_extra
from peercore.base.platform import require_linux
from peercore.base.url import parse_url
from peercore.base.waiting import poll_until
from peercore.transports.addresses import public_form
from peercore.transports.host import Host, Transport
from peercore.transports.quic.endpoint import Endpoint
from peercore.transports.quic.udp import Address
from peercore.transports.stream import Stream

_CLOSE_TIMEOUT_S = 1.0
_COUNTERS = ("quic_stray_datagrams", "quic_displaced_handshakes", "quic_overruns")


class QuicTransport(Transport):
    """Dials from a listening socket if one leads to the peer. No certificate is verified: the link authenticates."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        require_linux("QUIC")
        if importlib.util.find_spec("qh3") is None:
            with needs_extra("quic", "quic://"):
                raise ModuleNotFoundError(name="qh3")
        self._counts = Counter(dict.fromkeys(_COUNTERS, 0))
        self._dial_only: dict[str, Endpoint] = {}  # by their wildcard address

    def check(self, address: str) -> None:
        _split(address)

    def may_dial_learned(self, address: str) -> bool:
        return True

    async def listen(self, address: str) -> str:
        return self.listen_now(address)

    def listen_now(self, address: str) -> str:
        """Listen without awaiting. Resolving a host name blocks, as it does for TCP listeners."""
        endpoint = Endpoint(self.host.accept, self.host.connection_timeout, self._counts)
        try:
            endpoint.bind(_in_order(socket.getaddrinfo(*_split(address), type=socket.SOCK_DGRAM))[0])
        except OSError as error:
            raise OSError(error.errno, f"cannot listen on {address}: {error.strerror}") from None
        self.host.quic_endpoints.append(endpoint)
        ip, port = endpoint.address
        return f"quic://[{ip}]:{port}" if ":" in ip else f"quic://{ip}:{port}"

    async def dial(self, address: str, peer_id: str) -> Stream:
        *others, last = targets = await _resolve(address)
        for target in others:
            with suppress(OSError):
                return await asyncio.wait_for(self._dial(target), self.host.connection_timeout / len(targets))
        return await self._dial(last)

    def stats(self) -> dict[str, int]:
        return dict(self._counts)

    async def close(self) -> None:
        endpoints = [*self.host.quic_endpoints, *self._dial_only.values()]
        self.host.quic_endpoints.clear()
        try:
            # Give the links a moment to deliver their last bytes and close their connections.
            await poll_until(lambda: not any(each.is_busy for each in endpoints), _CLOSE_TIMEOUT_S, 0.002)
        finally:
            for endpoint in endpoints:
                endpoint.close()

    async def _dial(self, target: Address) -> Stream:
        return await self._endpoint_toward(target[0]).dial(target, punching=False)

    def _endpoint_toward(self, ip: str) -> Endpoint:
        source = routes.source_toward(ip)
        wildcard = "::" if ":" in ip else "0.0.0.0"
        for endpoint in self.host.quic_endpoints:
            if endpoint.address[0] in (source, wildcard, "::"):
                return endpoint
        if wildcard not in self._dial_only:
            endpoint = Endpoint(self.host.accept, self.host.connection_timeout, self._counts, listens=False)
            endpoint.bind((wildcard, 0))
            self._dial_only[wildcard] = endpoint
        return self._dial_only[wildcard]


def _split(address: str) -> tuple[str, int]:
    """Return the host and port of an address. Raises ValueError."""
    problem = ""
    try:
        url = parse_url(re.sub(r":0/?$", ":1", address))  # the parser refuses the port 0
        if url.host and url.port and not url.userinfo and url.rest in ("", "/"):
            return url.host.replace("%25", "%", 1), 0 if re.search(r":0/?$", address) else url.port
    except ValueError as error:
        problem = f"{error}; "
    raise ValueError(f'"{public_form(address)}" is not a node address: {problem}expected quic://HOST:PORT')


async def _resolve(address: str) -> list[Address]:
    host, port = _split(address)
    with suppress(ValueError):
        ip = ipaddress.ip_address(host)
        return [(str(getattr(ip, "ipv4_mapped", None) or ip), port)]
    return _in_order(await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM))


def _in_order(found: Iterable[Any]) -> list[Address]:
    """Return the addresses that `getaddrinfo` has found, those of IPv4 first."""
    return sorted(dict.fromkeys(each[4][:2] for each in found), key=lambda each: ":" in each[0])
