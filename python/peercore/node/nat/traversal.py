"""The parts that a node runs to get through NATs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from peercore.base.waiting import wait_for
from peercore.node.nat.hole_punch import HolePunch
from peercore.node.nat.relay_client import check_address
from peercore.node.nat.reservation import Reservation

if TYPE_CHECKING:
    from peercore.node.nat.upnp import PortMapping
    from peercore.node.node import Node

_START_TIMEOUT_S = 1.0
_START_TIMEOUT_WITH_UPNP_S = 2.0  # the search for the router alone takes a second


class Traversal:
    """Attaches them to a new node. Raises TypeError or ValueError for a bad address."""

    def __init__(self, node: Node, relays: str | Iterable[str] | None, upnp: bool) -> None:
        given = relays if isinstance(relays, Iterable) and not isinstance(relays, str | bytes) else [relays]
        addresses = dict.fromkeys(map(check_address, given)) if relays is not None else {}
        self._holders: list[Reservation | PortMapping] = [Reservation(node, address) for address in addresses]
        self._timeout = _START_TIMEOUT_WITH_UPNP_S if upnp else _START_TIMEOUT_S
        if upnp:
            from peercore.node.nat.upnp import PortMapping

            self._holders.append(PortMapping(node))
        for protocol in (HolePunch(node), *self._holders):
            protocol.attach()

    async def first_attempts(self) -> None:
        """Wait briefly, so that `Node.addresses` is complete after the start if relays and router respond."""

        async def all_tried() -> None:
            for holder in self._holders:
                await holder.tried.wait()

        if self._holders:
            with suppress(asyncio.TimeoutError):
                await wait_for(all_tried(), self._timeout)
