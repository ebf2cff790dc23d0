"""Keeps a peer's default headers and a proxy's credentials private in requests that aiohttp sends.

aiohttp forwards headers such as ``X-Api-Key`` to any origin that a redirect names, and shows all request headers in the
``repr`` of its errors. The pool therefore marks each default value with its origin, and checks the marks whenever
aiohttp builds a request. Those errors also show a proxy's URL and `BasicAuth`, so its credentials become such a value.

This module imports aiohttp, so import it only when it is needed.
"""

from __future__ import annotations

from typing import Any

from aiohttp import BasicAuth, ClientRequest
from multidict import CIMultiDict
from yarl import URL

from peercore.pool.basic_auth import basic_authorization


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
    """A request that drops the private header values of other origins, and hides the credentials of its proxy."""

    def __init__(self, method: str, url: URL, *, headers: Any, **options: Any) -> None:
        # aiohttp reuses `headers` for each redirect, so a dropped header stays dropped.
        for name, value in list(headers.items()):
            if isinstance(value, PrivateValue) and value.origin != _origin(url):
                headers.popall(name, None)
        has_private_cookie = isinstance(headers.get("Cookie"), PrivateValue)
        proxy_login = _take_proxy_login(options)
        if proxy_login and url.scheme == "https":  # it goes with the CONNECT request, and never into the tunnel
            options["proxy_headers"] = CIMultiDict(options.get("proxy_headers") or ())
            options["proxy_headers"]["Proxy-Authorization"] = proxy_login
        super().__init__(method, url, headers=headers, **options)
        if proxy_login and url.scheme != "https":  # `self.headers` is a copy, which a redirect does not inherit
            self.headers["Proxy-Authorization"] = proxy_login
        if has_private_cookie:  # merging it with the jar's cookies removes the mark
            self.headers["Cookie"] = private_value(self.headers["Cookie"], url)


def _take_proxy_login(options: dict[str, Any]) -> PrivateValue | None:
    """Remove the proxy's credentials from a request's `options`, and return them as a header value."""
    proxy: URL | None = options.get("proxy")
    if proxy is None:
        return None
    options["proxy"] = proxy.with_user(None)
    if isinstance(options.get("proxy_auth"), BasicAuth):
        return private_value(options.pop("proxy_auth").encode(), proxy)
    if proxy.raw_user or proxy.raw_password:
        value = basic_authorization(f"{proxy.raw_user or ''}:{proxy.raw_password or ''}")
        return private_value(value, proxy)
    return None


def _origin(url: URL) -> tuple[str, str | None, int | None]:
    return url.scheme, url.raw_host, url.port
