"""Runs a gateway with uvicorn, for ``peercore mesh up --http``.

The server shares its process and event loop with the member. It must therefore leave signal handling to the command,
and must not let unauthenticated clients use up the process's file descriptors.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from urllib.parse import quote

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from peercore.base import clock
from peercore.base.open_files import LoopListener
from peercore.mesh.gateway.app import Gateway
from peercore.wire.origins import AUTHORITY

MAX_CONNECTIONS = 640
"""The connection limit. It is above `MAX_REPLIES`, and below the usual limit of 1,024 open files."""
_KEEP_ALIVE_S = 120  # longer than clients and proxies keep a connection, so that no request races with its closing
_GRACE_S = 1.0  # at shutdown, the remaining connections are aborted after this time
_LOOPBACK_FOR = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def read_address(text: str) -> tuple[str, int]:
    """Return host and port. A port alone is on loopback. Raises ValueError."""
    authority = f"127.0.0.1:{text}" if text.isdecimal() else text.lower().removeprefix("http://").removesuffix("/")
    if not (found := AUTHORITY.fullmatch(authority)) or not found["port"] or int(found["port"]) > 65535:
        raise ValueError(f"expected HOST:PORT, such as 127.0.0.1:8080, not {text!r:.100}")
    return found["host"].strip("[]"), int(found["port"])


class _Connection(H11Protocol):
    """An HTTP connection that evicts the longest-idle one when the limit is exceeded.

    An idle connection may never have sent a token, and must not lock others out. This class builds on h11, because
    uvicorn's faster parser, httptools, accepts headers of any size.
    """

    _idle_since = 0.0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._idle_since = clock.monotonic()
        if len(self.connections) > MAX_CONNECTIONS:
            idle = [each for each in self.connections if isinstance(each, _Connection) and each._is_idle()]
            oldest = min(idle, key=lambda each: each._idle_since)  # never empty: this new connection is idle
            self.connections.remove(oldest)
            oldest.transport.abort()

    def on_response_complete(self) -> None:
        self._idle_since = clock.monotonic()
        super().on_response_complete()

    def _is_idle(self) -> bool:
        return not self.cycle or self.cycle.response_complete


class _Server(uvicorn.Server):
    """A uvicorn server that is embedded in another program."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the program."""
        yield

    def abort_connections(self) -> None:
        """Abort all remaining connections, so that a stalled client cannot block the shutdown."""
        for connection in list(self.server_state.connections):
            connection.transport.abort()


@asynccontextmanager
async def serving(gateway: Gateway, host: str, port: int) -> AsyncIterator[str]:
    """Serve a gateway, and yield the dashboard's URL with the token in its fragment. Raises OSError."""
    config = uvicorn.Config(
        gateway,
        http=_Connection,
        lifespan="off",
        timeout_keep_alive=_KEEP_ALIVE_S,
        ws="none",
        log_config=None,
        log_level="error",
        access_log=False,
        server_header=False,
    )
    gateway.guard.hosts.add(host)

    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with LoopListener(socket.create_server((host, port), family=family)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # asyncio sets it only on sockets of its own
        server = _Server(config)
        shown = _LOOPBACK_FOR.get(host, host)
        shown = f"[{shown}]" if ":" in shown else shown

        running = asyncio.create_task(server.serve([listener]))
        try:
            yield f"http://{shown}:{listener.getsockname()[1]}/#{quote(gateway.token, safe='')}"
        finally:
            server.should_exit = True
            await gateway.disconnect()
            await asyncio.wait([running], timeout=_GRACE_S)
            server.abort_connections()
            await running
