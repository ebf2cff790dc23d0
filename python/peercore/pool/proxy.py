"""Chooses a peer's HTTP proxy when the peer is registered. All of its requests then go through that proxy.

The pool reads the environment itself, and never passes ``trust_env`` on to aiohttp. Both clients thus use the same
proxy, and no credentials from ``~/.netrc`` are sent to a peer.

A proxy's URL may contain a password, so no error quotes it.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any, NamedTuple
lazy from urllib.request import getproxies_environment

from peercore.base.url import parse_url, scheme_of
from peercore.pool.basic_auth import basic_authorization
from peercore.wire import no_proxy


class Proxy(NamedTuple):
    """A valid proxy. aiohttp takes its `url`, and the native client reads `host`, `port` and `authorization`."""

    url: str
    uses_tls: bool  # on the connection to the proxy itself, which only aiohttp supports
    host: str
    port: int
    authorization: str  # the value of Proxy-Authorization, or ""
    is_from_environment: bool = False

    def __repr__(self) -> str:
        return f"<Proxy at {self.host} port {self.port}>"  # the other fields may hold a password


def check_proxy(given: Any) -> Proxy:
    """Return the proxy that the ``proxy`` option of `register_peer` names. Raises TypeError or ValueError."""
    if not isinstance(given, str) and type(given).__module__ != "yarl":
        raise TypeError(f"proxy must be a URL, not {type(given).__name__}")
    return _parse_proxy("proxy", str(given))


def proxy_from_environment(base_url: str) -> Proxy | None:
    """Return ``HTTP_PROXY`` or ``HTTPS_PROXY`` for a URL, or None if it is not set or ``NO_PROXY`` covers the URL.

    The variables are found by urllib's rules, as in aiohttp. Unlike in the mesh, loopback is proxied unless an entry
    names it. An invalid proxy raises ValueError.
    """
    try:
        url = parse_url(base_url)
    except ValueError:  # the first request reports it
        return None
    variables = getproxies_environment()
    proxy = variables.get(url.scheme)
    if not proxy or no_proxy.covers(variables.get("no", ""), url):
        return None
    variable = f"{url.scheme}_proxy"
    name = variable if variable in os.environ else variable.upper()
    return _parse_proxy(name, proxy)._replace(is_from_environment=True)


def _parse_proxy(name: str, text: str) -> Proxy:
    """Parse a proxy's URL, whose scheme may be omitted as for curl."""
    url = text if scheme_of(text) else f"http://{text}"
    with suppress(ValueError):
        parts = parse_url(url)
        if parts.scheme in ("http", "https") and parts.host and parts.rest in ("", "/"):
            authorization = basic_authorization(parts.userinfo) if parts.userinfo else ""
            return Proxy(url, parts.scheme == "https", parts.host, parts.port, authorization)
    raise ValueError(
        f"{name} must have the form http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, "
        "with special characters in the password percent-encoded"
    )
