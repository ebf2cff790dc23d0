"""A limit above the route decorator is reported, and no correct order is."""

from __future__ import annotations

import functools
import gc
from unittest.mock import patch

import pytest
from asgi_client import ask
from fastapi import APIRouter, FastAPI

from peercore.services.rate_limiter import generous_limit, rate_limit, standard_limit, strict_limit

WRONG_ORDER = "login has no effect: move its decorator below the route decorator"


@pytest.fixture
def app():
    return FastAPI()


def traced(func):
    @functools.wraps(func)
    async def wrapper(*args, **kwargs):
        return await func(*args, **kwargs)

    return wrapper


async def statuses(app, path):
    return [(await ask(app, path)).status for _ in range(2)]


def own_preset(func):
    return rate_limit(10, 2)(func)


@pytest.mark.parametrize(
    "limit", [rate_limit(), strict_limit, strict_limit(), standard_limit, generous_limit, own_preset]
)
@pytest.mark.parametrize("owner", [FastAPI, APIRouter])
@pytest.mark.parametrize("kind", ["post", "api_route", "websocket", "websocket_route"])
def test_a_limit_above_the_route_raises(limit, owner, kind):
    route = getattr(owner(), kind)("/login")
    with pytest.raises(TypeError, match=WRONG_ORDER):

        @limit
        @route
        async def login(): ...


def test_other_decorators_do_not_hide_the_order(app):
    gc.collect()  # the route decorators of earlier tests
    with pytest.raises(TypeError, match=WRONG_ORDER):

        @traced
        @rate_limit(
            requests_per_minute=1,
        )
        @traced
        @app.post("/login")
        @traced
        def login[Name](name: str = ""):
            yield name


@pytest.mark.parametrize("generation", [0, 1, 2])
@pytest.mark.parametrize("is_before_the_route", [False, True])
def test_a_garbage_collection_does_not_hide_the_route(app, generation, is_before_the_route):
    def collect(func):
        gc.collect(generation)
        return func

    upper, lower = (app.post("/login"), collect) if is_before_the_route else (collect, app.post("/login"))
    with pytest.raises(TypeError, match=WRONG_ORDER):

        @rate_limit()
        @upper
        @lower
        async def login(): ...


async def test_compat_only_warns(app, caplog):
    @rate_limit(1, 1, compat="v1.2")
    @app.get("/login")
    async def login(): ...

    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert WRONG_ORDER in record.getMessage()
    assert await statuses(app, "/login") == [200, 200]


async def test_a_limit_between_two_routes_applies_to_the_upper_one(app):
    @app.get("/public")
    @traced
    @rate_limit(1, 1)
    @app.get("/internal")
    async def login(): ...

    assert await statuses(app, "/public") == [200, 429]
    assert await statuses(app, "/internal") == [200, 200]


async def test_an_endpoint_can_get_a_second_route_with_a_limit(app):
    @app.get("/internal")
    async def login(): ...

    @rate_limit(1, 1)
    @functools.wraps(login)
    async def wrapped():
        return await login()

    app.add_api_route("/called", rate_limit(1, 1)(login))
    app.add_api_route("/wrapped", wrapped)
    assert await statuses(app, "/called") == await statuses(app, "/wrapped") == [200, 429]
    assert await statuses(app, "/internal") == [200, 200]


async def test_an_applications_own_decorator_can_add_both_routes(app):
    def publish(func):
        app.add_api_route("/internal", func)
        app.add_api_route("/public", rate_limit(1, 1)(func))

    @publish
    @traced
    async def login(): ...

    assert await statuses(app, "/public") == [200, 429]


async def test_stacked_limits_on_a_method_that_is_routed_later(app):
    class Accounts:
        @rate_limit(1, 1)
        @strict_limit
        @traced
        async def login(self): ...

    app.add_api_route("/login", Accounts().login)
    assert await statuses(app, "/login") == [200, 429]


def test_correct_programs_do_not_search_the_heap(app):
    gc.collect()  # so that no automatic collection ages the functions
    with patch.object(gc, "get_objects", wraps=gc.get_objects) as get_objects:

        @app.get("/plain")
        @strict_limit
        async def plain(name: str = ""): ...

        @app.get("/own")
        @own_preset
        async def own(): ...

        get_objects.assert_not_called()

        @app.get("/stacked")
        @rate_limit()
        @traced
        async def stacked(): ...

        get_objects.assert_called_once_with(0)
