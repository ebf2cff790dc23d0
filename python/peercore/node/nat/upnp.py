"""Asks the local router to forward a TCP port to the node, by UPnP IGD. This implements `Node(upnp=True)`.

The miniupnpc library blocks, so `PortMapping` runs the calls of `Router` on a worker thread. It renews the mapping
regularly, searches for the router again after a failure, and removes the mapping when the node stops.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from peercore.base import randomness
from peercore.base.attempts import Attempts
from peercore.base.extras import needs_extra
from peercore.base.logs import get_logger
from peercore.base.platform.interfaces import interfaces
from peercore.base.url import parse_url, scheme_of
from peercore.node.connector import Connector
from peercore.node.nat.address_holder import AddressHolder

logger = get_logger("peercore.node")

RENEW_INTERVAL_S = 20.0
"""This is far shorter than the lease, because a router that restarts loses its mappings and may change address."""
LEASE_S = 600
_DISCOVERY_MS = 1000
_MAX_RETRY_S = 60.0
_REMOVE_TIMEOUT_S = 3.0
_MAX_PORTS = 8  # how many random outside ports are tried if the preferred one is rejected
_FIRST_UNPRIVILEGED_PORT = 1024
_FIRST_DYNAMIC_PORT = 49152


class MappingRefused(ConnectionError):
    """The router has responded, and allows none of the outside ports that were tried."""


class Router:
    """The blocking calls for one mapping. For one thread at a time; miniupnpc raises plain Exceptions."""

    def __init__(self, client: Callable[[], Any], description: str) -> None:
        self._client = client
        self._description = description
        self._device: Any = None
        self._ip: ipaddress.IPv4Address | None = None
        self._port = 0  # the mapped outside port, which is requested again after a failure

    def find(self) -> str:
        """Search for the router, and return this host's address on its network."""
        device = self._client()
        device.discoverdelay = _DISCOVERY_MS
        try:
            device.discover()
            device.selectigd()
        except Exception:  # miniupnpc's message is "Success" if nothing has responded
            raise ConnectionError("no router responds") from None
        self._device = device
        return str(device.lanaddr)

    def map(self, port: int) -> str:
        """Add or renew the mapping to a local port, and return its outside address."""
        ip = ipaddress.IPv4Address(self._device.externalipaddress() or 0)
        if ip.is_unspecified or ip.is_loopback:
            raise ConnectionError("the router has no public address")
        if ip != self._ip and not ip.is_global:
            logger.warning("The router's outside address %s is not public: behind a second NAT, use a relay too", ip)
        self._ip = ip
        others = [
            _FIRST_DYNAMIC_PORT + randomness.source.randrange((1 << 16) - _FIRST_DYNAMIC_PORT)
            for _ in range(_MAX_PORTS)
        ]
        outside = self._port or port
        lease = LEASE_S
        while True:
            try:
                self._device.addportmapping(outside, "TCP", self._device.lanaddr, port, self._description, "", lease)
            except Exception as error:
                if lease and "OnlyPermanentLeases" in str(error):
                    lease = 0
                elif "Miniupnpc" in str(error):  # the library's own errors: the router has not responded
                    raise
                elif others:  # routers report a taken or forbidden port with many different errors
                    outside = others.pop()
                else:
                    raise MappingRefused(f"the router maps no port to {port}: {error}") from None
            else:
                self._port = outside
                return f"tcp://{ip}:{outside}"

    def remove(self) -> None:
        """Remove the mapping if it is still this one's. If that fails, its lease ends it."""
        with suppress(Exception):
            if self._port and self._device.getspecificportmapping(self._port, "TCP")[0] == self._device.lanaddr:
                self._device.deleteportmapping(self._port, "TCP")


class PortMapping(AddressHolder):
    """Keeps the mapping while the node runs, and its address in `Node.addresses`."""

    def __init__(self, connector: Connector) -> None:
        super().__init__(connector)
        self._address = self._listener = ""

    def on_start(self) -> None:
        """Begin to map a port. Raises ModuleNotFoundError without the `upnp` extra."""
        with needs_extra("upnp", "Node(upnp=True)"):
            import miniupnpc
        self.tried = asyncio.Event()
        self._address = ""
        self._listener = ""
        self.spawn(self._keep(Router(miniupnpc.UPnP, f"peercore {self._host.peer_id[:16]}")))

    async def _keep(self, router: Router) -> None:
        loop = asyncio.get_running_loop()
        attempts = Attempts(1.0, _MAX_RETRY_S)
        port = 0
        min_port = 0
        thread = ThreadPoolExecutor(1, "peercore-upnp")  # one, so that the removal follows a call in progress
        try:
            while True:
                try:
                    known = _own_addresses()
                    port = self._local_port(await loop.run_in_executor(thread, router.find), min_port)
                    while known <= _own_addresses():  # a router goes on mapping to an address that the host has lost
                        self._set_address(await loop.run_in_executor(thread, router.map, port))
                        attempts.succeeded()
                        await asyncio.sleep(RENEW_INTERVAL_S)
                    continue
                except Exception as error:
                    if isinstance(error, MappingRefused) and port < _FIRST_UNPRIVILEGED_PORT:
                        min_port = _FIRST_UNPRIVILEGED_PORT  # routers usually forbid privileged internal ports too
                        continue
                    if not attempts.failures:
                        logger.warning("No port mapping by UPnP; retrying: %s", error)
                self._set_address("")
                await asyncio.sleep(attempts.next_delay())
        except asyncio.CancelledError:
            if port:
                await asyncio.wait([loop.run_in_executor(thread, router.remove)], timeout=_REMOVE_TIMEOUT_S)
            raise
        finally:
            thread.shutdown(wait=False)

    def _set_address(self, address: str) -> None:
        if address != self._address:
            self._host.remove_address(self._address)
            self._address = address
            if address:
                self._host.add_address(address)
        self.tried.set()

    def _local_port(self, ip: str, min_port: int) -> int:
        """Return the port of a TCP listener that the router can reach; open one if there is none."""
        for url in (parse_url(address) for address in self._connector.addresses if scheme_of(address) == "tcp"):
            if url.host in (ip, "0.0.0.0", "::") and url.port >= min_port:
                return url.port
        self._host.remove_address(self._listener)  # an earlier listener may be on an address that the host has lost
        self._listener = self._connector.add_listener(self._node_core(), f"tcp://{ip}:0")
        return parse_url(self._listener).port


def _own_addresses() -> set[object]:
    return {each.address for each in interfaces() if not each.for_guests}
