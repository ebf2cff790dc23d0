"""Implements `learn_routes`: neighbours advertise their routes to each other, so that none need be configured.

This module schedules, signs and sends the advertisements, and rejects replayed ones. They are shaped like v1.2
messages, and peers that do not know them ignore them. `cpp/src/routing/route_learning.cpp` decides which routes are
accepted and advertised.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.multi_hop.dispatch import HopDispatcher
from peercore.multi_hop.options import HopOptions
from peercore.multi_hop.signatures import Signatures

logger = get_logger("services.multi_hop_router")

ADVERTISEMENT = "route_advertisement"
"""`type` of the message."""

_LIFETIME_INTERVALS = 3.5
"""Number of intervals for which an advertisement is valid, so that the next two may be lost."""
_MIN_INTERVAL_S = 0.2
"""Shortest time between two advertisements, so that changes close together travel in one."""
_MAX_CLOCK_SKEW_S = 60.0
"""How far the clocks of neighbours that sign may be apart."""


class RouteLearner:
    """Advertises a router's routes to its neighbours, and applies theirs. Used on the router's loop.

    send: sends a message to a neighbour and returns whether it responded. wake: called when routes may have changed.
    """

    def __init__(
        self,
        entity_id: str,
        forwarding: _core.HopForwarding,
        options: HopOptions,
        send: Callable[[str, dict[str, Any]], Awaitable[bool]],
        wake: Callable[[], None],
    ) -> None:
        assert options.learn_routes is not None
        self._entity_id = entity_id
        self._forwarding = forwarding
        self._options = options
        self._send = send
        self._wake = wake
        self._signatures = Signatures(options.signer, options.verifier)
        self._interval = options.learn_routes
        self._core = _core.RouteLearner(forwarding, _LIFETIME_INTERVALS * self._interval)
        self._changed = asyncio.Event()
        self._in_flight: set[str] = set()
        self._signed_at: dict[str, float] = {}  # the timestamp of each neighbour's last valid advertisement

    async def receive(self, sender: Any, data: dict[str, Any]) -> str:
        """Apply an advertisement and return its outcome, or "" if `data` is another kind of message."""
        if data.get("type") != ADVERTISEMENT:
            return ""
        signatures = self._signatures
        if signatures.required and not (await signatures.valid(data, self._entity_id) and self._is_fresh(data)):
            self._forwarding.count("unauthenticated")
            return "unauthenticated"
        neighbour = data.get("sender") or sender
        is_valid = isinstance(neighbour, str) and self._core.receive(neighbour, data.get("payload"))
        self._after_change()
        return "learnt" if is_valid else "malformed"

    def _is_fresh(self, data: dict[str, Any]) -> bool:
        """Whether an advertisement was signed just now, and later than the last one of its sender.

        Any other may be a replay.
        """
        try:
            sender = data["sender"]
            signed = datetime.fromisoformat(data["timestamp"]).timestamp()
            if abs(signed - self._options.clock()) > _MAX_CLOCK_SKEW_S or signed <= self._signed_at.get(sender, 0.0):
                return False
        except KeyError, TypeError, ValueError, OverflowError:
            return False
        self._signed_at[sender] = signed
        return True

    async def run(self, dispatcher: HopDispatcher) -> None:
        """Advertise until it is cancelled: at every interval, and soon after a change. May be run again."""
        self._changed = asyncio.Event()  # the previous event belongs to the loop of the last run
        self._in_flight.clear()
        while True:
            self._core.tick()
            oldest = self._options.clock() - _MAX_CLOCK_SKEW_S
            self._signed_at = {sender: signed for sender, signed in self._signed_at.items() if signed >= oldest}
            for neighbour in self._neighbours():
                if neighbour not in self._in_flight:  # a slow neighbour delays no other
                    self._in_flight.add(neighbour)
                    dispatcher.spawn(self._advertise(neighbour))
            await asyncio.sleep(min(_MIN_INTERVAL_S, self._interval))
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), self._interval)
            self._changed.clear()

    def stats(self) -> dict[str, int]:
        """Return the numbers of neighbours, of destinations, and of rejected entries."""
        return self._core.stats()

    def _neighbours(self) -> Iterable[str]:
        """Return what the option `neighbours` names; without it, the node's peers and every next hop that is known."""
        chosen = self._options.neighbours
        if chosen is not None:
            try:
                return list(chosen())
            except Exception:
                logger.exception("The callable `neighbours` failed")
                return []
        node = self._options.transport
        routes = self._forwarding.routes()
        return dict.fromkeys([*(node.peers if node is not None else ()), *(route[1] for route in routes)])

    async def _advertise(self, neighbour: str) -> None:
        message = {
            "type": ADVERTISEMENT,
            "sender": self._entity_id,
            "timestamp": datetime.fromtimestamp(self._options.clock(), UTC).isoformat(),
            "payload": self._core.advertisement(neighbour),
        }
        clock = asyncio.get_running_loop().time
        began = clock()
        try:
            self._signatures.sign_advertisement(message, neighbour)
            responded = await self._send(neighbour, message)
        except Exception:
            logger.exception("Advertising routes to %s failed", neighbour, extra={"peer_id": neighbour})
            responded = False
        finally:
            self._in_flight.discard(neighbour)
        self._core.exchanged(neighbour, clock() - began if responded else None)
        self._after_change()

    def _after_change(self) -> None:
        """Send the messages that have a route now, and advertise soon after an urgent change."""
        if self._core.urgent():
            self._changed.set()
        self._wake()
