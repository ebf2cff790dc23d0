"""A request's span, with attributes by OpenTelemetry's semantic conventions for HTTP clients.

Traces leave the process. The URL therefore has only the origin of the registered URL, because webhooks and bots keep
their tokens in its path. The call's own path follows, with every query value replaced, since a token can have any name.

The fast path calls `start_native_span` and `end_span` by name. If it hands a request over, the span goes with it.
"""

from __future__ import annotations

from typing import Any
lazy from urllib.parse import quote

from peercore import _core
from peercore.base import tracing
from peercore.base.url import parse_url
from peercore.pool.call import read_params
from peercore.pool.registration import Registration

_REDACTED = "REDACTED"
_CLIENT_ERROR = 400


def start_span(registration: Registration, method: str, path: str | None, params: Any) -> Any:
    """Start a request's span. `path` is None for a whole target. Redirects and proxies do not change the attributes."""
    if (parent := tracing.unsampled_parent()) is not None:
        return parent
    attributes = (registration.span_attributes or _cache_attributes(registration)).copy()
    attributes["http.request.method"] = method
    if path is not None and "url.full" in attributes:
        attributes["url.full"] = f"{attributes['url.full']}{_redacted_target(path, params)}"
    return tracing.start_client_span(method, attributes)


def start_native_span(published: _core.PublishedPeer, method: str, path: str | None, params: Any) -> tuple[Any, ...]:
    """Start the span of a request on the fast path. Return it with its ``traceparent`` and ``tracestate``."""
    span = start_span(published.registration, method, path, params)
    return span, *tracing.header_values(span)


def record_status(span: Any, status: int) -> None:
    """Record the status of the last response, or nothing for 0."""
    if status:
        span.set_attribute("http.response.status_code", status)


def end_span(span: Any, status: int) -> None:
    """End the span of a request that has raised no error."""
    if span.is_recording():
        record_status(span, status)
        if status >= _CLIENT_ERROR:  # returned to the caller, but an error by OpenTelemetry's conventions
            tracing.fail(span, str(status))
        else:
            span.end()


def _cache_attributes(registration: Registration) -> dict[str, str | int]:
    """Store and return the attributes that a peer's requests share. The URL ends in the slash after its origin."""
    attributes: dict[str, str | int] = {"peer.service": str(registration.config.peer_id)}
    try:
        url = parse_url(registration.config.base_url)
    except ValueError:  # the request reports it
        return attributes
    if registration.unix_socket:
        attributes["server.address"] = registration.unix_socket
    else:
        attributes["server.address"] = url.host
        attributes["server.port"] = url.port
    attributes["url.full"] = f"{url.origin}/"
    registration.span_attributes.update(attributes)
    return attributes


def _redacted_target(path: str, given_params: Any) -> str:
    """Return a call's path without its first slash, and with the names of the query's parameters."""
    path, _, query = path.partition("#")[0].partition("?")
    path = path.removeprefix("/")
    if not query and not given_params:
        return path
    fields = query.split("&")
    if isinstance(params := read_params(given_params), str):
        fields += params.split("&")
    else:
        fields += [f"{quote(name, errors='replace')}=" for name, _ in params]
    # A field without "=" may be a bare token.
    redacted = [f"{field.partition('=')[0]}={_REDACTED}" if "=" in field else _REDACTED for field in fields if field]
    return path + ("?" + "&".join(redacted) if redacted else "")
