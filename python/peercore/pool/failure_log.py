"""Logs retries and state changes of circuit breakers, at a limited rate so that an outage cannot flood the log.

The messages quote neither a request nor an error's text, because URLs and headers hold secrets.
"""

from __future__ import annotations

import logging

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.pool.config import CircuitState

logger = get_logger("services.connection_pool")

# Each throttle allows so many lines per 60 s. They are separate, so that neither retries nor the probes of a dead peer
# can hide the start or the end of an outage.
_retries = LogThrottle(10, 60.0)
_probes = LogThrottle(10, 60.0)
_outages = LogThrottle(100, 60.0)


def log_retry(peer_id: str, method: str, attempts: int, error: Exception, delay: float) -> None:
    """Log that a request will be sent again after `delay` seconds."""
    if (suffix := _admit(_retries, logging.WARNING)) is not None:
        reason = type(error).__name__
        status = getattr(error, "status", None)
        cause = f"{reason}, status {status}" if status else reason
        extra = {"peer_id": peer_id, "attempts": attempts, "reason": reason}
        text = "Attempt %d of a %s request to peer %s failed (%s): retrying in %.1f s%s"
        logger.warning(text, attempts, method, peer_id, cause, delay, suffix, extra=extra)


def log_breaker_change(peer_id: str | None, before: CircuitState, after: CircuitState) -> None:
    """Log a breaker's new state. Only the start of an outage is a warning. `peer_id` is None outside a pool."""
    level = logging.WARNING if before is CircuitState.CLOSED else logging.INFO
    if (suffix := _admit(_outages if CircuitState.CLOSED in (before, after) else _probes, level)) is not None:
        whose = "" if peer_id is None else f" for peer {peer_id}"
        logger.log(level, "Circuit breaker is now %s%s%s", after.name, whose, suffix, extra={"peer_id": peer_id})


def _admit(throttle: LogThrottle, level: int) -> str | None:
    """Return None to suppress a line. Otherwise return its suffix, which counts the lines suppressed before it."""
    if not logger.isEnabledFor(level) or (suppressed := throttle.admit()) is None:
        return None
    return f" ({suppressed} similar lines were suppressed)" if suppressed else ""
