"""The object that `PooledConnectionManager.acquire` yields, for requests that belong on the same connection.

The manager reserves the connection, and supplies a function that sends over it. An HTTP/1.1 connection carries one
response at a time, so this class serializes the requests, and rejects one while the previous response is still open.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

from peercore.pool.call import CallKind
from peercore.pool.response import FullResponse, PooledResponse

Send = Callable[[str, str, bool, dict[str, Any], CallKind], Awaitable[Any]]
"""``send(method, path, read_response, options, kind)``."""


class PeerConnection:
    """A connection reserved for one caller: ``async with pool.acquire(peer_id) as connection``.

    Its methods take, return and raise what those of the pool do. Requests wait for each other. When the peer ends the
    connection, or it breaks, the next request takes another one from the pool. So does a request that cannot be
    repeated, if the peer may be about to close the idle connection. Belongs to the event loop it was acquired on.
    """

    def __init__(self, send: Send) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._busy = asyncio.Lock()
        # The last streamed response. The reference is weak, so that a response which the caller drops is released.
        self._open: weakref.ref[PooledResponse] | None = None
        self._ended = False

    async def request(self, method: str, path: str, read_response: bool = True, **kwargs: Any) -> Any:
        """As the pool's `request`. An open response has to be read or released before the next request."""
        return await self._request(method, path, read_response, kwargs, CallKind.BODY)

    async def get(self, path: str, **kwargs: Any) -> Any:
        """`request` with GET."""
        return await self.request("GET", path, **kwargs)

    async def post(self, path: str, **kwargs: Any) -> Any:
        """`request` with POST."""
        return await self.request("POST", path, **kwargs)

    async def request_full(self, method: str, path: str, **kwargs: Any) -> FullResponse:
        """As `request`, but return the status and the headers with the body."""
        response: FullResponse = await self._request(method, path, True, kwargs, CallKind.FULL)
        return response

    def end(self) -> None:
        """Reject further requests. The pool calls this at the end of the ``acquire`` block."""
        self._ended = True

    async def _request(
        self, method: str, path: str, read_response: bool, options: dict[str, Any], kind: CallKind
    ) -> Any:
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError("this connection belongs to another event loop, the one on which it was acquired")
        async with self._busy:
            if self._ended:
                raise RuntimeError("this connection was returned to its pool")
            before = self._open() if self._open is not None else None
            if before is not None and not before.closed:
                raise RuntimeError("the last response on this connection was neither read to its end nor released")
            response = await self._send(method, path, read_response, options, kind)
            self._open = weakref.ref(response) if isinstance(response, PooledResponse) else None
            return response

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {'given back' if self._ended else 'in use'}>"
