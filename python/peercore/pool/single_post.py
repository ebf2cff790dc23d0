"""The request behind `PooledConnectionManager._post_once`, whose docstring states what it promises.

A durable queue retries by itself, and must know what became of each request. The pool's usual conveniences get in the
way of that: a redirect passes a login page off as a success, and an unreadable body turns a success into an error.

The queue stores the errors, so they name only the origin of a URL. Slack's tokens are in the path.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from peercore.base.failures import unsent
from peercore.base.url import origin_for_log, scheme_of
from peercore.pool.attempts import FirstAttempt, perform_maybe_traced
from peercore.pool.body import json_body
from peercore.pool.call import Call, CallKind, read_call
from peercore.pool.error_import import import_errors
from peercore.pool.headers import Headers
from peercore.pool.peer import Peer
from peercore.pool.refusals import ConnectionPoolError
from peercore.pool.registration import Registration


class PostResponse(NamedTuple):
    """A response that is not 2xx. `headers` ignores the case of names."""

    status: int
    reason: str
    headers: Headers
    body: bytes  # the decompressed beginning, or empty if it is unreadable
    redirect_origin: str  # the origin that the Location header leads to, or empty


def read_single_post(
    peer: Peer, registration: Registration, path: str, data: bytes, headers: Mapping[str, str] | None = None
) -> Call:
    """Return the call that POSTs `data` to the registration's `post_target` for `path`."""
    options = {"data": json_body(data), "headers": headers, "allow_redirects": False, "auto_decompress": False}
    call = read_call(
        "POST", registration.post_target(path), False, options, peer.timeouts(), peer.options.raise_for_status
    )
    call.bind(registration)
    call.kind = CallKind.SINGLE_POST
    call.idempotent = False  # with an Idempotency-Key, the native client would resend it if a reused connection broke
    return call


async def perform_single_post(peer: Peer, call: Call, first: FirstAttempt | None = None) -> PostResponse | None:
    """Perform such a call, or continue it after the fast path has made its `first` attempt, and convert the outcome."""
    try:
        response = await perform_maybe_traced(peer, call, first)
    except Exception as error:
        errors = await import_errors()
        if isinstance(error, errors.ServerError):
            return _post_response(call, error.status, error.message, error.headers, error.body)
        is_network_error = isinstance(error, (errors.ClientError, TimeoutError))
        if not is_network_error or isinstance(error, (errors.PoolSaturated, errors.InvalidAddress)):
            raise
        text = re.sub(r"(://[^\s/?]*)[/?]\S*", r"\1", str(error))  # some of aiohttp's errors quote the URL
        if reason := unsent.reason_of(error):
            message = f"no connection to peer {peer.peer_id} at {origin_for_log(call.registration.config.base_url)}"
            raise unsent.mark(ConnectionPoolError(f"{message}: {text or 'timed out'}"), reason) from None
        if text != str(error):
            raise errors.ClientError(text) from None
        raise
    if 200 <= response.status < 300:
        return None
    return _post_response(call, response.status, response.reason, response.headers, response.content)


def _post_response(call: Call, status: int, reason: str, headers: Headers, body: bytes) -> PostResponse:
    location = headers.get("Location", "")
    return PostResponse(status, reason, headers, body, location and _origin_of_redirect(call, location))


def _origin_of_redirect(call: Call, location: str) -> str:
    own = origin_for_log(call.registration.config.base_url)
    if location.startswith("//"):
        return origin_for_log(f"{scheme_of(own)}:{location}")
    return origin_for_log(location) if scheme_of(location) else own
