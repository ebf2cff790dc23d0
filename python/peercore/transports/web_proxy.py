"""Opens a link's WebSocket through the HTTP proxy in `HTTPS_PROXY` or `HTTP_PROXY`, if a direct connection fails.

A configured proxy may be the only way out, or may be unable to reach the peer. `websocket.py` therefore races a direct
connection against a CONNECT tunnel. The direct attempt starts first, unless the proxy won the last race to that host.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
lazy from base64 import b64encode
lazy from urllib.parse import unquote_to_bytes

from peercore import _core
from peercore.base.attempts import Attempts
from peercore.base.race import first_success
from peercore.base.url import Url, parse_url, scheme_of
from peercore.base.variables import unquoted
from peercore.transports.addresses import is_loopback
from peercore.wire import happy_eyeballs, no_proxy
from peercore.wire.websocket_client import OpenSocket

DIRECT_HEAD_START_S = 2.0
_PROXY_HEAD_START_S = 0.25
_RETRIES = 2
_FIRST_RETRY_S = 0.5
_MAX_REMEMBERED = 256
_MAX_RESPONSE_BYTES = 16 << 10
_UNAUTHORIZED = b"407", b"401"  # tinyproxy sends the second for a wrong password

_proxied: dict[tuple[str, int], None] = {}
"""The hosts and ports for which the proxy won last. Without this, both dials of a relayed link would be delayed."""


class _Busy(ConnectionError):
    """The proxy has responded with a temporary error (429 or 5xx), so the attempt is retried."""


async def directly_or_by_proxy[Result](
    url: Url, connect: Callable[[OpenSocket | None], Awaitable[Result]], timeout: float | None
) -> Result:
    """Return the result of ``connect(None)``, or of a `connect` through the proxy if that comes first. Raises OSError.

    `timeout` applies only if there is a proxy. It lets the error say why one way has failed while the other is silent.
    """
    if not (variable := _variable_for(url)):
        return await connect(None)
    place = (url.host, url.port)
    causes = {False: "no response", True: "no response"}  # why each attempt has failed, by `is_proxied`

    async def open_socket(to: Url) -> socket.socket:
        if is_excluded(to):  # as the target of a redirect may be
            return await happy_eyeballs.connect(to.host, to.port)
        return await _tunnel(_read(variable), to)

    async def attempt(is_proxied: bool) -> tuple[bool, Result] | None:
        async for attempts in Attempts(_FIRST_RETRY_S, _RETRIES * _FIRST_RETRY_S):
            try:
                return is_proxied, await connect(open_socket if is_proxied else None)
            except (OSError, UnicodeError) as error:
                causes[is_proxied] = str(error) or type(error).__name__
                if not isinstance(error, _Busy) or attempts.failures == _RETRIES:
                    break
        return None

    was_proxied = place in _proxied
    head_start = _PROXY_HEAD_START_S if was_proxied else DIRECT_HEAD_START_S
    with suppress(TimeoutError):
        if first := await asyncio.wait_for(first_success((was_proxied, not was_proxied), attempt, head_start), timeout):
            _remember(place, first[0])
            return first[1]
    # Never raise ConnectionRefusedError. It would mean that the peer is gone, but a firewall rejects in the same way.
    raise ConnectionError(f"directly: {causes[False]}; through the proxy of {variable}: {causes[True]}")


def _remember(place: tuple[str, int], is_proxied: bool) -> None:
    _proxied.pop(place, None)
    if is_proxied:
        if len(_proxied) >= _MAX_REMEMBERED:
            _proxied.clear()
        _proxied[place] = None


def _read(variable: str) -> str:
    return unquoted(os.environ.get(variable, ""))


def _spelling(variable: str) -> str:
    """Return the spelling of an environment variable to use. As in curl and pip, lower case wins, even if empty."""
    return variable.lower() if variable.lower() in os.environ else variable


def _variable_for(url: Url) -> str:
    """Return the variable that names the proxy for a URL, or an empty string."""
    variables = ("HTTPS_PROXY", "HTTP_PROXY") if url.scheme == "wss" else ("HTTP_PROXY", "HTTPS_PROXY")
    variable = next(filter(_read, map(_spelling, variables)), "")
    return "" if not variable or is_excluded(url) else variable


def is_excluded(url: Url) -> bool:
    """Return whether a URL must not go to a proxy, because it is on loopback or `NO_PROXY` names it."""
    return is_loopback(url.host) or no_proxy.covers(os.environ.get(_spelling("NO_PROXY"), ""), url)


async def _tunnel(proxy: str, to: Url) -> socket.socket:
    """Return a connection that the proxy passes on (RFC 9110, section 9.3.6). Raises OSError, without the login."""
    where, login = _parse_proxy(proxy)
    target = f"[{to.server_name}]:{to.port}" if ":" in to.host else f"{to.host}:{to.port}"
    loop = asyncio.get_running_loop()
    response = b""
    tunnel = await happy_eyeballs.connect(where.host, where.port)
    try:
        # Some proxies refuse a request without a User-Agent.
        fields = f"Host: {target}\r\nUser-Agent: peercore/{_core.__version__}\r\n{login}"
        await loop.sock_sendall(tunnel, f"CONNECT {target} HTTP/1.1\r\n{fields}\r\n".encode())
        # Nothing of the server can follow the response, since the client speaks first.
        while not re.search(rb"\n\r?\n", response) and len(response) < _MAX_RESPONSE_BYTES:
            if not (data := await loop.sock_recv(tunnel, 4096)):
                break
            response += data
        # Only the status is quoted, since an error page may repeat the request.
        if not (status := re.match(rb"HTTP/1\.[01] ([0-9]{3})", response)):
            raise ConnectionError("its response is not HTTP")
        if not status[1].startswith(b"2"):
            advice = ": it needs another user or password" if status[1] in _UNAUTHORIZED else ""
            kind = _Busy if status[1].startswith((b"429", b"5")) else ConnectionError
            raise kind(f"it refuses with status {status[1].decode()}{advice}")
    except BaseException:
        tunnel.close()
        raise
    return tunnel


def _parse_proxy(proxy: str) -> tuple[Url, str]:
    """Return where a proxy is, and the header line with its login."""
    # A URL parser would stop at an unescaped "/" or "#" in the password, and take a part of that for the host.
    login, _, place = (proxy.partition("://")[2] if scheme_of(proxy) else proxy).rpartition("@")
    with suppress(ValueError):
        where = parse_url(f"http://{place}")
        if scheme_of(proxy) in ("http", "") and where.host.encode("idna"):
            credentials = b64encode(unquote_to_bytes(os.fsencode(login if ":" in login else login + ":"))).decode()
            return where, f"Proxy-Authorization: Basic {credentials}\r\n" if login else ""
    raise ConnectionError("expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT in that variable")
