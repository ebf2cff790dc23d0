"""Raises the limit on open files for servers, and handles running out of descriptors while accepting connections.

The usual soft limit of 1,024 is too low for a server, but protects programs that use `select`. A server therefore
raises it only for itself, and restores it for its child processes.
"""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger

logger = get_logger("peercore.node")

_OPEN_MAX = 10_240  # macOS has no hard limit by default, but may refuse a soft limit above this

_failures = LogThrottle(1, 10.0)
_inherited: tuple[int, int] | None = None  # the original limits, if `raise_limit` has changed them


def raise_limit() -> None:
    """Raise this process's soft limit to its hard limit, or else as far as the system is sure to permit."""
    global _inherited
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, _OPEN_MAX):
        if soft < wanted <= hard:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                _inherited = soft, hard
                return


def limit_restorer() -> Callable[[], None] | None:
    """Return the `preexec_fn` that undoes `raise_limit` for a program, or None if none is needed."""
    return _inherited and partial(resource.setrlimit, resource.RLIMIT_NOFILE, _inherited)


def inherited_limit() -> tuple[int, int] | None:
    """Return the soft and hard limit that `raise_limit` has replaced, or None if it has changed nothing."""
    return _inherited


def log_accept_failure(address: str, number: int | None) -> None:
    """Log that the listener at `address` cannot accept, with the `errno`."""
    if _failures.admit() is not None:
        cause = os.strerror(number or 0)
        if number == errno.EMFILE:
            limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
            cause += f". Raise the limit of {limit} with `ulimit -n`, or with systemd's LimitNOFILE"
        logger.error("Cannot accept connections at %s: %s", address, cause)


class LoopListener(socket.socket):
    """A listening socket that makes asyncio retry only once a second while the process is out of descriptors.

    asyncio would repeat a failed accept as often as the backlog is long, each time with a traceback and a new timer.
    """

    def __init__(self, listener: socket.socket) -> None:
        super().__init__(fileno=listener.detach())
        self.setblocking(False)
        self._has_raised = False

    def accept(self) -> tuple[socket.socket, Any]:
        """Accept a client. The call after a failure raises BlockingIOError, which ends asyncio's accept loop."""
        if self._has_raised:
            self._has_raised = False
            raise BlockingIOError
        try:
            return super().accept()
        except OSError as error:
            if not isinstance(error, BlockingIOError | ConnectionAbortedError):
                self._has_raised = True
                log_accept_failure(f"port {self.getsockname()[1]}", error.errno)
            raise


async def create_server(factory: Callable[[], Any], host: str | None, port: int, backlog: int = 100) -> asyncio.Server:
    """As the running loop's method, with a `LoopListener` for each address. Raises OSError."""
    server = await asyncio.get_running_loop().create_server(factory, host, port, backlog=backlog, start_serving=False)
    if hasattr(server, "_sockets"):  # uvloop accepts without Python's sockets
        server._sockets = [LoopListener(each) for each in server._sockets]
    await server.start_serving()
    return server
