"""The index of routes only narrows the scan: it gives the templates that trying every route gives."""

import gc
import random
import re
import weakref
from functools import wraps
from types import SimpleNamespace

import fastapi.routing
import pytest
import starlette.routing
from fastapi import APIRouter, FastAPI
from starlette.applications import Starlette
from starlette.routing import Host, Match, Mount, Route, Router, WebSocketRoute

from peercore.ratelimit.paths import shape
from peercore.ratelimit.route_index import flat, index_of
from peercore.ratelimit.routes import UNMATCHED, all_templates, has_route, route_template

WORDS = ["a", "ab", "abc", "a.b", "a+", "a|b", "é", "A", "7", "(a)"]
HOSTS = ["one.test", "two.test"]


async def endpoint():
    return None


async def opaque(scope, receive, send):
    """An application without routes."""


def request(path, method="GET", root_path="", host=HOSTS[0], kind="http"):
    headers = [(b"host", host.encode())]
    return {"type": kind, "method": method, "path": path, "root_path": root_path, "headers": headers}


def scan(routes, scope):
    """Return the template that trying every route gives, or None."""
    partial = None
    for route in flat(routes):
        match, child_scope = route.matches(scope)
        if match is Match.NONE:
            continue
        template = getattr(route, "path", None) or ""
        below = getattr(route, "routes", None)
        if below:
            rest = scan(below, {**scope, **child_scope})
            template = None if rest is None else template + rest
        elif below is not None:
            template += "/*"
        if template is not None and match is Match.FULL:
            return template
        partial = partial or template
    return partial


class AnyCase(Route):
    def matches(self, scope):
        return super().matches({**scope, "path": scope["path"].lower()})


class RandomApplication:
    """An application that grows and shrinks at random, at every level."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.app = self.random.choice([FastAPI, Starlette])()
        self.routers = [self.app.router]
        self._parameters = 0

    def path(self, max_segments=3, converters=("", "", ":int", ":path")):
        segments = []
        for _ in range(self.random.randint(1, max_segments)):
            self._parameters += 1
            parameter = f"{{p{self._parameters}{self.random.choice(converters)}}}"
            word = self.random.choice(WORDS)
            segments.append(self.random.choices([word, parameter, word + parameter], [6, 2, 1])[0])
        return "/" + "/".join(segments)

    def prefix(self):
        return self.random.choice(["", self.path(1, [""]), self.path(2, [""])])

    def child(self):
        child = self.random.choice([FastAPI, Starlette, Router, APIRouter, lambda: opaque])()
        if child is not opaque:
            self.routers.append(getattr(child, "router", child))
        return child

    def change(self):
        router = self.random.choice(self.routers)
        path = self.path() + self.random.choice(["", "", "/"])
        methods = [self.random.choice(["GET", "POST"])]
        kind = self.random.choice(["route"] * 5 + ["include"] * 2 + ["socket", "own", "mount", "host", "remove"])
        if kind == "include" and isinstance(router, APIRouter):
            included = APIRouter(prefix=self.prefix())
            included.add_api_route(path, endpoint, methods=methods)
            router.include_router(included, prefix=self.prefix())
            self.routers.append(included)
        elif kind == "mount":
            router.mount(self.prefix(), self.child())
        elif kind == "host":
            router.host(self.random.choice(HOSTS), self.child())
        elif kind == "socket":
            router.routes.append(WebSocketRoute(path, endpoint))
        elif kind == "own":
            router.routes.insert(0, AnyCase(path, endpoint, methods=methods))
        elif kind == "remove" and router.routes:
            position = self.random.randrange(len(router.routes))
            # FastAPI may go on serving a router that is removed from an included one.
            if router is self.app.router or not hasattr(router.routes[position], "original_router"):
                del router.routes[position]
        elif isinstance(router, APIRouter):
            router.add_api_route(path, endpoint, methods=methods)
        else:
            router.add_route(path, endpoint, methods=methods)
        if isinstance(router, APIRouter) and kind in ("mount", "host", "socket", "own", "remove"):
            # FastAPI itself overlooks these changes in an included router, until that gets another route.
            router.add_api_route(self.path(), endpoint)

    def request(self, templates):
        template = self.random.choice([self.path(), *self.random.sample(templates, min(4, len(templates)))])
        path = re.sub(r"\{.*?\}", lambda _: self.random.choice([*WORDS, "a/b"]), template)
        path = self.random.choice([path] * 6 + [path.upper(), path + "/", path + "/a", path + "\n", path[:-1]])
        root_path = self.random.choice(["", "", "/root", "/a"])
        path = self.random.choice([root_path, root_path, ""]) + path
        method, kind = self.random.choice([("GET", "http"), ("POST", "http"), ("HEAD", "http"), ("GET", "websocket")])
        return request(path, method, root_path, self.random.choice(HOSTS), kind)


def compare_with_the_scan(seed):
    """Return how many requests had a route."""
    subject = RandomApplication(seed)
    matched = 0
    for _ in range(10):
        for _ in range(subject.random.randint(1, 6)):
            subject.change()
        templates = list(all_templates(subject.app))
        for _ in range(20):
            scope = subject.request(templates)
            expected = scan(subject.app.routes, dict(scope)) or UNMATCHED
            assert route_template(subject.app, scope) == expected, (seed, scope)
            matched += expected != UNMATCHED
        shapes = set(map(shape, templates))
        for wanted in [*shapes, *(shape(subject.path()) for _ in range(5))]:
            assert has_route(subject.app, wanted) == (wanted in shapes), (seed, wanted)
    return matched


@pytest.mark.parametrize("seeds", [range(15), pytest.param(range(15, 3000), marks=pytest.mark.soak)], ids=len)
def test_random_applications_give_the_templates_of_the_plain_scan(seeds):
    assert sum(map(compare_with_the_scan, seeds)) > 40 * len(seeds)


def test_a_starlette_that_does_not_tell_the_routes_path_has_all_routes_tried(monkeypatch):
    app = Starlette(routes=[Route("/a", endpoint), Route("/b/{id}", endpoint)])
    with monkeypatch.context() as patch:
        patch.delattr(starlette.routing, "get_route_path", raising=False)
        index_of(app)
    assert route_template(app, request("/b/1")) == "/b/{id}"


@pytest.mark.skipif(not hasattr(starlette.routing, "get_route_path"), reason="needs Starlette 0.35")
def test_only_the_routes_that_may_match_are_tried():
    app, included = FastAPI(), APIRouter()
    for number in range(20):
        app.add_api_route(f"/items{number}/{{id}}", endpoint)
        included.add_api_route(f"/{{org}}/items{number}", endpoint)
    app.include_router(included, prefix="/orgs")
    app.router.routes += [Host("one.test", opaque), AnyCase("/own", endpoint)]
    for path, template in {"/items1/7": "/items1/{id}", "/orgs/x/items12": "/orgs/{org}/items12"}.items():
        assert [route.path for route in index_of(app).candidates(request(path))] == [template, "", "/own"]
    assert index_of(app) is index_of(app)


@pytest.mark.parametrize(
    ("regex", "path"),
    [
        (re.compile("^/items/$", re.IGNORECASE), "/ITEMS/"),
        (re.compile("^/items/?$"), "/items"),
        (re.compile(r"^/items\.{0,1}$"), "/items"),
        (re.compile("^/items/$|^/things$"), "/things"),
        (re.compile(r"^/\w+$"), "/things"),
        (re.compile(".*s"), "/things"),
    ],
)
def test_a_route_whose_expression_was_replaced_is_found(regex, path):
    route = Route("/items/", endpoint)
    route.path_regex = regex
    assert route_template(Router([route]), request(path)) == "/items/"


def test_a_patched_matches_is_always_tried(monkeypatch):
    original = fastapi.routing.APIRoute.matches
    patched = wraps(original)(lambda self, scope: original(self, {**scope, "path": scope["path"].lower()}))
    monkeypatch.setattr(fastapi.routing.APIRoute, "matches", patched)
    app = FastAPI()
    app.add_api_route("/items", endpoint)
    assert route_template(app, request("/ITEMS")) == "/items"


def test_a_mount_that_replaces_an_equal_one_is_followed():
    router = Router([Mount("/api", routes=[Route("/a", endpoint)])])
    assert route_template(router, request("/api/b")) == UNMATCHED
    router.routes[0] = Mount("/api", routes=[Route("/a", endpoint)])
    assert route_template(router, request("/api/b")) == UNMATCHED
    router.routes[0].routes.append(Route("/b", endpoint))
    assert route_template(router, request("/api/b")) == "/api/b"


def test_the_routes_of_another_framework_count_as_none():
    app = SimpleNamespace(routes=[SimpleNamespace(path="/items/{id}")])
    assert route_template(app, request("/items/1")) == UNMATCHED
    assert index_of(app) is None, "Litestar's application cannot hold an index, so each request would build one"


def test_the_index_does_not_keep_its_application_alive():
    app = Starlette(routes=[Route("/a", endpoint)])
    app.routes[0].application = app  # as FastAPI's routes have
    assert route_template(app, request("/a")) == "/a"
    alive = weakref.ref(app)
    del app
    gc.collect()
    assert alive() is None
