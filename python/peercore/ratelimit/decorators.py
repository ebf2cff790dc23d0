"""Decorators that limit a function per client.

Use them when single endpoints need a limit, and not the whole application. This module chooses the limiter and the
bucket's key. `wrappers` builds the wrapper function, and `refusal` builds the exception for a denied call.
"""

from __future__ import annotations

import inspect
import sys
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from peercore.compat import check_compat, v1_2_defaults
from peercore.ratelimit.clients import (
    IPV6_PREFIX,
    UNKNOWN_CLIENT,
    V1_2_IPV6_PREFIX,
    TrustedProxies,
    bounded_key,
    checked_prefix,
    client_id,
)
from peercore.ratelimit.config import RateLimitConfig
from peercore.ratelimit.decorator_order import is_above_route
from peercore.ratelimit.denial_log import logger
from peercore.ratelimit.endpoint import default_burst
from peercore.ratelimit.errors import RateLimitExceeded
from peercore.ratelimit.keys import extended_key
from peercore.ratelimit.limiter import DEFAULT_STORE_TIMEOUT_S, TokenBucketRateLimiter
from peercore.ratelimit.refusal import refusal
from peercore.ratelimit.stores import Kind
from peercore.ratelimit.wrappers import checked

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

_NO_STORE_OPTIONS = (None, None, "local", DEFAULT_STORE_TIMEOUT_S)


@v1_2_defaults(trusted_proxies="*", ipv6_prefix=V1_2_IPV6_PREFIX, integer_retry_after=True)
def rate_limit(
    requests_per_minute: int = 60,
    burst_size: int | None = None,
    *,
    key_func: Callable[[Any], Any] | None = None,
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

    You can decorate an endpoint, a WebSocket endpoint, a stream or a dependency of FastAPI or Starlette. A function
    stays synchronous, async or a generator function. If you await a call of a generator function, the limit is checked
    at once and you get the generator.

    A synchronous function can wait for Redis or for an async `key_func` only if FastAPI or Starlette runs it in a
    thread, and so not below an async decorator. Elsewhere its call raises `RuntimeError` for Redis, and `TypeError` for
    the `key_func`.

    The decorator identifies the client by the ``Request`` or ``WebSocket`` among the arguments. If the function takes
    neither, or is a generator function, its signature gains a keyword parameter that FastAPI fills in. Calls
    outside a request share the client ``"unknown"``. An admitted request has the limiter's info as
    ``request.state.rate_limit_info``.

    A refused call raises ``HTTPException`` with status 429. If neither FastAPI nor Starlette is installed, it raises
    `RateLimitExceeded`. A refused WebSocket gets status 429 too. Where that response cannot be sent, the WebSocket is
    closed with code 1008.

    The decorated function has its limiter as the attribute ``rate_limiter``.

    Parameters
    ----------
    requests_per_minute
        The sustained rate for each client.
    burst_size
        How many calls a client may make at once. The default is a sixth of the rate, and at least 1.
    key_func
        A sync or async function that takes the ``Request`` or ``WebSocket`` and returns what identifies the client,
        such as a user's name. The result replaces the client's address in the key, so each function still has its own
        buckets. It is not called outside a request. Its exceptions propagate.
    trusted_proxies
        The addresses and networks of the proxies whose ``X-Forwarded-For`` header is trusted. ``"*"`` trusts every peer
        and takes the header's first address, as v1.2 does.
    ipv6_prefix
        IPv6 addresses that share this many leading bits count as one client. With 128, each address is a client.
    integer_retry_after
        Report ``retry_after`` in whole seconds, as v1.2 did.
    limiter
        The limiter that keeps the buckets. By default, each function gets a limiter of its own. A bucket's key is
        ``<client>:<function name>``. If a second function of the same name uses the limiter, its keys end in ``#2``.
    compat
        ``"v1.2"`` selects v1.2's behaviour for the options that you do not pass. A `burst_size` of 0 then selects the
        default, a synchronous function becomes a coroutine function, and the wrong order of decorators only logs a
        warning.
    store, name, on_store_error, store_timeout
        These options are passed to the function's own `TokenBucketRateLimiter`, so you cannot combine them with
        `limiter`. Functions with the same `name` and the same shared store use the same buckets, whose keys are
        ``<client>:<name>``. The default name also depends on the function's name.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or is out of range.
    TypeError
        The decorator is above the route decorator, where it would have no effect.
    """
    v1_2 = check_compat(compat)
    if key_func is not None and not callable(key_func):
        raise TypeError(f"key_func must be callable, got {key_func!r}")
    proxies = TrustedProxies(trusted_proxies)
    prefix = checked_prefix(ipv6_prefix)
    if burst_size is None or (v1_2 and not burst_size):
        burst_size = default_burst(requests_per_minute)
    config = RateLimitConfig(requests_per_minute, burst_size, validate=not v1_2)
    if limiter is not None and (store, name, on_store_error, store_timeout) != _NO_STORE_OPTIONS:
        raise ValueError(
            "store, name, on_store_error and store_timeout cannot be combined with limiter=: pass them to the limiter"
        )

    def client_of(connection: Any) -> Any:
        if connection is None:
            return UNKNOWN_CLIENT
        return client_id(proxies.client(connection.scope), prefix) if key_func is None else key_func(connection)

    def decorator(func: Callable[..., Any]) -> Callable[..., Any]:
        if not callable(func):
            raise TypeError(f"rate_limit can only decorate functions, got {func!r}")
        function_name = getattr(func, "__name__", type(func).__name__)
        if is_above_route(func):
            problem = f"the rate limit on {function_name} has no effect: move its decorator below the route decorator"
            if not v1_2:
                raise TypeError(problem)
            logger.warning("%s", problem)  # v1.2's own example has this order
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
        wrapper = checked(func, _Limit(name or function_name, own, config, client_of), v1_2=v1_2)
        wrapper.rate_limiter = own  # type: ignore[attr-defined]
        return wrapper

    return decorator


def strict_limit(func: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Limit each client to 10 calls a minute, with a burst of 3. Use this decorator with or without parentheses."""
    return _bare_or_called(rate_limit(requests_per_minute=10, burst_size=3), func)


def standard_limit(func: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Limit each client to 60 calls a minute, with a burst of 10. Use this decorator with or without parentheses."""
    return _bare_or_called(rate_limit(requests_per_minute=60, burst_size=10), func)


def generous_limit(func: Callable[..., Any] | None = None) -> Callable[..., Any]:
    """Limit each client to 100 calls a minute, with a burst of 20. Use this decorator with or without parentheses."""
    return _bare_or_called(rate_limit(requests_per_minute=100, burst_size=20), func)


def _bare_or_called(decorator: Decorator, func: Callable[..., Any] | None) -> Callable[..., Any]:
    return decorator if func is None else decorator(func)


class _Limit:
    """The limit of one decorated function. It implements `wrappers.Check`."""

    def __init__(
        self, name: str, limiter: TokenBucketRateLimiter, config: RateLimitConfig, client_of: Callable[[Any], Any]
    ) -> None:
        self._limiter = limiter
        self._config = config
        self._client_of = client_of
        self._name = name
        number = 1
        while _limits.setdefault((id(limiter), self._name), self) is not self:
            number += 1
            self._name = f"{name}#{number}"

    def admit(self, connection: Any) -> Awaitable[None]:
        return self._admit_client(connection, self._client_of(connection))

    async def _admit_client(self, connection: Any, client: Any) -> None:
        if type(client) is not str and inspect.isawaitable(client):
            client = await client
        _enforce(connection, *await self._limiter.check_rate_limit(self._key(client), self._config))

    def admit_now(self, connection: Any) -> None:
        client = self._client_of(connection)
        is_async = type(client) is not str and inspect.isawaitable(client)
        must_wait = is_async or getattr(self._limiter, "_remote", None) is not None
        if must_wait and _run_from_worker_thread(self._admit_client, connection, client):
            return
        if is_async:
            if inspect.iscoroutine(client):
                client.close()
            raise TypeError(f"the synchronous function {self._name} cannot wait for an async key_func: make it async")
        _enforce(connection, *self._limiter.check_now(self._key(client), self._config))

    def _key(self, client: Any) -> Any:
        key = extended_key(client, self._name)
        return bounded_key(key) if type(key) is str else key


_limits: weakref.WeakValueDictionary[tuple[int, str], _Limit] = weakref.WeakValueDictionary()
"""The limits by limiter id and name. A collected function frees its name, so a redefined one keeps its buckets."""


def _run_from_worker_thread(work: Callable[..., Awaitable[None]], *arguments: Any) -> bool:
    """Run `work` on the event loop, from a thread of Starlette's pool. In any other thread, only return False."""
    if "anyio" not in sys.modules:
        return False
    from anyio import from_thread

    has_started = False

    async def start(*given: Any) -> None:
        nonlocal has_started
        has_started = True
        await work(*given)

    try:
        from_thread.run(start, *arguments)
    except RuntimeError:  # which is also how AnyIO refuses other threads
        if has_started:
            raise
    return has_started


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
