"""A session with an MCP server over Streamable HTTP or the older SSE, which outlives restarts of the server.

The SDK's transports would parse each message into its own types, and end at the first restart.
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
from peercore.base.waiting import end_task, poll_until, wait_for
from peercore.mesh.servers.config import Entry
from peercore.mesh.servers.endpoint import CUTS, Endpoint, Rejected, events_of, routing_headers
from peercore.mesh.servers.http_rules import PASSING, is_harmless, read_body
from peercore.mesh.servers.outputs import Outputs

if TYPE_CHECKING:
    import httpx2

Json = dict[str, Any]

_SESSION = "mcp-session-id"
_MAX_REQUESTS = _MAX_QUESTIONS = _MAX_SETUP = 1000
_MAX_REPEATS = 2
_MAX_EMPTY_POLLS = 10
_SILENCE_S = 300.0
_POLLED_SILENCE_S = 3600.0
"""How long a request waits for the first event after a cut, and after the server has asked to be polled."""
_NO_SESSION = re.compile(r"(?is)(?=.*session).*(?:not found|not exist|expired|invalid|unknown|no valid|terminated)")
_FAREWELL_S = 2.0
_PAUSE_S = 1.0
_MAX_RETRY_DELAY_S = 30.0
_STABLE_S = _GUESS_S = 10.0


@dataclass
class _Reading:
    """How far the messages for a request, or for none, have been read. It outlives their connections."""

    request: Json | None = None
    waiter: asyncio.Future[Output] | None = None
    event_id: str = ""
    pause_s: float = 0.0  # what the server has asked for
    is_cut: bool = False
    has_replayed: bool = False
    is_acknowledged: bool = False

    def position(self) -> dict[str, str]:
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
        self._requests: dict[Any, asyncio.Task[None]] = {}
        self._waiters: dict[Any, asyncio.Future[Output]] = {}
        self._headers: dict[str, str] = {}  # of the session; each new one has a new dict
        self._post_path = ""  # which the older transport names in its first event
        self._sse: asyncio.Task[RpcError] | None = None  # reads that transport's stream
        self._listener: asyncio.Task[None] | None = None
        self._setup = Setup(_MAX_SETUP)
        self._restores = 0
        self._start_timeout = entry.start_timeout or START_TIMEOUT_S
        self._is_lost = False
        self._has_listened = False
        self._in_order = asyncio.Lock()
        self._questions: dict[Any, tuple[Any, dict[Any, asyncio.Task[None]]]] = {}
        """The server's requests by the client's id for them, with their own and the requests that may wait."""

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
            self._setup.note(message, response.message)
            self._outputs.put(response)

    async def _reply(self, response: Json, data: bytes) -> None:
        """Respond to a question. If that fails, end the requests that would wait for it for ever."""
        if (key := rpc.find_id(response.get("id"), self._questions)) is None:  # a lost session has asked
            return
        own_id, requests = self._questions.pop(key)
        try:
            await self._exchange(response, data if own_id == response["id"] else as_json(response | {"id": own_id}))
        except RpcError as error:
            failure = Interrupted(f"the reply to the server's question cannot be delivered: {error}")
            for request_id in [each for each, task in requests.items() if self._requests.get(each) is task]:
                self._outputs.fail(request_id, failure)
                self.write(notice := cancellation(request_id), as_json(notice))

    async def _send(self, message: Json, data: bytes, may_repeat: bool = True) -> Output | None:
        """Send a message. Repeat it only if the server has refused it for its session or its transport."""
        session = None
        try:
            async with self._in_order:
                await self._restore()
                session = self._headers
                if message["method"] in ("initialize", INITIALIZED["method"]):
                    return await self._exchange(message, data)
            return await self._exchange(message, data)
        except RpcError as error:
            self._is_lost |= message["method"] == INITIALIZED["method"]  # the server would refuse all that follows
            if session is None or not (isinstance(error, Rejected) and may_repeat and _is_request(message)):
                raise
            # A server of the older protocol refuses the newer one with 400 or 404 too, whatever its transport.
            of_sse = (400, 404, 405) if message["method"] == "initialize" else (405,)
            if not self._type and not error.is_mcp and error.status in of_sse:
                await self._open_sse(_GUESS_S)
            elif not await self._has_expired(session, error) or (error.status == 200 and not is_harmless(message)):
                raise
        return await self._send(message, data, may_repeat=False)

    async def _exchange(self, message: Json, data: bytes) -> Output | None:
        if not _is_request(message):
            async with self._endpoint.request("POST", self._headers, data, self._post_path, insists=True):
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
        headers = routing_headers(request, self._schemas) or self._headers
        reading = _Reading(request, waiter)
        is_first = request["method"] == "initialize"

        async def post(insists: bool) -> None:
            sent = {} if is_first else headers
            async with self._endpoint.request("POST", sent, data, self._post_path, insists) as response:
                if self._type != "sse":
                    self._type = "http"
                    if is_first and _SESSION in response.headers:
                        self._headers[_SESSION] = response.headers[_SESSION]
                    await self._read(response, reading)

        await post(insists=False)
        repeats = 0
        while True:
            if waiter.done() or self._type == "sse":
                return
            may_repeat = reading.is_acknowledged or (is_harmless(request) and repeats < _MAX_REPEATS)
            if not (reading.event_id or (reading.is_cut and may_repeat)):
                how = "connection was cut before" if reading.is_cut else "response has ended without"
                raise Interrupted(f"the server's {how} a result")
            await asyncio.sleep(reading.pause_s or _PAUSE_S)
            try:
                if reading.event_id:  # a server may also close the stream itself, and have the client poll
                    await self._resume(headers, reading, waiter)
                else:
                    repeats += 1
                    await post(insists=True)
            except RpcError as error:  # the request has run, so `_send` must not repeat it
                raise Interrupted(error.message) from None

    async def _resume(self, headers: dict[str, str], reading: _Reading, waiter: asyncio.Future[Output]) -> None:
        """Read on from the last event, and forget its id if the server does not go on from there.

        An open stream that is silent may be that of a slow tool, or of a server that has ignored the id. Nothing
        tells them apart before the first event, so only a generous limit ends that wait.
        """
        known = reading.event_id
        silence = _POLLED_SILENCE_S if reading.pause_s and not reading.is_cut else _SILENCE_S

        async def poll() -> None:
            empty = 0
            while empty < _MAX_EMPTY_POLLS:
                began = clock.monotonic()
                async with self._endpoint.request("GET", headers | reading.position(), insists=True) as response:
                    await self._read(response, reading)
                if waiter.done() or reading.event_id != known or not _is_stream(response):
                    return
                empty = 0 if reading.pause_s or clock.monotonic() - began > _STABLE_S else empty + 1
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
            reading.is_cut = True
        else:
            reading.has_replayed = True

    # -- lost sessions

    async def _has_expired(self, session: dict[str, str], error: Rejected) -> bool:
        """Return whether a refusal means that the session is lost. Some servers refuse an unknown method alike."""
        if not (error.may_be_expiry and (_SESSION in session or self._type == "sse")):
            return False
        async with self._in_order:
            if session is self._headers and not self._is_lost:
                known = f"{self._setup.lists[0]}/list" if self._setup.lists else "ping"
                try:
                    await self._exchange_own({"jsonrpc": "2.0", "id": 0, "method": known})
                except Rejected as again:
                    self._is_lost |= again.may_be_expiry
            return self._is_lost or session is not self._headers

    async def _restore(self) -> None:
        """Open a session in place of a lost one. The caller holds `_in_order`."""
        if self._is_lost:
            await self._listening.stop(_FAREWELL_S)
            self._report([cancellation(key) for key in self._questions])
            self._headers, self._questions, self._restores = {}, {}, self._restores + 1
            if self._setup:
                self._begin_listening()  # which tries again if this fails
        if self._type == "sse" and not self._post_path:
            await self._open_sse(self._start_timeout)
        if self._is_lost:
            for message in self._setup.messages():
                try:
                    if response := await self._exchange_own(message):
                        self._setup.check(message, response.message)
                except Rejected as error:
                    if message["method"] == "initialize" or error.status in PASSING:
                        raise
            self._is_lost = False
            self._report(self._setup.missed())

    async def _exchange_own(self, message: Json) -> Output | None:
        """Exchange a message that no client waits for, so that no client's timeout would end it."""
        message = message | {"id": "peercore-setup"} if "id" in message else message
        try:
            return await wait_for(self._exchange(message, as_json(message)), self._start_timeout)
        except asyncio.TimeoutError:
            raise Interrupted(f"no response to {message['method']} within {self._start_timeout:g} s") from None

    def _report(self, notifications: list[Json]) -> None:
        for notification in notifications:
            self._outputs.put(Output(notification))

    # -- receiving

    async def _read(self, response: httpx2.Response, reading: _Reading) -> None:
        """Take the messages in a body, until its end or a cut."""
        reading.is_cut = False
        try:
            if not _is_stream(response):
                return await self._take(await read_body(response), reading)
            async for event in events_of(response):
                reading.event_id = event.id or reading.event_id
                reading.pause_s = min(event.retry / 1000, _MAX_RETRY_DELAY_S) if event.retry else reading.pause_s
                if event.event == "endpoint" and self._type != "http":
                    self._post_path = event.data
                elif event.event == "message":
                    await self._take(event.data.encode(), reading)
                if reading.waiter and reading.waiter.done():
                    return
        except CUTS:
            reading.is_cut = True

    async def _take(self, data: bytes, reading: _Reading) -> None:
        news = [message := rpc.salvage(data)]
        match message:
            case {"error": {"message": str(text)}} if (
                reading.request and _SESSION in self._headers and _NO_SESSION.match(text[:200])
            ):
                raise Rejected(200, data)
            case _ if is_response(message):
                if (request_id := rpc.find_id(message.get("id"), self._waiters)) is not None:
                    self._respond(message | {"id": request_id})
                return
            case {"id": own_id} if rpc.is_id(own_id):
                if len(self._questions) == _MAX_QUESTIONS:
                    del self._questions[next(iter(self._questions))]
                asker = reading.request and reading.request["id"]
                requests = {key: task for key, task in self._requests.items() if asker in (None, key)}
                message["id"] = self._id_for_client(own_id)
                self._questions[message["id"]] = own_id, requests
            case {"method": method, "params": {"requestId": own_id} as params} if method == CANCELLED:
                params["requestId"] = self._id_for_client(own_id)
            case {"method": method} if method == ACKNOWLEDGED and reading.request:
                news = missed_by(reading.request) if reading.is_acknowledged else news
                reading.is_acknowledged = True
        self._report(news)
        await self._outputs.drain()

    def _id_for_client(self, own_id: Any) -> Any:
        """A new session counts its ids from the start, and must not get the late reply to an old question."""
        return f"peercore-{self._restores}-{own_id}" if self._restores else own_id

    def _respond(self, response: Json) -> None:
        if not (waiter := self._waiters[response["id"]]).done():
            waiter.set_result(Output(response))

    def _begin_listening(self) -> None:
        if self._listener is None or self._listener.done():
            self._listener = self._listening.spawn(self._listen())

    async def _listen(self) -> None:
        """Read the messages that belong to no request, and restore the session for them, unless the server has none."""
        session = self._headers
        reading = _Reading()
        is_told = False
        async for attempt in Attempts(_PAUSE_S, _MAX_RETRY_DELAY_S, stable_s=_STABLE_S):
            try:
                async with self._in_order:
                    await self._restore()
                if session is not self._headers:
                    session, reading, is_told = self._headers, _Reading(), False
                if self._sse and self._type == "sse":
                    attempt.succeeded()
                    await asyncio.wait([self._sse])
                    continue
                async with self._endpoint.request("GET", session | reading.position(), insists=True) as response:
                    attempt.succeeded()
                    self._has_listened = True
                    is_told = False
                    if reading.is_cut and not reading.event_id:
                        self._report(self._setup.missed())
                    await self._read(response, reading)
            except RpcError as error:
                reading.is_cut = True
                if isinstance(error, Rejected) and error.status < 500 and error.status not in PASSING:
                    with suppress(RpcError):
                        if not (self._is_lost or await self._has_expired(session, error) or self._has_listened):
                            return
                    if self._is_lost and session is self._headers:  # the next round restores it
                        continue
                    reading.event_id = ""  # which the server may no longer know
                if not is_told:  # the client reads again, and so gets the news or the error
                    self._report(self._setup.missed())
                is_told = True

    async def _open_sse(self, timeout: float) -> None:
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
        """Read the one stream of the older transport, with which its session ends. Return why it has."""
        ended = Interrupted("the server has closed its stream of events")
        try:
            async with self._endpoint.request("GET", {}) as response:
                await self._read(response, _Reading())
        except RpcError as error:
            return error
        finally:
            self._is_lost = True
            self._post_path = ""
            for request_id in self._waiters:
                self._respond(rpc.error_response(request_id, ended))
        return ended


def _is_stream(response: httpx2.Response) -> bool:
    return "text/event-stream" in response.headers.get("content-type", "")


def _is_request(message: Json) -> bool:
    return "method" in message and "id" in message
