"""Logs denied requests so that a client can neither flood nor forge the log, and its API key stays out of it."""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Callable

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.ratelimit.clients import leading_address

logger = get_logger("services.rate_limiter")

_MAX_SHOWN = 200
_DIGEST_LENGTH = 16


def printable(text: object, limit: int = _MAX_SHOWN) -> str:
    r"""Return `text` on one line of plain ASCII: other characters as ``\n``, ``\x1b``, ``\u2028``; cut after `limit`.

    What is cut is counted, so that a truncated line does not pass for a whole one.
    """
    full = text if isinstance(text, str) else repr(text)
    shown = full[:limit].encode("unicode_escape").decode("ascii")
    return shown if len(full) <= limit else f"{shown}... ({len(full)} characters)"


def _masked(identity: object) -> str:
    """Return a digest of a `key_func` result, since no length or shape tells a name from a credential.

    An IP address at its start stays readable, and needs no digest if nothing follows it.
    """
    if isinstance(identity, bytes):
        identity = identity.decode("latin-1")  # as Starlette decodes headers
    text = identity if isinstance(identity, str) else repr(identity)
    address = leading_address(text)
    if address and address == text:
        return address
    digest = hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()
    return f"{address} sha256:{digest[:_DIGEST_LENGTH]}".lstrip()


class DenialLog:
    """Writes at most `lines` warnings per `period_s` seconds, and then how many were left out. Thread-safe."""

    def __init__(self, lines: int = 10, period_s: float = 10.0, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._lines = lines
        self._period_s = period_s
        self._throttle = LogThrottle(lines, period_s, clock)

    def __reduce__(self) -> tuple[type[DenialLog], tuple[int, float]]:
        return type(self), (self._lines, self._period_s)  # a copy of a middleware counts its own lines

    def denied(self, key: object, identity: object = None, path: str | None = None) -> None:
        """Log that the bucket `key` refused a request, or count it.

        If a `key_func` made the key, `identity` is its result and `path` is the path that was appended to it, if any.
        The identity is logged as a digest, unless it is an IP address.
        """
        if not logger.isEnabledFor(logging.WARNING) or (suppressed := self._throttle.admit()) is None:
            return
        if suppressed:
            logger.warning(
                "Rate limit exceeded %d more times in the last period of %g s, not logged",
                suppressed,
                self._period_s,
                extra={"count": suppressed},
            )
        if identity is not None:
            key = _masked(identity) if path is None else f"{_masked(identity)}:{path}"
        client = printable(key)
        logger.warning("Rate limit exceeded for %s", client, extra={"client": client})
