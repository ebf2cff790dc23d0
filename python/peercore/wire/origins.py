"""Web origins (RFC 6454), which a server compares with the ``Origin`` header to keep other sites' pages out."""

from __future__ import annotations

import re

AUTHORITY = re.compile(r"(?P<host>\[[0-9a-f:.]+\]|[a-z0-9_.-]+)(?::(?P<port>[0-9]{1,5}))?")
_ORIGIN = re.compile(rf"(?P<scheme>[a-z][a-z0-9+.-]*)://{AUTHORITY.pattern}/?")
_DEFAULT_PORTS = {"http": "80", "https": "443"}


def read_origin(text: str) -> str:
    """Return an origin as browsers write it. Raises ValueError."""
    if not isinstance(text, str) or not (found := _ORIGIN.fullmatch(text.lower())):
        raise ValueError(
            f"an origin must look like https://app.example:8443, without a path or wildcard, not {text!r:.100}"
        )
    port = "" if found["port"] in (None, _DEFAULT_PORTS.get(found["scheme"])) else f":{found['port']}"
    return f"{found['scheme']}://{found['host']}{port}"


def names_host(origin: str, host: str) -> bool:
    """Return whether an ``Origin`` header has the host and port of a ``Host`` header. A malformed one does not."""
    scheme = origin.partition("://")[0]
    try:
        return read_origin(origin) == read_origin(f"{scheme}://{host}")
    except ValueError:
        return False
