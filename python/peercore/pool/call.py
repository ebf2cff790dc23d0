"""One call of `request`: its options read and checked, before anything is sent (contract section 4)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peercore import _core
from peercore.pool.body import Body, body_of

IDEMPOTENT = frozenset({"GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"})
"""Methods that may be sent twice (RFC 9110, section 9.2.2)."""

NATIVE = frozenset(
    {
        "json", "data", "headers", "params", "timeout", "allow_redirects", "max_redirects", "ssl", "raise_for_status",
        "auto_decompress", "deadline", "retry", "verify_ssl", "ssl_context", "fingerprint",
    }
)  # fmt: skip
"""Options that this client does by itself."""

OWN = frozenset(
    {
        "timeout", "allow_redirects", "raise_for_status", "deadline", "retry", "ssl", "verify_ssl", "ssl_context",
        "fingerprint",
    }
)  # fmt: skip
"""Options that aiohttp is not handed: they are done around it, or said to it in another way."""

AIOHTTP_ONLY = frozenset(
    {
        "auth", "cookies", "proxy", "proxy_auth", "proxy_headers", "skip_auto_headers", "compress", "chunked",
        "expect100", "read_until_eof", "server_hostname", "trace_request_ctx", "read_bufsize", "max_line_size",
        "max_field_size", "middlewares", "version",
    }
)  # fmt: skip
"""Options that go through an aiohttp session, as everything did in v1.2."""

MAX_REDIRECTS = 10


class Timeouts(NamedTuple):
    """Seconds; None is no bound. `connect` covers waiting for a connection and making one."""

    total: float | None
    connect: float | None


@dataclass(eq=False, repr=False)  # what is not generated need not be compiled at every import
class Call:
    """What one request asks for. `headers`: pairs in the caller's order, names as given.

    uploading: once the answer has begun, the task that sends the body, if that came in pieces. sent: bytes of it may
    have left, in any attempt, whatever became of where their answer led."""

    method: str
    path: str
    params: list[tuple[str, str]]
    headers: list[tuple[str, str]]
    body: Body
    timeouts: Timeouts
    read_response: bool
    follow: bool
    max_redirects: int
    raise_for_status: bool
    ssl: Any
    decode: bool
    deadline: float | None
    idempotent: bool
    whole: bool = False
    lease: _core.HttpLease | None = None
    only_connect: bool = False
    given: dict[str, Any] = field(default_factory=dict)
    foreign: frozenset[str] = frozenset()
    uploading: asyncio.Task[None] | None = None
    sent: bool = False

    def header(self, name: str) -> str | None:
        """Return the caller's header of that name, in any case."""
        return next((value for given, value in self.headers if given.lower() == name), None)


def read_call(
    method: str,
    path: str,
    read_response: bool,
    options: dict[str, Any],
    defaults: Timeouts,
    raise_for_status: bool = False,
    follow_all: bool = False,
) -> Call:
    """Return the call that `options`, the keywords of `request`, describe. follow_all: redirects of every method.

    Raises TypeError for an option nobody knows, or a value of the wrong type; ValueError for a value out of range.
    """
    unknown = [name for name in options if name not in NATIVE and name not in AIOHTTP_ONLY]
    if unknown:
        raise TypeError(f"request() got an unexpected keyword argument {unknown[0]!r}")
    method = _text("method", method).upper()
    _text("path", path)
    headers = _headers(options.get("headers"))
    body = body_of(options.get("data"), options.get("json"))
    if body.content_type and not any(name.lower() == "content-type" for name, _ in headers):
        headers.append(("Content-Type", body.content_type))
    given = {name.lower(): value for name, value in headers}
    if body.pieces is not None and body.length is None and given.get("content-length", "").isdecimal():
        body = body._replace(length=int(given["content-length"]))
    repeatable = body.pieces is None and (
        method in IDEMPOTENT or "idempotency-key" in given or bool(options.get("retry", False))
    )
    return Call(
        method=method,
        path=path,
        params=_params(options.get("params")),
        headers=headers,
        body=body,
        timeouts=_timeouts(options, defaults),
        read_response=read_response,
        follow=bool(options.get("allow_redirects", follow_all or method in ("GET", "HEAD"))),
        max_redirects=int(options.get("max_redirects", MAX_REDIRECTS)),
        raise_for_status=bool(options.get("raise_for_status", raise_for_status)),
        ssl=_ssl(options),
        decode=bool(options.get("auto_decompress", True)),
        deadline=_seconds("deadline", options.get("deadline")),
        idempotent=repeatable,
        given=options,
        foreign=frozenset(name for name, value in options.items() if name in AIOHTTP_ONLY and value is not None),
    )


def _ssl(options: dict[str, Any]) -> Any:
    """Return what `ssl` says, or one of aiohttp's older names for it. Raises ValueError for several of them."""
    given = [options.get(name) for name in ("ssl", "ssl_context", "fingerprint")]
    given = [each for each in given if each is not None and each is not True]
    if options.get("verify_ssl") is False:
        given.append(False)
    if len(given) > 1:
        raise ValueError("ssl, verify_ssl, ssl_context and fingerprint exclude each other")
    return given[0] if given else True


def _headers(given: Any) -> list[tuple[str, str]]:
    if given is None:
        return []
    pairs = given.items() if isinstance(given, Mapping) else given
    return [(_text("a header's name", name), _text("a header's value", value)) for name, value in pairs]


def _params(given: Any) -> list[tuple[str, str]]:
    """Pairs as yarl makes them of what aiohttp's callers give."""
    if given is None:
        return []
    if isinstance(given, str):
        return [_pair(part) for part in given.split("&") if part]
    pairs: Iterable[tuple[Any, Any]] = given.items() if isinstance(given, Mapping) else given
    found: list[tuple[str, str]] = []
    for name, value in pairs:
        values = value if isinstance(value, (list, tuple)) else (value,)
        found += [(_text("a parameter's name", name), _parameter(item)) for item in values]
    return found


def _pair(text: str) -> tuple[str, str]:
    name, _, value = text.replace("+", " ").partition("=")
    return name, value


def _parameter(value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"a parameter must be str, int or float, not {type(value).__name__}")
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"a parameter must be finite, got {value!r}")
    return str(value)


def _text(what: str, value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{what} must be str, not {type(value).__name__}")
    return value


def _timeouts(options: dict[str, Any], defaults: Timeouts) -> Timeouts:
    """`timeout=` is seconds in all, or an aiohttp ClientTimeout, or None for no bound at all."""
    if "timeout" not in options:
        return defaults
    given = options["timeout"]
    if given is None:
        return Timeouts(None, None)
    if hasattr(given, "total") and hasattr(given, "sock_connect"):
        connects = [seconds for seconds in (given.connect, given.sock_connect) if seconds]
        reads = [seconds for seconds in (given.total, given.sock_read) if seconds]
        return Timeouts(min(reads, default=None), min(connects, default=None))
    return Timeouts(_seconds("timeout", given) or None, defaults.connect)


def _seconds(name: str, value: Any) -> float | None:
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{name} must be a number of seconds, not {type(value).__name__}")
    if not 0 <= value < math.inf:
        raise ValueError(f"{name} must be at least 0 and finite, got {value!r}")
    return float(value)
