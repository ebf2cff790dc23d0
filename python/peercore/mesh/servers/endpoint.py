"""HTTP requests to the URL of one entry."""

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

CUTS = http_rules.cuts(httpx2)


class Rejected(RpcError):
    """A response with an HTTP error, or about a lost session. It is the JSON-RPC error in the body, if `is_mcp`."""

    def __init__(self, status: int, body: bytes) -> None:
        message = rpc.salvage(body)
        self.status = status
        self.is_mcp = "jsonrpc" in message and "error" in message
        names_session = status == 400 and (b"session" in body.lower() or b"initializ" in body)
        self.may_be_expiry = names_session or status in (200, 401, 403, 404, 410)
        """The server may have forgotten the session. MCP prescribes 404 for that, but many servers differ."""
        error = RpcError(rpc.INTERNAL_ERROR, http_rules.describe(status))
        error = RpcError.from_json(message["error"]) if self.is_mcp else error
        is_of_a_proxy = status in http_rules.PASSING or not (self.is_mcp or 400 <= status < 500)
        is_passing = is_of_a_proxy and error.data is None  # it tells nothing about the server
        super().__init__(error.code, error.message, {"may_have_run": status != 429} if is_passing else error.data)


class Endpoint:
    """A pool of connections. The entry's headers go to no other origin than its URL's."""

    def __init__(self, entry: Entry) -> None:
        self._url = entry.url
        self._entry = entry
        self._client = httpx2.AsyncClient(**client_options(httpx2, entry))
        self.close = self._client.aclose

    @asynccontextmanager
    async def request(
        self, method: str, headers: dict[str, str], body: bytes | None = None, path: str = "", insists: bool = False
    ) -> AsyncIterator[httpx2.Response]:
        """Give a successful response whose body is yet to be read. Raises RpcError, also for a failure in reading."""
        usual = {"accept": "text/event-stream"}
        if body is not None:
            usual = {"accept": "application/json, text/event-stream", "content-type": "application/json"}
        try:
            url = http_rules.within_origin(httpx2.URL(self._url), path) if path else self._url
            request = self._client.build_request(method, url, headers=usual | headers, content=body)
            sending = http_rules.send(httpx2, partial(self._client.send, stream=True), request, self._entry, insists)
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
