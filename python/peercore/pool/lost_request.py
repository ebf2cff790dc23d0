"""Recognizes a redirect after which the body of a GET would pass for the result of a request that never ran.

A 302 or 303 usually says that a POST has succeeded, and names its result. An error would make the caller repeat that
POST, so only the cases that are unlikely to mean success count here.
"""

from __future__ import annotations

from itertools import pairwise

from peercore.base.url import parse_url
from peercore.pool.call import Call, CallKind
from peercore.pool.error_import import import_errors
from peercore.pool.headers import Headers
from peercore.pool.peer import Peer
from peercore.pool.response import RequestInfo
lazy from peercore.pool import errors

MOVED_PERMANENTLY = 301
FOUND = 302


async def lost_request(
    peer: Peer, call: Call, info: RequestInfo, status: int, content_type: str
) -> errors.StatusError | None:
    """Return the error for a redirect that has turned the request into a GET, or None if all seems well.

    `info`, `status` and `content_type` are those of the last request and its response.
    """
    is_checked = call.kind is CallKind.BODY and call.raise_for_status is not False and not peer.options.v1_2
    if not is_checked or info.method == call.method:
        return None
    requests = [*(each.request_info for each in info.history), info]
    redirect, (before, after) = next(
        (response, pair)
        for response, pair in zip(info.history, pairwise(requests), strict=True)
        if pair[1].method != call.method
    )
    if redirect.status == MOVED_PERMANENTLY or (redirect.status == FOUND and _has_moved(before, after)):
        text = "Moved: the server has probably not processed the POST; its new URL is in request_info.url"
    elif 200 <= status < 300 and content_type.lower().startswith("text/html") and _sends_json(call):
        text = (
            f"the {call.method} was redirected to an HTML page, perhaps to log in; "
            "if that page is its result, use request_full"
        )
    else:
        return None
    await import_errors()
    return errors.StatusError(redirect.status, text, redirect.headers, after)


def _has_moved(before: RequestInfo, after: RequestInfo) -> bool:
    """Return whether the second URL has the same path at another origin."""
    old, new = parse_url(str(before.url)), parse_url(str(after.url))
    return old.origin != new.origin and old.rest.partition("?")[0] == new.rest.partition("?")[0]


def _sends_json(call: Call) -> bool:
    return "json" in (Headers([*call.applicable_defaults(), *call.headers]).getone("content-type") or "").lower()
