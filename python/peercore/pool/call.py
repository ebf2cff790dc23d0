"""Validates the arguments of one request before anything is sent, and collects them in a `Call`.

The pool accepts all of aiohttp's keywords, but its native client implements only the common ones. `read_call`, which
the manager calls, therefore also decides whether the request has to go through aiohttp.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

from peercore import _core
from peercore.pool.body import Body, body_of, json_body
from peercore.pool.registration import Registration

IDEMPOTENT = frozenset({"GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"})
"""Methods that may be sent twice (RFC 9110, section 9.2.2)."""

NATIVE = frozenset(
    {
        "json", "data", "headers", "params", "timeout", "allow_redirects", "max_redirects", "ssl", "raise_for_status",
        "auto_decompress", "deadline", "retry", "verify_ssl", "ssl_context", "fingerprint", "auth", "cookies",
        "trace_request_ctx", "read_bufsize",
    }
)  # fmt: skip
"""The options that the native client handles. The last two are accepted, but have no visible effect."""

OWN = frozenset(
    {
        "timeout", "allow_redirects", "raise_for_status", "deadline", "retry", "ssl", "verify_ssl", "ssl_context",
        "fingerprint", "trace_request_ctx", "json", "data", "headers", "params",
    }
)  # fmt: skip
"""The options that are not forwarded to aiohttp as they are. The pool applies or converts them itself."""

AIOHTTP_ONLY = frozenset(
    {
        "proxy", "proxy_auth", "proxy_headers", "skip_auto_headers", "compress", "chunked", "expect100",
        "read_until_eof", "server_hostname", "max_line_size", "max_field_size", "max_headers", "middlewares",
        "upload_tracker",
    }
)  # fmt: skip
"""Options that go through an aiohttp session, as everything did in v1.2, unless they have their default value."""

MIN_TIMEOUT_S = 0.001
"""Seconds that stand for "no time left": 0 would mean no timeout."""

MAX_REDIRECTS = 10

UNLIMITED_REDIRECTS = 1000
"""The limit for `max_redirects=0`. aiohttp then has none, but we keep every redirect in the response's history."""


class Timeouts(NamedTuple):
    """Timeouts in seconds, named as in aiohttp's ClientTimeout. None sets no limit.

    `connect` includes the wait for a free connection, and `sock_connect` covers only opening one. `sock_read` limits
    how long the peer may be silent.
    """

    total: float | None
    connect: float | None = None
    sock_connect: float | None = None
    sock_read: float | None = None


class CallKind(Enum):
    """What a call returns, and the rules that come with it. The fast path's ``PoolCall::Kind`` has the same names."""

    BODY = auto()
    """`request` returns the decoded body, or an open response."""
    FULL = auto()
    """`request_full` returns a `FullResponse`."""
    SINGLE_POST = auto()
    """`_post_once` makes one attempt, and keeps only the beginning of the body of a response that is not 2xx."""
    JSON_POST = auto()
    """`_post_json` returns what `request` does, but only a 2xx is a success, and nothing that was sent is repeated."""
    CONNECT = auto()
    """`acquire` obtains a connection, and sends nothing."""


@dataclass(eq=False, repr=False)  # generating these methods would slow down the import
class Call:
    """The validated arguments of one request, and the state that its attempts share.

    Attributes
    ----------
    registration
        The peer's settings for the current attempt. `bind` sets it.
    foreign
        The options, of the call or of the peer, that need aiohttp in the current attempt. If there are any, aiohttp
        sends the request. `bind` sets it.
    own_header_names
        The lower-case names of the headers that take precedence over the peer's default headers.
    long_lived
        The caller streams the response, and a read timeout limits its pauses. The peer's ``total_timeout`` then ends
        with the response's headers.
    reuse_idle
        The argument of `_post_once`.
    cut_after
        The peer's ``total_timeout``, if that is the limit that would end the latest attempt.
    uploading
        The task that sends a streamed body.
    status
        The status of the latest attempt's response, or 0 if it got none.
    was_refused
        That response says that the peer has not started the work.
    """

    method: str
    path: str
    params: list[tuple[str, str]] | str
    headers: list[tuple[str, str]]  # in the caller's order and spelling
    body: Body
    timeouts: Timeouts
    read_response: bool
    follow: bool  # follow redirects
    max_redirects: int
    raise_for_status: bool | Callable[[Any], Awaitable[None]] | None
    ssl: Any
    decode: bool  # decompress the response
    deadline: float | None  # the seconds for all attempts together
    idempotent: bool
    own_header_names: set[str]
    long_lived: bool
    kind: CallKind = CallKind.BODY
    reuse_idle: bool = False
    job_path: str = ""  # what `_post_json` appends to the URL, which may change between its attempts
    returns_bytes: bool = False  # `_post_json` was given bytes, so it does not decode the reply
    cut_after: float | None = None
    lease: _core.HttpLease | None = None  # the connection that `acquire` has reserved
    slot: _core.HttpExchange | None = None  # what `acquire` obtains instead, if aiohttp makes the connections
    given: dict[str, Any] = field(default_factory=dict)  # the caller's original keywords
    rare_options: frozenset[str] = frozenset()  # the given options that need aiohttp
    uploading: asyncio.Task[None] | None = None
    status: int = 0
    was_refused: bool = False
    registration: Registration = field(init=False)
    foreign: frozenset[str] = field(init=False)
    _sent: bool = field(default=False, init=False)

    @property
    def sent(self) -> bool:
        """Whether the peer may have acted on the request, so that repeating it could repeat a side effect.

        It turns true in `record_exchange`. Only `record_rejection` makes it false again, when the peer itself says that
        it has not processed the request.
        """
        return self._sent

    @property
    def has_whole_target(self) -> bool:
        """Whether `path` is the whole request target, instead of a path to append to the peer's URL."""
        return self.kind in (CallKind.SINGLE_POST, CallKind.JSON_POST)

    def record_exchange(self, *, sent: bool) -> None:
        """Record whether an exchange has sent any bytes. Call this however it ends, also when it is cancelled."""
        self._sent = self._sent or sent

    def record_rejection(self, *, after_redirect: bool) -> None:
        """Record a 429 with ``Retry-After``, which says that the request was not processed.

        `after_redirect` means that a redirect had turned the request into a GET. Only that GET was rejected then, and
        the original request has had its effect.
        """
        self._sent = after_redirect

    def add_headers(self, fields: list[tuple[str, str]]) -> None:
        """Send these header fields too. The caller's own object stays as it is."""
        self.headers += fields
        self.own_header_names.update(name.lower() for name, _ in fields)

    def bind(self, registration: Registration) -> None:
        """Use these settings for the next attempt."""
        self.registration = registration
        if self.kind is CallKind.JSON_POST:
            self.path = registration.post_target(self.job_path)
        self.foreign = self.rare_options | {"proxy"} if registration.needs_aiohttp else self.rare_options

    def own_headers(self) -> list[tuple[str, str]]:
        """Return the headers that the caller has given, without those that were derived from other arguments."""
        return [(name, value) for name, value in self.headers if name.lower() in self.own_header_names]

    def applicable_defaults(self) -> list[tuple[str, str]]:
        """Return those of the peer's default headers that this call does not override."""
        defaults = self.registration.headers
        if not defaults:
            return []
        overridden = set(self.own_header_names)
        if self.given.get("auth") is not None:
            overridden.add("authorization")
        if self.body.is_multipart:  # its content type carries the boundary between the parts
            overridden.add("content-type")
        return [(name, value) for name, value in defaults if name.lower() not in overridden]


def read_call(
    method: str,
    path: str,
    read_response: bool,
    options: dict[str, Any],
    defaults: Timeouts,
    raise_for_status: bool | None = None,
) -> Call:
    """Return the call that `options`, the keywords of `request`, describe.

    Raises TypeError for an unknown option, or a value of the wrong type; ValueError for a value out of range.
    """
    unknown = [name for name in options if name not in NATIVE and name not in AIOHTTP_ONLY]
    if unknown:
        raise TypeError(f"request() got an unexpected keyword argument {unknown[0]!r}")
    method = _text("method", method).upper()
    _text("path", path)
    headers = header_pairs(options.get("headers"))
    body = body_of(options.get("data"), options.get("json"))
    given = {name.lower(): value for name, value in headers}
    of_body = (("Content-Type", body.content_type),) if body.content_type else body.headers
    headers = with_missing_headers(headers, of_body)
    if options.get("auth") is not None:
        headers.append(("Authorization", _authorization(options["auth"], given)))
    check = options.get("raise_for_status")
    if body.pieces is not None and body.length is None and given.get("content-length", "").isdecimal():
        body = body._replace(length=int(given["content-length"]))
    idempotent = method in IDEMPOTENT or "idempotency-key" in given or bool(options.get("retry", False))
    return Call(
        method=method,
        path=path,
        params=read_params(options.get("params")),
        headers=headers,
        body=body,
        timeouts=_timeouts(options, defaults),
        read_response=read_response,
        follow=bool(options.get("allow_redirects", True)),
        max_redirects=int(options.get("max_redirects", MAX_REDIRECTS) or UNLIMITED_REDIRECTS),
        raise_for_status=raise_for_status if check is None else check,
        ssl=_ssl(options),
        decode=options.get("auto_decompress") not in (False, 0),
        deadline=_seconds("deadline", options.get("deadline")),
        idempotent=idempotent,
        own_header_names=set(given),
        long_lived=not read_response and defaults.sock_read is not None,
        given=options,
        rare_options=frozenset(name for name in AIOHTTP_ONLY.intersection(options) if _has_effect(name, options[name])),
    )


def read_json_post(
    registration: Registration,
    path: str,
    body: bytes,
    options: dict[str, Any],
    defaults: Timeouts,
    *,
    returns_bytes: bool,
) -> Call:
    """Return the call of `_post_json`, to which the pool's `raise_for_status` does not apply."""
    options = {**options, "data": json_body(body), "allow_redirects": False}
    read_response = options.pop("read_response", True)
    if not read_response and "timeout" not in options:
        defaults = defaults._replace(sock_read=defaults.sock_read or defaults.total)
    call = read_call("POST", "", read_response, options, defaults)
    call.kind = CallKind.JSON_POST
    call.job_path = path
    call.returns_bytes = returns_bytes
    call.idempotent = False  # even with an Idempotency-Key
    # The router's failover must not wait for a long `timeout=` when a host is down.
    call.timeouts = call.timeouts._replace(connect=call.timeouts.connect or defaults.connect)
    call.bind(registration)
    return call


def _has_effect(name: str, value: Any) -> bool:
    """Return whether an option differs from aiohttp's default. Only `read_until_eof` defaults to a true value."""
    return not value if name == "read_until_eof" else bool(value)


def _authorization(auth: Any, headers: Mapping[str, str]) -> str:
    if not hasattr(auth, "login"):
        raise TypeError(f"auth must be an aiohttp.BasicAuth, not {type(auth).__name__}")
    if "authorization" in headers:
        raise ValueError("auth= and an Authorization header are mutually exclusive: pass only one of them")
    return str(auth.encode())


def _ssl(options: dict[str, Any]) -> Any:
    """Return what `ssl` says, or one of aiohttp's older names for it. Raises ValueError for several of them."""
    given = [options.get(name) for name in ("ssl", "ssl_context", "fingerprint")]
    given = [each for each in given if each is not None and each is not True]
    if options.get("verify_ssl") is False:
        given.append(False)
    if len(given) > 1:
        raise ValueError("ssl, verify_ssl, ssl_context and fingerprint are mutually exclusive")
    return given[0] if given else True


def header_pairs(given: Any) -> list[tuple[str, str]]:
    """Return a mapping or an iterable of headers as a new list. Raises TypeError unless all are strings."""
    if given is None:
        return []
    pairs = given.items() if isinstance(given, Mapping) else given
    return [(_text("a header's name", name), _text("a header's value", value)) for name, value in pairs]


def with_missing_headers(headers: list[tuple[str, str]], defaults: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return `headers`, followed by those of the `defaults` whose names they lack."""
    names = {name.lower() for name, _ in headers}
    return headers + [(name, value) for name, value in defaults if name.lower() not in names]


def read_params(given: Any) -> list[tuple[str, str]] | str:
    """Convert `params=` to pairs of strings, by aiohttp's rules. A string is taken as the whole query."""
    if not given:
        return []
    if isinstance(given, str):
        return given
    pairs: Iterable[tuple[Any, Any]] = given.items() if isinstance(given, Mapping) else given
    found: list[tuple[str, str]] = []
    for name, value in pairs:
        values = value if isinstance(value, (list, tuple)) else (value,)
        found += [(_text("a parameter's name", name), _parameter(item)) for item in values]
    return found


def _parameter(value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool) or not (isinstance(value, float) or hasattr(value, "__index__")):
        raise TypeError(f"a parameter must be str, int or float, not {type(value).__name__}")
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"a parameter must be finite, got {value!r}")
    return str(float(value) if isinstance(value, float) else int(value))  # an enum's value, not its name


def _text(what: str, value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{what} must be str, not {type(value).__name__}")
    return value


def _timeouts(options: dict[str, Any], defaults: Timeouts) -> Timeouts:
    """Read `timeout=`, which is the total in seconds, an aiohttp ClientTimeout, or None for no timeout.

    It replaces the peer's timeouts, except for ``read_timeout``, which only a ``sock_read`` replaces.
    """
    if "timeout" not in options:
        return defaults
    given = options["timeout"]
    if hasattr(given, "total") and hasattr(given, "sock_connect"):
        fields = (given.total, given.connect, given.sock_connect, given.sock_read or defaults.sock_read)
        return Timeouts(*[seconds if seconds and seconds > 0 else None for seconds in fields])
    return Timeouts(_seconds("timeout", given) or None, sock_read=defaults.sock_read)


def _seconds(name: str, value: Any) -> float | None:
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{name} must be a number of seconds, not {type(value).__name__}")
    if not 0 <= value < math.inf:
        raise ValueError(f"{name} must be at least 0 and finite, got {value!r}")
    return float(value)


def time_left(ends: float | None) -> float | None:
    """Return the seconds until a deadline on the monotonic clock. It is never 0, which would disable a timeout."""
    return None if ends is None else max(ends - time.monotonic(), MIN_TIMEOUT_S)
