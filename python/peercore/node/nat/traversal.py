"""Turns a node's `relays`, `stun`, `turn` and `upnp` options into the protocols that implement them.

`Node` creates one `Traversal`. The protocols then start and stop with the node. `HolePunch` is attached even without
these options, because any node may call a peer through a relay and receive an offer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from peercore.base.url import scheme_of
from peercore.base.waiting import is_set_within
from peercore.node.connector import Connector
from peercore.node.nat.address_holder import AddressHolder
from peercore.node.nat.hole_punch import HolePunch, Request
from peercore.node.nat.relay_client import check_address
from peercore.node.nat.reservation import Reservation
from peercore.node.nat.servers import read_all, read_stun, read_turn
from peercore.node.nat.udp_addresses import StunAddress, TurnAddress
lazy from peercore.node.nat.upnp import PortMapping

Addresses = str | Iterable[str] | None

_START_TIMEOUT_S = 1.0
_START_TIMEOUT_WITH_UPNP_S = 2.0  # the search for the router alone takes a second


class Traversal:
    """Attaches the protocols of NAT traversal to a new node. Raises TypeError or ValueError for a bad address."""

    def __init__(
        self, connector: Connector, request: Request, relays: Addresses, upnp: bool, stun: Addresses, turn: Addresses
    ) -> None:
        self._holders: list[AddressHolder] = [
            *(Reservation(connector, address) for address in read_all(relays, check_address)),
            *(StunAddress(connector, server) for server in read_all(stun, read_stun)),
            *(TurnAddress(connector, server) for server in read_all(turn, read_turn)),
        ]
        self._timeout = _START_TIMEOUT_WITH_UPNP_S if upnp else _START_TIMEOUT_S
        if upnp:
            self._holders.append(PortMapping(connector))
        for protocol in (HolePunch(connector.protocols, connector.host, request), *self._holders):
            protocol.attach()

    def check(self, listen: list[str]) -> None:
        """Raise ValueError if there are STUN or TURN servers, and none of these addresses is QUIC's."""
        has_servers = any(isinstance(each, StunAddress | TurnAddress) for each in self._holders)
        if has_servers and "quic" not in map(scheme_of, listen):
            raise ValueError('stun= and turn= require a QUIC listener: add one to listen, such as "quic://0.0.0.0:0"')

    async def first_attempts(self) -> None:
        """Wait briefly, so that `Node.addresses` is complete after the start if the servers and the router respond."""
        await asyncio.gather(*(is_set_within(holder.tried, self._timeout) for holder in self._holders))
