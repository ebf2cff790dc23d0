"""Maps one session with an MCP server onto many HTTP requests.

In the mesh, a session is a single two-way stream. Over HTTP, each request has its own response. A `Channel` reads the
stream, and routes each message to the right `Reply`. HTTP clients can vanish without notice, so a channel closes
itself when it has been idle for too long.

`McpEndpoint` creates a `SessionChannel` for each client with a handshake. Stateless clients use `SharedChannel`
(mcp_stateless.py).
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from peercore.agents import rpc
from peercore.agents.mcp_setup import CANCELLED
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.task_group import TaskGroup
from peercore.mesh.gateway.responses import Reply, error_json, status_of

IDLE_S = 1800.0  # how long a session stays open after its last request
ABANDONED_S = 60.0
"""How long a session stays open after its GET stream has closed. Many clients exit without a DELETE."""
_MAX_BUFFERED = 100
_MAX_BUFFERED_BYTES = 64 << 10  # for each message

Json = dict[str, Any]
OpenSession = Callable[["Channel"], Awaitable[Stream]]


class Call(NamedTuple):
    """A request that has no response yet."""

    id: Any
    method: str
    meta: Json
    reply: Reply


def object_at(value: Any, *keys: str) -> Json:
    """Return the object at a path within untrusted JSON, or an empty one."""
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else {}


class Channel:
    """The base class of both channels. It owns the stream to the server, the running calls and the idle timer.

    `counts` gets its calls as "made", and those with an error as "made_failed".
    """

    def __init__(
        self, open_session: OpenSession, tasks: TaskGroup, on_close: Callable[[], object], counts: Counter[str]
    ) -> None:
        self._tasks = tasks
        self._on_close = on_close
        self._counts = counts
        self.agents: dict[str, set[str]] = {}  # the agents that this channel has sessions with, by peer id
        self._calls: dict[Any, Call] = {}
        self._replies: set[Reply] = set()
        self._stream: Stream | None = None
        self._open_finished = asyncio.Event()  # set once the stream is open, or the channel has closed
        self._is_closed = False
        self._has_succeeded = False  # a channel that never got a result is not kept while idle
        self._expiry: asyncio.TimerHandle | None = None
        self._reading = tasks.spawn(self._run(open_session))

    @property
    def expires_at(self) -> float:
        """The event loop's time at which the idle channel closes, or infinity while a client is connected."""
        return self._expiry.when() if self._expiry else math.inf

    def close(self, reason: str = "the session was closed") -> None:
        """End the session, and fail its calls."""
        self._end(Interrupted(reason), 200)

    async def send(self, data: bytes) -> None:
        """Pass a message to the server, once there is room."""
        await self._open_finished.wait()
        if self._stream:
            with suppress(StreamClosed):  # `_run` fails the calls
                await self._stream.send(data)

    def _begin(self, key: Any, request: Json, data: bytes, reply: Reply, on_close: Callable[[], object]) -> None:
        """Register a call under `key`, the id that the server sees, and send it in the background."""
        self._calls[key] = Call(request["id"], request["method"], object_at(request, "params", "_meta"), reply)
        self._counts["made"] += 1
        sending = self._tasks.spawn(self.send(data))

        def end() -> None:
            # An unsent request is dropped, or abandoned requests would pile up behind a hung server.
            if sending.cancel():
                self._calls.pop(key, None)
            on_close()

        self._attach(reply, end)

    def _attach(self, reply: Reply, on_close: Callable[[], object]) -> None:
        """Track an open HTTP response, which keeps the channel from expiring."""
        self._replies.add(reply)
        reply.on_close = on_close
        self._cancel_expiry()

    def _detach(self, reply: Reply, idle_s: float) -> None:
        """Forget a closed HTTP response. If it was the last, close the channel after `idle_s` seconds."""
        self._replies.discard(reply)
        if self._replies or self._is_closed:
            return
        if self._has_succeeded:
            self._expiry = asyncio.get_running_loop().call_later(idle_s, self.close)
        else:  # as when a client has tried a protocol version that the server does not speak
            self.close()

    def _cancel_expiry(self) -> None:
        if self._expiry:
            self._expiry.cancel()
            self._expiry = None

    async def _run(self, open_session: OpenSession) -> None:
        try:
            self._stream = await open_session(self)
            self._open_finished.set()
            while True:
                await self._dispatch(await self._stream.receive())
        except RpcError as error:
            self._end(error, status_of(error))
        except StreamClosed as error:
            self.close(str(error))
        finally:
            self.close()

    async def _dispatch(self, data: bytes) -> None:
        try:
            message = object_at(rpc.decode(data))
        except ValueError:
            message = rpc.salvage(data)

        if isinstance(message.get("method"), str):
            await self._on_message(message, data)
        elif call := self._calls.pop(rpc.find_id(message.get("id"), self._calls), None):
            self._has_succeeded |= "result" in message
            self._counts["made_failed"] += bool(message.get("error"))
            self._on_response(call, message, data)

    def _end(self, error: RpcError, status: int) -> None:
        """Close the channel once, and fail its running calls with this error and HTTP status."""
        if self._is_closed:
            return
        self._is_closed = True
        self._open_finished.set()
        self._cancel_expiry()
        self._reading.cancel()
        if self._stream:
            self._stream.close()

        self._counts["made_failed"] += len(self._calls)
        while self._calls:
            call = self._calls.popitem()[1]
            call.reply.finish(error_json(call.id, error), status)
        for reply in self._replies:
            reply.finish()
        self._on_close()

    def _on_response(self, call: Call, response: Json, data: bytes) -> None:
        call.reply.finish(data)

    async def _on_message(self, message: Json, data: bytes) -> None:
        """Handle a notification or request from the server."""
        raise NotImplementedError


class SessionChannel(Channel):
    """One client's session, in the versions with a handshake. Messages pass byte for byte."""

    def __init__(
        self, open_session: OpenSession, tasks: TaskGroup, on_close: Callable[[], object], counts: Counter[str]
    ) -> None:
        super().__init__(open_session, tasks, on_close, counts)
        self._listener: Reply | None = None  # the client's GET stream
        self._buffered: deque[bytes] = deque(maxlen=_MAX_BUFFERED)  # messages that came while no stream was open

    def request(self, request: Json, data: bytes, reply: Reply) -> None:
        """Begin a call. In these versions a lost connection does not cancel it."""
        if request["id"] in self._calls:
            error = RpcError(rpc.INVALID_REQUEST, f"a request with the id {request['id']!r:.100} is running already")
            return reply.finish(error_json(request["id"], error), 400)
        self._begin(request["id"], request, data, reply, partial(self._detach, reply, IDLE_S))

    async def notify(self, message: Json, data: bytes) -> None:
        """Forward a notification or response from the client."""
        await asyncio.wait([self._tasks.spawn(self.send(data))])  # as a task, so that it does not overtake a request
        if message.get("method") == CANCELLED:
            key = rpc.find_id(object_at(message, "params").get("requestId"), self._calls)
            if call := self._calls.pop(key, None):
                call.reply.finish()

    def listen(self, reply: Reply) -> None:
        """Make this the stream for messages that belong to no call. It replaces one whose connection may be dead."""
        if self._listener:
            self._listener.finish()
        self._listener = reply
        self._attach(reply, partial(self._detach, reply, ABANDONED_S))
        reply.begin_stream()
        while self._buffered:
            reply.push(self._buffered.popleft())

    async def _on_message(self, message: Json, data: bytes) -> None:
        """Send a server's message on the best open stream. Without one, buffer, reject or drop it."""
        for reply in self._replies_for(message):
            if reply and reply.can_stream and not reply.is_finished:
                return reply.push(data)
        # A request is rejected if it is too large to buffer, or if a running call might wait for it forever.
        if "id" in message and (self._calls or len(data) > _MAX_BUFFERED_BYTES):
            refusal = Refused(rpc.INTERNAL_ERROR, "the client has no event stream open")
            await self.send(error_json(message["id"], refusal))
        elif len(data) <= _MAX_BUFFERED_BYTES:
            self._buffered.append(data)

    def _replies_for(self, message: Json) -> list[Reply | None]:
        """Return where a message may go, the best first. Only progress says which call it belongs to."""
        calls = list(reversed(self._calls.values()))
        if message["method"] == "notifications/progress":
            token = object_at(message, "params").get("progressToken")
            calls = [call for call in calls if call.meta.get("progressToken") == token]
        replies = [call.reply for call in calls]
        is_change_notification = message["method"].endswith(("/list_changed", "/updated"))
        return [self._listener, *replies] if is_change_notification else [*replies, self._listener]
