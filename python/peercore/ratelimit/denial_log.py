"""Logs denied requests so that a client can neither flood nor forge the log."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger

logger = get_logger("services.rate_limiter")

_MAX_SHOWN = 200


def printable(text: object, limit: int = _MAX_SHOWN) -> str:
    r"""Return `text` on one line of plain ASCII: other characters as ``\n``, ``\x1b``, ``\u2028``; cut after `limit`.

    What is cut is counted, so that a truncated line does not pass for a whole one.
    """
    full = text if isinstance(text, str) else repr(text)
    shown = full[:limit].encode("unicode_escape").decode("ascii")
    return shown if len(full) <= limit else f"{shown}... ({len(full)} characters)"


class DenialLog:
    """Writes at most `lines` warnings per `period_s` seconds, and then how many were left out. Thread-safe."""

    def __init__(self, lines: int = 10, period_s: float = 10.0, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._lines, self._period_s = lines, period_s
        self._throttle = LogThrottle(lines, period_s, clock)

    def __reduce__(self) -> tuple[type[DenialLog], tuple[int, float]]:
        return type(self), (self._lines, self._period_s)  # a copy of a middleware counts its own lines

    def denied(self, key: object) -> None:
        """Log that the bucket `key` refused a request, or count it."""
        if not logger.isEnabledFor(logging.WARNING) or (suppressed := self._throttle.admit()) is None:
            return
        if suppressed:
            logger.warning(
                "Rate limit exceeded %d more times in the last period of %g s, not logged",
                suppressed,
                self._period_s,
                extra={"count": suppressed},
            )
        client = printable(key)
        logger.warning("Rate limit exceeded for %s", client, extra={"client": client})
