"""Ties a member's gateways to its life cycle.

An ASGI server may keep running after the member stops or is removed from the mesh. Its gateways must then end their
open streams and reject new requests. Every `Mesh` has a `Gateways`, so this module imports the optional `gateway`
extra only when a gateway is created.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakSet

from peercore.base.extras import needs_extra
from peercore.mesh.gateway.backend import Backend
from peercore.mesh.member_list import REMOVED, Member

if TYPE_CHECKING:
    from peercore.mesh.gateway.app import Gateway


class Gateways:
    """Makes the gateways, and ends their streams when the member stops or is removed."""

    def __init__(self, backend: Backend, folder: Path | None) -> None:
        self._backend = backend
        self._folder = folder  # the member's state directory, which stores the token
        self._gateways: WeakSet[Gateway] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None  # None while the member is stopped
        backend.members.watch(self._on_member)

    async def start(self) -> None:
        """Let the gateways take requests."""
        self._loop = asyncio.get_running_loop()

    async def stop(self) -> None:
        """Refuse new requests, and end the open ones."""
        self._loop = None
        for gateway in list(self._gateways):
            await gateway.disconnect()

    def asgi_app(self, *, token: str | None = None, origins: str | Iterable[str] = ()) -> Gateway:
        """Create a gateway. `Mesh.asgi_app` describes the arguments."""
        with needs_extra("gateway", "the gateway"):
            from peercore.mesh.gateway.app import Gateway
            from peercore.mesh.gateway.guard import find_token

        gateway = Gateway(self._backend, find_token(token, self._folder), origins or (), self._outage)
        self._gateways.add(gateway)
        return gateway

    def _on_member(self, member: Member) -> None:
        if member.is_removed and member.peer_id == self._backend.node.peer_id:
            for gateway in list(self._gateways):
                gateway.interrupt(REMOVED)

    def _outage(self) -> str | None:
        """Return why no request can be served now, or None. A gateway responds with that reason and status 503."""
        if self._loop is None or not self._backend.is_running():
            return "the mesh is not running"
        if self._loop is not asyncio.get_running_loop():
            return "the ASGI server must run on the mesh's event loop"
        return REMOVED if self._backend.is_removed() else None
