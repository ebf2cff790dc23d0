"""Which redirects are followed and which failures are retried, for MCP and A2A alike.

Their SDKs use `httpx2` and `httpx`, which have one interface. So the caller names its `library`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import Refused
from peercore.base.attempts import Attempts
from peercore.mesh.servers.config import Entry

PASSING = (408, 429, 502, 503, 504)
_MAX_REDIRECTS = 5
_MAX_KNOWN_REDIRECTS = 100
_FIRST_DELAY_S = 0.25
_MAX_DELAY_S = 4.0
_RETRY_S, _INSIST_S = 2.0, 15.0  # the limits for the sum of the delays
_HARMLESS = (
    *("initialize", "ping", "server/discover", "logging/setLevel", "subscriptions/listen"),
    *("tools/list", "prompts/list", "resources/list", "resources/templates/list"),
    *("resources/subscribe", "resources/unsubscribe"),
    *("GetTask", "ListTasks", "SubscribeToTask", "GetExtendedAgentCard"),
)


def is_harmless(message: dict[str, Any]) -> bool:
    """Return whether a request does no work, so that the server is the same after two as after one."""
    return message.get("method") in _HARMLESS


def cuts(library: Any) -> tuple[type[Exception], ...]:
    """Return the errors of a connection that has broken, or could not be made."""
    return library.NetworkError, library.RemoteProtocolError, library.ConnectTimeout


def within_origin(url: Any, reference: str) -> Any:
    """Return the URL that a server refers to. Raises ValueError if that would take the entry's headers elsewhere."""
    other = url.join(reference)
    if (other.scheme, other.netloc) != (url.scheme, url.netloc):
        raise ValueError('it refers to another origin; if you trust that, put it into "url"')
    return other.copy_with(userinfo=url.userinfo)


async def send(
    library: Any, send_once: Callable[[Any], Awaitable[Any]], request: Any, entry: Entry, insists: bool = False
) -> Any:
    """Return the last response to a request. Raises Refused, ValueError and the library's errors.

    Only status 429 shows that a request has not run: a proxy gives 503 also when it loses the server during one.
    With `insists` any passing failure is retried, and for longer. That is for what a running request depends on.
    A 301 or 302 may also follow the work. So a call obeys it only if it changes a final slash, or is known: a
    request that does no work, such as the handshake, was redirected between the same paths.
    """

    def may_repeat() -> bool:
        return insists or request.method == "GET" or is_harmless(rpc.salvage(request.content))

    request.headers.update(entry.own_headers())
    attempts = Attempts(_FIRST_DELAY_S, _MAX_DELAY_S)
    left = _INSIST_S if insists else _RETRY_S
    while True:
        delay = attempts.next_delay()
        try:
            response = await _follow_redirects(send_once, request, entry.redirects, may_repeat)
        except (library.ConnectError, library.ConnectTimeout) as error:
            if delay > left or not insists:  # the caller may have another provider
                raise Refused(rpc.INTERNAL_ERROR, f"cannot connect to the server: {error!r}") from None
        except cuts(library):
            if delay > left or not may_repeat():
                raise
        else:
            if response.status_code not in PASSING:
                return response
            if (asked := response.headers.get("retry-after", "")).isdecimal():
                delay = max(delay, float(asked))
            if delay > left or not (response.status_code == 429 or may_repeat()):
                return response
            await response.aclose()
        left -= delay
        await asyncio.sleep(delay)


async def _follow_redirects(
    send_once: Callable[[Any], Awaitable[Any]],
    request: Any,
    known: set[tuple[str, str]],
    may_repeat: Callable[[], bool],
) -> Any:
    for _ in range(_MAX_REDIRECTS):
        response = await send_once(request)
        has_run = response.status_code == 303 and request.method != "GET"
        if has_run or not response.has_redirect_location:
            return response
        old = request.url.path
        new = request.url.join(response.headers["location"]).path
        if request.method != "POST" or may_repeat():
            if len(known) < _MAX_KNOWN_REDIRECTS:
                known.add((old, new))
        elif response.status_code < 303 and (old, new) not in known and new != f"{old}/" and old != f"{new}/":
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
    hint = ': it needs a valid token in "headers", and OAuth is not supported' if status == 401 else ""
    return f"the server has responded with HTTP {status}{hint}"
