"""The MCP client through which all calls outside a session share one server process.

The process is initialized only once, but its callers may use any version of MCP. `StdioClient` responds to their
``initialize`` and ``server/discover`` from the stored handshake, and translates other requests and results.
`StdioAgent` creates a client for each process that serves calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.connection import Connection
from peercore.agents.lines import is_response
from peercore.agents.mcp_client import McpClient, is_from_server, meta_of, pages
from peercore.agents.mcp_setup import LIST_CHANGES
from peercore.agents.mcp_versions import HANDSHAKE_VERSIONS, SERVER_INFO, STATELESS_VERSION, VERSION_KEY, as_stateless
from peercore.agents.roots import CLIENT_CAPABILITIES
from peercore.agents.rpc import Interrupted, Refused, RpcError

_MAX_PAGES = 100


class NotSent(Refused):
    """The process had ended before the request was written, so the request can be retried."""


class StdioClient(McpClient):
    """One process, which gets requests of either protocol version in the version that it speaks."""

    def __init__(self, name: str, process: Connection) -> None:
        super().__init__()
        self.process = process
        self.tools_may_differ = asyncio.Event()  # wakes `StdioAgent` to list the tools again
        self.changed_lists: set[str] = set()  # the lists that the server has reported as changed
        self.on_notification: Callable[[str, dict[str, Any]], object] = lambda method, params: None
        self.reading = asyncio.create_task(self._read())
        """The task that reads the server's messages. It is done when the process has ended."""
        self._name = name

    async def initialize(self, params: dict[str, Any] | None = None) -> None:
        """Perform the handshake. If the connection times out, add the server's stderr to the error."""
        try:
            await super().initialize(params)
        except RpcError as error:
            if is_from_server(error) or isinstance(error, Refused | Interrupted):
                raise
            raise Interrupted(error.message + self.process.stderr_tail()) from None

    def close(self) -> None:
        """End the process, and the requests that it has."""
        self.reading.cancel()
        self.process.close()

    def would_lose_capabilities(self, params: dict[str, Any]) -> bool:
        """Return whether a request's envelope has capabilities, which a server does not read after a handshake."""
        return self._initialize_result is not None and bool(meta_of(params).get(CLIENT_CAPABILITIES))

    async def request(self, method: str, params: dict[str, Any]) -> Any:
        """Return the server's result. Raises RpcError."""
        if self._initialize_result is not None and method == "initialize":
            return self._initialize_result
        if self._initialize_result is None or VERSION_KEY not in meta_of(params):
            return await super().request(method, params)

        # The caller is stateless, but the server has had a handshake.
        if method == "server/discover":
            result: dict[str, Any] = {"supportedVersions": [STATELESS_VERSION]}
            result |= {
                key: self._initialize_result[key]
                for key in ("capabilities", "instructions")
                if key in self._initialize_result
            }
        else:
            result = await super().request(method, params)
        return as_stateless(method, result, self._initialize_result.get("serverInfo"))

    async def greeting(self) -> dict[str, Any]:
        """Return a result for `initialize`, also of a server that has no handshake. Raises RpcError."""
        if self._initialize_result is not None:
            return self._initialize_result
        found = await self.request("server/discover", {})
        info = found.get("_meta", {}).get(SERVER_INFO) or {"name": self._name, "version": ""}
        kept = {key: found[key] for key in ("capabilities", "instructions") if key in found}
        return {"protocolVersion": HANDSHAKE_VERSIONS[0], "serverInfo": info} | kept

    async def read_list(self, kind: str) -> list[dict[str, Any]] | None:
        """Return the server's "tools", "prompts" or "resources". After an error, return what was read, or None."""
        items: list[dict[str, Any]] = []
        with suppress(RpcError, LookupError, TypeError):
            async for page in pages(self.request, f"{kind}/list", _MAX_PAGES):
                items += [item for item in page[kind] if isinstance(item, dict)]
            return items
        return items or None

    def _on_notification(self, method: str, params: Any) -> None:
        if method in LIST_CHANGES:
            self.changed_lists.add(LIST_CHANGES[method])
            self.tools_may_differ.set()
        self.on_notification(method, params if isinstance(params, dict) else {})

    async def _read(self) -> None:
        """Dispatch the server's messages. Its requests, except pings, are rejected: they belong to no known caller."""
        try:
            async for output in self.process.messages():
                message = output.message
                request_id = message.get("id")
                if is_response(message):
                    self._on_response(message)
                elif not rpc.is_id(request_id):
                    self._on_notification(message["method"], message.get("params"))
                elif message["method"] == "ping":
                    self._send_soon(rpc.result_response(request_id, {}))
                else:
                    error = RpcError(
                        rpc.METHOD_NOT_FOUND, "a call without a session cannot receive requests from the server"
                    )
                    self._send_soon(rpc.error_response(request_id, error))
        finally:
            self.process.close()
            self._on_end()

    async def _send(self, message: dict[str, Any]) -> None:
        await self.process.drain()  # backpressure, so that no input piles up for a hung process
        try:
            is_sent = self._send_soon(message)
        except ValueError as error:
            raise Refused(rpc.INVALID_PARAMS, f"the params cannot be sent: {error}") from None
        if not is_sent:
            raise NotSent(rpc.INTERNAL_ERROR, await self._cause())

    def _send_soon(self, message: dict[str, Any]) -> bool:
        message = {"jsonrpc": "2.0"} | message
        return self.process.write(message, rpc.encode(message))

    async def _cause(self) -> str:
        return await self.process.cause()
