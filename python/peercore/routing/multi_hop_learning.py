"""Advertisements of routes between neighbours: messages of v1.2's shape, ignored by peers that do not know them.

What is believed, and what is told to whom, is decided in `cpp/src/routing/route_learning.cpp`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.waiting import wait_for

if TYPE_CHECKING:
    from peercore.routing.multi_hop_router import MultiHopRouter

logger = get_logger("services.multi_hop_router")

ADVERTISEMENT = "route_advertisement"
"""`type` of the message."""

_HOLD = 3.5
"""Number of intervals for which an advertisement holds, so that the next two may be lost."""
_TOGETHER_S = 0.2
"""Shortest time between two advertisements, so that changes close together travel in one."""
_MOST_DRIFT_S = 60.0
"""How far the clocks of neighbours that sign may be apart."""


class RouteLearner:
    """Tells a router's neighbours of its routes, and takes in theirs. Used on the router's loop."""

    def __init__(self, router: MultiHopRouter, interval: float) -> None:
        self._router = router
        self._interval = interval
        self._core = _core.RouteLearner(router._forwarding, _HOLD * interval)
        self._changed = asyncio.Event()
        self._telling: set[str] = set()
        self._heard: dict[str, float] = {}

    def receive(self, sender: Any, data: dict[str, Any]) -> bool:
        """Take in an advertisement; False when it is malformed or does not say from whom it is."""
        neighbour = data.get("sender") or sender
        taken = isinstance(neighbour, str) and self._core.receive(neighbour, data.get("payload"))
        self._look()
        return bool(taken)

    def is_news(self, data: dict[str, Any]) -> bool:
        """Whether an advertisement was signed just now, and later than the last one of its sender.

        Otherwise somebody may have sent an old one again.
        """
        try:
            sender, signed = data["sender"], datetime.fromisoformat(data["timestamp"]).timestamp()
            if abs(signed - self._now()) > _MOST_DRIFT_S or signed <= self._heard.get(sender, 0.0):
                return False
        except (KeyError, TypeError, ValueError, OverflowError):
            return False
        self._heard[sender] = signed
        return True

    async def run(self) -> None:
        """Advertise until it is cancelled: at every interval, and soon after a change. May be run again."""
        self._changed = asyncio.Event()  # the one before belongs to the loop of the last run
        self._telling.clear()
        while True:
            self._core.tick()
            oldest = self._now() - _MOST_DRIFT_S
            self._heard = {sender: signed for sender, signed in self._heard.items() if signed >= oldest}
            for neighbour in self._neighbours():
                if neighbour not in self._telling:  # one that answers slowly holds up nobody else
                    self._telling.add(neighbour)
                    self._router._dispatcher.own(self._tell(neighbour))
            await asyncio.sleep(min(_TOGETHER_S, self._interval))
            with contextlib.suppress(asyncio.TimeoutError):
                await wait_for(self._changed.wait(), self._interval)
            self._changed.clear()

    def stats(self) -> dict[str, int]:
        """Return the numbers of neighbours, of destinations, and of lines that were refused."""
        numbers: dict[str, int] = self._core.stats()
        return numbers

    def _neighbours(self) -> Iterable[str]:
        """Return what the option `neighbours` names; without it, the node's peers and every next hop that is known."""
        chosen = self._router._options.neighbours
        if chosen is not None:
            try:
                return list(chosen())
            except Exception:
                logger.exception("The callable `neighbours` failed")
                return []
        node, routes = self._router._options.transport, self._router._forwarding.routes()
        return dict.fromkeys([*(node.peers if node is not None else ()), *(route[1] for route in routes)])

    async def _tell(self, neighbour: str) -> None:
        message = {
            "type": ADVERTISEMENT,
            "sender": self._router.entity_id,
            "timestamp": datetime.fromtimestamp(self._now(), timezone.utc).isoformat(),
            "payload": self._core.advertisement(neighbour),
        }
        clock = asyncio.get_running_loop().time
        began = clock()
        try:
            self._router._signatures.sign_advertisement(message, neighbour)
            answered = await self._send(neighbour, message)
        except Exception:
            logger.exception("Advertising routes to %s failed", neighbour, extra={"peer_id": neighbour})
            answered = False
        finally:
            self._telling.discard(neighbour)
        self._core.exchanged(neighbour, clock() - began if answered else None)
        self._look()

    async def _send(self, neighbour: str, message: dict[str, Any]) -> bool:
        router = self._router
        if router._overrides("_send_to_peer"):
            return await router._send_to_peer(neighbour, message)
        if router._transport is None:
            return False
        (answer,) = await router._transport.send(neighbour, [_core.json_body(message)])
        return answer != "unreachable"

    def _now(self) -> float:
        return self._router._options.clock()

    def _look(self) -> None:
        """Send the messages that have a route now, and advertise soon if neighbours ought to know of a change."""
        if self._core.urgent():
            self._changed.set()
        self._router._wake()
