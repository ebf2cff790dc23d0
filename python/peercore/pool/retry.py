"""Decides which errors are worth a retry, and computes the exponential backoff.

`attempts` calls these functions. It checks by itself whether the request is safe to repeat, and has attempts left.
"""

from __future__ import annotations

import random
import time

from peercore.base.backoff import backoff_delay
from peercore.base.retry_after import parse_retry_after
from peercore.pool.options import HttpPoolOptions
lazy from peercore.pool import errors

MAX_DELAY_S = 30.0
MAX_RETRY_AFTER_S = 60.0
"""If the peer asks for a longer wait, the request fails at once and the caller sees the Retry-After header."""


def is_retryable(error: Exception, options: HttpPoolOptions) -> bool:
    """Return whether another attempt might end differently."""
    if isinstance(error, errors.ClientError):
        return not isinstance(error, errors.FINAL)
    return isinstance(error, TimeoutError) and bool(options.retry_timeouts)


def retry_delay(retries: int, jitter: float, retry_after: str | None) -> float | None:
    """Return 1, 2, 4 … seconds with jitter, but no less than Retry-After asks for; None if it asks for too much."""
    delay = backoff_delay(retries, 1.0, MAX_DELAY_S, jitter=jitter)
    asked = parse_retry_after(retry_after, time.time()) if retry_after else 0.0
    if asked > MAX_RETRY_AFTER_S:
        return None
    return max(delay, asked * (1.0 + jitter * random.random()))  # clients that were told the same time spread out
