"""Route templates of an application, so that paths which differ only in a parameter share a bucket.

Middleware runs before routing, so the request's route is not known yet. This module finds the Starlette or FastAPI
router below the middleware, and matches the request against the routes that `route_index` selects.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from typing import Any

from peercore.ratelimit.paths import request_paths
from peercore.ratelimit.route_index import IndexedRoute, RouteIndex, flat, index_of

UNMATCHED = "*"
"""Stands for every path that the application has no route for."""
FILES = "**"
"""Ends the template of a route that serves static files."""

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


def serves_files(app: Any) -> bool:
    """Return whether `app` is Starlette's ``StaticFiles``, perhaps inside middleware."""
    module = sys.modules.get("starlette.staticfiles")
    return module is not None and any(isinstance(layer, module.StaticFiles) for layer in layers(app))


def route_template(router: Any, scope: Mapping[str, Any]) -> str:
    """Return the template of the route that will serve a request, as "/items/{id}", or `UNMATCHED`.

    Mounts and nested routers are joined. A route that knows the path but not the method counts as well.
    """
    if router is None:
        return UNMATCHED
    if root_path := getattr(router, "root_path", None):  # FastAPI applies it only inside a middleware that wraps it
        scope = {**scope, "root_path": root_path}
    index = index_of(router)
    return (index and _template(index, dict(scope))) or _frontend_template(router, scope) or UNMATCHED


def mount_template(scope: Mapping[str, Any]) -> str:
    """Return the template of the mounts that a request has passed, as "/tenants/{id}", or "" if there are none."""
    root: str = scope.get("root_path", "")
    mounts = root.removeprefix(scope.get("app_root_path", root))
    if not mounts or not scope.get("path_params"):
        return mounts
    # The root path has the values of the mounts' parameters. The outermost router knows their names.
    _, path, _ = request_paths(scope)
    template = route_template(scope.get("router"), {**scope, "root_path": "", "path": path})
    return "" if template == UNMATCHED else "/".join(template.split("/")[: mounts.count("/") + 1])


def has_route(router: Any, wanted: str) -> bool:
    """Return whether `router`, which may be None, has a template whose `paths.shape` is `wanted`."""
    return _has_shape(index_of(router), wanted)


def all_templates(router: Any) -> Iterator[str]:
    """Yield the templates of all routes of `router`, which may be None."""
    for route in flat(getattr(router, "routes", None) or ()):
        path = getattr(route, "path", None) or ""
        yield path
        if hasattr(route, "routes"):  # a mount
            yield from (path + below for below in all_templates(route if route.routes else router_of(route.app)))


def _template(index: RouteIndex, scope: dict[str, Any]) -> str | None:
    partial: str | None = None
    for route in index.candidates(scope):
        match, child_scope = route.matches(scope)
        if match.name == "NONE":
            continue
        template = _joined(route, scope, child_scope)
        if template is not None and match.name == "FULL":
            return template
        partial = partial or template
    return partial


def _joined(route: IndexedRoute, scope: dict[str, Any], child_scope: Any) -> str | None:
    """Return the template of `route` and of the routes below it; None when the path ends nowhere below it."""
    if not route.is_mount:
        return route.path
    below = _below(route)
    if below is None:
        # A mounted application that is no Starlette one, such as static files: its routes are unknown.
        return f"{route.path}/{FILES if serves_files(route.app) else UNMATCHED}"
    scope = {**scope, **child_scope}
    rest = _template(below, scope) or _frontend_template(router_of(route.app), scope)
    return None if rest is None else route.path + rest


def _below(mount: IndexedRoute) -> RouteIndex | None:
    """Return the index of a mount's routes. Starlette lists none if the mounted application is inside middleware."""
    return mount.below() or index_of(router_of(mount.app))


def _frontend_template(router: Any, scope: Mapping[str, Any]) -> str | None:
    """Return a template if FastAPI's ``frontend`` serves the request. Its static files are not among the routes."""
    match = getattr(getattr(router, "router", router), "_match_low_priority", None)
    return f"/{FILES}" if match is not None and match(dict(scope))[0].name == "FULL" else None


def _has_shape(index: RouteIndex | None, wanted: str) -> bool:
    if index is None:
        return False
    return wanted in index.shapes or any(
        wanted.startswith(mount.shape) and _has_shape(_below(mount), wanted.removeprefix(mount.shape))
        for mount in index.mounts
    )
