"""The exceptions with which the pools' requests and WebSockets fail.

If aiohttp is installed, they are subclasses of its exceptions, so code that catches ``aiohttp.ClientError`` keeps
working. Otherwise their base classes are stand-ins with the same names. The pool imports this module only when a
request fails, because aiohttp is slow to import.
"""

from __future__ import annotations

import errno
import json
import os
import socket
import ssl
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from peercore.base.failures.unsent import Unsent
from peercore.base.url import parse_url
from peercore.pool.headers import Headers

if TYPE_CHECKING:
    from peercore.pool import client_errors as base
else:
    try:
        import aiohttp as base
    except ImportError:
        from peercore.pool import client_errors as base

ClientError = base.ClientError
ClientConnectionError = base.ClientConnectionError


class _Text:
    """A mixin that shows only the message. aiohttp's formatting needs objects that we lack, and may show secrets."""

    args: tuple[Any, ...]

    def __str__(self) -> str:
        return str(self.args[0]) if self.args else ""

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"


class _Connecting(_Text):
    """The attributes of aiohttp's ClientConnectorError: `host`, `port`, `ssl`, `os_error`, `errno`, `strerror`."""

    host: str | None = None
    port: int | None = None
    ssl: Any = True
    os_error: OSError | None = None

    def __init__(self, text: str = "", url: str = "", number: int = 0) -> None:
        self.args = (text,)
        self._made_from = (text, url, number)
        with suppress(ValueError):
            parts = parse_url(url)
            self.host = parts.host
            self.port = parts.port or None
        self.os_error = self._cause(text, number)
        self.errno = self.os_error.errno
        self.strerror = self.os_error.strerror

    def _cause(self, text: str, number: int) -> OSError:
        """Return the value for `os_error`. `number` is the errno, or 0 if there is none."""
        return OSError(number, os.strerror(number)) if number else OSError(text)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self._made_from


class PeerConnectError(_Connecting, base.ClientConnectorError):
    """The pool could not connect. The peer's name has no address, or no address accepted the connection."""


class PeerNotFound(PeerConnectError, base.ClientConnectorDNSError):
    """The peer's host name has no address."""

    def _cause(self, text: str, number: int) -> OSError:
        return socket.gaierror(socket.EAI_NONAME, text)


class ProxyConnectError(PeerConnectError, base.ClientProxyConnectionError):
    """The pool could not connect to the peer's proxy. ``host`` and ``port`` are those of the proxy."""


class PeerTlsError(_Connecting, base.ClientConnectorSSLError):
    """The peer and this side could not agree on TLS."""

    def _cause(self, text: str, number: int) -> OSError:
        return ssl.SSLError(ssl.SSL_ERROR_SSL.value, text)


class PeerCertificateError(_Connecting, base.ClientConnectorCertificateError):
    """The peer's certificate is not trusted. The error's text says why."""

    @property
    def certificate_error(self) -> OSError | None:
        """An `ssl.SSLCertVerificationError` with the same text."""
        return self.os_error

    def _cause(self, text: str, number: int) -> OSError:
        return ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL.value, text)


class PeerConnectTimeout(base.ConnectionTimeoutError):
    """No connection to the peer was made within `connect_timeout`."""


class PoolSaturated(base.ConnectionTimeoutError):
    """All of the pool's connections to the peer stayed busy for `connect_timeout`. The peer has not failed."""

    _unsent = Unsent.SATURATED


class PeerReadTimeout(base.SocketTimeoutError):
    """The peer was silent for longer than its ``read_timeout``, or than the call's ``ClientTimeout.sock_read``."""


class PeerDisconnected(base.ServerDisconnectedError):
    """The connection ended before the response was complete."""


class PeerReset(PeerDisconnected, base.ClientOSError):
    """The operating system ended the connection before the response began. ``errno`` says why."""


class BodyTruncated(PeerDisconnected, base.ClientPayloadError):
    """The connection ended in the middle of the body."""


class BadAnswer(base.ClientPayloadError):
    """The response is not valid HTTP/1.1, or its content cannot be decoded."""


class AnswerTooLarge(BadAnswer):
    """The response exceeds a size limit, either as it was sent or after decoding."""


class WebSocketError(base.ClientError):
    """The other side broke RFC 6455, refused the handshake, or sent too large a message."""


class WebSocketClosed(WebSocketError):
    """The WebSocket is closed.

    Attributes
    ----------
    code
        The close code. It is 1006 if the connection broke without a close frame.
    reason
        The text of the close frame, which may be empty.
    """

    def __init__(self, code: int, reason: str = "") -> None:
        super().__init__(f"the WebSocket is closed: {code} {reason}".rstrip())
        self.code = code
        self.reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, self.reason)


class _ResponseError(_Text):
    """The attributes of aiohttp's ClientResponseError: `status`, `message`, `headers`, `request_info`, `history`."""

    def __init__(
        self, status: int, message: str = "", headers: Mapping[str, str] | None = None, request_info: Any = None
    ) -> None:
        self.status = status
        self.message = message
        self.headers = headers or {}
        self.request_info = request_info
        self.history = request_info.history if request_info else ()
        self.args = (self._text(),)

    def _text(self) -> str:
        return self.message

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.status, self.message, self.headers, self.request_info)


class StatusError(_ResponseError, base.ClientResponseError):
    """The peer responded with 400 or more, with a redirect that loses a POST, or with a 3xx to `HttpPeerService`.

    Attributes
    ----------
    body
        The response's body as bytes. For a streamed response, it is at most the first 64 KiB.
    """

    body = b""

    def __reduce__(self) -> tuple[Any, ...]:
        return *super().__reduce__(), {"body": self.body}

    def _text(self) -> str:
        return f"{self.status} {self.message}".rstrip()


class _ErrorWithBody(_ResponseError):
    """Adds the attribute `body`."""

    def __init__(
        self,
        status: int,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        message: str = "",
        request_info: Any = None,
    ) -> None:
        super().__init__(status, message, headers, request_info)
        self.body = body

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.status, self.headers, self.body, self.message, self.request_info)


class TooManyRequests(_ErrorWithBody, StatusError):
    """The peer rejected the request with 429 and ``Retry-After``, and the pool cannot try again.

    The error has the response's ``status`` and ``headers``, and its ``body`` as bytes.
    """


class ServerError(_ErrorWithBody, base.ClientError):
    """The peer responded to the last attempt with a status of 500 or more.

    The error has the attributes of aiohttp's ``ClientResponseError``, such as ``status``. Its attribute ``body`` has
    the response's body as bytes. For a streamed response, that is at most the first 64 KiB.
    """

    def _text(self) -> str:
        return f"Server error: {self.status}"


class ServerStatusError(ServerError, StatusError):
    """The `ServerError` that is raised with ``raise_for_status=True``. It is also a `StatusError`."""


class BadResponseHead(_ResponseError, BadAnswer, base.ClientResponseError):
    """The status line or a header is not valid HTTP/1.1. The error's ``status`` is 400, as in aiohttp."""


class TunnelRefused(_ResponseError, base.ClientHttpProxyError):
    """The proxy refused a tunnel to an HTTPS peer, so nothing was sent. ``status`` and ``headers`` are the proxy's."""

    def __reduce__(self) -> tuple[Any, ...]:
        return *super().__reduce__(), {"args": self.args}


class NotJson(_ResponseError, base.ContentTypeError, json.JSONDecodeError):
    """``json()`` was called on a response of another content type. The attribute ``message`` names that type."""

    # The attributes of JSONDecodeError, whose constructor is not called.
    msg = "Expecting value"
    doc = ""
    pos = 0
    lineno = 1
    colno = 1

    def _text(self) -> str:
        return f"expected JSON, but the response has the content type {self.message!r}"


class TooManyRedirects(_ResponseError, base.TooManyRedirects):
    """The request was redirected `max_redirects` times."""


class BodyIsGone(base.ClientPayloadError):
    """A redirect or a retry needs the request's body again, but the body's source can be read only once."""


class InvalidAddress(_Text, base.InvalidUrlClientError):
    """The peer's base URL is invalid. The attribute ``url`` holds that URL."""

    url = ""

    def __init__(self, text: str, url: str = "") -> None:
        self.args = (text,)
        self.url = url
        self._description = text


class InvalidRedirect(InvalidAddress, BadAnswer, base.InvalidUrlRedirectClientError):
    """A redirect leads to an invalid URL."""


class InsecureRedirect(InvalidRedirect):
    """A redirect leads from https to http on another host or port. The request was not sent there."""


class NonHttpRedirect(BadAnswer, base.NonHttpUrlRedirectClientError):
    """A redirect leads to a scheme other than http and https."""


FINAL = (AnswerTooLarge, BodyIsGone, base.TooManyRedirects, base.InvalidURL, base.NonHttpUrlRedirectClientError)
"""Failures that another attempt would only repeat."""


def failure_of(exchange: Any, request_info: Any = None) -> Exception:
    """Return the exception for a failed HTTP exchange, with the class and attributes that aiohttp would give it."""
    try:
        exchange.raise_for_failure()
    except (PeerConnectError, PeerTlsError, PeerCertificateError) as error:
        if isinstance(error, PeerConnectError) and exchange.proxy_failure is not None:
            return _proxy_error(error, exchange, request_info)
        return type(error)(str(error), str(request_info.url) if request_info else "", exchange.errno)
    except PeerDisconnected as error:
        # A status means that the headers had arrived, so the connection broke during the body.
        if exchange.status:
            return BodyTruncated(str(error))
        if exchange.errno not in (errno.ECONNRESET, errno.EPIPE, errno.ETIMEDOUT, errno.EHOSTUNREACH):
            return error
        reset = PeerReset(str(error))
        reset.errno = exchange.errno
        return reset
    except BadAnswer as error:
        if exchange.status or isinstance(error, AnswerTooLarge):
            return error
        return BadResponseHead(400, str(error), None, request_info)
    except Exception as error:
        return PeerReadTimeout("Timeout on reading data from socket") if exchange.read_timed_out else error
    raise AssertionError("the exchange has not failed")


def _proxy_error(error: PeerConnectError, exchange: Any, request_info: Any) -> Exception:
    """Return the exception for a connection that has failed at the proxy."""
    address, status, reason, headers = exchange.proxy_failure
    if status:
        refusal = TunnelRefused(status, reason, Headers(headers), request_info)
        refusal.args = error.args
        return refusal
    kind = PeerNotFound if isinstance(error, PeerNotFound) else ProxyConnectError  # aiohttp makes this difference too
    return kind(str(error), f"http://{address}", exchange.errno)
