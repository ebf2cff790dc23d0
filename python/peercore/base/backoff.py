"""Computes retry delays: exponential backoff with a cap and optional jitter. `attempts.py` wraps it in a loop."""

from __future__ import annotations

from collections.abc import Callable

lazy from peercore.base import randomness


def backoff_delay(
    retries: float,
    initial: float,
    maximum: float,
    *,
    multiplier: float = 2.0,
    jitter: float = 0.0,
    random: Callable[[], float] | None = None,
) -> float:
    """Return the seconds to wait before the next attempt.

    Parameters
    ----------
    retries
        Retries made so far: 0 gives `initial`. However large, it does not overflow.
    initial, maximum
        Seconds. `maximum` applies before the jitter, so that callers at the cap still spread out.
    multiplier
        Growth for each retry.
    jitter
        Largest deviation in either direction, as a fraction of the delay.
    random
        Source of numbers in [0, 1); the operating system by default.
    """
    try:
        delay = float(min(initial * float(multiplier) ** retries, maximum))
    except OverflowError:
        delay = float(maximum) if initial > 0 else 0.0
    if not jitter:
        return delay
    if random is None:
        random = randomness.source.random
    return delay * (1.0 + jitter * (2.0 * random() - 1.0))
