"""A session with an MCP server over Streamable HTTP or the older SSE, which outlives restarts of the server.

The SDK's transports would parse each message into its own types, and end at the first restart.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from peercore.agents import rpc
from peercore.agents.lines import Output, is_response
from peercore.agents.rpc import Interrupted, RpcError
from peercore.agents.mcp_setup import LIST_CHANGES
from peercore.agents.stdio_session import as_json
from peercore.base.attempts import Attempts
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import poll_until, wait_for
from peercore.mesh.servers.config import Entry
from peercore.mesh.servers.endpoint import Endpoint, Rejected, events_of, read_body, routing_headers
from peercore.mesh.servers.outputs import Outputs

if TYPE_CHECKING:
    import httpx2

Json = dict[str, Any]

_SESSION, _INITIALIZED = "mcp-session-id", "notifications/initialized"
_MAX_REQUESTS = _MAX_SETUP = 1000
_FAREWELL_S, _MAX_RETRY_DELAY_S = 2.0, 30.0


class HttpConnection:
    """A `Connection`. `schemas` has the tools' input schemas, and is shared by the connections to one server."""

    def __init__(self, entry: Entry, schemas: Json) -> None:
        self.ending: asyncio.Task[None] | None = None
        self.has_responded = False
        self._endpoint, self._type, self._schemas = Endpoint(entry), entry.type, schemas
        self._outputs, self._sending, self._listening = Outputs(), TaskGroup(), TaskGroup()
        self._requests: dict[Any, asyncio.Task[None]] = {}
        self._waiters: dict[Any, asyncio.Future[Output]] = {}
        self._headers: dict[str, str] = {}  # of the session; each new one has a new dict
        self._post_path = ""  # which the older transport names in its first event
        self._setup: dict[tuple[str, str], Json] = {}  # what a new session is told, by method and resource
        self._is_lost, self._in_order = False, asyncio.Lock()

    def write(self, message: Json, data: bytes) -> bool:
        """Begin to send a message."""
        if self.ending:
            return False
        match message:
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                if request := self._requests.pop(rpc.find_id(given, self._requests), None):
                    request.cancel()
        task = self._sending.spawn(self._deliver(message, data))
        if _is_request(message):
            self._requests[message["id"]] = task
        return True

    async def drain(self) -> None:
        """Wait while too many requests run."""
        await poll_until(lambda: len(self._sending) < _MAX_REQUESTS)

    def messages(self) -> AsyncIterator[Output]:
        """Yield the server's messages, and an error for each request that has failed."""
        return self._outputs.read()

    def stderr_tail(self) -> str:
        """Return nothing, since the server runs elsewhere."""
        return ""

    async def cause(self) -> str:
        """Return why it has ended, which only its owner brings about."""
        return "the session with the server was closed"

    def stop(self) -> asyncio.Task[None]:
        """Begin to end the session."""
        self.ending = self.ending or asyncio.create_task(self._end())
        return self.ending

    def close(self) -> None:
        """As `stop`."""
        self.stop()

    async def _end(self) -> None:
        async def delete() -> None:
            async with self._endpoint.request("DELETE", self._headers):
                pass

        self._outputs.end()
        await self._sending.stop(_FAREWELL_S)
        await self._listening.stop(_FAREWELL_S)
        if _SESSION in self._headers:
            with suppress(RpcError, asyncio.TimeoutError):
                await wait_for(delete(), _FAREWELL_S)
        await self._endpoint.close()

    # -- sending

    async def _deliver(self, message: Json, data: bytes) -> None:
        try:
            response = await self._send(message, data)
        except RpcError as error:
            response = Output(rpc.error_response(message.get("id"), error))
        if response and _is_request(message):
            self._requests.pop(message["id"], None)
            self._outputs.put(response)

    async def _send(self, message: Json, data: bytes, may_repeat: bool = True) -> Output | None:
        """Send a message. Repeat it only if the server has refused it for its session or its transport."""
        session = self._headers
        try:
            async with self._in_order:
                await self._restore()
                session = self._headers
                if message.get("method") in ("initialize", _INITIALIZED):
                    return await self._exchange(message, data)
            return await self._exchange(message, data)
        except Rejected as error:
            if not (may_repeat and _is_request(message)):
                raise
            if error.may_be_expiry and (_SESSION in session or self._post_path):
                self._is_lost |= session is self._headers
            elif not self._type and not error.is_mcp and error.status in (400, 404, 405):
                await self._open_sse()
            else:
                raise
        return await self._send(message, data, may_repeat=False)

    async def _restore(self) -> None:
        """Open a session in place of a lost one."""
        if self._is_lost:
            await self._listening.stop(_FAREWELL_S)
            self._headers = {}
        if self._type == "sse" and not self._post_path:
            await self._open_sse()
        if self._is_lost:
            for message in list(self._setup.values()):
                again = message | ({"id": "peercore-setup"} if "id" in message else {})
                await self._exchange(again, as_json(again))
            self._is_lost = False
            for method in LIST_CHANGES if self._setup else ():
                self._outputs.put(Output({"jsonrpc": "2.0", "method": method}))

    async def _exchange(self, message: Json, data: bytes) -> Output | None:
        if not _is_request(message):
            async with self._endpoint.request("POST", self._headers, data, self._post_path):
                self._remember(message, {})
            return None
        waiter = self._waiters[message["id"]] = asyncio.get_running_loop().create_future()
        try:
            await self._post(message, data, waiter)
            response: Output = await waiter
        finally:
            self._waiters.pop(message["id"], None)
        self.has_responded = True
        if isinstance(result := response.message.get("result"), dict):
            self._remember(message, result)
        return response

    async def _post(self, request: Json, data: bytes, waiter: asyncio.Future[Output]) -> None:
        headers = routing_headers(request, self._schemas) or self._headers
        async with self._endpoint.request("POST", headers, data, self._post_path) as response:
            if self._type == "sse":
                return
            self._type = "http"
            if request["method"] == "initialize" and _SESSION in response.headers:
                self._headers[_SESSION] = response.headers[_SESSION]
            last = await self._read(response, waiter)
        while not waiter.done():  # a server may close the stream, and have the client poll for the rest
            if last is None:
                raise Interrupted("the server has ended its response without a result")
            await asyncio.sleep(min((last.retry or 1000) / 1000, _MAX_RETRY_DELAY_S))
            try:
                async with self._endpoint.request("GET", headers | {"last-event-id": last.id}) as response:
                    last = await self._read(response, waiter) or last
            except RpcError as error:  # the request has run, so it must not be repeated
                raise Interrupted(error.message) from None

    def _remember(self, message: Json, result: Json) -> None:
        match message.get("method"), message.get("params"), result:
            case "initialize" as method, _, {"protocolVersion": str(version)}:
                self._headers["mcp-protocol-version"], self._setup[method, ""] = version, message
            case "notifications/initialized" | "logging/setLevel" as method, _, _:
                self._setup[method, ""] = message
                if method == _INITIALIZED and not self._listening:
                    self._listening.spawn(self._listen())
            case "resources/subscribe" as method, {"uri": str(uri)}, _ if len(self._setup) < _MAX_SETUP:
                self._setup[method, uri] = message
            case "resources/unsubscribe", {"uri": str(uri)}, _:
                self._setup.pop(("resources/subscribe", uri), None)
            case "tools/list", _, {"tools": list(tools)}:
                with suppress(TypeError, KeyError):
                    self._schemas.update((tool["name"], tool["inputSchema"]) for tool in tools)

    # -- receiving

    async def _read(
        self, response: httpx2.Response, until: asyncio.Future[Output] | None = None
    ) -> httpx2.ServerSentEvent | None:
        """Take the messages in a body. Return the last event that has an id."""
        last = None
        if "text/event-stream" not in response.headers.get("content-type", ""):
            await self._take(await read_body(response))
            return None
        async for event in events_of(response):
            last = event if event.id else last
            if event.event == "endpoint" and self._type != "http":
                self._post_path = event.data
            elif event.event == "message":
                await self._take(event.data.encode())
            if until and until.done():
                break
        return last

    async def _take(self, data: bytes) -> None:
        message = rpc.salvage(data)
        if not is_response(message):
            self._outputs.put(Output(message))
            await self._outputs.drain()
        elif (request_id := rpc.find_id(message.get("id"), self._waiters)) is not None:
            self._respond(message | {"id": request_id})

    def _respond(self, response: Json) -> None:
        if not (waiter := self._waiters[response["id"]]).done():
            waiter.set_result(Output(response))

    async def _listen(self) -> None:
        """Read the messages that belong to no request, until the server has none or has forgotten the session."""
        async for _ in Attempts(1.0, _MAX_RETRY_DELAY_S):
            try:
                async with self._endpoint.request("GET", self._headers) as response:
                    await self._read(response)
            except RpcError as error:
                if isinstance(error, Rejected) and error.status < 500:
                    return

    async def _open_sse(self) -> None:
        reading = self._listening.spawn(self._read_sse())
        try:
            await poll_until(lambda: self._post_path or reading.done())
        finally:
            if not self._post_path:
                reading.cancel()
        if reading.done():
            raise reading.result()
        self._type = "sse"

    async def _read_sse(self) -> RpcError:
        """Read the one stream of the older transport, with which its session ends. Return why it has."""
        ended = Interrupted("the server has closed its stream of events")
        try:
            async with self._endpoint.request("GET", {}) as response:
                await self._read(response)
        except RpcError as error:
            return error
        finally:
            self._is_lost, self._post_path = True, ""
            for request_id in self._waiters:
                self._respond(rpc.error_response(request_id, ended))
        return ended


def _is_request(message: Json) -> bool:
    return "method" in message and "id" in message
