"""Records what happened to recent messages at this node, for debugging routes.

This implements the `trace` and `last_result` options. `MultiHopRouter.trace` returns the events.
"""

from __future__ import annotations

from collections import OrderedDict
from datetime import UTC, datetime
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.multi_hop.options import HopOptions

logger = get_logger("services.multi_hop_router")

_MAX_EVENTS = 100  # for each message


class HopTrace:
    """Remembers what happened to the last `size` messages. With a size of 0 it remembers nothing."""

    def __init__(self, options: HopOptions) -> None:
        self.size = options.trace
        self._clock = options.clock
        self._last_result = options.last_result
        self._events: OrderedDict[str, list[tuple[datetime, str, str]]] = OrderedDict()

    def record(self, message_id: str, event: str, peer: str) -> None:
        """Add an event; `peer` is the other node it has to do with."""
        if not self.size:
            return
        base = _core.base_message_id(message_id)
        events = self._events.setdefault(base, [])
        self._events.move_to_end(base)
        if len(events) < _MAX_EVENTS:
            events.append((datetime.fromtimestamp(self._clock(), UTC), event, peer))
        while len(self._events) > self.size:
            self._events.popitem(last=False)

    def report_incoming(self, message_id: str, outcome: str, sender: Any, data: Any) -> None:
        """Record the path and the outcome of an incoming message, and call the option `last_result`."""
        if message_id:  # a malformed message has none
            for node in data["forward"].get("path", ()):
                if node != sender:
                    self.record(message_id, "passed", node)
        self.record(message_id, outcome, str(sender))
        if self._last_result is not None:
            try:
                self._last_result(message_id, outcome)
            except Exception:
                logger.exception("last_result failed for %s", message_id, extra={"message_id": message_id})

    def events_of(self, message_id: str) -> list[tuple[datetime, str, str]]:
        """Return (time, event, peer) of a message, oldest first."""
        return list(self._events.get(_core.base_message_id(message_id), ()))
