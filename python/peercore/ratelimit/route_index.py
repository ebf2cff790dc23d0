"""Selects the routes that may match a request, so that `routes` need not try every route of an application.

Starlette's and FastAPI's routes match only if their regular expression matches the path. The index groups them by the
literal text with which that expression begins. It only narrows the scan: each candidate's `matches` still decides, in
the router's order. A route that may match in another way, such as a ``Host``, is a candidate for every request.

Frameworks announce no change of their routes, so each use compares the lists of routes with copies. A route that is
modified in place after the first request keeps its old entry.
"""

from __future__ import annotations

import re
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from peercore.ratelimit.paths import shape

_ATTRIBUTE = "_peercore_route_index"
"""A router holds its own index. A cache elsewhere would keep the application alive, since routes refer to it."""

_FRAMEWORK_MODULES = ("starlette.routing", "fastapi.routing")

_LITERAL_START = re.compile(r"\^((?:\\\W|[^\\.^$*+?{}\[\]()])*)(?![*+?{])")
"""Matches the plain and escaped characters after a pattern's ``^``, except a last one that has a quantifier."""
_ESCAPE = re.compile(r"\\(\W)")


class IndexedRoute:
    """A route's attributes, read once because FastAPI's proxies for included routes are slow."""

    __slots__ = ("_below", "_route", "app", "is_mount", "matches", "path", "regex", "shape")

    def __init__(self, route: Any) -> None:
        self._route = route
        self._below: RouteIndex | None = None
        self.matches: Callable[[Mapping[str, Any]], tuple[Any, Any]] = route.matches
        self.app = getattr(route, "app", None)
        self.path: str = getattr(route, "path", None) or ""
        self.shape = shape(self.path)
        self.regex = _deciding_regex(route)
        self.is_mount = getattr(route, "routes", None) is not None  # a Host counts too

    def below(self) -> RouteIndex | None:
        """Return the index of a mount's routes, or None if it has none."""
        index = self._below = _current(self._below, self._route.routes)
        return index


class RouteIndex:
    """The routes of one router or mount, with those of its included routers. Immutable, and so thread-safe."""

    def __init__(self, routes: Iterable[Any]) -> None:
        # The copies come first, so that a route which another thread adds meanwhile makes this index outdated.
        self._copy = _RoutesCopy(routes)
        self._routes = [IndexedRoute(route) for route in flat(self._copy.routes)]
        self.shapes = frozenset(route.shape for route in self._routes)
        self.mounts = [route for route in self._routes if route.is_mount]
        # Starlette removes the root path in a way that depends on its version. Before 0.35 it had no function for that.
        self._route_path = getattr(sys.modules.get("starlette.routing"), "get_route_path", None)
        positions: defaultdict[str, list[int]] = defaultdict(list)
        for position, route in enumerate(self._routes):
            positions[_literal_prefix(route.regex)].append(position)
        self._lengths = sorted(set(map(len, positions)), reverse=True)
        self._by_prefix: dict[str, list[IndexedRoute]] = {}
        """For each prefix, the routes that have it or a shorter part of it, in the router's order."""
        for prefix in positions:
            parts = {prefix[:length] for length in self._lengths}
            found = sorted(position for part in parts for position in positions.get(part, ()))
            self._by_prefix[prefix] = [self._routes[position] for position in found]

    def is_current(self, routes: Iterable[Any]) -> bool:
        """Return whether the index was built from these routes, and no included router has changed since."""
        return self._copy.equals(routes)

    def candidates(self, scope: Mapping[str, Any]) -> Iterator[IndexedRoute]:
        """Yield the routes that may match a request, in the router's order."""
        if self._route_path is None:
            yield from self._routes
            return
        path = self._route_path(scope)
        for route in self._with_prefix_of(path):
            if route.regex is None or route.regex.match(path):
                yield route

    def _with_prefix_of(self, path: str) -> list[IndexedRoute]:
        for length in self._lengths:
            if (routes := self._by_prefix.get(path[:length])) is not None:
                return routes
        return []


class _RoutesCopy:
    """A copy of a list of routes, and of the lists of the routers that it includes."""

    def __init__(self, routes: Iterable[Any]) -> None:
        self.routes = list(routes)
        # A route that is replaced by an equal one has the same template. An equal mount or router may grow differently
        # from the one that it replaces, so those are compared by identity.
        self._containers: list[tuple[int, _RoutesCopy | None]] = []
        for position, route in enumerate(self.routes):
            if hasattr(route, "original_router"):  # FastAPI's entry for an included router
                self._containers.append((position, _RoutesCopy(route.original_router.routes)))
            elif hasattr(route, "routes"):  # a mount, whose own index watches its routes
                self._containers.append((position, None))

    def equals(self, routes: Iterable[Any]) -> bool:
        current = routes if type(routes) is list else list(routes)
        if current != self.routes:  # fast, because identical elements are not compared
            return False
        for position, included in self._containers:
            route = current[position]
            if route is not self.routes[position]:
                return False
            if included is not None and not included.equals(route.original_router.routes):
                return False
        return True


def index_of(router: Any) -> RouteIndex | None:
    """Return the index of a router's present routes. Return None if it has no routes, or is None."""
    known = getattr(router, _ATTRIBUTE, None)
    index = _current(known, getattr(router, "routes", None))
    if index is not known:
        with suppress(AttributeError):  # a router with __slots__ is indexed for each request
            setattr(router, _ATTRIBUTE, index)
    return index


def flat(routes: Iterable[Any]) -> Iterable[Any]:
    """Return `routes` with those of included routers in place; newer FastAPI keeps them apart, under no path."""
    fastapi_routing = sys.modules.get("fastapi.routing")
    contexts = getattr(fastapi_routing, "iter_route_contexts", None)
    return routes if contexts is None else contexts(routes)


def _current(index: RouteIndex | None, routes: Iterable[Any] | None) -> RouteIndex | None:
    """Return `index` if it is still that of `routes`, or else a new one. Return None if there are no routes."""
    # Other frameworks, such as Litestar, have `routes` too. They cannot be asked whether they match.
    if not routes or not hasattr(next(iter(routes), None), "matches"):
        return None
    return index if isinstance(index, RouteIndex) and index.is_current(routes) else RouteIndex(routes)


def _deciding_regex(route: Any) -> re.Pattern[str] | None:
    """Return the expression that a path must match for `route` to match. Return None if there may be other ways."""
    # A wrapper copies `__module__` from the function that it wraps, but keeps its own globals.
    module = getattr(route.matches, "__globals__", {}).get("__name__")
    regex = getattr(route, "path_regex", None)
    return regex if module in _FRAMEWORK_MODULES and isinstance(regex, re.Pattern) else None


def _literal_prefix(regex: re.Pattern[str] | None) -> str:
    """Return a text with which every match of `regex` begins.

    It is not taken from the route's template, because applications replace the expression, for example to ignore case.
    """
    if regex is None or regex.flags != re.UNICODE or "|" in regex.pattern:
        return ""
    start = _LITERAL_START.match(regex.pattern)
    return _ESCAPE.sub(r"\1", start[1]) if start else ""
