"""Configures the HTTP clients for MCP and A2A servers: timeouts, proxies and TCP keepalive.

A tool call may take any time, so there is no read timeout, and TCP keepalive detects a dead machine instead. The two
SDKs use `httpx2` and `httpx`, so the caller passes its module as `library`.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from typing import Any
from urllib.request import getproxies

from peercore.base.platform.tcp import tune_keepalive
from peercore.base.url import parse_url
from peercore.mesh.servers.config import Entry
from peercore.transports.web_proxy import is_excluded

_CONNECT_TIMEOUT_S = 10.0
_KEEP_ALIVE = {"idle_s": 60, "interval_s": 10, "count": 6, "user_timeout_ms": 120_000}
"""The timing of keepalive: the first probe after 60 s, then one every 10 s, and failure after 120 s.

The user timeout also limits the wait for sent data to be acknowledged, during which no probes are sent.
"""


def client_options(library: Any, entry: Entry) -> dict[str, Any]:
    """Return the arguments of an `AsyncClient` for the origin of an entry's URL."""
    limits = library.Limits(max_connections=None)
    return {
        "headers": entry.headers,
        "timeout": library.Timeout(None, connect=_CONNECT_TIMEOUT_S),
        "limits": limits,
        "transport": _transport(library, entry.url, limits),
        "event_hooks": {"request": [_watch_connections]},
    }


def _transport(library: Any, url: str, limits: Any) -> Any:
    """Return a transport with the right proxy, or None if the client can take its proxy from the environment."""
    if _skips_proxy(library, url):
        return library.AsyncHTTPTransport(limits=limits)
    proxies = getproxies()
    if re.search(r"\[|:\w*:", proxies.get("no", "")):  # httpx raises for [::1] or fd00::/8 in NO_PROXY
        proxy = proxies.get(url.partition(":")[0].lower()) or proxies.get("all")
        if proxy and "://" not in proxy:
            proxy = f"http://{proxy}"
        return library.AsyncHTTPTransport(limits=limits, proxy=proxy)
    return None


def _skips_proxy(library: Any, text: str) -> bool:
    """Return whether peercore's proxy rules exempt a URL from the proxy."""
    with suppress(ValueError, library.InvalidURL):  # the first request reports a malformed URL
        url = library.URL(text)  # it accepts more characters in a password or a path than `parse_url` does
        return is_excluded(parse_url(f"{url.scheme}://{url.netloc.decode()}"))
    return False


async def _watch_connections(request: Any) -> None:
    request.extensions["trace"] = _keep_alive  # httpx does not apply its `socket_options` to a proxy's connections


async def _keep_alive(event: str, details: dict[str, Any]) -> None:
    """Enable TCP keepalive on each new socket. This is a callback for httpx's ``trace`` extension."""
    if event.endswith(".connect_tcp.complete") and (connection := details["return_value"].get_extra_info("socket")):
        with suppress(OSError):  # it is closed already, which the request will notice
            tune_keepalive(connection, **_KEEP_ALIVE)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
