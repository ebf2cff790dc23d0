"""Decorators that limit a function per client."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable
from typing import Any

from peercore.compat import check_compat
from peercore.ratelimit.clients import (
    IPV6_PREFIX,
    UNKNOWN_CLIENT,
    TrustedProxies,
    bounded_key,
    checked_prefix,
    client_id,
)
from peercore.ratelimit.config import RateLimitConfig
from peercore.ratelimit.endpoint import default_burst
from peercore.ratelimit.errors import RateLimitExceeded
from peercore.ratelimit.limiter import DEFAULT_STORE_TIMEOUT_S, TokenBucketRateLimiter
from peercore.ratelimit.refusal import refusal
from peercore.ratelimit.stores import Kind
from peercore.ratelimit.wrappers import checked

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

_NO_STORE_OPTIONS = (None, None, "local", DEFAULT_STORE_TIMEOUT_S)


def rate_limit(
    requests_per_minute: int = 60,
    burst_size: int | None = None,
    *,
    trusted_proxies: str | Iterable[str] = (),
    ipv6_prefix: int = IPV6_PREFIX,
    integer_retry_after: bool = False,
    limiter: TokenBucketRateLimiter | None = None,
    compat: str | None = None,
    store: str | None = None,
    name: str | None = None,
    on_store_error: str = "local",
    store_timeout: float = DEFAULT_STORE_TIMEOUT_S,
) -> Decorator:
    """Return a decorator that limits how often each client may call a function.

    The function stays what it is to FastAPI and Starlette: an endpoint, a WebSocket endpoint, a stream or a dependency.
    Generator functions stay generator functions; awaiting a call of one checks at once and returns the generator. Any
    other becomes a coroutine function, which runs a plain `def` in the thread pool when it serves a request, and in
    place otherwise.

    The client is that of the Request or WebSocket among the arguments. Where the function takes none, or is a
    generator, its signature gains a keyword that FastAPI fills in. Calls outside a request share the client "unknown".
    Admitted requests carry the limiter's info as `request.state.rate_limit_info`.

    A refused call raises HTTPException(429), or RateLimitExceeded without FastAPI and Starlette. A refused WebSocket
    gets a 429 too, or is closed with code 1008 where it cannot.

    Parameters
    ----------
    requests_per_minute
        Sustained rate.
    burst_size
        Calls at once; None: a sixth of the rate, at least 1.
    trusted_proxies
        Addresses and networks whose X-Forwarded-For is trusted; "*" trusts every peer, and its first element, as v1.2.
    ipv6_prefix
        IPv6 addresses that agree in so many leading bits are one client; 128 counts each address.
    integer_retry_after
        Report whole seconds by v1.2's formula.
    limiter
        Where the buckets are kept, under "<client>:<function name>"; a second function of that name gets "#2" after
        it. None: one limiter for each function. The wrapper shows it as its attribute `rate_limiter`.
    compat
        "v1.2" selects v1.2's behaviour; a burst of 0 then means none given.
    store, name, on_store_error, store_timeout
        As for TokenBucketRateLimiter; not beside `limiter`. Functions of one `name` share their buckets, under
        "<client>:<name>". The default name also follows from that of the function.

    Raises
    ------
    TypeError, ValueError
        For arguments out of range.
    """
    v1_2 = check_compat(compat)
    proxies = TrustedProxies("*" if v1_2 else trusted_proxies)
    prefix = checked_prefix(ipv6_prefix, v1_2)
    if burst_size is None or (v1_2 and not burst_size):
        burst_size = default_burst(requests_per_minute)
    config = RateLimitConfig(requests_per_minute, burst_size, validate=not v1_2)
    if limiter is not None and (store, name, on_store_error, store_timeout) != _NO_STORE_OPTIONS:
        raise ValueError("store, name, on_store_error and store_timeout do not apply beside limiter=: pass them to it")

    def decorator(func: Callable[..., Any]) -> Callable[..., Any]:
        if not callable(func):
            raise TypeError(f"rate_limit decorates functions, got {func!r}")
        function_name = getattr(func, "__name__", type(func).__name__)
        own = limiter
        if own is None:
            own = TokenBucketRateLimiter(
                config,
                integer_retry_after=integer_retry_after,
                compat=compat,
                store=store,
                name=Kind(f"rate_limit.{function_name}") if name is None else name,
                on_store_error=on_store_error,
                store_timeout=store_timeout,
            )
        wrapper = checked(func, _Limit(name or function_name, own, config, proxies, prefix))
        wrapper.rate_limiter = own  # type: ignore[attr-defined]
        return wrapper

    return decorator


def strict_limit(func: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Limit a function to 10 calls per minute and client, 3 at once. Usable bare or called."""
    return _bare_or_called(rate_limit(requests_per_minute=10, burst_size=3), func)


def standard_limit(func: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Limit a function to 60 calls per minute and client, 10 at once. Usable bare or called."""
    return _bare_or_called(rate_limit(requests_per_minute=60, burst_size=10), func)


def generous_limit(func: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Limit a function to 100 calls per minute and client, 20 at once. Usable bare or called."""
    return _bare_or_called(rate_limit(requests_per_minute=100, burst_size=20), func)


def _bare_or_called(decorator: Decorator, func: Callable[..., Any] | None) -> Callable[..., Any]:
    return decorator if func is None else decorator(func)


class _Limit:
    """The limit of one decorated function."""

    def __init__(
        self, name: str, limiter: TokenBucketRateLimiter, config: RateLimitConfig, proxies: TrustedProxies, prefix: int
    ) -> None:
        self._limiter, self._config, self._proxies, self._prefix = limiter, config, proxies, prefix
        self._name, number = name, 1
        while _limits.setdefault((id(limiter), self._name), self) is not self:
            number += 1
            self._name = f"{name}#{number}"

    async def admit(self, connection: Any) -> None:
        _enforce(connection, *await self._limiter.check_rate_limit(self._key(connection), self._config))

    def admit_now(self, connection: Any) -> None:
        _enforce(connection, *self._limiter.check_now(self._key(connection), self._config))

    def _key(self, connection: Any) -> str:
        host = UNKNOWN_CLIENT if connection is None else self._proxies.client(connection.scope)
        return bounded_key(f"{client_id(host, self._prefix)}:{self._name}")


_limits: weakref.WeakValueDictionary[tuple[int, str], _Limit] = weakref.WeakValueDictionary()
"""By limiter and name. A function that is gone frees its name, so one that is redefined keeps its buckets."""


def _enforce(connection: Any, allowed: bool, info: dict[str, Any]) -> None:
    if not allowed:
        raise _refused(info, connection)
    if connection is not None:
        connection.state.rate_limit_info = info


def _refused(info: dict[str, Any], connection: Any) -> Exception:
    try:
        return refusal(info, connection, every_header=True)
    except ImportError:
        return RateLimitExceeded(f"Rate limit exceeded, retry after {info['retry_after']} s")
