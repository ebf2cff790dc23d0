"""The transport-independent part of peercore's MCP clients.

A server may need the handshake or speak only the stateless version, and that is not known in advance. `McpClient`
negotiates the version, adapts each request to it, and matches responses to requests. `StdioClient` and the gateway's
`Upstream` add the transport.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.mcp_setup import INITIALIZED, cancellation
from peercore.agents.mcp_versions import CLIENT, ENVELOPE, HANDSHAKE_VERSIONS, STATELESS_VERSION, UNSUPPORTED_VERSION
from peercore.agents.rpc import Interrupted, RpcError

Json = dict[str, Any]

DISCOVER_TIMEOUT_S = 3.0
"""How long a server that has started may take to say which versions it speaks."""
_OWN_HANDSHAKE: Json = {"protocolVersion": HANDSHAKE_VERSIONS[0], "capabilities": {}, "clientInfo": CLIENT}


def meta_of(params: Json) -> Json:
    """Return the `_meta` of a request's params, or an empty one."""
    return meta if isinstance(meta := params.get("_meta"), dict) else {}


def is_from_server(error: RpcError) -> bool:
    """Return whether the server itself sent an error. peercore's own errors carry ``may_have_run``."""
    return not (isinstance(error.data, dict) and "may_have_run" in error.data)


async def pages(call: Callable[[str, Json], Awaitable[Any]], method: str, limit: int) -> AsyncIterator[Json]:
    """Yield each page of a list. Raises RpcError, also if there are more than `limit`."""
    first = page = await call(method, {})
    cursors: list[Any] = []
    while isinstance(page, dict):
        yield page
        cursor = page.get("nextCursor")
        has_next_page = cursor or cursor == ""
        if not has_next_page or cursor in cursors:
            return
        cursors.append(cursor)
        if len(cursors) == limit:
            raise RpcError(rpc.INTERNAL_ERROR, f"its list exceeds {limit} pages")

        # "" is a valid cursor. A server that uses it to mean "no more" will reject it, or repeat the first page.
        try:
            page = await call(method, {"cursor": cursor})
        except RpcError as error:
            if cursor or not is_from_server(error):
                raise
            return
        if page == first:
            return


class McpClient:
    """Sends requests to one server in its version of MCP.

    A subclass implements `_send`, `_send_soon` and `_cause`, and reports to `_on_response` and `_on_end`.
    """

    def __init__(self) -> None:
        self._ids = itertools.count(1)
        self._waiters: dict[int, asyncio.Future[Json | None]] = {}
        self._initialize_result: Json | None = None  # the result of `initialize`, unless the server is stateless

    async def initialize(self, params: Json | None = None) -> None:
        """Perform the handshake, falling back to an older or the stateless version. Raises RpcError if none works."""
        params = params or _OWN_HANDSHAKE
        try:
            greeting = await self._exchange("initialize", params)
        except RpcError as error:
            if not is_from_server(error):
                raise
            is_stateless = error.code in (UNSUPPORTED_VERSION, rpc.METHOD_NOT_FOUND)
            match error.data:
                case {"supported": list(supported)}:
                    if older := [v for v in HANDSHAKE_VERSIONS if v < params["protocolVersion"] and v in supported]:
                        return await self.initialize(params | {"protocolVersion": older[0]})
                    is_stateless &= STATELESS_VERSION in supported
            if not (is_stateless or await self.discover(DISCOVER_TIMEOUT_S)):
                raise RpcError(error.code, f"it has refused initialize: {error.message} ({error.code})") from None
        else:
            self._initialize_result = greeting if isinstance(greeting, dict) else {}
            await self._send(INITIALIZED)

    async def discover(self, timeout: float | None = None) -> bool | None:
        """Return whether the server speaks the stateless protocol, or None if no response of its own has come."""
        with suppress(TimeoutError):
            try:
                match await asyncio.wait_for(self._exchange("server/discover", {"_meta": ENVELOPE}), timeout):
                    case {"supportedVersions": list(versions)}:
                        return STATELESS_VERSION in versions
                return False
            except RpcError as error:
                return False if is_from_server(error) else None
        return None

    async def request(self, method: str, params: Json) -> Any:
        """Return the server's result. Raises RpcError."""
        meta = meta_of(params)
        if self._initialize_result is None:
            params = params | {"_meta": ENVELOPE | meta}
        elif meta:  # after the handshake a server refuses envelopes
            params = params | {"_meta": {key: value for key, value in meta.items() if key not in ENVELOPE}}
        return await self._exchange(method, params)

    async def _exchange(self, method: str, params: Json) -> Any:
        """Send a request unchanged, and return its result. A cancellation is forwarded to the server."""
        request_id = next(self._ids)
        await self._send({"id": request_id, "method": method, "params": params})
        waiter = self._waiters[request_id] = asyncio.get_running_loop().create_future()
        try:
            response = await waiter
        except asyncio.CancelledError:
            if method != "initialize":  # which MCP forbids to cancel
                self._send_soon(cancellation(request_id))
            raise
        finally:
            del self._waiters[request_id]

        if response is None:
            raise Interrupted(await self._cause())
        if response.get("error"):  # some servers write both members, and one of them as null
            raise self._error_in(response)
        if "result" not in response:
            raise Interrupted("the agent's response has neither a result nor an error")
        return response["result"]

    def _error_in(self, response: Json) -> RpcError:
        return RpcError.from_json(response["error"])

    def _on_response(self, response: Json) -> None:
        request_id = rpc.find_id(response.get("id"), self._waiters)
        waiter = self._waiters.get(request_id)
        if waiter and not waiter.done():
            waiter.set_result(response)

    def _on_end(self) -> None:
        """Fail all pending requests, because the connection has ended."""
        for waiter in self._waiters.values():
            if not waiter.done():
                waiter.set_result(None)

    async def _send(self, message: Json) -> None:
        """Send a message once there is room. Raises Refused.

        It must not await after sending, because `_exchange` registers for the response only afterwards.
        """
        raise NotImplementedError

    def _send_soon(self, message: Json) -> object:
        """Send a message for which nobody waits, if that is still possible."""
        raise NotImplementedError

    async def _cause(self) -> str:
        """Return why the connection to the server has ended."""
        raise NotImplementedError
