"""Logs denied requests so that a client can neither flood nor forge the log, and its API key stays out of it."""

from __future__ import annotations

import hashlib
import logging
import re
import time
from collections.abc import Callable

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.ratelimit.clients import leading_address

logger = get_logger("services.rate_limiter")

_MAX_SHOWN = 200
_MAX_CLEAR_LENGTH = 20
"""Most user names are at most this long, and most API keys are longer."""
_SHORT_PATH = re.compile(rf"[^A-Za-z/]{{0,{_MAX_CLEAR_LENGTH}}}(/[^/]{{0,{_MAX_CLEAR_LENGTH}}})+")
"""What may follow an address in the log: a port or separator, and a path without a long segment."""
_DIGEST_LENGTH = 16


def printable(text: object, limit: int = _MAX_SHOWN) -> str:
    r"""Return `text` on one line of plain ASCII: other characters as ``\n``, ``\x1b``, ``\u2028``; cut after `limit`.

    What is cut is counted, so that a truncated line does not pass for a whole one.
    """
    full = text if isinstance(text, str) else repr(text)
    shown = full[:limit].encode("unicode_escape").decode("ascii")
    return shown if len(full) <= limit else f"{shown}... ({len(full)} characters)"


def _digest_if_secret(identity: object) -> str | None:
    """Return a digest of a `key_func` result that may be a credential, or None if the result can be logged.

    An IP address at its start stays readable, before the digest.
    """
    if isinstance(identity, bytes):
        identity = identity.decode("latin-1")  # as Starlette decodes headers
    text = identity if isinstance(identity, str) else repr(identity)
    address = leading_address(text)
    rest = text.removeprefix(address)
    if len(rest) <= _MAX_CLEAR_LENGTH or (address and _SHORT_PATH.fullmatch(rest)):
        return None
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
        An identity that may be a credential is logged as a digest.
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
        if digest := _digest_if_secret(identity):
            key = digest if path is None else f"{digest}:{path}"
        client = printable(key)
        logger.warning("Rate limit exceeded for %s", client, extra={"client": client})
