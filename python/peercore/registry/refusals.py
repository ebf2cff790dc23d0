"""Logs the entries that a `DistributedRegistry` rejected, without letting a peer flood the log.

The native table only counts rejections by reason. After each message, this module attributes the increase to the
message's sender, and periodically logs a summary.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from typing import Any

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.registry.callbacks import logger

_PERIOD_S = 10.0
_MAX_SENDERS = 1000
"""Senders counted separately between two log lines."""
_NAMED = 3  # how many senders a log line names
_MAX_NAME_CHARS = 80


class RefusalLog:
    """Logs the new rejections by reason, with their top senders, at most once in ten seconds."""

    def __init__(self, table: _core.EntryTable, node_id: str, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._table = table
        self._node_id = node_id
        self._throttle = LogThrottle(1, _PERIOD_S, monotonic)
        self._logged: dict[str, int] = {}
        self._senders: Counter[str] = Counter()

    def log_new(self, sender: Any, before: dict[str, int]) -> None:
        """Record the rejections of one message from `sender`, and log a summary if one is due.

        `before` has the table's rejection counts from before that message.
        """
        counts = self._table.rejected()
        if counts != before:
            name = str.__str__(sender)[:_MAX_NAME_CHARS] if issubclass(type(sender), str) else type(sender).__name__
            if name in self._senders or len(self._senders) < _MAX_SENDERS:
                self._senders[name] += sum(counts.values()) - sum(before.values())
        if not counts or counts == self._logged or self._throttle.admit() is None:
            return
        since = {reason: count - self._logged.get(reason, 0) for reason, count in sorted(counts.items())}
        new = {reason: count for reason, count in since.items() if count}
        text = ", ".join(f"{reason}: {count}" for reason, count in new.items())
        logger.warning(
            "Registry of %s refused what it received (%s)%s",
            self._node_id,
            text,
            self._top_senders(),
            extra={"node_id": self._node_id, "reasons": new},
        )
        self._logged = counts
        self._senders.clear()

    def _top_senders(self) -> str:
        named = [f"{name!r} ({count})" for name, count in self._senders.most_common(_NAMED)]
        others = len(self._senders) - len(named)
        return " from " + ", ".join(named) + (f" and {others} others" if others else "") if named else ""
