"""The attributes of a request's span, by OpenTelemetry's semantic conventions for HTTP clients.

Traces leave the process, and a token in a query can have any name. The URL therefore has no credentials, and every
query value is replaced.
"""

from __future__ import annotations

from peercore.base.url import parse_url
from peercore.pool.call import Call
from peercore.pool.peer import Peer

_REDACTED = "REDACTED"


def span_attributes(peer: Peer, call: Call) -> dict[str, str | int]:
    """Return what is known of a request before it is sent. Redirects and proxies do not change it."""
    attributes: dict[str, str | int] = {"http.request.method": call.method, "peer.service": str(peer.peer_id)}
    try:
        url = parse_url(call.registration.config.base_url)
    except ValueError:  # the request reports it
        return attributes
    if url.unix_path:
        attributes["server.address"] = url.unix_path
        origin = "http://localhost"
    else:
        attributes["server.address"] = url.host
        attributes["server.port"] = url.port
        host = f"[{url.host}]" if ":" in url.host else url.host
        has_default_port = url.port == (443 if url.scheme == "https" else 80)
        origin = f"{url.scheme}://{host}" if has_default_port else f"{url.scheme}://{host}:{url.port}"
    attributes["url.full"] = origin + _redacted_target("" if call.single_post else url.rest, call)
    return attributes


def _redacted_target(prefix: str, call: Call) -> str:
    """Return the path below `prefix`, with the names of the query's parameters."""
    from urllib.parse import quote  # slow to import

    separator = "" if call.path[:1] in ("", "/", "?", "#") else "/"
    path, _, query = (prefix + separator + call.path).partition("#")[0].partition("?")
    fields = query.split("&")
    if isinstance(call.params, str):
        fields += call.params.split("&")
    else:
        fields += [f"{quote(name, errors='replace')}=" for name, _ in call.params]
    # A field without "=" may be a bare token.
    redacted = [f"{field.partition('=')[0]}={_REDACTED}" if "=" in field else _REDACTED for field in fields if field]
    return (path or "/") + ("?" + "&".join(redacted) if redacted else "")
