"""The parts that a node runs to get through NATs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from peercore.base.url import scheme_of
from peercore.base.waiting import wait_for
from peercore.node.nat.hole_punch import HolePunch
from peercore.node.nat.relay_client import check_address
from peercore.node.nat.reservation import Reservation
from peercore.node.nat.servers import read_all, read_stun, read_turn
from peercore.node.nat.udp_addresses import StunAddress, TurnAddress

if TYPE_CHECKING:
    from peercore.node.nat.upnp import PortMapping
    from peercore.node.node import Node

Addresses = str | Iterable[str] | None

_START_TIMEOUT_S = 1.0
_START_TIMEOUT_WITH_UPNP_S = 2.0  # the search for the router alone takes a second


class Traversal:
    """Attaches them to a new node. Raises TypeError or ValueError for a bad address."""

    def __init__(self, node: Node, relays: Addresses, upnp: bool, stun: Addresses, turn: Addresses) -> None:
        self._holders: list[Reservation | PortMapping | StunAddress | TurnAddress] = [
            *(Reservation(node, address) for address in read_all(relays, check_address)),
            *(StunAddress(node, server) for server in read_all(stun, read_stun)),
            *(TurnAddress(node, server) for server in read_all(turn, read_turn)),
        ]
        self._timeout = _START_TIMEOUT_WITH_UPNP_S if upnp else _START_TIMEOUT_S
        if upnp:
            from peercore.node.nat.upnp import PortMapping

            self._holders.append(PortMapping(node))
        for protocol in (HolePunch(node), *self._holders):
            protocol.attach()

    def check(self, listen: list[str]) -> None:
        """Raise ValueError if there are STUN or TURN servers, and none of these addresses is QUIC's."""
        has_servers = any(isinstance(each, StunAddress | TurnAddress) for each in self._holders)
        if has_servers and "quic" not in map(scheme_of, listen):
            raise ValueError('stun= and turn= serve a QUIC listener: add one to listen, such as "quic://0.0.0.0:0"')

    async def first_attempts(self) -> None:
        """Wait briefly, so that `Node.addresses` is complete after the start if the servers and the router respond."""

        async def all_tried() -> None:
            for holder in self._holders:
                await holder.tried.wait()

        if self._holders:
            with suppress(asyncio.TimeoutError):
                await wait_for(all_tried(), self._timeout)
