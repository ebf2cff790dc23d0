"""The gateways of one member. Only making one needs the extra `gateway`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakSet

from peercore.base.extras import needs_extra

if TYPE_CHECKING:
    from peercore.mesh.gateway.app import Gateway
    from peercore.mesh.mesh import Mesh


class Gateways:
    """Makes the gateways, and ends their streams when the member stops."""

    def __init__(self, mesh: Mesh, folder: Path | None) -> None:
        self._mesh, self._folder = mesh, folder
        self._made: WeakSet[Gateway] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def start(self) -> None:
        """Let the gateways take requests."""
        self._loop = asyncio.get_running_loop()

    async def stop(self) -> None:
        """Refuse new requests, and end the open ones."""
        self._loop = None
        for gateway in list(self._made):
            await gateway.disconnect()

    def asgi_app(self, *, token: str | None = None, origins: str | Iterable[str] = ()) -> Gateway:
        """Return the gateway, an ASGI application that serves MCP, A2A, topics, metrics and the mesh's page.

        The gateway's callers act as this member. The application must run on the mesh's event loop. If the mesh is not
        running yet, the ASGI lifespan starts and stops it. The gateway needs the extra ``gateway``.

        Parameters
        ----------
        token
            The secret that callers send as ``Authorization: Bearer``. The default is the variable
            ``PEERCORE_HTTP_TOKEN``. Without that variable, the member generates a token and keeps it in its folder.
        origins
            The web applications that may call the gateway, such as ``"https://app.example"``. The gateway also accepts
            their hosts in the ``Host`` header.

        Raises
        ------
        TypeError, ValueError, OSError
            An argument is invalid, or the token's file cannot be read or created.
        """
        with needs_extra("gateway", "the gateway"):
            from peercore.mesh.gateway.app import Gateway
            from peercore.mesh.gateway.guard import find_token

        self._made.add(gateway := Gateway(self._mesh, find_token(token, self._folder), origins or (), self._outage))
        return gateway

    def _outage(self) -> str | None:
        if self._loop is None or not self._mesh.running:
            return "the mesh is not running"
        if self._loop is not asyncio.get_running_loop():
            return "the ASGI server must run on the mesh's event loop"
        return "this member was removed from the mesh" if self._mesh.is_removed else None
