"""check_rate_limit: the limiter as a FastAPI dependency. Importing this module needs FastAPI."""

from __future__ import annotations

from fastapi import Depends
from starlette.requests import HTTPConnection

from peercore.compat import check_compat
from peercore.ratelimit.clients import IPV6_PREFIX, V1_2_IPV6_PREFIX, bounded_key, client_host, client_id
from peercore.ratelimit.endpoint import EndpointRateLimiter
from peercore.ratelimit.limiter import TokenBucketRateLimiter
from peercore.ratelimit.refusal import refusal
from peercore.ratelimit.target import Target
from peercore.services.rate_limiter import get_rate_limiter

Limiter = TokenBucketRateLimiter | EndpointRateLimiter


class _DefaultLimiter:
    """`get_rate_limiter` as an async dependency, because FastAPI makes a synchronous one wait for its thread pool.

    It hashes and compares equal to that function, so that ``dependency_overrides[get_rate_limiter]`` replaces it too.
    """

    async def __call__(self) -> TokenBucketRateLimiter:
        return get_rate_limiter()

    def __eq__(self, other: object) -> bool:
        return other is self or other is get_rate_limiter

    def __hash__(self) -> int:
        return hash(get_rate_limiter)


async def check_rate_limit(
    request: HTTPConnection,
    limiter: Limiter = Depends(_DefaultLimiter()),  # noqa: B008  # FastAPI's form
) -> None:
    """Limit a request or a WebSocket's handshake by client and route. Use it as ``Depends(check_rate_limit)``.

    A request that a middleware has already counted against the same limit is not counted again.

    Parameters
    ----------
    request
        The ``Request`` or ``WebSocket``. The bucket's key is ``<client>:<route>``, with the route's template, such as
        ``/items/{id}``. In compatibility mode, it has the request's path instead.
    limiter
        The default is the limiter of `get_rate_limiter`. For limits by path, write a dependency that awaits this
        function with an `EndpointRateLimiter`.

    Raises
    ------
    HTTPException
        The client is over its limit. The exception has status 429, and its only header is ``Retry-After``.
    TypeError
        `limiter` is not a rate limiter.
    """
    scope = request.scope
    target = Target(limiter)
    v1_2 = check_compat(None)
    path, rule = target.locate(scope, by_route=not v1_2, may_be_file=False)  # this route was meant to be limited
    client = client_id(client_host(scope), V1_2_IPV6_PREFIX if v1_2 else IPV6_PREFIX)
    allowed, info = await target.check(scope, bounded_key(f"{client}:{path}"), target.config(rule))
    if not allowed:
        raise refusal(info, request, every_header=False)
