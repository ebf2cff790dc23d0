"""`EndpointRateLimiter`, for applications whose paths need different limits.

It maps paths and templates to configurations, and keeps all buckets in one `TokenBucketRateLimiter`.
"""

from __future__ import annotations

import math
import re
import weakref
from collections.abc import Callable
from typing import Any, TypedDict, Unpack

from peercore.base import life_cycle
from peercore.compat import check_compat
from peercore.ratelimit.config import RateLimitConfig, new_config
from peercore.ratelimit.limiter import TokenBucketRateLimiter, logger
from peercore.ratelimit.paths import is_template, matching_template
from peercore.ratelimit.stores import Kind
from peercore.ratelimit.views import attributes_of

_FOREIGN_SYNTAX = re.compile(r"/[:<]|\?|\{[^}]*$|[^/]\*|\*.")
"""Unsupported syntax that causes a warning: Express and Flask parameters, queries, globs and regular expressions."""
_SPECIAL = frozenset(":<?{*")  # a path without these has no such syntax and is no template


def default_burst(requests_per_minute: int) -> int:
    """Burst size where none is given: a sixth of a minute's requests, at least 1. Errors as RateLimitConfig."""
    if type(requests_per_minute) is int:
        return requests_per_minute // 6 if requests_per_minute >= 6 else 1
    RateLimitConfig(requests_per_minute, validate=False)  # raises a clear error if the rate is not a number
    return max(1, int(requests_per_minute // 6)) if math.isfinite(requests_per_minute) else 1


class LimiterKeywords(TypedDict, total=False):
    """The keyword arguments that `EndpointRateLimiter` passes on to `TokenBucketRateLimiter`, for type checkers."""

    cleanup_interval: float
    max_buckets: int | None
    clock: Callable[[], float] | None
    integer_retry_after: bool
    enforce_window: bool
    max_waiters: int
    compat: str | None
    store: str | None
    name: str | None
    on_store_error: str
    store_timeout: float


class EndpointRateLimiter:
    """Limits requests with one token bucket for each client and path. Each path can have a limit of its own.

    An inner `TokenBucketRateLimiter` keeps the buckets.

    Parameters
    ----------
    default_rpm, default_burst
        The requests per minute and the burst size for paths that have no limit of their own.
    **options
        Options for the inner limiter, such as ``store``, ``name``, ``max_buckets`` and ``compat``.
    """

    __slots__ = ("__dict__", "__weakref__", "_endpoint_configs", "_rate_limiter", "default_config")

    _has_templates = False

    def __init__(self, default_rpm: int = 60, default_burst: int = 10, **options: Unpack[LimiterKeywords]) -> None:
        self._validate = not check_compat(options.get("compat"))
        self.default_config = RateLimitConfig(default_rpm, default_burst, validate=self._validate)
        self._endpoint_configs: dict[str, RateLimitConfig] = {}
        if options.get("name") is None:
            options["name"] = Kind(type(self).__qualname__)
        self._rate_limiter = TokenBucketRateLimiter(self.default_config, **options)
        self._own_inner_limiter()

    def _own_inner_limiter(self) -> None:
        # So that a middleware that is given the inner limiter applies the paths' limits too.
        self._rate_limiter._owner = weakref.ref(self)
        self._rate_limiter._path_limits = self._endpoint_configs

    async def start(self) -> None:
        """Start the inner limiter's cleanup task."""
        await self._rate_limiter.start()

    async def stop(self) -> None:
        """Stop the inner limiter's cleanup task."""
        await self._rate_limiter.stop()

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    def set_limit(self, path: str, requests_per_minute: int, burst_size: int | None = None) -> None:
        """Set the limit of one path, or of all paths that match a template.

        Parameters
        ----------
        path
            The path as its route has it, without the root path. It may be a template such as ``/users/{id}`` or
            ``/files/*``. All paths that match a template share one bucket for each client. A limit on the exact path
            takes precedence over templates. Among templates, the most specific one applies.
        requests_per_minute
            The sustained rate for each client.
        burst_size
            How many requests a client may make at once. The default is a sixth of the rate, and at least 1.

        Raises
        ------
        TypeError, ValueError
            `path` is not a string, or a number is out of range.
        """
        if not isinstance(path, str):
            raise TypeError(f"path must be a str, got {path!r}: call set_limit once for each path")
        is_plain = _SPECIAL.isdisjoint(path)
        if not is_plain and _FOREIGN_SYNTAX.search(path):
            logger.warning('The limit on %r matches only that exact path; write "/users/{id}" or "/files/*"', path)
        burst_size = default_burst(requests_per_minute) if burst_size is None else burst_size
        self._endpoint_configs[path] = new_config(requests_per_minute, burst_size, f"rl:{path}", self._validate)
        if not is_plain and self._validate and is_template(path):
            self._has_templates = True

    def get_limit(self, path: str) -> RateLimitConfig:
        """Return the configuration that was set for exactly this path or template.

        If there is none, the method returns the ``default_config`` object itself, not a copy.
        """
        return self._endpoint_configs.get(path, self.default_config)

    async def check(self, client_id: str, path: str) -> tuple[bool, dict[str, Any]]:
        """Check one request of a client for a path.

        The bucket's key is ``<client_id>:<path>``, and the path's limit applies. If the path matches a template of
        `set_limit`, the template takes the place of the path. The result is ``(allowed, info)``, as for
        `TokenBucketRateLimiter.check_rate_limit`.
        """
        if self._has_templates and path not in self._endpoint_configs:
            path = matching_template(self._endpoint_configs, str(path)) or path
        return await self._rate_limiter.check_rate_limit(f"{client_id}:{path}", self.get_limit(path))

    async def get_stats(self) -> dict[str, int]:
        """Return the counters of `TokenBucketRateLimiter.get_stats`.

        The additional key ``endpoint_configs`` is the number of paths and templates that have a limit of their own.
        """
        stats = await self._rate_limiter.get_stats()
        stats["endpoint_configs"] = len(self._endpoint_configs)
        return stats

    def __getstate__(self) -> dict[str, Any]:
        return attributes_of(self)

    def __setstate__(self, state: dict[str, Any]) -> None:
        for name, value in {"_validate": True, **state}.items():  # v1.2's pickles lack it
            object.__setattr__(self, name, value)
        if getattr(self._rate_limiter, "_owner", None) is None:  # a shallow copy shares it with its owner
            self._own_inner_limiter()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} endpoints={len(self._endpoint_configs)} {self._rate_limiter!r}>"
