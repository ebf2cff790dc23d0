"""check_rate_limit: the limiter as a FastAPI dependency. Importing this module needs FastAPI."""

from __future__ import annotations

from fastapi import Depends
from starlette.requests import HTTPConnection

from peercore.compat import check_compat
from peercore.ratelimit.clients import IPV6_PREFIX, bounded_key, checked_prefix, client_host, client_id
from peercore.ratelimit.endpoint import EndpointRateLimiter
from peercore.ratelimit.limiter import TokenBucketRateLimiter
from peercore.ratelimit.refusal import refusal
from peercore.ratelimit.target import Target
from peercore.services.rate_limiter import get_rate_limiter

Limiter = TokenBucketRateLimiter | EndpointRateLimiter


async def check_rate_limit(
    request: HTTPConnection,
    limiter: Limiter = Depends(get_rate_limiter),  # noqa: B008  # FastAPI's form
) -> None:
    """Limit a request, or the handshake of a WebSocket, by client and path.

    Parameters
    ----------
    request
        The Request or WebSocket. The bucket's key is "<client>:<path>".
    limiter
        For limits by path, pass an EndpointRateLimiter from a dependency of your own that awaits this one. A request
        that a middleware has counted against the same limit is not counted again.

    Raises
    ------
    HTTPException
        429 with the one header Retry-After.
    TypeError
        For a limiter that cannot check.
    """
    scope, target = request.scope, Target(limiter)
    path, rule = target.locate(scope)
    client = client_id(client_host(scope), checked_prefix(IPV6_PREFIX, check_compat(None)))
    allowed, info = await target.check(scope, bounded_key(f"{client}:{path}"), target.config(rule))
    if not allowed:
        raise refusal(info, request, every_header=False)
