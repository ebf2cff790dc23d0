"""Keeps a peer's default headers private in requests that aiohttp sends.

aiohttp forwards headers such as ``X-Api-Key`` to any origin that a redirect names, and shows all request headers in the
``repr`` of its errors. The pool therefore marks each default value with its origin, and checks the marks whenever
aiohttp builds a request. This module imports aiohttp, so import it only when it is needed.
"""

from __future__ import annotations

from typing import Any

from aiohttp import ClientRequest
from yarl import URL


class PrivateValue(str):
    """A header value that is sent to only one origin, and that ``repr`` does not show."""

    origin: tuple[str, str | None, int | None]

    def __repr__(self) -> str:
        return "<hidden>"


def private_value(text: str, url: URL) -> PrivateValue:
    """Mark a header value as private to the origin of `url`."""
    value = PrivateValue(text)
    value.origin = _origin(url)
    return value


class OriginCheckedRequest(ClientRequest):
    """A request that drops the private header values of other origins."""

    def __init__(self, method: str, url: URL, *, headers: Any, **options: Any) -> None:
        # aiohttp reuses `headers` for each redirect, so a dropped header stays dropped.
        for name, value in list(headers.items()):
            if isinstance(value, PrivateValue) and value.origin != _origin(url):
                headers.popall(name, None)
        has_private_cookie = isinstance(headers.get("Cookie"), PrivateValue)
        super().__init__(method, url, headers=headers, **options)
        if has_private_cookie:  # merging it with the jar's cookies removes the mark
            self.headers["Cookie"] = private_value(self.headers["Cookie"], url)


def _origin(url: URL) -> tuple[str, str | None, int | None]:
    return url.scheme, url.raw_host, url.port
