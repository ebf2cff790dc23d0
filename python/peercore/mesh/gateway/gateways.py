"""The gateways of one member. Only making one needs the extra `gateway`."""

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
        self._folder = folder
        self._made: WeakSet[Gateway] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None
        backend.members.watch(self._on_member)

    async def start(self) -> None:
        """Let the gateways take requests."""
        self._loop = asyncio.get_running_loop()

    async def stop(self) -> None:
        """Refuse new requests, and end the open ones."""
        self._loop = None
        for gateway in list(self._made):
            await gateway.disconnect()

    def asgi_app(self, *, token: str | None = None, origins: str | Iterable[str] = ()) -> Gateway:
        """As `Mesh.asgi_app`."""
        with needs_extra("gateway", "the gateway"):
            from peercore.mesh.gateway.app import Gateway
            from peercore.mesh.gateway.guard import find_token

        self._made.add(gateway := Gateway(self._backend, find_token(token, self._folder), origins or (), self._outage))
        return gateway

    def _on_member(self, member: Member) -> None:
        if member.is_removed and member.peer_id == self._backend.node.peer_id:
            for gateway in list(self._made):
                gateway.interrupt(REMOVED)

    def _outage(self) -> str | None:
        if self._loop is None or not self._backend.is_running():
            return "the mesh is not running"
        if self._loop is not asyncio.get_running_loop():
            return "the ASGI server must run on the mesh's event loop"
        return REMOVED if self._backend.is_removed() else None
