"""The HTTP server of ``mesh up --http``."""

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
from peercore.mesh.gateway.guard import AUTHORITY

MAX_CONNECTIONS = 640
"""More than the open replies, and fewer than the 1,024 files that a process may usually have."""
_KEEP_ALIVE_S = 120  # longer than clients and proxies keep a connection, so that no request meets its closing
_GRACE_S = 1.0
_LOOPBACK_FOR = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def read_address(text: str) -> tuple[str, int]:
    """Return host and port. A port alone is on loopback. Raises ValueError."""
    authority = f"127.0.0.1:{text}" if text.isdecimal() else text.lower().removeprefix("http://").removesuffix("/")
    if not (found := AUTHORITY.fullmatch(authority)) or not found["port"] or int(found["port"]) > 65535:
        raise ValueError(f"expected HOST:PORT, such as 127.0.0.1:8080, not {text!r:.100}")
    return found["host"].strip("[]"), int(found["port"])


class _Connection(H11Protocol):
    """Makes room by closing the idle connection that has waited longest, which may never have shown a token.

    uvicorn's other parser, httptools, is faster. But it reads headers of any size.
    """

    _idle_since = 0.0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._idle_since = clock.monotonic()
        if len(self.connections) > MAX_CONNECTIONS:
            idle = [each for each in self.connections if isinstance(each, _Connection) and each._is_idle()]
            self.connections.remove(oldest := min(idle, key=lambda each: each._idle_since))
            oldest.transport.abort()

    def on_response_complete(self) -> None:
        self._idle_since = clock.monotonic()
        super().on_response_complete()

    def _is_idle(self) -> bool:
        return not self.cycle or self.cycle.response_complete


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the program."""
        yield

    def abort_connections(self) -> None:
        """End the requests whose clients neither read nor write."""
        for connection in list(self.server_state.connections):
            connection.transport.abort()


@asynccontextmanager
async def serving(gateway: Gateway, host: str, port: int) -> AsyncIterator[str]:
    """Serve a gateway, and yield the link that signs a browser in. Raises OSError."""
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
