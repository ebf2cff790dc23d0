"""Route templates of an application, so that paths which differ only in a parameter share a bucket.

Middleware runs before routing, so the request's route is not known yet. This module finds the Starlette or FastAPI
router below the middleware, and matches the request against its routes.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

UNMATCHED = "*"
"""Stands for every path that the application has no route for."""

_MAX_LAYERS = 64


def layers(app: Any) -> Iterator[Any]:
    """Yield an ASGI application and those that it wraps, the outermost first."""
    for _ in range(_MAX_LAYERS):
        if app is None:
            return
        yield app
        app = getattr(app, "middleware_stack", None) or getattr(app, "app", None) or getattr(app, "_app", None)


def router_of(app: Any) -> Any:
    """Return the first layer of `app` that has routes, or None."""
    return next((layer for layer in layers(app) if hasattr(layer, "routes")), None)


def route_template(router: Any, scope: Mapping[str, Any]) -> str:
    """Return the template of the route that will serve a request, as "/items/{id}", or `UNMATCHED`.

    Mounts and nested routers are joined. A route that knows the path but not the method counts as well.
    """
    routes = getattr(router, "routes", None)
    return (routes and _template(routes, dict(scope))) or UNMATCHED


def all_templates(router: Any) -> Iterator[str]:
    """Yield the templates of all routes of `router`, which may be None."""
    for route in _flat(getattr(router, "routes", None) or ()):
        path = getattr(route, "path", None) or ""
        yield path
        yield from (path + below for below in all_templates(route))


def _template(routes: Iterable[Any], scope: dict[str, Any]) -> str | None:
    from starlette.routing import Match

    partial: str | None = None
    for route in _flat(routes):
        match, child_scope = route.matches(scope)
        if match is Match.NONE:
            continue
        template = _joined(route, scope, child_scope)
        if template is not None and match is Match.FULL:
            return template
        partial = partial or template
    return partial


def _flat(routes: Iterable[Any]) -> Iterable[Any]:
    """Return `routes` with those of included routers in place; newer FastAPI keeps them apart, under no path."""
    fastapi_routing = sys.modules.get("fastapi.routing")
    contexts = getattr(fastapi_routing, "iter_route_contexts", None)
    return routes if contexts is None else contexts(routes)


def _joined(route: Any, scope: dict[str, Any], child_scope: Any) -> str | None:
    """Return the template of `route` and of the routes below it; None when the path ends nowhere below it."""
    path: str = getattr(route, "path", None) or ""
    below = getattr(route, "routes", None)
    if below is None:
        return path
    if not below:
        # A mounted application that is no Starlette one, such as static files: its routes are unknown.
        return f"{path}/{UNMATCHED}"
    rest = _template(below, {**scope, **child_scope})
    return None if rest is None else path + rest
