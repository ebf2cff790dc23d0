"""The node's own MCP client of a stdio server, which all calls outside a session share."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.connection import Connection
from peercore.agents.lines import is_response
from peercore.agents.mcp_versions import (
    CLIENT,
    ENVELOPE,
    HANDSHAKE_VERSIONS,
    SERVER_INFO,
    STATELESS_VERSION,
    UNSUPPORTED_VERSION,
    VERSION_KEY,
    as_stateless,
)
from peercore.agents.roots import CLIENT_CAPABILITIES
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.base.waiting import wait_for

LIST_CHANGES = {f"notifications/{kind}/list_changed": kind for kind in ("tools", "prompts", "resources")}
_DISCOVER_TIMEOUT_S = 5.0
_MAX_PAGES = 100


class NotSent(Refused):
    """The process had ended before the request."""


class StdioClient:
    """One process, which gets requests of either protocol version in the version that it speaks."""

    def __init__(self, name: str, process: Connection) -> None:
        self.process = process
        self.tools_may_differ = asyncio.Event()
        self.changed_lists: set[str] = set()
        self.on_notification: Callable[[str, dict[str, Any]], object] = lambda method, params: None
        self.reading = asyncio.create_task(self._read())
        """Is done when the process has ended."""
        self._name = name
        self._ids = itertools.count(1)
        self._waiters: dict[int, asyncio.Future[dict[str, Any] | None]] = {}
        self._greeting: dict[str, Any] | None = None  # the result of `initialize`, unless the server is stateless

    async def initialize(self) -> None:
        """Learn which protocol the server speaks. Raises RpcError with the reason why it takes no requests."""
        try:
            self._greeting = await self._shake_hands()
        except (Refused, Interrupted):
            raise
        except RpcError as error:
            if isinstance(error.data, dict) and "may_have_run" in error.data:  # the connection's, not the server's
                raise Interrupted(error.message + self.process.stderr_tail()) from None
            if error.code not in (UNSUPPORTED_VERSION, rpc.METHOD_NOT_FOUND):
                try:
                    await wait_for(self.discover(), _DISCOVER_TIMEOUT_S)
                except (RpcError, asyncio.TimeoutError):
                    raise RpcError(error.code, f"it has refused initialize: {error.message} ({error.code})") from None
        else:
            self._write({"method": "notifications/initialized"})

    async def _shake_hands(self, version: str = HANDSHAKE_VERSIONS[0]) -> dict[str, Any]:
        try:
            params = {"protocolVersion": version, "capabilities": {}, "clientInfo": CLIENT}
            greeting = await self._exchange("initialize", params)
        except RpcError as error:
            match error.data:
                case {"supported": list(supported)}:
                    if older := [each for each in HANDSHAKE_VERSIONS if each < version and each in supported]:
                        return await self._shake_hands(older[0])
            raise
        return greeting if isinstance(greeting, dict) else {}

    async def discover(self) -> None:
        """Begin without a handshake. Raises RpcError unless the server speaks the stateless protocol."""
        match await self.request("server/discover", {}):
            case {"supportedVersions": list(versions)} if STATELESS_VERSION in versions:
                return
        raise RpcError(UNSUPPORTED_VERSION, f"it does not speak MCP {STATELESS_VERSION}")

    def close(self) -> None:
        """End the process, and the requests that it has."""
        self.reading.cancel()
        self.process.close()

    def would_lose_capabilities(self, params: dict[str, Any]) -> bool:
        """Return whether a request's envelope has capabilities, which a server does not read after a handshake."""
        meta = params.get("_meta")
        return self._greeting is not None and isinstance(meta, dict) and bool(meta.get(CLIENT_CAPABILITIES))

    async def request(self, method: str, params: dict[str, Any]) -> Any:
        """Return the server's result. Raises RpcError."""
        meta = params["_meta"] if isinstance(params.get("_meta"), dict) else {}
        if self._greeting is None:
            return await self._exchange(method, params | {"_meta": ENVELOPE | meta})
        if method == "initialize":
            return self._greeting
        if VERSION_KEY not in meta:
            return await self._exchange(method, params)
        # After the handshake a server refuses envelopes, and this process holds the other calls' state.
        if method == "server/discover":
            result: dict[str, Any] = {"supportedVersions": [STATELESS_VERSION]}
            result |= {key: self._greeting[key] for key in ("capabilities", "instructions") if key in self._greeting}
        else:
            result = await self._exchange(method, params | {"_meta": {k: meta[k] for k in meta if k not in ENVELOPE}})
        return as_stateless(method, result, self._greeting.get("serverInfo"))

    async def greeting(self) -> dict[str, Any]:
        """Return a result for `initialize`, also of a server that has no handshake. Raises RpcError."""
        if self._greeting is not None:
            return self._greeting
        found = await self.request("server/discover", {})
        info = found.get("_meta", {}).get(SERVER_INFO) or {"name": self._name, "version": ""}
        kept = {key: found[key] for key in ("capabilities", "instructions") if key in found}
        return {"protocolVersion": HANDSHAKE_VERSIONS[0], "serverInfo": info} | kept

    async def read_list(self, kind: str) -> list[dict[str, Any]] | None:
        """Return the server's "tools", "prompts" or "resources", or None if it gives no list."""
        items: list[dict[str, Any]] = []
        params: dict[str, Any] = {}
        with suppress(RpcError, LookupError, TypeError, AttributeError):
            for _ in range(_MAX_PAGES):
                page = await self.request(f"{kind}/list", params)
                items += [item for item in page[kind] if isinstance(item, dict)]
                if not page.get("nextCursor"):
                    break
                params = {"cursor": page["nextCursor"]}
            return items
        return items or None

    def _on_notification(self, method: str, params: Any) -> None:
        if method in LIST_CHANGES:
            self.changed_lists.add(LIST_CHANGES[method])
            self.tools_may_differ.set()
        self.on_notification(method, params if isinstance(params, dict) else {})

    async def _read(self) -> None:
        try:
            async for output in self.process.messages():
                message = output.message
                request_id = message.get("id")
                if is_response(message):
                    if type(request_id) is int and (waiter := self._waiters.get(request_id)) and not waiter.done():
                        waiter.set_result(message)
                elif not rpc.is_id(request_id):
                    self._on_notification(message["method"], message.get("params"))
                else:
                    error = RpcError(rpc.METHOD_NOT_FOUND, "a call without a session takes no requests")
                    is_ping = message["method"] == "ping"
                    self._write(
                        rpc.result_response(request_id, {}) if is_ping else rpc.error_response(request_id, error)
                    )
        finally:
            self.process.close()
            for waiter in self._waiters.values():
                if not waiter.done():
                    waiter.set_result(None)

    async def _exchange(self, method: str, params: dict[str, Any]) -> Any:
        await self.process.drain()  # so that a process that hangs piles up nothing
        request_id = next(self._ids)
        try:
            is_sent = self._write({"id": request_id, "method": method, "params": params})
        except ValueError as error:
            raise Refused(rpc.INVALID_PARAMS, f"the params cannot be sent: {error}") from None
        if not is_sent:
            raise NotSent(rpc.INTERNAL_ERROR, await self.process.cause())
        waiter = self._waiters[request_id] = asyncio.get_running_loop().create_future()
        try:
            response = await waiter
        except asyncio.CancelledError:
            if method != "initialize":  # which MCP forbids to cancel
                self._write({"method": "notifications/cancelled", "params": {"requestId": request_id}})
            raise
        finally:
            del self._waiters[request_id]
        if response is None:
            raise Interrupted(await self.process.cause())
        if response.get("error"):  # some servers write both members, and one of them as null
            raise RpcError.from_json(response["error"])
        if "result" not in response:
            raise Interrupted(f"the response of the agent {self._name!r} has neither a result nor an error")
        return response["result"]

    def _write(self, message: dict[str, Any]) -> bool:
        message = {"jsonrpc": "2.0"} | message
        return self.process.write(message, rpc.encode(message))
