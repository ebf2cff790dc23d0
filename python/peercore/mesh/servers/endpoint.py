"""HTTP requests to the URL of one entry."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.base.extras import needs_extra
from peercore.mesh.servers.config import Entry

with needs_extra("gateway", "A server with a URL"):
    import httpx2
    from mcp.shared import inbound

_CONNECT_TIMEOUT_S = 10.0
_MAX_REDIRECTS = 5


class Rejected(RpcError):
    """A response with an HTTP error. It is the JSON-RPC error in the body, if `is_mcp`."""

    def __init__(self, status: int, body: bytes) -> None:
        message = rpc.salvage(body)
        self.status, self.is_mcp = status, "jsonrpc" in message and "error" in message
        self.may_be_expiry = status == 404 or (status == 400 and (b"session" in body.lower() or b"initializ" in body))
        """The server may have forgotten the session. MCP prescribes 404 for that, but many servers give 400."""
        hint = ': it needs a valid token in "headers", and OAuth is not supported' if status == 401 else ""
        error = RpcError(rpc.INTERNAL_ERROR, f"the server has responded with HTTP {status}{hint}")
        error = RpcError.from_json(message["error"]) if self.is_mcp else error
        super().__init__(error.code, error.message, error.data)


class Endpoint:
    """A pool of connections. The entry's headers go to no other origin than its URL's."""

    def __init__(self, entry: Entry) -> None:
        self._url = entry.url
        timeout, limits = httpx2.Timeout(None, connect=_CONNECT_TIMEOUT_S), httpx2.Limits(max_connections=None)
        self._client = httpx2.AsyncClient(headers=entry.headers, timeout=timeout, limits=limits)
        self.close = self._client.aclose

    @asynccontextmanager
    async def request(
        self, method: str, headers: dict[str, str], body: bytes | None = None, path: str = ""
    ) -> AsyncIterator[httpx2.Response]:
        """Give a successful response whose body is yet to be read. Raises RpcError, also for a failure in reading."""
        usual = {"accept": "text/event-stream"}
        if body is not None:
            usual = {"accept": "application/json, text/event-stream", "content-type": "application/json"}
        try:
            async with aclosing(await self._send(method, path, usual | headers, body)) as response:
                if not response.is_success:
                    raise Rejected(response.status_code, await read_body(response))
                yield response
        except (httpx2.ConnectError, httpx2.ConnectTimeout) as error:
            raise Refused(rpc.INTERNAL_ERROR, f"cannot connect to the server: {error!r}") from None
        except (httpx2.HTTPError, httpx2.InvalidURL, ValueError) as error:
            raise Interrupted(f"the request to the server has failed: {type(error).__name__}: {error}") from None

    async def _send(self, method: str, path: str, headers: dict[str, str], body: bytes | None) -> httpx2.Response:
        own = httpx2.URL(self._url)
        for _ in range(_MAX_REDIRECTS):
            url = own.join(path) if path else own
            if (url.scheme, url.netloc) != (own.scheme, own.netloc):
                raise ValueError('it refers to another origin; if you trust that, put it into "url"')
            url = url.copy_with(userinfo=own.userinfo)
            request = self._client.build_request(method, url, headers=headers, content=body)
            response = await self._client.send(request, stream=True)
            if not response.has_redirect_location:
                return response
            await response.aclose()
            path = response.headers["location"]
        raise ValueError(f"it has redirected {_MAX_REDIRECTS} times")


async def read_body(response: httpx2.Response) -> bytes:
    """Return a body of at most 16 MiB. Raises ValueError."""
    body = bytearray()
    async for chunk in response.aiter_bytes():
        body += chunk
        if len(body) > rpc.MAX_MESSAGE_BYTES:
            raise ValueError(rpc.too_large(len(body)))
    return bytes(body)


def events_of(response: httpx2.Response) -> httpx2.EventSource:
    """Return the server-sent events in a body."""
    return httpx2.EventSource(response, max_event_size=rpc.MAX_MESSAGE_BYTES)


def routing_headers(message: dict[str, Any], schemas: dict[str, Any]) -> dict[str, str]:
    """Return the headers that repeat parts of a request from MCP 2026-07-28 on; none for an earlier version."""
    match message:
        case {"method": method, "params": {"_meta": {"io.modelcontextprotocol/protocolVersion": str(version)}}}:
            headers, params = {"mcp-protocol-version": version, "mcp-method": method}, message["params"]
            if isinstance(name := params.get(inbound.NAME_BEARING_METHODS.get(method)), str):
                headers["mcp-name"] = inbound.encode_header_value(name)
                if method == "tools/call" and isinstance(arguments := params.get("arguments"), dict):
                    headers |= inbound.mcp_param_headers(inbound.x_mcp_header_map(schemas.get(name)), arguments)
            return headers
    return {}
