"""The request behind `PooledConnectionManager._post_once`, whose docstring states what it promises.

A durable queue retries by itself, and must know what became of each request. The pool's usual conveniences get in the
way of that: a redirect passes a login page off as a success, and an unreadable body turns a success into an error.
"""

from __future__ import annotations

import asyncio
import re
import string
from typing import NamedTuple

from peercore.base.url import url_for_log
from peercore.pool.attempts import perform_maybe_traced
from peercore.pool.call import Call
from peercore.pool.error_import import import_errors
from peercore.pool.peer import Peer
from peercore.pool.refusals import ConnectionPoolError
from peercore.pool.response import Headers


class PostResponse(NamedTuple):
    """The head of a response. `headers` ignores the case of names."""

    status: int
    reason: str
    headers: Headers


class ConnectFailedError(ConnectionPoolError):
    """No connection to the peer was made, so nothing was sent.

    Attributes
    ----------
    timed_out
        The attempt ran into a timeout, instead of failing promptly.
    """

    def __init__(self, message: str, timed_out: bool = False) -> None:
        super().__init__(message)
        self.timed_out = timed_out


def request_target(url: str, path: str) -> str:
    """Return the path and query of `url`, with `path` appended to the former. A query in `path` comes last.

    Escapes stay as they are written, because a signature in the URL may cover them.
    """
    from urllib.parse import quote  # slow to import

    target = re.sub(r"^[^/]*//[^/?#]*", "", url).partition("#")[0]
    if path:
        prefix, _, query = target.partition("?")
        suffix, _, added_query = path.partition("#")[0].partition("?")
        target = f"{prefix.rstrip('/')}/{suffix.removeprefix('/')}" if suffix else prefix
        if query or added_query:
            target += "?" + "&".join(filter(None, (query, added_query)))
    return quote(target if target.startswith("/") else f"/{target}", safe=string.punctuation)


async def post_once(peer: Peer, call: Call) -> PostResponse:
    """Make one attempt of a call whose `path` is a `request_target`."""
    call.single_post = True
    call.idempotent = False  # with an Idempotency-Key, the native client would resend it if a reused connection broke
    try:
        response = await perform_maybe_traced(peer, call)
    except Exception as error:
        errors = await import_errors()
        if isinstance(error, errors.ServerError):
            return PostResponse(error.status, error.message, error.headers)
        is_network_error = isinstance(error, (errors.ClientError, asyncio.TimeoutError))
        if not is_network_error or isinstance(error, (errors.PoolSaturated, errors.InvalidAddress)):
            raise
        # Some of aiohttp's errors quote the URL. Its query may hold a token, and the caller stores the message.
        text = re.sub(r"(://[^\s?]*)\?\S*", r"\1", str(error))
        if not call.sent:
            timed_out = isinstance(error, asyncio.TimeoutError)
            message = f"no connection to peer {peer.peer_id} at {url_for_log(call.registration.config.base_url)}"
            raise ConnectFailedError(f"{message}: {text or 'timed out'}", timed_out) from None
        if text != str(error):
            raise errors.ClientError(text) from None
        raise
    return PostResponse(response.status, response.reason, response.headers)
