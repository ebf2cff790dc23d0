"""A connection to an MCP server over HTTP that survives broken connections and restarts of the server.

The SDK's transports would parse each message into their own types, and end at the first restart. This module
implements both of MCP's HTTP transports itself, and detects the right one if the entry names none:

- With Streamable HTTP, each message is a POST, and its response is JSON or a stream of server-sent events (SSE). An
  optional GET stream carries the messages that belong to no request.
- With the older SSE transport, one GET stream carries all of the server's messages, and names the path for POSTs.

A broken stream is resumed from its last event id. An expired session is replaced, and the client's setup is replayed
(agents/mcp_setup.py). A request is sent again only if it has not run or is idempotent.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from peercore.agents import rpc
from peercore.agents.lines import Output, is_response
from peercore.agents.mcp_setup import ACKNOWLEDGED, CANCELLED, INITIALIZED, Setup, cancellation, missed_by
from peercore.agents.rpc import Interrupted, RpcError
from peercore.agents.stdio import START_TIMEOUT_S
from peercore.agents.stdio_session import as_json
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import end_task, poll_until
from peercore.mesh.servers.config import Entry
from peercore.mesh.servers.endpoint import CONNECTION_ERRORS, Endpoint, Rejected, events_of, routing_headers
from peercore.mesh.servers.http_rules import TRANSIENT_STATUSES, is_idempotent, read_body
from peercore.mesh.servers.outputs import Outputs

if TYPE_CHECKING:
    import httpx2

Json = dict[str, Any]

_SESSION_HEADER = "mcp-session-id"
_MAX_REQUESTS = 1000
_MAX_SERVER_REQUESTS = 1000
_MAX_SETUP = 1000
_MAX_RETRIES = 2
_MAX_EMPTY_POLLS = 10
_SILENCE_S = 300.0
"""How long a request waits for the first event after its connection has broken."""
_POLLED_SILENCE_S = 3600.0
"""The same limit if the server has closed the stream itself, and asked to be polled."""
_NO_SESSION = re.compile(r"(?is)(?=.*session).*(?:not found|not exist|expired|invalid|unknown|no valid|terminated)")
_CLOSE_TIMEOUT_S = 2.0
_PAUSE_S = 1.0
_MAX_RETRY_DELAY_S = 30.0
_STABLE_S = 10.0
_DETECT_SSE_TIMEOUT_S = 10.0


@dataclass
class _ReadState:
    """The progress of one event stream, which is kept across reconnections."""

    request: Json | None = None  # None for a stream that belongs to no request
    waiter: asyncio.Future[Output] | None = None  # gets the request's response
    event_id: str = ""  # the last event's id, from which the stream can be resumed
    pause_s: float = 0.0  # the reconnection delay that the server has asked for
    is_broken: bool = False  # whether the connection failed, instead of ending normally
    has_replayed: bool = False  # whether resuming has worked before
    is_acknowledged: bool = False  # whether the request is a subscription that the server has confirmed

    def position(self) -> dict[str, str]:
        """Return the headers that resume the stream."""
        return {"last-event-id": self.event_id} if self.event_id else {}


class HttpConnection:
    """A `Connection`. `schemas` has the tools' input schemas, and is shared by the connections to one server."""

    def __init__(self, entry: Entry, schemas: Json) -> None:
        self.ending: asyncio.Task[None] | None = None
        self.has_responded = False
        self._has_timeout = entry.timeout is not None
        self._endpoint = Endpoint(entry)
        self._type = entry.type
        self._schemas = schemas
        self._outputs = Outputs()
        self._sending = TaskGroup()
        self._listening = TaskGroup()
        self._requests: dict[Any, asyncio.Task[None]] = {}  # the task that sends each client request, by id
        self._waiters: dict[Any, asyncio.Future[Output]] = {}
        # The session's headers; a new session gets a new dict, so `is` tells whether the session was replaced.
        self._headers: dict[str, str] = {}
        self._post_path = ""  # the older transport names it in its first event
        self._sse: asyncio.Task[RpcError] | None = None  # reads that transport's stream
        self._listener: asyncio.Task[None] | None = None
        self._setup = Setup(_MAX_SETUP)
        self._restores = 0  # how often the session has been replaced
        self._start_timeout = entry.start_timeout or START_TIMEOUT_S
        self._session_is_lost = False
        self._has_listened = False  # whether the server has ever accepted a GET stream
        self._session_lock = asyncio.Lock()  # holds back messages during a handshake or a restore
        self._server_requests: dict[Any, tuple[Any, dict[Any, asyncio.Task[None]]]] = {}
        """The server's pending requests, by the id that the client sees.

        Each value has the server's original id, and the client's requests that may be blocked until the client
        responds.
        """

    def write(self, message: Json, data: bytes) -> bool:
        """Begin to send a message."""
        if self.ending:
            return False
        match message:
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                if request := self._requests.pop(rpc.find_id(given, self._requests), None):
                    request.cancel()
        task = self._sending.spawn(self._reply(message, data) if is_response(message) else self._deliver(message, data))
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
        """Return why the connection has ended. Only its owner ever ends it."""
        return "the session with the server was closed"

    def stop(self) -> asyncio.Task[None]:
        """Begin to end the session."""
        self.ending = self.ending or asyncio.create_task(self._end())
        return self.ending

    def close(self) -> None:
        """As `stop`."""
        self.stop()

    async def _end(self) -> None:
        """Cancel all requests, and ask the server to delete the session."""
        self._outputs.end()
        await self._sending.stop(_CLOSE_TIMEOUT_S)
        await self._listening.stop(_CLOSE_TIMEOUT_S)
        if _SESSION_HEADER in self._headers:
            with suppress(RpcError, TimeoutError):
                async with asyncio.timeout(_CLOSE_TIMEOUT_S), self._endpoint.request("DELETE", self._headers):
                    pass
        await self._endpoint.close()

    # -- sending

    async def _deliver(self, message: Json, data: bytes) -> None:
        """Send a client's request or notification. For a request, queue its response or error."""
        try:
            response = await self._send(message, data)
        except RpcError as error:
            response = Output(rpc.error_response(message.get("id"), error))
        if response and _is_request(message):
            self._requests.pop(message["id"], None)
            self._setup.note(message, response.message)
            self._outputs.put(response)

    async def _reply(self, response: Json, data: bytes) -> None:
        """Send the client's response to a server request. If that fails, fail the requests that depend on it."""
        # The response is dropped if its request came from a session that has since been lost.
        if (key := rpc.find_id(response.get("id"), self._server_requests)) is None:
            return
        server_id, requests = self._server_requests.pop(key)
        try:
            await self._exchange(
                response, data if server_id == response["id"] else as_json(response | {"id": server_id})
            )
        except RpcError as error:
            failure = Interrupted(f"the reply to the server's question cannot be delivered: {error}")
            for request_id in [each for each, task in requests.items() if self._requests.get(each) is task]:
                self._outputs.fail(request_id, failure)
                notice = cancellation(request_id)
                self.write(notice, as_json(notice))

    async def _send(self, message: Json, data: bytes, may_repeat: bool = True) -> Output | None:
        """Send a message. Retry once if the server rejects it for an expired session or the wrong transport."""
        session = None
        try:
            async with self._session_lock:
                await self._restore()
                session = self._headers
                if message["method"] in ("initialize", INITIALIZED["method"]):
                    return await self._exchange(message, data)
            return await self._exchange(message, data)
        except RpcError as error:
            if message["method"] == INITIALIZED["method"]:
                self._session_is_lost = True  # after an incomplete handshake, the server would reject all that follows
            is_retryable = may_repeat and _is_request(message)
            if session is None or not isinstance(error, Rejected) or not is_retryable:
                raise

            # A server of the older protocol refuses the newer one with 400 or 404 too, whatever its transport.
            sse_statuses = (400, 404, 405) if message["method"] == "initialize" else (405,)
            if not self._type and not error.is_mcp and error.status in sse_statuses:
                await self._open_sse(_DETECT_SSE_TIMEOUT_S)
            elif not await self._has_expired(session, error) or (error.status == 200 and not is_idempotent(message)):
                raise  # with status 200, the request may have run although the session has expired
        return await self._send(message, data, may_repeat=False)

    async def _exchange(self, message: Json, data: bytes) -> Output | None:
        """POST a message in the current session. Return the response if it is a request, or else None."""
        if not _is_request(message):
            async with self._endpoint.request("POST", self._headers, data, self._post_path, keeps_retrying=True):
                if message.get("method") == INITIALIZED["method"]:
                    self._begin_listening()
            return None

        waiter = self._waiters[message["id"]] = asyncio.get_running_loop().create_future()
        try:
            await self._post(message, data, waiter)
            response: Output = await waiter
        finally:
            self._waiters.pop(message["id"], None)

        self.has_responded = True
        match message["method"], response.message.get("result"):
            case "initialize", {"protocolVersion": str(version)}:
                self._headers["mcp-protocol-version"] = version
            case "tools/list", {"tools": list(tools)}:
                with suppress(TypeError, KeyError):
                    self._schemas.update((tool["name"], tool["inputSchema"]) for tool in tools)
        return response

    async def _post(self, request: Json, data: bytes, waiter: asyncio.Future[Output]) -> None:
        """POST a request and read the body. If that ends without the response, resume or retry where it is safe."""
        headers = routing_headers(request, self._schemas) or self._headers
        reading = _ReadState(request, waiter)
        is_handshake = request["method"] == "initialize"

        async def post(keeps_retrying: bool) -> None:
            sent = {} if is_handshake else headers
            async with self._endpoint.request("POST", sent, data, self._post_path, keeps_retrying) as response:
                if self._type != "sse":
                    self._type = "http"
                    if is_handshake and _SESSION_HEADER in response.headers:
                        self._headers[_SESSION_HEADER] = response.headers[_SESSION_HEADER]
                    await self._read(response, reading)

        await post(keeps_retrying=False)
        retries = 0
        while True:
            if waiter.done() or self._type == "sse":
                return
            may_repeat = reading.is_acknowledged or (is_idempotent(request) and retries < _MAX_RETRIES)
            if not (reading.event_id or (reading.is_broken and may_repeat)):
                how = "connection was cut before" if reading.is_broken else "response has ended without"
                raise Interrupted(f"the server's {how} a result")

            await asyncio.sleep(reading.pause_s or _PAUSE_S)
            try:
                if reading.event_id:  # a server may also close the stream itself, and have the client poll
                    await self._resume(headers, reading, waiter)
                else:
                    retries += 1
                    await post(keeps_retrying=True)
            except RpcError as error:  # the request has run, so `_send` must not repeat it
                raise Interrupted(error.message) from None

    async def _resume(self, headers: dict[str, str], reading: _ReadState, waiter: asyncio.Future[Output]) -> None:
        """Resume a stream from its last event. Clear the event id if the server does not continue from there.

        An open stream that is silent may be that of a slow tool, or of a server that has ignored the id. Nothing
        tells them apart before the first event, so only a generous limit ends that wait.
        """
        known = reading.event_id
        silence = _POLLED_SILENCE_S if reading.pause_s and not reading.is_broken else _SILENCE_S

        async def poll() -> None:
            empty = 0
            while empty < _MAX_EMPTY_POLLS:
                began = clock.monotonic()
                async with self._endpoint.request("GET", headers | reading.position(), keeps_retrying=True) as response:
                    await self._read(response, reading)
                if waiter.done() or reading.event_id != known or not _is_stream(response):
                    return
                is_normal_poll = reading.pause_s or clock.monotonic() - began > _STABLE_S
                empty = 0 if is_normal_poll else empty + 1
                await asyncio.sleep(reading.pause_s or _PAUSE_S)

        polling: asyncio.Task[Any] = asyncio.create_task(poll())
        try:
            limit = None if reading.has_replayed or self._has_timeout else silence
            await asyncio.wait([polling, waiter], timeout=limit, return_when=asyncio.FIRST_COMPLETED)
            if not waiter.done() and (polling.done() or reading.event_id != known):
                await polling
        finally:
            await end_task(polling)

        if reading.event_id == known:
            reading.event_id = ""
            reading.is_broken = True
        else:
            reading.has_replayed = True

    # -- lost sessions

    async def _has_expired(self, session: dict[str, str], error: Rejected) -> bool:
        """Return whether a rejection means that the session has expired.

        Some servers reject an unknown method in the same way, so this is confirmed with a method that the server has.
        """
        if not (error.may_be_expiry and (_SESSION_HEADER in session or self._type == "sse")):
            return False
        async with self._session_lock:
            if session is self._headers and not self._session_is_lost:
                known = f"{self._setup.lists[0]}/list" if self._setup.lists else "ping"
                try:
                    await self._exchange_internal({"jsonrpc": "2.0", "id": 0, "method": known})
                except Rejected as again:
                    self._session_is_lost |= again.may_be_expiry
            return self._session_is_lost or session is not self._headers

    async def _restore(self) -> None:
        """Replace the session if it is lost, and open the SSE stream if needed. The caller holds `_session_lock`."""
        if self._session_is_lost:
            await self._listening.stop(_CLOSE_TIMEOUT_S)
            self._send_to_client([cancellation(key) for key in self._server_requests])
            self._headers = {}
            self._server_requests = {}
            self._restores += 1
            if self._setup:
                self._begin_listening()  # which tries again if this fails

        if self._type == "sse" and not self._post_path:
            await self._open_sse(self._start_timeout)

        if self._session_is_lost:
            for message in self._setup.messages():
                try:
                    if response := await self._exchange_internal(message):
                        self._setup.check(message, response.message)
                except Rejected as error:
                    if message["method"] == "initialize" or error.status in TRANSIENT_STATUSES:
                        raise
            self._session_is_lost = False
            self._send_to_client(self._setup.missed())

    async def _exchange_internal(self, message: Json) -> Output | None:
        """Exchange a message of this connection's own. It needs a timeout here, since no client's timeout covers it."""
        message = message | {"id": "peercore-setup"} if "id" in message else message
        try:
            return await asyncio.wait_for(self._exchange(message, as_json(message)), self._start_timeout)
        except TimeoutError:
            raise Interrupted(f"no response to {message['method']} within {self._start_timeout:g} s") from None

    def _send_to_client(self, notifications: list[Json]) -> None:
        for notification in notifications:
            self._outputs.put(Output(notification))

    # -- receiving

    async def _read(self, response: httpx2.Response, reading: _ReadState) -> None:
        """Handle the messages in a body, until it ends, its connection breaks, or the awaited response arrives."""
        reading.is_broken = False
        try:
            if not _is_stream(response):
                return await self._on_message(await read_body(response), reading)
            async for event in events_of(response):
                reading.event_id = event.id or reading.event_id
                if event.retry:
                    reading.pause_s = min(event.retry / 1000, _MAX_RETRY_DELAY_S)
                if event.event == "endpoint" and self._type != "http":
                    self._post_path = event.data
                elif event.event == "message":
                    await self._on_message(event.data.encode(), reading)
                if reading.waiter and reading.waiter.done():
                    return
        except CONNECTION_ERRORS:
            reading.is_broken = True

    async def _on_message(self, data: bytes, reading: _ReadState) -> None:
        """Pass a server's message to its waiter or to the client. Raises Rejected if it reports a lost session."""
        message = rpc.salvage(data)
        for_client = [message]
        match message:
            case {"error": {"message": str(text)}} if (
                reading.request and _SESSION_HEADER in self._headers and _NO_SESSION.match(text[:200])
            ):
                raise Rejected(200, data)
            case _ if is_response(message):
                if (request_id := rpc.find_id(message.get("id"), self._waiters)) is not None:
                    self._respond(message | {"id": request_id})
                return
            case {"id": server_id} if rpc.is_id(server_id):
                if len(self._server_requests) == _MAX_SERVER_REQUESTS:
                    del self._server_requests[next(iter(self._server_requests))]
                # On a stream that belongs to no request, any running request may have caused this one.
                parent_id = reading.request and reading.request["id"]
                requests = {key: task for key, task in self._requests.items() if parent_id in (None, key)}
                message["id"] = self._id_for_client(server_id)
                self._server_requests[message["id"]] = server_id, requests
            case {"method": method, "params": {"requestId": server_id} as params} if method == CANCELLED:
                params["requestId"] = self._id_for_client(server_id)
            case {"method": method} if method == ACKNOWLEDGED and reading.request:
                if reading.is_acknowledged:  # the subscription was sent again
                    for_client = missed_by(reading.request)
                reading.is_acknowledged = True
        self._send_to_client(for_client)
        await self._outputs.drain()

    def _id_for_client(self, server_id: Any) -> Any:
        """Make a server's request id unique across sessions, so that a late response cannot match a new request."""
        return f"peercore-{self._restores}-{server_id}" if self._restores else server_id

    def _respond(self, response: Json) -> None:
        if not (waiter := self._waiters[response["id"]]).done():
            waiter.set_result(Output(response))

    def _begin_listening(self) -> None:
        if self._listener is None or self._listener.done():
            self._listener = self._listening.spawn(self._listen())

    async def _listen(self) -> None:
        """Keep the GET stream open, restoring the session as needed. Return if the server offers no such stream."""
        session = self._headers
        reading = _ReadState()
        client_was_notified = False
        async for attempt in Attempts(_PAUSE_S, _MAX_RETRY_DELAY_S, stable_s=_STABLE_S):
            try:
                async with self._session_lock:
                    await self._restore()
                if session is not self._headers:
                    session = self._headers
                    reading = _ReadState()
                    client_was_notified = False
                if self._sse and self._type == "sse":
                    attempt.succeeded()
                    await asyncio.wait([self._sse])
                    continue

                async with self._endpoint.request("GET", session | reading.position(), keeps_retrying=True) as response:
                    attempt.succeeded()
                    self._has_listened = True
                    client_was_notified = False
                    if reading.is_broken and not reading.event_id:
                        self._send_to_client(self._setup.missed())
                    await self._read(response, reading)
            except RpcError as error:
                reading.is_broken = True
                if isinstance(error, Rejected) and error.status < 500 and error.status not in TRANSIENT_STATUSES:
                    with suppress(RpcError):
                        if not (self._session_is_lost or await self._has_expired(session, error) or self._has_listened):
                            return
                    if self._session_is_lost and session is self._headers:  # the next round restores it
                        continue
                    reading.event_id = ""  # which the server may no longer know
                if not client_was_notified:  # the client then reads its lists again, and sees the changes or the error
                    self._send_to_client(self._setup.missed())
                client_was_notified = True

    async def _open_sse(self, timeout: float) -> None:
        """Open the older transport's stream, and wait until it names the path for POSTs. Raises RpcError."""
        reading = self._sse = self._listening.spawn(self._read_sse())
        try:
            await poll_until(lambda: self._post_path or reading.done(), timeout)
        finally:
            if not self._post_path:
                reading.cancel()
        if not self._post_path:
            raise reading.result() if reading.done() else Interrupted("the server's stream of events names no endpoint")
        self._type = "sse"

    async def _read_sse(self) -> RpcError:
        """Read the older transport's only stream, and return why it has ended. The session ends with it."""
        ended = Interrupted("the server has closed its stream of events")
        try:
            async with self._endpoint.request("GET", {}) as response:
                await self._read(response, _ReadState())
        except RpcError as error:
            return error
        finally:
            self._session_is_lost = True
            self._post_path = ""
            for request_id in self._waiters:
                self._respond(rpc.error_response(request_id, ended))
        return ended


def _is_stream(response: httpx2.Response) -> bool:
    return "text/event-stream" in response.headers.get("content-type", "")


def _is_request(message: Json) -> bool:
    return "method" in message and "id" in message
