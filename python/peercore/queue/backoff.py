"""`ExponentialBackoff`, the retry delays of the in-memory `MessageQueue`.

This is v1.2's public class, on top of the shared `backoff_delay` function. The persistent queue does not use it.
"""

from __future__ import annotations

from typing import Any
lazy import random

from peercore.base.backoff import backoff_delay
from peercore.compat import v1_2_defaults

MIN_DELAY_S = 0.1
_MAX_EXPONENT = 1e9  # a larger int may not fit a float, and the delay no longer changes

# `float()` creates distinct objects, so that `is` can tell an omitted argument from an equal one that was passed.
_INITIAL_DELAY = float("1.0")
_MULTIPLIER = float("2.0")
_JITTER_PERCENT = float("0.2")


class ExponentialBackoff:
    """Computes retry delays that grow by a factor up to a maximum, with random jitter.

    You may change the attributes at any time.

    Parameters
    ----------
    initial_delay
        The delay in seconds for a retry count of 0.
    max_delay
        The longest delay in seconds.
    multiplier
        The factor by which each failure lengthens the delay.
    jitter_percent
        The largest random deviation in either direction, as a fraction of the delay. The value 0.2 means 20%. The
        default is 0 if you pass `base_delay` or `exponential_base`.
    base_delay, exponential_base
        Other names for `initial_delay` and `multiplier`.
    cap_before_jitter
        Let the jitter lengthen a delay beyond `max_delay`, as in v1.2.
    compat
        ``"v1.2"`` makes `cap_before_jitter` default to True.

    Raises
    ------
    TypeError
        A number is given under both of its names.
    """

    @v1_2_defaults(cap_before_jitter=True)
    def __init__(
        self,
        initial_delay: float = _INITIAL_DELAY,
        max_delay: float = 60.0,
        multiplier: float = _MULTIPLIER,
        jitter_percent: float = _JITTER_PERCENT,
        *,
        base_delay: float | None = None,
        exponential_base: float | None = None,
        cap_before_jitter: bool = False,
        compat: str | None = None,
    ) -> None:
        alternate = base_delay is not None or exponential_base is not None
        self.initial_delay = _either("initial_delay", initial_delay, _INITIAL_DELAY, "base_delay", base_delay)
        self.max_delay = max_delay
        self.multiplier = _either("multiplier", multiplier, _MULTIPLIER, "exponential_base", exponential_base)
        self.jitter_percent = 0.0 if alternate and jitter_percent is _JITTER_PERCENT else jitter_percent
        self.cap_before_jitter = cap_before_jitter

    def get_delay(self, retry_count: int) -> float:
        """Return the seconds to wait after `retry_count` failures.

        The delay is ``initial_delay * multiplier ** retry_count``, limited to `max_delay`, with jitter. It is never
        shorter than 0.1 s. A very large count does not overflow.
        """
        exponent = max(-_MAX_EXPONENT, min(_MAX_EXPONENT, retry_count))
        first = self.initial_delay
        longest = self.max_delay
        jitter = self.jitter_percent
        # As in v1.2, the jitter comes from the global generator, which a program may seed.
        delay = backoff_delay(exponent, first, longest, multiplier=self.multiplier, jitter=jitter, random=random.random)
        if not self.cap_before_jitter:
            delay = float(min(delay, self.max_delay))
        return delay if delay > MIN_DELAY_S else MIN_DELAY_S

    @property
    def base_delay(self) -> float:
        """Another name for `initial_delay`."""
        return self.initial_delay

    @base_delay.setter
    def base_delay(self, seconds: float) -> None:
        self.initial_delay = seconds

    @property
    def exponential_base(self) -> float:
        """Another name for `multiplier`."""
        return self.multiplier

    @exponential_base.setter
    def exponential_base(self, factor: float) -> None:
        self.multiplier = factor

    def __repr__(self) -> str:
        return (
            f"{type(self).__name__}(initial_delay={self.initial_delay!r}, max_delay={self.max_delay!r}, "
            f"multiplier={self.multiplier!r}, jitter_percent={self.jitter_percent!r})"
        )


def _either(name: str, value: float, default: float, alternate_name: str, alternate: Any) -> float:
    """Return the value of a parameter that has two names. Raises TypeError if both were given."""
    if alternate is None:
        return value
    if value is not default:
        raise TypeError(f"{name} and {alternate_name} are aliases: pass only one of them")
    return float(alternate)
