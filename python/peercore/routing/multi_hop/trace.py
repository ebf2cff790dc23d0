"""Records what happened to recent messages at this node, for debugging routes."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from datetime import datetime, timezone

from peercore import _core

_MAX_EVENTS = 100


class HopTrace:
    """Remembers what happened to the last `size` messages. With a size of 0 it does nothing."""

    def __init__(self, size: int, clock: Callable[[], float]) -> None:
        self._size = size
        self._clock = clock
        self._events: OrderedDict[str, list[tuple[datetime, str, str]]] = OrderedDict()

    def note(self, message_id: str, event: str, peer: str) -> None:
        """Add an event; `peer` is the other node it has to do with."""
        if not self._size:
            return
        base = _core.base_message_id(message_id)
        events = self._events.setdefault(base, [])
        self._events.move_to_end(base)
        if len(events) < _MAX_EVENTS:
            events.append((datetime.fromtimestamp(self._clock(), timezone.utc), event, peer))
        while len(self._events) > self._size:
            self._events.popitem(last=False)

    def of(self, message_id: str) -> list[tuple[datetime, str, str]]:
        """Return (time, event, peer) of a message, oldest first."""
        return list(self._events.get(_core.base_message_id(message_id), ()))
