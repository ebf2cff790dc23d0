"""The retry and redirect policy for HTTP requests to MCP and A2A servers.

A tool call must not run twice, and an entry's credentials must not reach another origin. `send` therefore retries and
follows redirects itself, for `Endpoint` and `HttpA2aAgent`. Their SDKs use `httpx2` and `httpx`, which have the same
interface, so the caller passes its module as `library`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import Refused
from peercore.base.attempts import Attempts
from peercore.mesh.servers.config import Entry

TRANSIENT_STATUSES = (408, 429, 502, 503, 504)
_MAX_REDIRECTS = 5
_MAX_KNOWN_REDIRECTS = 100
_FIRST_DELAY_S = 0.25
_MAX_DELAY_S = 4.0
_RETRY_S = 2.0  # limits the sum of the delays between attempts
_LONG_RETRY_S = 15.0  # the same limit with `keeps_retrying`
_IDEMPOTENT_METHODS = (
    *("initialize", "ping", "server/discover", "logging/setLevel", "subscriptions/listen"),
    *("tools/list", "prompts/list", "resources/list", "resources/templates/list"),
    *("resources/subscribe", "resources/unsubscribe"),
    *("GetTask", "ListTasks", "SubscribeToTask", "GetExtendedAgentCard"),
)


def is_idempotent(message: dict[str, Any]) -> bool:
    """Return whether sending a request twice has the same effect as sending it once."""
    return message.get("method") in _IDEMPOTENT_METHODS


def connection_errors(library: Any) -> tuple[type[Exception], ...]:
    """Return the errors of a connection that has broken, or could not be made."""
    return library.NetworkError, library.RemoteProtocolError, library.ConnectTimeout


def within_origin(url: Any, reference: str) -> Any:
    """Return the URL that a server refers to. Raises ValueError if that would take the entry's headers elsewhere."""
    other = url.join(reference)
    if (other.scheme, other.netloc) != (url.scheme, url.netloc):
        raise ValueError('it refers to another origin; if you trust that, put it into "url"')
    return other.copy_with(userinfo=url.userinfo)


async def send(
    library: Any, send_once: Callable[[Any], Awaitable[Any]], request: Any, entry: Entry, keeps_retrying: bool = False
) -> Any:
    """Send a request with retries, and return the last response. Raises Refused, ValueError and the library's errors.

    A non-idempotent request is retried only after status 429, which proves that it has not run. A 503 does not, since
    a proxy also returns it when it loses the server during a request. With `keeps_retrying`, every transient failure is
    retried, and for longer. Use it for requests that a running call depends on.
    """

    def may_repeat() -> bool:
        return keeps_retrying or request.method == "GET" or is_idempotent(rpc.salvage(request.content))

    request.headers.update(entry.own_headers())
    attempts = Attempts(_FIRST_DELAY_S, _MAX_DELAY_S)
    budget_s = _LONG_RETRY_S if keeps_retrying else _RETRY_S
    while True:
        delay = attempts.next_delay()
        try:
            response = await _follow_redirects(send_once, request, entry.redirects, may_repeat)
        except (library.ConnectError, library.ConnectTimeout) as error:
            if delay > budget_s or not keeps_retrying:  # the caller may have another provider
                raise Refused(rpc.INTERNAL_ERROR, f"cannot connect to the server: {error!r}") from None
        except connection_errors(library):
            if delay > budget_s or not may_repeat():
                raise
        else:
            if response.status_code not in TRANSIENT_STATUSES:
                return response
            if (retry_after := response.headers.get("retry-after", "")).isdecimal():
                delay = max(delay, float(retry_after))
            if delay > budget_s or not (response.status_code == 429 or may_repeat()):
                return response
            await response.aclose()
        budget_s -= delay
        await asyncio.sleep(delay)


async def _follow_redirects(
    send_once: Callable[[Any], Awaitable[Any]],
    request: Any,
    known: set[tuple[str, str]],
    may_repeat: Callable[[], bool],
) -> Any:
    """Send a request, and follow the safe redirects within its origin.

    A server may send 301 or 302 after it has done the work. A non-idempotent POST therefore follows these only if
    they change just a trailing slash, or are `known`: an idempotent request, such as the handshake, was redirected
    between the same paths.
    """
    for _ in range(_MAX_REDIRECTS):
        response = await send_once(request)
        has_run = response.status_code == 303 and request.method != "GET"
        if has_run or not response.has_redirect_location:
            return response

        old = request.url.path
        new = request.url.join(response.headers["location"]).path
        changes_only_slash = new == f"{old}/" or old == f"{new}/"
        if request.method != "POST" or may_repeat():
            if len(known) < _MAX_KNOWN_REDIRECTS:
                known.add((old, new))
        elif response.status_code < 303 and (old, new) not in known and not changes_only_slash:
            return response

        await response.aclose()
        request.url = within_origin(request.url, response.headers["location"])
        response.cookies.set_cookie_header(request)
    raise ValueError(f"it has redirected {_MAX_REDIRECTS} times")


async def read_body(response: Any) -> bytes:
    """Return a body of at most 16 MiB. Raises ValueError."""
    body = bytearray()
    async for chunk in response.aiter_bytes():
        body += chunk
        if len(body) > rpc.MAX_MESSAGE_BYTES:
            raise ValueError(rpc.too_large(len(body)))
    return bytes(body)


def describe(status: int) -> str:
    """Return the text for a response with an HTTP error."""
    text = f"the server has responded with HTTP {status}"
    if status == 401:
        return f'{text}: it needs a valid token in "headers". Run an MCP server that needs OAuth through mcp-remote'
    return text
