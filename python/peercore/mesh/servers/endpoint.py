"""Sends HTTP requests to one MCP server, and converts their failures into JSON-RPC errors.

`HttpConnection` must tell apart an error from the server, a proxy's failure and an expired session. `Endpoint` sends
each request under the retry rules of http_rules.py, and `Rejected` classifies an unsuccessful response.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import Interrupted, RpcError
from peercore.base.extras import needs_extra
from peercore.mesh.servers import http_rules
from peercore.mesh.servers.config import Entry
from peercore.mesh.servers.http_transport import client_options

with needs_extra("gateway", "A server with a URL"):
    import httpx2
    from mcp.shared import inbound

CONNECTION_ERRORS = http_rules.connection_errors(httpx2)


class Rejected(RpcError):
    """An HTTP error response, or a response with status 200 that reports a lost session.

    If the body is a JSON-RPC error, `is_mcp` is true, and this exception has that error's code and message.
    """

    def __init__(self, status: int, body: bytes) -> None:
        message = rpc.salvage(body)
        self.status = status
        self.is_mcp = "jsonrpc" in message and "error" in message
        mentions_session = status == 400 and (b"session" in body.lower() or b"initializ" in body)
        self.may_be_expiry = mentions_session or status in (200, 401, 403, 404, 410)
        """The server may have forgotten the session. MCP prescribes 404 for that, but many servers differ."""

        if self.is_mcp:
            error = RpcError.from_json(message["error"])
        else:
            error = RpcError(rpc.INTERNAL_ERROR, http_rules.describe(status))

        may_be_from_proxy = status in http_rules.TRANSIENT_STATUSES or not (self.is_mcp or 400 <= status < 500)
        is_transient = may_be_from_proxy and error.data is None
        # `may_have_run` marks an error as a transport failure, which says nothing about what the server supports.
        data = {"may_have_run": status != 429} if is_transient else error.data
        super().__init__(error.code, error.message, data)


class Endpoint:
    """A pool of connections. The entry's headers go to no other origin than its URL's."""

    def __init__(self, entry: Entry) -> None:
        self._url = entry.url
        self._entry = entry
        self._client = httpx2.AsyncClient(**client_options(httpx2, entry))
        self.close = self._client.aclose

    @asynccontextmanager
    async def request(
        self,
        method: str,
        headers: dict[str, str],
        body: bytes | None = None,
        path: str = "",
        keeps_retrying: bool = False,
    ) -> AsyncIterator[httpx2.Response]:
        """Yield a successful response with an unread body. Raises RpcError, also if reading the body fails.

        `path` is resolved against the entry's URL. `http_rules.send` describes `keeps_retrying`.
        """
        default_headers = {"accept": "text/event-stream"}
        if body is not None:
            default_headers = {"accept": "application/json, text/event-stream", "content-type": "application/json"}
        try:
            url = http_rules.within_origin(httpx2.URL(self._url), path) if path else self._url
            request = self._client.build_request(method, url, headers=default_headers | headers, content=body)
            sending = http_rules.send(
                httpx2, partial(self._client.send, stream=True), request, self._entry, keeps_retrying
            )
            async with aclosing(await sending) as response:
                if not response.is_success:
                    raise Rejected(response.status_code, await http_rules.read_body(response))
                yield response
        except (httpx2.HTTPError, httpx2.InvalidURL, ValueError) as error:
            raise Interrupted(f"the request to the server has failed: {type(error).__name__}: {error}") from None


def events_of(response: httpx2.Response) -> httpx2.EventSource:
    """Return the server-sent events in a body."""
    return httpx2.EventSource(response, max_event_size=rpc.MAX_MESSAGE_BYTES)


def routing_headers(message: dict[str, Any], schemas: dict[str, Any]) -> dict[str, str]:
    """Return the headers that repeat parts of a request from MCP 2026-07-28 on; none for an earlier version."""
    match message:
        case {"method": method, "params": {"_meta": {"io.modelcontextprotocol/protocolVersion": str(version)}}}:
            headers = {"mcp-protocol-version": version, "mcp-method": method}
            params = message["params"]
            if isinstance(name := params.get(inbound.NAME_BEARING_METHODS.get(method)), str):
                headers["mcp-name"] = inbound.encode_header_value(name)
                if method == "tools/call" and isinstance(arguments := params.get("arguments"), dict):
                    headers |= inbound.mcp_param_headers(inbound.x_mcp_header_map(schemas.get(name)), arguments)
            return headers
    return {}
