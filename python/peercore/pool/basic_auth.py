"""Converts the credentials in the URL of a peer, a redirect or a proxy to a header value (RFC 7617)."""

from __future__ import annotations

import base64
lazy from urllib.parse import unquote


def basic_authorization(userinfo: str) -> str:
    """Return the header value for the `user:password` of a URL. Latin-1 where it fits, as aiohttp sends it."""
    text = unquote(userinfo if ":" in userinfo else f"{userinfo}:")
    credentials = text.encode("latin-1" if max(text) <= "\xff" else "utf-8")
    return "Basic " + base64.b64encode(credentials).decode()
