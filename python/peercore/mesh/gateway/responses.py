"""Reads request bodies and streams responses for all of the gateway's endpoints, within fixed memory limits.

One producer, such as a shared channel, may feed many HTTP clients, so it must never wait for a slow one. Each `Reply`
therefore buffers its messages. `Replies` limits the total, and drops the client that is furthest behind.
"""

from __future__ import annotations

import asyncio
import re
from codecs import BOM_UTF8
from collections import deque
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from peercore.agents import rpc
from peercore.agents.rpc import RpcError

MAX_REPLIES = 512
MAX_UNREAD_BYTES = 128 << 20
KEEP_ALIVE_S = 15.0
"""The interval of keep-alive comments in an event stream. Proxies close a connection that is silent for a minute."""

_OVERHEAD = 64  # what a queued message costs beyond its bytes
_JSON = "application/json"
_EVENTS = "text/event-stream"
_STREAM_HEADERS = {
    "content-type": f"{_EVENTS}; charset=utf-8",  # without it, `requests` reads Latin-1
    "cache-control": "no-cache, no-transform",
    "x-accel-buffering": "no",  # tells nginx not to buffer the stream
}
# Matches a path without special characters, and without "." or ".." segments.
_PLAIN_PATH = re.compile(r"(?:/(?!\.\.?(?:/|$))[\w.~-]+)+/?", re.ASCII)
_ONE_LINE = bytes.maketrans(b"\r\n", b"  ")  # in JSON they can only be white space


async def read_body(request: Request) -> bytes:
    """Return a body of at most 16 MiB. Raises HTTPException."""
    declared = request.headers.get("content-length", "")
    body = bytearray()
    _check_size(int(declared[:20]) if declared.isdecimal() else 0)
    async for chunk in request.stream():
        body += chunk
        _check_size(len(body))
    return bytes(body).removeprefix(BOM_UTF8)  # PowerShell begins files with a byte order mark


def _check_size(size: int) -> None:
    if size > rpc.MAX_MESSAGE_BYTES:
        raise HTTPException(413, rpc.too_large(size))


def accepts_events(request: Request) -> bool:
    """Return whether the client reads server-sent events."""
    accepted = ",".join(request.headers.getlist("accept")).lower()
    return any(each in accepted for each in (_EVENTS, "text/*", "*/*")) or not accepted


def public_url(request: Request, path: str) -> str:
    """Return the URL of one of the gateway's paths as the client reaches it, also below a proxy's prefix."""
    root = request.scope.get("root_path", "")
    prefix = ",".join(request.headers.getlist("x-forwarded-prefix"))
    if _PLAIN_PATH.fullmatch(prefix):
        # The header replaces the ASGI server's root path. Only the path at which the gateway is mounted is kept.
        root = prefix.rstrip("/") + root.removeprefix(request.scope.get("app_root_path", root))
    return f"{request.url.scheme}://{request.headers['host']}{quote(root + path)}"


def error_json(request_id: Any, error: RpcError) -> bytes:
    """Return the JSON-RPC response for an error."""
    try:
        return rpc.encode(rpc.error_response(request_id, error))
    except ValueError as problem:
        return rpc.encode(rpc.error_response(None, rpc.unsendable(problem)))


def error_response(status: int, error: RpcError, request_id: Any = None) -> Response:
    """Return an HTTP error with a JSON-RPC body, whose message the SDKs' clients show."""
    return Response(error_json(request_id, error), status, media_type=_JSON)


def status_of(error: RpcError) -> int:
    """Return the HTTP status for the reason why an agent was not reached."""
    return {rpc.METHOD_NOT_FOUND: 404, rpc.INVALID_REQUEST: 403}.get(error.code, 503)


def _as_event(message: bytes) -> bytes:
    """Format JSON as a one-line server-sent event. Unicode line breaks are escaped, since httpx splits at them."""
    if not message.isascii():
        for line_break in "\x85\u2028\u2029":
            message = message.replace(line_break.encode(), b"\\u%04x" % ord(line_break))
    return b"data: %b\n\n" % message.translate(_ONE_LINE)


class Replies:
    """The open replies of a gateway. If too much is unread, the one that is furthest behind is dropped.

    `outage` returns why the gateway serves nobody now. That can begin while a request's body is being read.
    """

    def __init__(self, outage: Callable[[], str | None] = lambda: None) -> None:
        self._outage = outage
        self.open: set[Reply] = set()
        self.unread = 0  # the bytes buffered in all open replies

    def new(self, *, can_stream: bool = True) -> Reply:
        """Return a reply, which must be either sent or closed. Raises HTTPException."""
        if reason := self._outage():
            raise HTTPException(503, reason)
        if len(self.open) >= MAX_REPLIES:
            raise HTTPException(503, f"the gateway has {MAX_REPLIES} calls and streams open: wait for one to end")
        reply = Reply(self, can_stream)
        self.open.add(reply)
        return reply

    def add_unread(self, size: int) -> None:
        """Count queued bytes, or sent ones if `size` is negative. Above the limit, close the fullest replies."""
        self.unread += size
        while size > 0 and self.unread > MAX_UNREAD_BYTES:
            max(self.open, key=lambda reply: reply.unread).close()


class Reply(Response):
    """A response that is filled while it is being sent. Filling it never waits.

    It is plain JSON if its first message is its last and comes soon, which costs both ends much less than a stream.
    Otherwise it is a stream of server-sent events. `on_close` is called once, when it is sent or its client has gone.
    `error_for` returns the last message of a response that is cut short for a reason.
    """

    def __init__(self, owner: Replies, can_stream: bool) -> None:
        self.status_code = 200
        self.raw_headers = []
        self.can_stream = can_stream
        self.is_finished = False
        self.unread = 0
        self.on_close: Callable[[], object] = lambda: None
        self.error_for: Callable[[str], bytes | None] = lambda reason: None
        self._owner = owner
        self._is_stream = False
        self._messages: deque[bytes] = deque()
        self._changed = asyncio.Event()

    def begin_stream(self) -> None:
        """Send the headers without waiting for a message."""
        self._is_stream = True

    def push(self, message: bytes) -> None:
        """Add a JSON message that is not the last, if the client takes streams."""
        if self.can_stream and not self.is_finished:
            self._is_stream = True
            self._queue(message)

    def finish(self, message: bytes | None = None, status: int = 200) -> None:
        """End the response. `status` counts only if it has not become a stream."""
        if not self.is_finished:
            self.status_code = status
            self.is_finished = True
            self._changed.set()
            if message is not None:
                self._queue(message)

    def close(self) -> None:
        """End the response, and drop what is unread."""
        if self in self._owner.open:
            self._owner.open.remove(self)
            self.finish()
            while self._messages:
                self._take()
            self.on_close()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response."""
        watching = asyncio.create_task(self._close_on_disconnect(receive))
        try:
            while not (self.is_finished or self._is_stream):
                await self._wait()
                if self.can_stream and not self.is_finished:
                    self._is_stream = True  # a slow response needs keep-alive comments
            if self._is_stream or not self._messages:
                await self._send_stream(send)
            else:
                await self._send_json(send)
        except OSError:
            pass  # how some ASGI servers report a disconnect
        finally:
            watching.cancel()
            self.close()

    async def _send_json(self, send: Send) -> None:
        body = self._take()
        headers = [*self.raw_headers, (b"content-type", _JSON.encode()), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": self.status_code, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _send_stream(self, send: Send) -> None:
        self.headers.update(_STREAM_HEADERS)
        await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
        while self._messages or not self.is_finished:
            event = _as_event(self._take()) if self._messages else b":\n\n"  # an SSE comment, as a keep-alive
            await send({"type": "http.response.body", "body": event, "more_body": True})
            if not (self._messages or self.is_finished):
                await self._wait()
        await send({"type": "http.response.body"})

    async def _close_on_disconnect(self, receive: Receive) -> None:
        while (await receive())["type"] != "http.disconnect":
            pass
        self.close()

    async def _wait(self) -> None:
        """Wait for a message or the end of the reply, but at most until the next keep-alive is due."""
        self._changed.clear()
        timer = asyncio.get_running_loop().call_later(KEEP_ALIVE_S, self._changed.set)
        try:
            await self._changed.wait()
        finally:
            timer.cancel()

    def _queue(self, message: bytes) -> None:
        self._messages.append(message)
        self._changed.set()
        self._count(len(message) + _OVERHEAD)

    def _take(self) -> bytes:
        self._count(-len(self._messages[0]) - _OVERHEAD)
        return self._messages.popleft()

    def _count(self, size: int) -> None:
        self.unread += size
        self._owner.add_unread(size)
