"""A node's bandwidth limits, and the measurements that `Node.bandwidth` returns.

The core enforces the limits on links, but a new core is created at each start, and HTTP messages bypass it. `Limits`
therefore keeps the settings, applies them to each new core, and delays HTTP messages itself.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from peercore import _core
from peercore.base import clock
from peercore.base.options import read_rate
from peercore.node.handlers import Handlers
from peercore.node.send_queues import wait_until

_HTTP_OVERHEAD_BYTES = 600
"""The approximate number of bytes that the headers and the envelope add to a posted payload."""
_HTTP_STEP_S = 0.01  # an HTTP message is charged in portions that take this long at the allowed rate


@dataclass(frozen=True)
class Bandwidth:
    """The measurements of the network path to one peer, which `Node.bandwidth` returns.

    Attributes
    ----------
    rate
        The bytes a second that the path carries for this node. It is never above the node's own limits. The node can
        measure the rate only under load. Until then, the rate is an estimate from single messages, or 0 if there were
        none.
    rtt
        The smoothed round-trip time in seconds. It is None without a link, and before the link's first message.
    congestion
        How long a new message would wait behind the queued messages. The level is ``"light"`` from 50 ms,
        ``"moderate"`` from 0.5 s, and ``"severe"`` from 2 s. It is ``"none"`` while the path keeps up.
    bytes_sent, bytes_received
        The bytes on the wire, summed over all links with the peer.
    compression_ratio
        The bytes that the node would have sent without compression, divided by ``bytes_sent``. It is at least 1.0.
    """

    rate: float = 0.0
    rtt: float | None = None
    congestion: Literal["none", "light", "moderate", "severe"] = "none"
    bytes_sent: int = 0
    bytes_received: int = 0
    compression_ratio: float = 1.0


class Limits:
    """A node's limits and congestion callbacks, which survive its restarts. Rates are in bytes a second."""

    def __init__(self, max_bandwidth: float | None, handlers: Handlers) -> None:
        self.max_rate = read_rate("max_bandwidth", max_bandwidth)
        self.callbacks: list[Callable[[str, str], object]] = []
        self._handlers = handlers
        self._rates: dict[str, float] = {}
        self._http_pacers: dict[str, _core.Pacer] = {}

    def serve(self, core: _core.Node) -> None:
        """Apply the limits and callbacks to a node that has just started."""
        core.on_congestion(partial(self._handlers.notify, "on_congestion", self.callbacks))
        for peer_id, rate in self._rates.items():
            core.set_bandwidth(peer_id, rate)

    def set(self, core: _core.Node | None, peer_id: str, given: float | None) -> None:
        """Do the work of `Node.set_bandwidth`."""
        rate = self._rates[peer_id] = read_rate("rate", given)
        self._http_pacers.setdefault(peer_id, _core.Pacer()).set_rate(rate, clock.monotonic())
        if rate == math.inf:
            del self._rates[peer_id], self._http_pacers[peer_id]
        if core is not None:
            core.set_bandwidth(peer_id, rate)

    async def pace_http_post(self, core: _core.Node, peer_id: str, payload: Any, end: float) -> None:
        """Delay a message over HTTP as the limits demand. It is charged in steps, so that links get their share.

        Raises TimeoutError at `end`, a time on the monotonic clock.
        """
        left = len(_core.json_body(payload)) + _HTTP_OVERHEAD_BYTES if self._rate_to(peer_id) < math.inf else 0
        while left > 0:
            step = math.ceil(min(left, self._rate_to(peer_id) * _HTTP_STEP_S))
            left -= step
            delay = core.charge(step)
            if (pacer := self._http_pacers.get(peer_id)) is not None:
                pacer.charge(step, clock.monotonic())
                delay = max(delay, pacer.delay(clock.monotonic()))
            await wait_until(end, asyncio.sleep(delay))

    def _rate_to(self, peer_id: str) -> float:
        return min(self.max_rate, self._rates.get(peer_id, math.inf))
