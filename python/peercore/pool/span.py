"""The attributes of a request's span, by OpenTelemetry's semantic conventions for HTTP clients.

Traces leave the process. The URL therefore has only the origin of the registered URL, because webhooks and bots keep
their tokens in its path. The call's own path follows, with every query value replaced, since a token can have any name.
"""

from __future__ import annotations

lazy from urllib.parse import quote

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
    if call.registration.unix_socket:
        attributes["server.address"] = call.registration.unix_socket
    else:
        attributes["server.address"] = url.host
        attributes["server.port"] = url.port
    # A whole target includes the registered path.
    attributes["url.full"] = url.origin + ("/" if call.has_whole_target else _redacted_target(call))
    return attributes


def _redacted_target(call: Call) -> str:
    """Return the call's path, with the names of the query's parameters."""
    path, _, query = call.path.partition("#")[0].partition("?")
    fields = query.split("&")
    if isinstance(call.params, str):
        fields += call.params.split("&")
    else:
        fields += [f"{quote(name, errors='replace')}=" for name, _ in call.params]
    # A field without "=" may be a bare token.
    redacted = [f"{field.partition('=')[0]}={_REDACTED}" if "=" in field else _REDACTED for field in fields if field]
    return "/" + path.removeprefix("/") + ("?" + "&".join(redacted) if redacted else "")
