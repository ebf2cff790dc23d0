"""The protocol object of each connection that aiohttp opens for the pool.

This module imports aiohttp, so import it only when it is needed.
"""

from __future__ import annotations

import asyncio
import re
import socket
import weakref
from contextlib import suppress
from functools import partial

from aiohttp.client_proto import ResponseHandler

from peercore import _core
from peercore.base.platform.tcp import tune_keepalive

_AFTER_EMPTY_LINE = re.compile(rb"(?<=\n\r\n)")
_FIRST_PROBE_S = 60
"""As in the native client. The system's default is two hours, but a NAT forgets a silent flow within minutes."""
_MAX_HEADS = 4
"""The heads that are looked for in one read. Interim responses, such as 100 Continue, precede the final one."""


class PoolProtocol(ResponseHandler):
    """Extends aiohttp's protocol for one connection.

    While the connection is idle, it counts toward the process's limit on idle connections, as the native ones do.

    If a malformed body arrives in the same read as its response's head, aiohttp's parser drops both. With `head_first`,
    the parser gets them separately, so that the status is delivered.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, *, head_first: bool) -> None:
        super().__init__(loop)
        self._head_first = head_first
        self._idle: _core.IdleConnection | None = None

    def mark_idle(self) -> None:
        """Count the connection as idle, until `end_idle`."""
        # The reference is weak, because the garbage collector cannot see a cycle through the core.
        self._idle = _core.IdleConnection(partial(_abort, weakref.ref(self)))

    def end_idle(self) -> None:
        """Stop counting the connection as idle."""
        if self._idle is not None:
            self._idle.end()
            self._idle = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Enable TCP keepalive probes, which aiohttp's client does not."""
        super().connection_made(transport)
        connection = transport.get_extra_info("socket")
        if connection is not None and connection.family != socket.AF_UNIX:
            with suppress(OSError):  # the connection may have broken already
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                tune_keepalive(connection, idle_s=_FIRST_PROBE_S)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Handle the end of the connection."""
        self.end_idle()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the parser."""
        for part in _AFTER_EMPTY_LINE.split(data, _MAX_HEADS) if self._head_first else (data,):
            super().data_received(part)


def _abort(reference: weakref.ref[PoolProtocol]) -> None:
    """Free a connection's descriptor. A graceful close would keep it until the peer has shut TLS down too."""
    if (protocol := reference()) is not None and protocol.transport is not None:
        protocol.transport.abort()
