"""v1.2's `services.rate_limiter`: token buckets, with decorators and ASGI middleware.

Importing it needs neither FastAPI nor Starlette and configures no logging. `check_rate_limit`, the FastAPI dependency,
is made on first use, because its signature holds a `Depends` object.
"""

from __future__ import annotations

from contextlib import suppress
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from peercore.ratelimit.config import RateLimitConfig, RateLimitState
from peercore.ratelimit.decorators import generous_limit, rate_limit, standard_limit, strict_limit
from peercore.ratelimit.endpoint import EndpointRateLimiter
from peercore.ratelimit.errors import RateLimitExceeded
from peercore.ratelimit.limiter import TokenBucketRateLimiter, logger
from peercore.ratelimit.middleware import RateLimitMiddleware

if TYPE_CHECKING:
    from peercore.ratelimit.dependency import check_rate_limit

__all__ = [
    "EndpointRateLimiter",
    "RateLimitConfig",
    "RateLimitExceeded",
    "RateLimitMiddleware",
    "RateLimitState",
    "TokenBucketRateLimiter",
    "generous_limit",
    "get_endpoint_rate_limiter",
    "get_rate_limiter",
    "init_rate_limiters",
    "logger",
    "rate_limit",
    "shutdown_rate_limiters",
    "standard_limit",
    "strict_limit",
]
with suppress(ImportError):
    if find_spec("fastapi") is not None:
        __all__ += ["check_rate_limit"]

_default_limiter: TokenBucketRateLimiter | None = None
_endpoint_limiter: EndpointRateLimiter | None = None

_STANDARD_LIMITS = {"/message": (60, 10), "/auth/token": (10, 2), "/register": (30, 5), "/peers": (120, 20)}
"""path -> (requests per minute, burst) that `init_rate_limiters` sets."""


def get_rate_limiter() -> TokenBucketRateLimiter:
    """Return the process's default limiter. The first call creates it."""
    global _default_limiter
    if _default_limiter is None:
        # Worker processes that share limits match unnamed limiters by their order of creation. This one is created on
        # demand, so that order could differ, and it needs a name.
        _default_limiter = TokenBucketRateLimiter(name="get_rate_limiter")
    return _default_limiter


def get_endpoint_rate_limiter() -> EndpointRateLimiter:
    """Return the process's limiter with limits by path, for use in `RateLimitMiddleware`. The first call creates it."""
    global _endpoint_limiter
    if _endpoint_limiter is None:
        _endpoint_limiter = EndpointRateLimiter(name="get_endpoint_rate_limiter")
    return _endpoint_limiter


async def init_rate_limiters() -> None:
    """Start the limiters of `get_rate_limiter` and `get_endpoint_rate_limiter`, and set v1.2's standard limits.

    The standard limits apply to the paths ``/message``, ``/auth/token``, ``/register`` and ``/peers``. You may call
    this function again, which sets those four limits again.
    """
    await get_rate_limiter().start()
    endpoint = get_endpoint_rate_limiter()
    await endpoint.start()
    for path, (requests_per_minute, burst_size) in _STANDARD_LIMITS.items():
        endpoint.set_limit(path, requests_per_minute, burst_size)


async def shutdown_rate_limiters() -> None:
    """Stop the cleanup tasks of the process's two limiters. The limiters stay usable, and keep their buckets."""
    if _default_limiter is not None:
        await _default_limiter.stop()
    if _endpoint_limiter is not None:
        await _endpoint_limiter.stop()


# Pickles record the module, so it has to be v1.2's.
for _public in (
    EndpointRateLimiter,
    RateLimitConfig,
    RateLimitExceeded,
    RateLimitMiddleware,
    RateLimitState,
    TokenBucketRateLimiter,
    generous_limit,
    rate_limit,
    standard_limit,
    strict_limit,
):
    _public.__module__ = __name__
del _public


def __getattr__(name: str) -> Any:
    if name == "check_rate_limit":
        from peercore.ratelimit import dependency

        function = dependency.check_rate_limit
        function.__module__ = __name__
        globals()[name] = function
        return function
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
