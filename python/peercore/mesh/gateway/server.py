"""The HTTP server of ``mesh up --http``."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from urllib.parse import quote

import uvicorn

from peercore.mesh.gateway.app import Gateway
from peercore.mesh.gateway.guard import AUTHORITY

_KEEP_ALIVE_S = 120  # longer than clients and proxies keep a connection, so that no request meets its closing
_GRACE_S = 1.0
_LOOPBACK_FOR = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def read_address(text: str) -> tuple[str, int]:
    """Return host and port. A port alone is on loopback. Raises ValueError."""
    authority = f"127.0.0.1:{text}" if text.isdecimal() else text.lower().removeprefix("http://").removesuffix("/")
    if not (found := AUTHORITY.fullmatch(authority)) or not found["port"] or int(found["port"]) > 65535:
        raise ValueError(f"expected HOST:PORT, such as 127.0.0.1:8080, not {text!r:.100}")
    return found["host"].strip("[]"), int(found["port"])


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
        gateway, lifespan="off", ws="none", log_config=None, log_level="error", access_log=False, server_header=False
    )
    config.timeout_keep_alive = _KEEP_ALIVE_S
    gateway.guard.hosts.add(host)
    with socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # asyncio sets it only on sockets of its own
        server, shown = _Server(config), _LOOPBACK_FOR.get(host, host)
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
