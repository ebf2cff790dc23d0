"""The responses of the HTTP pool. Their attributes have the same names as in aiohttp.

A `PooledResponse` is still open, and its caller reads the body. A `FullResponse` holds the whole body.
"""

from __future__ import annotations

import asyncio
import codecs
import json
import re
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from types import SimpleNamespace, TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple
lazy from http.cookies import SimpleCookie

from peercore import _core
from peercore.pool.body_reader import BodyReader
from peercore.pool.cookies import read_set_cookie
from peercore.pool.error_import import import_errors
from peercore.pool.headers import Headers
from peercore.pool.stream_end import EndWatch, StreamWatcher
lazy from peercore.pool.errors import StatusError

if TYPE_CHECKING:
    from peercore.pool.call import Call

# A streamed error response may be endless or stall, so only its beginning goes into the exception.
_ERROR_BODY_BYTES = 64 << 10
_ERROR_BODY_TIMEOUT_S = 1.0

# An unwanted body is read only to keep its connection. Beyond these limits, a new connection is cheaper.
_DISCARDED_BODY_BYTES = 256 << 10
_DISCARDED_BODY_TIMEOUT_S = 0.25


_JSON_TYPE = r"(?i)application/json(?!l|-lines|-nd|-seq)"


class HttpVersion(NamedTuple):
    """The protocol version of a response."""

    major: int
    minor: int


class RequestInfo:
    """The request that a response belongs to.

    Attributes
    ----------
    method
        The request's HTTP method.
    history
        The redirect responses that led to this request.
    """

    def __init__(
        self, method: str, url: str, headers: list[tuple[str, str]], history: tuple[PooledResponse, ...] = ()
    ) -> None:
        self.method = method
        self.history = history
        self._url = url
        self._headers = headers

    @property
    def url(self) -> Any:
        """The request's URL. It is a ``yarl.URL`` if yarl is installed, as it is with aiohttp, and else a string."""
        try:
            from yarl import URL
        except ImportError:
            return self._url
        return URL(self._url, encoded=True)

    real_url = url

    @property
    def headers(self) -> Headers:
        """The request's own header fields, without those that the pool adds to every request."""
        return Headers(self._headers)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.method, self._url, self._headers)

    def __repr__(self) -> str:
        return f"<RequestInfo {self.method}>"  # URL and headers may hold secrets


class _ResponseHead:
    """The properties that both response classes derive from the status, the headers and the request."""

    status: int
    headers: Headers
    request_info: RequestInfo

    @property
    def ok(self) -> bool:
        """Whether the status is below 400."""
        return self.status < 400

    @property
    def method(self) -> str:
        """The method of the last request, which a redirect may have changed."""
        return self.request_info.method

    @property
    def url(self) -> Any:
        """The URL of the last request, after any redirects. It has the same type as `RequestInfo.url`."""
        return self.request_info.url

    real_url = url

    @property
    def history(self) -> tuple[PooledResponse, ...]:
        """The redirects that were followed, oldest first."""
        return self.request_info.history

    @property
    def raw_headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """The header fields as they were sent."""
        return tuple((name.encode(), value.encode(errors="surrogateescape")) for name, value in self.headers.raw)

    @property
    def content_length(self) -> int | None:
        """The Content-Length field, or None."""
        length = self.headers.getone("content-length", "")
        return int(length) if length.isdecimal() else None

    @property
    def charset(self) -> str | None:
        """The charset that the Content-Type field names, or None."""
        return _named_charset(self.headers.get("content-type", ""))

    @property
    def cookies(self) -> SimpleCookie:
        """The cookies that this response sets. To send them back, pass them to a later call as ``cookies=``."""
        return read_set_cookie(self.headers.getall("set-cookie"))

    @property
    def links(self) -> Any:
        """The ``Link`` headers by their ``rel``, as aiohttp parses them. This property needs aiohttp."""
        return self._read_by_aiohttp("links")

    @property
    def content_disposition(self) -> Any:
        """The ``Content-Disposition`` header as aiohttp parses it, or None. This property needs aiohttp."""
        return self._read_by_aiohttp("content_disposition")

    def _read_by_aiohttp(self, name: str) -> Any:
        """Evaluate a property of aiohttp's response class on a stand-in object, to reuse its header parser."""
        from aiohttp import ClientResponse

        head = SimpleNamespace(headers=self.headers, _headers=self.headers, url=self.url, _cache={})
        return vars(ClientResponse)[name].__get__(head, SimpleNamespace)


@dataclass(frozen=True)
class FullResponse(_ResponseHead):
    """A response with its whole body, as `PooledConnectionManager.request_full` returns it.

    ``content`` is the body as bytes, after any ``Content-Encoding`` is undone. ``content_type`` is the ``Content-Type``
    header as it was sent.
    """

    status: int
    reason: str
    headers: Headers
    content: bytes
    content_type: str
    request_info: RequestInfo = field(default=RequestInfo("", "", []), compare=False, repr=False)

    @property
    def body(self) -> Any:
        """The value that `PooledConnectionManager.request` would return for this response.

        It is the parsed body if the content type is JSON, or None if such a body is empty. Any other body is text.
        """
        return body_value(self.content, self.content_type)

    def json(self) -> Any:
        """Parse the content as JSON, whatever its content type is. Invalid JSON raises `json.JSONDecodeError`."""
        return _read_json(self.content, self.content_type)


def full_response(exchange: Any, content: bytes, request_info: RequestInfo) -> FullResponse:
    """Return the response of a finished exchange, whose body is `content`."""
    headers = Headers(exchange.headers)
    return FullResponse(exchange.status, exchange.reason, headers, content, exchange.content_type, request_info)


class _Done:
    """The result of `release`. As in aiohttp, callers may await it or ignore it."""

    def __await__(self) -> Generator[None]:
        yield from ()


class PooledResponse(_ResponseHead):
    """A response whose headers have arrived, and whose body you still have to read.

    ``request(..., read_response=False)`` returns it. The response occupies its connection until you read it to the end,
    call `release`, or leave its ``async with`` block. A response that is garbage collected is released too. Its
    attributes and methods are those of aiohttp's ``ClientResponse``.
    """

    def __init__(self, exchange: Any, request_info: RequestInfo, uploading: asyncio.Task[None] | None = None) -> None:
        self._exchange = exchange  # _core.HttpExchange, or AiohttpExchange
        self._source = _Source(exchange, uploading)
        self.request_info = request_info
        self.status: int = exchange.status
        self.reason: str = exchange.reason
        self._body: bytes | None = None
        self._streamed = True

    @classmethod
    def _for_call(cls, call: Call, exchange: Any, request_info: RequestInfo) -> PooledResponse:
        """Return the final response of a call. It keeps no reference to the call, whose body may be large."""
        response = cls(exchange, request_info, call.uploading)
        response._streamed = not call.read_response
        response._source.total_timeout = call.cut_after
        return response

    @cached_property
    def headers(self) -> Headers:  # type: ignore[override]
        """The response's header fields."""
        return Headers(self._exchange.headers)

    @cached_property
    def version(self) -> HttpVersion:
        """The response's version of HTTP."""
        return HttpVersion(1, self._exchange.minor_version)

    @property
    def content_type(self) -> str:
        """The media type in lower case, without parameters. The default is ``application/octet-stream``."""
        return str(self.headers.get("content-type", "application/octet-stream")).partition(";")[0].strip().lower()

    @property
    def closed(self) -> bool:
        """Whether the response no longer occupies a connection, because its body has ended or it was released."""
        return bool(self._exchange.complete)

    @cached_property
    def content(self) -> BodyReader:
        """The body as a stream, with the methods of aiohttp's `StreamReader`."""
        return BodyReader(self._source.next_part)

    async def iter_chunks(self) -> AsyncIterator[bytes]:
        """Yield the decoded body in parts as they arrive. If you read slowly, backpressure slows the peer down.

        If the request's body is still being sent and its source raises an exception, the iteration raises it too.

        Cancelling, closing or abandoning the iteration releases the response. To read a body in several steps, keep one
        iterator or use `content`.

        Raises
        ------
        aiohttp.ClientConnectionError
            The response was released before its end.
        asyncio.TimeoutError
            The peer was silent for its ``read_timeout``, or the request's total time ran out.
        RuntimeError
            Another task is already waiting for a part.
        """
        exchange = self._exchange
        content = self.content
        try:
            # `readany` alone would do, but its two coroutines would make each of a model's tokens a fifth dearer.
            while not exchange.complete:
                if part := content._take_buffered() or exchange.take():
                    yield part
                else:
                    await exchange.progress()
            while part := await content.readany():
                yield part
        except asyncio.CancelledError, GeneratorExit:  # the latter if the reader is cancelled between two parts
            self.release()
            raise

    async def read(self) -> bytes:
        """Return the whole decoded body. A repeated call returns the same bytes."""
        if self._body is None:
            if not self.closed and not self.content._unread:  # to join it to buffered bytes, it would be copied
                await self._gather()
            self._body = await self.content.read()
        return self._body

    async def _gather(self) -> None:
        """Buffer a large body as one part, because joining its parts would cost more than receiving them."""
        exchange = self._exchange
        exchange.gather()
        try:
            while exchange.is_gathering:
                await exchange.progress()
        finally:  # after a cancellation, this keeps what has arrived, and restores the backpressure
            self.content._append(exchange.take())

    def get_encoding(self) -> str:
        """Return the name of the codec that `text` uses by default."""
        return codecs.lookup(charset_of(self.headers.get("content-type", ""))).name

    async def text(self, encoding: str | None = None, errors: str = "strict") -> str:
        """Return the body as text. The default `encoding` is the content type's charset, or else UTF-8."""
        return (await self.read()).decode(encoding or self.get_encoding(), errors)

    async def json(
        self, *, encoding: str | None = None, loads: Callable[[str], Any] = json.loads, content_type: str | None = None
    ) -> Any:
        """Parse the body as JSON. An empty body gives None.

        Parameters
        ----------
        content_type
            The content type that the response must have. By default, any type is accepted.

        Raises
        ------
        json.JSONDecodeError
            The body is not JSON, or the response does not have the required `content_type`. The error is also an
            ``aiohttp.ContentTypeError``, unless the response has an accepted JSON content type.
        """
        text = (await self.text(encoding)).strip()
        is_json = self.content_type.endswith(("/json", "+json"))
        if not content_type or content_type in self.content_type or (is_json and content_type == "application/json"):
            try:
                return _loads(text, loads) if text else None
            except json.JSONDecodeError:
                if is_json:
                    raise
        raise (await import_errors()).NotJson(self.status, self.content_type, self.headers, self.request_info)

    def release(self) -> _Done:
        """Give the connection back to the pool, or close it if the body is incomplete. A repeated call is harmless."""
        self._source.release()
        return _Done()

    def close(self) -> None:
        """Release the response, as `release` does."""
        self.release()

    async def wait_for_close(self) -> None:
        """Release the response, as `release` does."""
        self.release()

    def raise_for_status(self) -> None:
        """If the status is 400 or more, release the response and raise `StatusError`.

        With aiohttp installed, that error is an ``aiohttp.ClientResponseError``. This method cannot wait, so the
        error's ``body`` has only what has arrived. Pass ``raise_for_status=True`` to the request to wait for the body.
        """
        if self.status >= 400:
            raise self._release_with_error()  # in a local variable, the error would be in a cycle with its traceback

    def _release_with_error(self) -> StatusError:
        error = StatusError(self.status, self.reason, self.headers, self.request_info)
        error.body = self._error_body()
        self.release()
        return error

    def _watch(self, watcher: StreamWatcher) -> None:
        """Tell `watcher` how the response ends. It may do so at once."""
        self._source.watch = EndWatch(self._exchange, watcher)

    async def _buffer_error_body(self) -> None:
        """Wait briefly for the beginning of the body, without consuming it."""
        if self.closed:
            return
        try:
            with suppress(Exception):  # a stalled or broken body must not hide the status
                await asyncio.wait_for(self.content._fill(_ERROR_BODY_BYTES), _ERROR_BODY_TIMEOUT_S)
        except BaseException:
            self.release()
            raise

    def _error_body(self) -> bytes:
        """Return the body for a status error, as far as it has arrived. The caller can still read it."""
        if self._body is not None:
            return self._body
        limit = _ERROR_BODY_BYTES if self._streamed else None
        return self.content._peek(self._exchange.take(), limit)

    async def __aenter__(self) -> PooledResponse:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.release()

    def __repr__(self) -> str:
        return f"<PooledResponse {self.status} {self.reason} {'closed' if self.closed else 'open'}>"


class _Source:
    """Reads the parts of a body from the exchange, which is the client's object for one request.

    A response and its `content` share this object, so the connection is released only when both are garbage collected.
    """

    def __init__(self, exchange: Any, uploading: asyncio.Task[None] | None) -> None:
        self.cut = False  # released before its end
        self.total_timeout: float | None = None  # the peer's setting, if it limits this body
        self.watch: EndWatch | None = None
        self._exchange = exchange
        self._uploading = uploading  # sends the rest of the request's body
        self._loop = asyncio.get_running_loop()

    async def next_part(self) -> bytes:
        """Return what has arrived, waiting if nothing has; b"" at the end."""
        exchange = self._exchange
        while not self.cut:
            part: bytes = exchange.take()
            if part:
                return part
            if exchange.complete:
                if self.watch is not None:
                    self.watch.check()
                if exchange.failed:
                    raise await self._failure()
                if self._uploading is not None:
                    await asyncio.wait((self._uploading,))
                    self._uploading.result()
                return b""
            await exchange.progress()
        raise (await import_errors()).ClientConnectionError("the response was released before it was fully read")

    def release(self) -> None:
        """End the exchange."""
        self.cut = self.cut or not self._exchange.complete
        (self._exchange if self.watch is None else self.watch).cancel()

    async def _failure(self) -> Exception:
        error: Exception = (await import_errors()).failure_of(self._exchange).with_traceback(None)  # no cycle
        ran_out_of_time = type(error) is TimeoutError  # its subclasses report other timeouts
        if ran_out_of_time and self.total_timeout is not None:
            error = TimeoutError(
                f"the response was still streaming after total_timeout ({self.total_timeout:g} s); "
                "pass read_timeout= to register_peer() to limit only the peer's silence"
            )
        if self.watch is not None:
            self.watch.watcher.annotate(error)
        return error

    def __del__(self) -> None:
        """Schedule the release on the connection's loop, because a finalizer can run on any thread at any time."""
        if self.watch is not None:
            self.watch.cancel_soon(self._loop)
        elif not self._exchange.complete:
            with suppress(RuntimeError):  # the loop was closed, and the connection with it
                self._loop.call_soon_threadsafe(self._exchange.cancel)


async def discard_body(exchange: Any) -> None:
    """End an exchange whose body is not needed. Its connection is kept if the body is short and arrives promptly."""
    await _drain(exchange, _DISCARDED_BODY_TIMEOUT_S)


async def read_error_body(exchange: Any) -> bytes:
    """End an exchange that does not decompress, and return the beginning of its body, decompressed.

    The body is bounded like that of a stream's error, and is empty if it cannot be decompressed. A stream's own
    decoder is not used, because it lets a hostile peer turn each response into 65 MiB.
    """
    body = await _drain(exchange, _ERROR_BODY_TIMEOUT_S)
    encoding = Headers(exchange.headers).get("content-encoding", "")
    return _core.decode_body_prefix(encoding.encode(errors="replace"), body, _ERROR_BODY_BYTES)


async def _drain(exchange: Any, timeout_s: float) -> bytes:
    """End an exchange, and return as much of its body as arrives in time, until that exceeds the limit."""
    body = bytearray(exchange.take())

    async def read_to_end() -> None:
        while not exchange.complete and len(body) <= _DISCARDED_BODY_BYTES:
            await exchange.progress()
            body.extend(exchange.take())

    try:
        if not exchange.complete:
            with suppress(Exception):  # a stalled or broken body must not hide the status
                await asyncio.wait_for(read_to_end(), timeout_s)
        return bytes(body + exchange.take())
    finally:
        exchange.cancel()


def _read_json(content: bytes, content_type: str) -> Any:
    is_utf8 = ";" not in content_type or charset_of(content_type).lower() == "utf-8"
    return _loads(bytes(content) if is_utf8 else content.decode(charset_of(content_type)))


def _loads(text: str | bytes, loads: Callable[[Any], Any] = json.loads) -> Any:
    try:
        return _core.read_json(text) if loads is json.loads else loads(text)
    except RecursionError:
        document = text if isinstance(text, str) else text.decode()
        raise json.JSONDecodeError("JSON is nested too deeply", document, 0) from None


def _named_charset(content_type: str) -> str | None:
    for parameter in content_type.split(";")[1:]:
        name, _, value = parameter.partition("=")
        if name.strip().lower() == "charset":
            return value.strip().strip('"')
    return None


def charset_of(content_type: str) -> str:
    """Return the charset that a Content-Type header names. A missing or unknown charset gives ``"utf-8"``."""
    charset = _named_charset(content_type) or "utf-8"
    try:
        "".encode(charset)
    except LookupError, ValueError:
        return "utf-8"
    return charset


def body_value(content: bytes, content_type: str) -> Any:
    """Convert a body to the value that v1.2's ``request`` returns.

    If the content type contains ``application/json``, the result is the parsed body, or None for an empty body. Any
    other body is returned as text, and so is JSON Lines, which has several values.

    Raises
    ------
    json.JSONDecodeError, UnicodeDecodeError
        The body does not match its content type.
    """
    if re.search(_JSON_TYPE, content_type):
        content = content.strip()
        return _read_json(content, content_type) if content else None
    return content.decode(charset_of(content_type))
