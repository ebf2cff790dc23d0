"""Chooses a peer's HTTP proxy when the peer is registered. aiohttp then sends all of its requests.

The pool reads the environment itself, instead of passing ``trust_env`` on to aiohttp. Peers that need no proxy thus
stay on the native client, and no credentials from ``~/.netrc`` are sent to a peer.

A proxy's URL may contain a password, so no error quotes it.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any

from peercore.base.url import parse_url, scheme_of
from peercore.wire import no_proxy


def check_proxy(given: Any, base_url: str) -> str:
    """Return the ``proxy`` option of `register_peer` as a string. Raises TypeError or ValueError."""
    if not isinstance(given, str) and type(given).__module__ != "yarl":
        raise TypeError(f"proxy must be a URL, not {type(given).__name__}")
    if scheme_of(base_url) == "http+unix":
        raise ValueError("a peer on a Unix socket cannot have a proxy")
    return _checked_url("proxy", str(given))


def proxy_from_environment(base_url: str) -> str | None:
    """Return ``HTTP_PROXY`` or ``HTTPS_PROXY`` for a URL, or None if it is not set or ``NO_PROXY`` covers the URL.

    The variables are found by urllib's rules, as in aiohttp. Unlike in the mesh, loopback is proxied unless an entry
    names it. An invalid proxy raises ValueError.
    """
    from urllib.request import getproxies_environment  # slow to import

    try:
        url = parse_url(base_url)
    except ValueError:  # the first request reports it
        return None
    variables = getproxies_environment()
    proxy = variables.get(url.scheme)
    if not proxy or no_proxy.covers(variables.get("no", ""), url):
        return None
    variable = f"{url.scheme}_proxy"
    return _checked_url(variable if variable in os.environ else variable.upper(), proxy)


def _checked_url(name: str, text: str) -> str:
    """Return a proxy's URL with its scheme, which may be omitted as for curl."""
    url = text if scheme_of(text) else f"http://{text}"
    with suppress(ValueError):
        parts = parse_url(url)
        if parts.scheme in ("http", "https") and parts.rest in ("", "/"):
            return url
    raise ValueError(
        f"{name} must have the form http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, "
        "with special characters in the password percent-encoded"
    )
