"""Finds and checks the limit that applies to a request, for `middleware` and `dependency`.

Applications pass a `TokenBucketRateLimiter`, an `EndpointRateLimiter`, or the latter's inner limiter. `Target` gives
all three one interface. Callers use `locate`, `config` and `check`, in that order. A *rule* is the path or template
under which a limit is configured.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Awaitable, Mapping
from types import MappingProxyType
from typing import Any, Protocol

from peercore.ratelimit.headers import Info, Policy
from peercore.ratelimit.paths import matching_template, request_paths, shape
from peercore.ratelimit.routes import FILES, UNMATCHED, has_route, mount_template, route_template

COUNTED = "peercore.rate_limits"
"""Entry of the ASGI scope: (limiter, key, configuration, info) for each middleware that the request is inside."""

_NO_PATHS: Mapping[str, Any] = MappingProxyType({})
_MINUTE_S = 60


class _Checks(Protocol):
    def check_rate_limit(self, key: Any, config: Any = None) -> Awaitable[tuple[bool, Info]]: ...


class _Orphans:
    """Stands in for a garbage-collected `EndpointRateLimiter` whose inner limiter is still in use."""

    def __init__(self, limits: Mapping[str, Any]) -> None:
        self._endpoint_configs = limits

    def get_limit(self, path: str) -> Any:
        return self._endpoint_configs[path]


class Target:
    """Wraps a limiter. `core` is the object that has the buckets, and `paths` has the limits for single paths.

    With an `EndpointRateLimiter`, its `get_limit` decides for every request, as in its own `check`. With its inner
    limiter, `get_limit` decides only for the configured paths, and the inner limiter decides for the rest.

    Any object with the same methods works, and others raise TypeError. `check_rate_limit` is looked up at each call, so
    overrides and patches apply. The native method does not yield to the event loop.
    """

    __slots__ = ("_every_path", "_table", "core", "limiter")

    def __init__(self, limiter: Any, apply_endpoint_limits: bool = True) -> None:
        self.limiter = limiter
        core: Any = limiter if hasattr(limiter, "check_rate_limit") else getattr(limiter, "_rate_limiter", None)
        if not hasattr(core, "check_rate_limit"):
            raise TypeError(f"rate_limiter must be a TokenBucketRateLimiter or an EndpointRateLimiter, got {limiter!r}")
        self.core: _Checks = core
        # This strong reference keeps the path limits alive if the application drops their owner.
        self._table: Any = _owner_of(limiter, core) if apply_endpoint_limits else None
        self._every_path = self._table is limiter

    def __repr__(self) -> str:
        return f"<Target {self.limiter!r} paths={sorted(self.paths)}>"

    @property
    def paths(self) -> Mapping[str, Any]:
        """path -> configuration, live; empty without a path table."""
        return _NO_PATHS if self._table is None else self._table._endpoint_configs

    def locate(
        self, scope: Mapping[str, Any], router: Any = None, by_route: bool = False, may_be_file: bool = True
    ) -> tuple[str, str]:
        """Return the path to use in the bucket's key, and the rule.

        A limit on the exact path takes precedence over a template. `router` defaults to ``scope["app"]``. Without
        `may_be_file`, a route that ends in ``:path}`` is treated like any other.
        """
        paths = request_paths(scope)
        limits = self.paths
        for path in paths:
            if path in limits:
                return paths[0], path
        router = router or scope.get("app")
        otherwise = paths[0], paths[1] if len(paths) > 1 else paths[0]
        if by_route:
            rule = route_template(router, scope)
            if not self._keeps_path(rule, otherwise[1], may_be_file and scope.get("method") in ("GET", "HEAD")):
                otherwise = mount_template(scope) + rule, rule
        if limits and otherwise[1] not in limits:
            for path in paths:
                template = matching_template(limits, path)
                if template is not None and not _names_another_route(template, router, scope):
                    return paths[0].removesuffix(path) + template, template
        return otherwise

    def _keeps_path(self, template: str, path: str, may_read_file: bool) -> bool:
        """Return whether a request needs the bucket of its path, although the others are keyed by route."""
        if template.endswith(FILES):  # one page loads many static files at once
            return True
        if template.endswith(":path}") and may_read_file:  # Gradio and others serve their files this way
            return self.is_default(self.config(template))
        # An overridden `get_limit` may have a limit for the path, which it could not find by an unknown route.
        return template.endswith(UNMATCHED) and not self.is_default(self.config(path))

    def config(self, rule: str) -> Any:
        """Return the configuration of `rule`; None leaves it to the limiter."""
        table = self._table
        if table is not None and (self._every_path or rule in table._endpoint_configs):
            return table.get_limit(rule)
        return None

    def is_default(self, config: Any) -> bool:
        """Whether `config` is that of the paths without a limit of their own."""
        return config is None or config is getattr(self._table, "default_config", None)

    async def check(self, scope: Mapping[str, Any], key: Any, config: Any) -> tuple[bool, Info]:
        """Return (allowed, info). If an outer middleware has checked the same limit, reuse its result."""
        if COUNTED in scope:
            earlier = [each for each in scope[COUNTED] if each[0] is self.core and each[1] == key]
            for _, _, its_config, info in earlier:
                if its_config is config:
                    return True, info
            if earlier:  # another limit has this key
                key = f"{key}#{len(earlier) + 1}"
        if config is None:
            return await self.core.check_rate_limit(key)
        return await self.core.check_rate_limit(key, config)

    def policy(self, key: Any, rule: str, info: Info) -> Policy:
        """Return the limit that applied: the path's, the key's or the default one."""
        name = rule if rule in self.paths else "default"
        config = self.config(rule)
        if config is None and hasattr(self.core, "get_config"):
            config = self.core.get_config(key)
        # The rate is per minute whatever the reporting window says, unless the window is enforced.
        enforced = getattr(self.core, "_enforce_window", False)
        window_s = info["window"] if enforced else _MINUTE_S
        if config is None:
            return Policy(name, window_s)
        if enforced and config.burst_size >= info["limit"]:
            return Policy(name, window_s, reset_s=min(info["reset_at"] - self._now(), window_s))
        return Policy(name, window_s, config.burst_size, config.refill_rate)

    def _now(self) -> float:
        """Return the time on the limiter's clock, which ``reset_at`` refers to."""
        clock = getattr(self.core, "_native_options", {}).get("clock") or time.time
        return clock()


def _names_another_route(template: str, router: Any, scope: Mapping[str, Any]) -> bool:
    """Whether `template` is that of one route and the request goes to another, as /users/me beside /users/{id}."""
    wanted = shape(template)
    if template.endswith(("/*", ":path}")) or shape(route_template(router, scope)) in (wanted, UNMATCHED):
        return False
    return has_route(router, wanted)


def _owner_of(limiter: Any, core: Any) -> Any:
    """Return the object with the path table: the limiter itself, or the one that built it, or None."""
    if limiter is not core:
        return limiter
    owner = getattr(core, "_owner", None)
    if isinstance(owner, weakref.ref) and (alive := owner()) is not None:
        return alive
    limits = getattr(core, "_path_limits", None)  # a copy has them too
    return _Orphans(limits) if isinstance(limits, dict) and limits else None
