"""Keeps a node reachable through one relay.

The relay cannot dial a node behind a NAT, so the node keeps a control connection open, pings it, and reconnects with
backoff. For each caller, the relay sends a token over that connection. The node then opens a second connection with the
token, and accepts it like any incoming one. `Node.addresses` lists the relay while the reservation is held.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from peercore.base.attempts import Attempts
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup
from peercore.base.url import scheme_of
from peercore.node.connector import Connector
from peercore.node.nat.address_holder import AddressHolder
from peercore.node.nat.hole_punch import HolePunch
from peercore.node.nat.relay_client import RelayClient, token_in
from peercore.transports.addresses import WEB_RELAY_SCHEMES
lazy from peercore.node.nat.web_relay_client import WebRelayClient

logger = get_logger("peercore.node")

PING_INTERVAL_S = 5.0
_FIRST_RETRY_S = 0.1
_MAX_RETRY_S = 4.0
_MAX_FETCHING = 256


class Reservation(AddressHolder):
    """Holds the reservation, and hands the node the relayed connections that the relay announces.

    It can be attached and detached while the node runs.
    """

    def __init__(self, connector: Connector, address: str) -> None:
        super().__init__(connector)
        self._address = address
        self._logged_reason = ""

    def on_start(self) -> None:
        """Begin to reserve."""
        self.tried = asyncio.Event()
        self._logged_reason = ""
        self._relay_is_back = asyncio.Event()  # a subclass sets this to end the backoff early
        self._keeping = self.spawn(self._keep())
        for hole_punch in self.attached(HolePunch):
            hole_punch.make_offers()

    def on_stop(self) -> None:
        """Give the reservation up, so that callers are not sent to a node that is leaving."""
        self._set_held(False)
        if not self._keeping.get_loop().is_closed():
            self._keeping.cancel()

    async def _keep(self) -> None:
        """Reserve, serve callers, and start again after each failure, until cancelled."""
        # The backoff is reset only by a reservation that lasts, because two nodes with the same identity keep taking it
        # from each other.
        async for attempt in Attempts(
            _FIRST_RETRY_S, _MAX_RETRY_S, stable_s=2 * _MAX_RETRY_S, wake=self._relay_is_back
        ):
            try:
                await self._choose_address()
                with client_for(self._address) as relay:
                    await asyncio.wait_for(self._reserve(relay), self._host.connection_timeout)
                    attempt.succeeded()
                    self._logged_reason = ""
                    self._set_held(True)
                    self.tried.set()
                    with relay.ended_by_a_move():
                        await self._serve(relay)
            except OSError as error:
                if self._logged_reason != (reason := str(error) or "it does not respond"):
                    self._log_failure(reason)
                self._logged_reason = reason
            self._set_held(False)
            self.tried.set()

    async def _choose_address(self) -> None:
        """Let a subclass set `_address` for the next attempt, if its relay has several. May raise OSError."""

    async def _reserve(self, relay: RelayClient) -> None:
        await relay.reserve(self._address, self._host.identity)

    def _set_held(self, held: bool) -> None:
        (self._host.add_address if held else self._host.remove_address)(self._address)

    def _log_failure(self, reason: str) -> None:
        logger.warning("No reservation at %s; retrying: %s", self._address, reason)

    async def _serve(self, relay: RelayClient) -> None:
        """Fetch each caller that the relay announces. Raises OSError or TimeoutError when the reservation is lost."""
        fetching = TaskGroup()
        pinging = self.every(PING_INTERVAL_S, lambda: _ping(relay))
        try:
            while True:
                token = token_in(await asyncio.wait_for(relay.read_line(), 2.5 * PING_INTERVAL_S), "call")
                if token and len(fetching) < _MAX_FETCHING:
                    fetching.keep(self.spawn(self._fetch(relay, token)))
        finally:
            pinging.cancel()

    async def _fetch(self, relay: RelayClient, token: str) -> None:
        with suppress(OSError):  # the caller dials again
            async with asyncio.timeout(self._host.connection_timeout):
                # With the relay as their source, its callers cannot crowd out the handshakes of others.
                self._host.accept(await relay.fetch(token, self._connector.transports), "relay", self._address)


def client_for(address: str) -> RelayClient:
    """Return a client that can reach the relay at an address."""
    if scheme_of(address) not in WEB_RELAY_SCHEMES:
        return RelayClient()
    return WebRelayClient()


async def _ping(relay: RelayClient) -> None:
    with suppress(OSError):  # the reader notices
        await relay.ping()
