"""Carries `RetryLater` and `DoNotRetry` from a task to the owner of its job.

The task raises them on a worker, but the owner schedules the retries, and it receives an exception only as strings.
The worker therefore adds a field to its report.
"""

from __future__ import annotations

from typing import Literal

from peercore.outbox.errors import DoNotRetry, RetryLater, ungrouped
lazy from peercore.outbox.sender import Undeliverable

type RetryAdvice = float | Literal["never"] | None
"""The seconds of a `RetryLater`, "never" for a `DoNotRetry`, and None if the job's own options decide."""

_MIN_DELAY_S = 0.1  # prevents a busy loop
_MAX_DELAY_S = 365 * 86400.0


def clamp_delay(seconds: float) -> float:
    """Return how long a task or hook waits after it has asked for this delay."""
    return float(min(max(_MIN_DELAY_S, seconds), _MAX_DELAY_S))


def advice_for(error: BaseException) -> RetryAdvice:
    """Return what a task asks for by raising `error`."""
    error = ungrouped(error)
    if isinstance(error, RetryLater):
        return clamp_delay(error.seconds)
    if isinstance(error, DoNotRetry):
        # This subclass is older than `DoNotRetry`, and existing tasks that raise it rely on their retries.
        return None if isinstance(error, Undeliverable) else "never"
    return None


def read_advice(field: object) -> RetryAdvice:
    """Return the advice in a worker's report. An unknown value may be from a later release, and is ignored."""
    if isinstance(field, float):
        return clamp_delay(field)
    return "never" if field == "never" else None
