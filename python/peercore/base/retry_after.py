"""Parsing HTTP's Retry-After header."""

from __future__ import annotations

from datetime import UTC
lazy from email.utils import parsedate_to_datetime


def parse_retry_after(value: str, now: float) -> float:
    """Return the delay in seconds, given as a number or as an HTTP date (RFC 9110, section 10.2.3).

    `now` is in seconds since the epoch. A past date or an unreadable value gives 0. HTTP allows no fraction, but an
    application that copies our rate limiter's ``retry_after`` into the header sends one.
    """
    if value.isascii() and value.replace(".", "", 1).isdigit():
        return float(value)
    try:
        date = parsedate_to_datetime(value)
    except ValueError, OverflowError, IndexError:
        return 0.0
    return max(date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now, 0.0)
