"""The limit on open files, which bounds a server's connections.

The usual soft limit of 1,024 protects programs that use `select`. So a server raises it only for itself.
"""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger

logger = get_logger("peercore.node")

_failures = LogThrottle(1, 10.0)
_inherited: tuple[int, int] | None = None


def raise_limit() -> None:
    """Raise this process's soft limit to its hard limit, if the system permits that."""
    global _inherited
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
            _inherited = soft, hard


def limit_restorer() -> Callable[[], None] | None:
    """Return the `preexec_fn` that undoes `raise_limit` for a program, or None if none is needed."""
    return _inherited and partial(resource.setrlimit, resource.RLIMIT_NOFILE, _inherited)


def restore_limit_of(pid: int) -> None:
    """Undo `raise_limit` for a child that waits for orders. A `preexec_fn` would run the application's fork hooks."""
    if _inherited:
        with suppress(OSError):  # it has ended already
            resource.prlimit(pid, resource.RLIMIT_NOFILE, _inherited)


def log_accept_failure(address: str, number: int | None) -> None:
    """Log that the listener at `address` cannot accept, with the `errno`."""
    if _failures.admit() is not None:
        cause = os.strerror(number or 0)
        if number == errno.EMFILE:
            limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
            cause += f". Raise the limit of {limit} with `ulimit -n`, or with systemd's LimitNOFILE"
        logger.error("Cannot accept connections at %s: %s", address, cause)
