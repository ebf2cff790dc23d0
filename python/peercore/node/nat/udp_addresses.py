"""The addresses that a node's QUIC endpoint gets from STUN and TURN servers, and a hub's own STUN server.

NAT mappings and TURN allocations expire, and become useless when the host's address changes. Each configured server
therefore gets a protocol that obtains an address, refreshes it, and retries with backoff. `udp_punch.py` puts the
current addresses into offers. aioice is optional and slow to import, so it is imported only when needed.
"""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import ipaddress
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from peercore.base import clock, routes
from peercore.base.attempts import Attempts
from peercore.base.logs import get_logger
from peercore.base.waiting import is_set_within
from peercore.node.connector import Connector
from peercore.node.nat.address_holder import AddressHolder
from peercore.node.nat.relay_client import IpPort
from peercore.node.nat.servers import StunServer, TurnServer
from peercore.transports.host import Host

if TYPE_CHECKING:
    from peercore.node.nat.turn import Allocation
    from peercore.transports.quic import Endpoint

logger = get_logger("peercore.node")

ASK_INTERVAL_S = 20.0
"""NATs forget a UDP mapping after 30 s."""
_FIRST_RETRY_S = 0.5
_MAX_RETRY_S = 15.0


def has_stun() -> bool:
    """Return whether aioice is installed, without its slow import."""
    return importlib.util.find_spec("aioice") is not None


def outward_endpoint(host: Host) -> Endpoint | None:
    """Return the node's QUIC listener that is likeliest to reach other hosts."""

    def rank(endpoint: Endpoint) -> tuple[bool, bool]:
        return not endpoint.is_wildcard, ipaddress.ip_address(endpoint.address[0]).is_loopback

    return min(host.quic_endpoints, key=rank, default=None)


class _ServerClient(AddressHolder):
    """Keeps an address from one server, and warns once of each reason why it has none."""

    def __init__(self, connector: Connector, server: StunServer | TurnServer) -> None:
        super().__init__(connector)
        self._name = str(server)

    def on_start(self) -> None:
        """Begin to ask the server. Raises ModuleNotFoundError without the `quic` extra."""
        importlib.import_module("peercore.node.nat.stun")
        self.tried = asyncio.Event()
        if (endpoint := outward_endpoint(self._host)) is None:
            logger.warning("%s is not used, because this node does not listen on QUIC", self._name)
            self.tried.set()
        else:
            self.spawn(self._keep(endpoint))

    async def _keep(self, endpoint: Endpoint) -> None:
        logged = ""
        async for attempt in Attempts(_FIRST_RETRY_S, _MAX_RETRY_S, stable_s=_MAX_RETRY_S):
            begun = clock.monotonic()
            try:
                await self._hold(endpoint, attempt)
            except OSError as error:
                reason = "connection refused" if isinstance(error, ConnectionRefusedError) else str(error)
                reason = reason or "it does not respond"
                if reason != logged or clock.monotonic() - begun > _MAX_RETRY_S:  # it had worked in between
                    logger.warning("No address from %s; retrying: %s", self._name, reason)
                logged = reason
            self.tried.set()

    async def _hold(self, endpoint: Endpoint, attempt: Attempts) -> None:
        """Get the address, and keep it until a new one is needed, or that fails with OSError or TimeoutError."""
        raise NotImplementedError


class StunAddress(_ServerClient):
    """What one STUN server sees. `Node.addresses` has the result of the first server that responds.

    Attributes
    ----------
    server, outside
        The server's IP address and its last response. None while it does not respond.
    """

    def __init__(self, connector: Connector, server: StunServer) -> None:
        super().__init__(connector, server)
        self.server: IpPort | None = None
        self.outside: IpPort | None = None
        self._server = server
        self._published = ""
        self._failures = 0

    async def _hold(self, endpoint: Endpoint, attempt: Attempts) -> None:
        from peercore.node.nat import stun

        try:
            server = await stun.resolve(self._server, endpoint.address[0], self._failures)
            moved = asyncio.Event()
            with routes.on_move(str(server.ip), moved.set):
                while True:
                    moved.clear()
                    self.outside = await stun.ask(endpoint, server)
                    self.server = server
                    self._publish()
                    attempt.succeeded()
                    self.tried.set()
                    await is_set_within(moved, ASK_INTERVAL_S)
        finally:
            self._failures += 1
            self.outside = self.server = None
            self._publish()

    def _publish(self) -> None:
        """Publish only one address. Behind a symmetric NAT each server sees another, and none is of use."""
        clients = self.attached(StunAddress)
        first = next((each for each in clients if each.outside), None)
        for each in clients:
            if each._published and (each is not first or each._published != f"quic://{each.outside}"):
                self._host.remove_address(each._published)
                each._published = ""
        # Without a NAT, the listener has published this address already.
        if first and (address := f"quic://{first.outside}") not in self._connector.addresses:
            self._host.add_address(address)
            first._published = address


class TurnAddress(_ServerClient):
    """An allocation at one TURN server.

    Its address appears only in offers, because the server forwards nothing from peers that this node has not sent to.

    Attributes
    ----------
    allocation, endpoint
        The allocation, and the QUIC endpoint on it. None while there is none.
    """

    def __init__(self, connector: Connector, server: TurnServer) -> None:
        super().__init__(connector, server)
        self.allocation: Allocation | None = None
        self.endpoint: Endpoint | None = None
        self._server = server

    def node_stats(self) -> dict[str, int]:
        """Return how many TURN servers hold an allocation for the node."""
        return {"turn_allocations": sum(each.allocation is not None for each in self.attached(TurnAddress))}

    async def _hold(self, endpoint: Endpoint, attempt: Attempts) -> None:
        from peercore.node.nat.turn import Allocation

        allocation = Allocation(self._server, relayed := endpoint.sibling("turn"))
        try:
            await asyncio.wait_for(allocation.open(), self._host.connection_timeout)
            self.allocation = allocation
            self.endpoint = relayed
            attempt.succeeded()
            self.tried.set()
            await allocation.keep()
        finally:
            self.allocation = self.endpoint = None
            relayed.close()
            await allocation.release()


def serve_stun(host: Host) -> None:
    """Respond to STUN on the node's QUIC ports, until it stops. Does nothing without aioice."""
    if host.quic_endpoints:
        with suppress(ModuleNotFoundError):
            from peercore.node.nat import stun

            for endpoint in host.quic_endpoints:
                endpoint.add_handler(partial(stun.respond, endpoint))
