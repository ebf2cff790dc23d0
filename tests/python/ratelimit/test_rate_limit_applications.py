"""The limiter in real FastAPI and Starlette applications: kinds of endpoint, CORS, root paths, templates, IPv6."""

from __future__ import annotations

import asyncio
import functools
import inspect
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
import uvicorn
import websockets
from asgi_client import ManualClock, ask, hello, http_scope
from fastapi import APIRouter, Depends, FastAPI, HTTPException, Request, WebSocket
from fastapi.middleware.cors import CORSMiddleware
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import PlainTextResponse, StreamingResponse
from pydantic import BaseModel
from starlette.applications import Starlette
from starlette.routing import Route
from starlette.staticfiles import StaticFiles

from peercore.services.rate_limiter import (
    EndpointRateLimiter,
    RateLimitConfig,
    RateLimitMiddleware,
    TokenBucketRateLimiter,
    check_rate_limit,
    get_rate_limiter,
    rate_limit,
)

OTHER = {"client": ("10.0.0.2", 1)}
ORIGIN = (b"origin", b"https://app.example")
PREFLIGHT = {"method": "OPTIONS", "headers": [ORIGIN, (b"access-control-request-method", b"GET")]}


class Item(BaseModel):
    number: int
    on_loop: bool


def item(number: int) -> Item:
    return Item(number=number, on_loop=threading.current_thread() is threading.main_thread())


def bursts_of(burst: int) -> TokenBucketRateLimiter:
    return TokenBucketRateLimiter(RateLimitConfig(1, burst), clock=ManualClock())


def limits(bursts: dict[str, int]) -> EndpointRateLimiter:
    limiter = EndpointRateLimiter(1, 5, clock=ManualClock())
    for path, burst in bursts.items():
        limiter.set_limit(path, 1, burst)
    return limiter


def application(*paths: str, **options) -> FastAPI:
    app = FastAPI(**options)
    for path in paths:
        app.get(path)(lambda: None)
    return app


async def admitted(app, *paths: str, **more) -> int:
    """How many of eight requests, to the paths in turn, are not refused."""
    statuses = [(await ask(app, paths[n % len(paths)], **more)).status for n in range(8)]
    assert set(statuses) <= {200, 429}
    return statuses.count(200)


# -- kinds of endpoint


def endpoints(limit) -> dict:
    def passing_on(func):
        return functools.wraps(func)(lambda *args, **kwargs: func(*args, **kwargs))

    def plain(number: int) -> Item:
        return item(number)

    def plain_with_request(number: int, request: Request) -> Item:
        return item(number)

    async def coroutine(number: int, *, verbose: bool = False) -> Item:
        return item(number)

    def generator(number: int, request: Request) -> Iterator[Item]:
        yield item(number)

    async def async_generator(number: int) -> AsyncIterator[Item]:
        yield item(number)

    def streaming(number: int):
        return StreamingResponse(iter([item(number).model_dump_json()]))

    class Service:
        @limit
        def method(self, number: int) -> Item:
            return item(number)

        async def __call__(self, number: int) -> Item:
            return item(number)

    functions = (plain, plain_with_request, coroutine, generator, async_generator, streaming)
    return {func.__name__: limit(func) for func in functions} | {
        "method": Service().method,
        "object": limit(Service()),
        "partial": limit(functools.partial(coroutine, verbose=True)),
        "decorated": limit(passing_on(coroutine)),
        "stacked": limit(limit(plain)),
        "stacked_generator": limit(limit(generator)),
    }


@pytest.mark.parametrize("kind", endpoints(lambda func: func))
async def test_an_endpoint_stays_what_it_is_and_is_limited_by_client(kind):
    free, limited = FastAPI(), FastAPI()
    free.get("/{number}", name="it")(endpoints(lambda func: func)[kind])
    limited.get("/{number}", name="it")(endpoints(rate_limit(1, 2))[kind])
    assert limited.openapi() == free.openapi()
    assert (await ask(limited, "/7", **OTHER)).body == (await ask(free, "/7")).body
    assert await admitted(limited, "/7") == 2


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_dependency_with_yield_sees_the_endpoints_error(is_async):
    seen = []

    def session():
        try:
            yield "session"
        except HTTPException as error:
            seen.append(error.status_code)
            raise

    async def async_session():
        try:
            yield "session"
        except HTTPException as error:
            seen.append(error.status_code)
            raise

    app, dependency = FastAPI(), Depends(rate_limit(1, 1)(async_session if is_async else session))

    @app.get("/")
    async def endpoint(value=dependency):
        raise HTTPException(418, value)

    assert (await ask(app)).json() == {"detail": "session"}
    assert [(await ask(app, **client)).status for client in ({}, OTHER)] == [429, 418]
    assert seen == [418, 418]


async def test_generators_outside_a_request():
    @rate_limit(1, 1)
    def numbers():
        yield (yield 1)

    @rate_limit(1, 1)
    async def async_numbers():
        yield (yield 1)

    assert inspect.isgeneratorfunction(numbers)
    assert inspect.isasyncgenfunction(async_numbers)
    one, other = numbers(), async_numbers()
    assert (next(one), one.send(2), list(one)) == (1, 2, [])
    assert (await anext(other), await other.asend(2), [n async for n in other]) == (1, 2, [])
    with pytest.raises(HTTPException):
        next(numbers())
    with pytest.raises(HTTPException):
        await anext(async_numbers())


async def test_awaiting_a_generator_checks_at_once_and_returns_it():
    class Feed:
        @rate_limit(1, 1)
        def numbers(self):
            yield 1

        @rate_limit(1, 5)
        @rate_limit(1, 2)
        async def async_numbers(self):
            yield 1

    feed = Feed()
    assert list(await feed.numbers()) == [1]
    assert [n async for n in await feed.async_numbers()] == [n async for n in feed.async_numbers()] == [1]
    for refused in (feed.numbers, feed.async_numbers):
        with pytest.raises(HTTPException):
            await refused()


@pytest.mark.parametrize(("is_login_async", "is_endpoint_async"), [(False, False), (True, False), (True, True)])
async def test_a_key_func_sees_what_the_decorator_above_has_set(is_login_async, is_endpoint_async):
    def signed_in(endpoint):
        def log_in(request):
            request.state.user = request.headers["x-user"]
            return endpoint(request=request)

        async def log_in_async(request):
            return await result if inspect.isawaitable(result := log_in(request)) else result

        return functools.wraps(endpoint)(log_in_async if is_login_async else log_in)

    def report(request: Request):
        return request.state.user

    async def report_async(request: Request):
        return request.state.user

    app = FastAPI()
    limit = rate_limit(1, 2, key_func=lambda request: request.state.user)
    app.get("/report")(signed_in(limit(report_async if is_endpoint_async else report)))
    assert [await admitted(app, "/report", headers=[(b"x-user", user)]) for user in (b"ann", b"ben")] == [2, 2]


def test_a_plain_function_outside_a_request_stays_in_its_thread():
    assert rate_limit()(item)(1).on_loop


async def user_of(request):
    await asyncio.sleep(0)
    return request.query_params["user"]


@pytest.mark.parametrize("framework", ["fastapi", "starlette"])
async def test_a_plain_endpoint_waits_for_an_async_key_func_and_runs_in_a_thread(framework):
    @rate_limit(1, 1, key_func=user_of)
    def endpoint(request: Request):
        return PlainTextResponse(f"{request.state.rate_limit_info['remaining']} {item(1).on_loop}")

    app = FastAPI() if framework == "fastapi" else Starlette()
    (app.add_api_route if framework == "fastapi" else app.add_route)("/", endpoint)
    answers = [await ask(app, query_string=f"user={user}".encode()) for user in "aba"]
    assert [answer.status for answer in answers] == [200, 200, 429]
    assert answers[0].body == b"0 False"


async def test_a_runtime_error_of_a_key_func_reaches_a_plain_endpoints_caller():
    async def fail(request):
        raise RuntimeError("mine")

    with pytest.raises(RuntimeError, match="mine"):
        await ask(Starlette(routes=[Route("/", rate_limit(key_func=fail)(lambda request: None))]))


async def test_a_context_manager_is_no_generator():
    @rate_limit()
    @asynccontextmanager
    async def session():
        yield "session"

    async with session() as value:
        assert value == "session"


async def test_starlette_without_fastapi_sends_the_refusal():
    app = Starlette(routes=[Route("/", rate_limit(1, 2)(lambda request: PlainTextResponse("a")))])
    assert await admitted(app, "/") == 2
    assert (await ask(app)).json()["detail"]["error"] == "Rate limit exceeded"


@asynccontextmanager
async def under_uvicorn(app, **options) -> AsyncIterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, **options))
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            await serving


async def greet(websocket: WebSocket):
    await websocket.accept()
    await websocket.send_text("hello")
    await websocket.close()


async def test_websockets_are_refused_at_the_handshake():
    app, limiter = FastAPI(), limits({"/rooms/{name}": 1})
    app.dependency_overrides[get_rate_limiter] = lambda: limiter
    app.websocket("/decorated/{name}")(rate_limit(1, 1)(greet))
    app.websocket("/rooms/{name}", dependencies=[Depends(check_rate_limit)])(greet)
    async with under_uvicorn(app, root_path="/api") as address:
        for path in ("decorated", "rooms"):
            async with websockets.connect(f"ws://{address}/{path}/a", proxy=None) as connection:
                assert await connection.recv() == "hello"
            with pytest.raises(websockets.InvalidStatus) as refused:
                await websockets.connect(f"ws://{address}/{path}/b", proxy=None)
            assert refused.value.response.status_code == 429
            assert int(refused.value.response.headers["retry-after"]) > 0


async def test_a_websocket_that_cannot_get_a_response_is_closed():
    app, sent = FastAPI(), []
    app.websocket("/")(rate_limit(1, 1)(greet))

    async def receive():
        return {"type": "websocket.connect"}

    async def send(message):
        sent.append(message)

    for _ in range(2):
        await app(http_scope(type="websocket", scheme="ws"), receive, send)
    assert [message["code"] for message in sent if message["type"] == "websocket.close"] == [1000, 1008]


# -- CORS


@pytest.mark.parametrize("order", ["limiter first", "CORS first", "around the application"])
async def test_a_browser_gets_its_whole_burst_and_reads_the_refusal(order):
    app = application("/")
    if order == "CORS first":
        app.add_middleware(RateLimitMiddleware, rate_limiter=bursts_of(2))
    app.add_middleware(CORSMiddleware, allow_origins=[ORIGIN[1].decode()])
    if order == "limiter first":
        app.add_middleware(RateLimitMiddleware, rate_limiter=bursts_of(2))
    elif order == "around the application":
        app = RateLimitMiddleware(app, bursts_of(2))
    assert await admitted(app, "/", **PREFLIGHT) == 8
    assert await admitted(app, "/", headers=[ORIGIN]) == 2
    refused = await ask(app, headers=[ORIGIN])
    assert refused.headers["access-control-allow-origin"] == ORIGIN[1].decode()
    assert "retry-after" in refused.headers["access-control-expose-headers"]
    assert "access-control-allow-origin" not in (await ask(app, headers=[(b"origin", b"https://b.example")])).headers


async def test_preflights_that_reach_the_application_have_a_bucket_of_their_own():
    app = RateLimitMiddleware(hello, bursts_of(2))
    assert (await admitted(app, "/", **PREFLIGHT), await admitted(app, "/")) == (2, 2)


# -- paths


@pytest.mark.parametrize("written", ["", "/api"])
async def test_limits_and_exclusions_hold_under_a_root_path(written):
    app = application("/login", "/free", "/static/{name}")
    excluded = [f"{written}/free", f"{written}/static/*"]
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits({f"{written}/login": 1}), exclude_paths=excluded)
    assert await admitted(app, "/login", "/api/login", root_path="/api") == 1
    assert [await admitted(app, path, root_path="/api") for path in ("/api/free", "/api/static/a")] == [8, 8]


async def test_routes_are_found_under_the_root_path_of_a_wrapped_application():
    app = application("/users/{id}", "/login")
    app.root_path = "/api"
    limited = RateLimitMiddleware(app, bursts_of(2))
    assert [await admitted(limited, path) for path in ("/api/users/1", "/api/users/2", "/api/login")] == [2, 0, 2]


@pytest.mark.parametrize("key_by", ["path", "route"])
async def test_mounted_applications_are_limited_apart(key_by):
    app, limiter = FastAPI(), limits({"/users/{id}": 2, "/b/login": 1})
    for name in ("/a", "/b"):
        mounted = application("/users/{id}", "/login", "/other")
        mounted.add_middleware(RateLimitMiddleware, rate_limiter=limiter, key_by=key_by)
        app.mount(name, mounted)
    expected = {"/a/users/1": 2, "/b/users/1": 2, "/a/login": 5, "/b/login": 1, "/a/other": 5, "/b/other": 5}
    assert {path: await admitted(app, f"/api{path}", root_path="/api") for path in expected} == expected


@pytest.mark.parametrize("by", ["path", "route", "wrapping", "dependency"])
async def test_a_limit_on_a_template_covers_the_paths_of_its_route(by):
    limiter = limits({"/users/*": 4, "/users/{id}": 2, "/users/1": 3, "/orders/{id}": 1})
    app, router = FastAPI(dependencies=[Depends(check_rate_limit)] if by == "dependency" else []), APIRouter()
    for path in ("/orders/mine", "/orders/{number}", "/users/{user_id}", "/users/{user_id}/posts"):
        router.get(path)(lambda: None)
    app.include_router(router)
    app.dependency_overrides[get_rate_limiter] = lambda: limiter
    if by == "wrapping":
        app = RateLimitMiddleware(app, limiter, key_by="route")
    elif by != "dependency":
        app.add_middleware(RateLimitMiddleware, rate_limiter=limiter, key_by=by)
    assert await admitted(app, "/users/2", "/users/3") == 2
    assert await admitted(app, "/users/1") == 3
    assert await admitted(app, "/users/2/posts", "/users/3/posts") == 4
    assert (await admitted(app, "/orders/1", "/orders/2"), await admitted(app, "/orders/mine")) == (1, 5)


async def test_check_matches_templates():
    limiter = limits({"/users/{id:int}": 1})
    paths = ("/users/1", "/users/2", "/users/me")
    assert [(await limiter.check("alice", path))[0] for path in paths] == [True, False, True]
    assert list(limiter._rate_limiter._buckets) == ["alice:/users/{id:int}", "alice:/users/me"]


@pytest.mark.parametrize("path", ["/users/:id", "/users/<id>", "/users/{id", "/users*", "/a?b=1", "login", "/login/"])
async def test_a_limit_that_cannot_apply_says_so(path, caplog):
    app = application("/login", "/users/{id}")
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits({path: 1, "/login": 1, "/elsewhere/*": 1}))
    await ask(app)
    assert [repr(path) in record.getMessage() for record in caplog.records] == [True]


async def test_an_escaped_question_mark_does_not_make_a_path_excluded():
    assert await admitted(RateLimitMiddleware(hello, bursts_of(2)), "/health?x") == 2


# -- separate limits, separate buckets


@pytest.mark.parametrize("key", ["alice", ("alice", 7)])
async def test_limits_by_path_stay_apart_under_a_key_func(key):
    app = RateLimitMiddleware(hello, limits({"/a": 1, "/b": 2}), key_func=lambda request: key)
    assert (await admitted(app, "/a"), await admitted(app, "/b"), await admitted(app, "/c", "/d")) == (1, 2, 5)


async def test_a_key_func_that_ends_in_the_path_follows_templates():
    limiter = limits({"/a": 1, "/users/{id}": 2})
    app = RateLimitMiddleware(hello, limiter, key_func=lambda request: f"alice:{request.url.path}")
    assert (await admitted(app, "/a"), await admitted(app, "/users/1", "/users/2")) == (1, 2)
    assert list(limiter._rate_limiter._buckets) == ["alice:/a", "alice:/users/{id}"]


class ByPrefix(EndpointRateLimiter):
    def get_limit(self, path):
        return RateLimitConfig(1, 1) if path.startswith("/admin") else super().get_limit(path)


async def test_an_overridden_get_limit_still_gets_the_paths_that_have_no_route():
    app = RateLimitMiddleware(hello, ByPrefix(1, 5))
    assert (await admitted(app, "/admin/a"), await admitted(app, "/one", "/other")) == (1, 5)


@pytest.fixture
def files(tmp_path):
    for name in "ab":
        (tmp_path / name).write_text(name)
    return tmp_path


@pytest.mark.parametrize("way", ["mount", "mount inside middleware", "frontend", "frontend of a mounted application"])
async def test_static_files_keep_a_bucket_for_each_path(files, way):
    app, inner = FastAPI(), FastAPI()
    if way.startswith("frontend") and not hasattr(app, "frontend"):
        pytest.skip("this FastAPI has no frontend()")
    if way == "frontend":
        app.frontend("/static", directory=files)
    elif way.startswith("frontend"):
        inner.frontend("/", directory=files)
        app.mount("/static", inner)
    else:
        static = StaticFiles(directory=files)
        app.mount("/static", static if way == "mount" else GZipMiddleware(static))
    app.mount("/legacy", hello)
    app.add_middleware(RateLimitMiddleware, rate_limiter=bursts_of(2))
    assert [await admitted(app, f"/static/{name}") for name in "ab"] == [2, 2]
    assert [await admitted(app, f"/legacy/{name}") for name in "ab"] == [2, 0]


async def test_middleware_around_static_files_keeps_a_bucket_for_each_path(files):
    app = RateLimitMiddleware(StaticFiles(directory=files), bursts_of(2))
    assert [await admitted(app, f"/{name}") for name in "ab"] == [2, 2]


@pytest.mark.parametrize(
    ("method", "limit_on", "expected"),
    [
        ("GET", None, [5, 5]),
        ("HEAD", None, [5, 5]),
        ("PUT", None, [5, 0]),
        ("GET", "/chat/assets/{name:path}", [3, 0]),
        ("GET", "/chat/*", [3, 0]),
    ],
)
async def test_reading_from_a_route_of_files_keeps_a_bucket_for_each_path(method, limit_on, expected):
    app, ui = FastAPI(), FastAPI()
    ui.api_route("/assets/{name:path}", methods=["GET", "HEAD", "PUT"])(lambda: None)
    app.mount("/chat", ui)
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits({limit_on: 3} if limit_on else {}))
    assert [await admitted(app, f"/chat/assets/{name}.js", method=method) for name in "ab"] == expected


async def test_the_dependency_limits_a_route_of_files_as_a_whole():
    app, limiter = FastAPI(), limits({})
    app.dependency_overrides[get_rate_limiter] = lambda: limiter
    app.get("/downloads/{name:path}", dependencies=[Depends(check_rate_limit)])(lambda: None)
    assert [await admitted(app, f"/downloads/{name}") for name in "ab"] == [5, 0]


async def test_the_routes_of_a_mounted_application_are_found_inside_middleware():
    app = FastAPI()
    app.mount("/api", GZipMiddleware(CORSMiddleware(application("/jobs/next", "/jobs/{id}", "/users/{id}"))))
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits({"/api/jobs/{id}": 3}))
    paths = "/api/jobs/1", "/api/jobs/2", "/api/jobs/next", "/api/users/1", "/api/users/2"
    assert [await admitted(app, path) for path in paths] == [3, 0, 5, 5, 0]


async def test_a_limit_on_a_template_covers_all_static_files(files):
    app = FastAPI()
    app.mount("/static", StaticFiles(directory=files))
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits({"/static/*": 3}))
    assert await admitted(app, "/static/a", "/static/b") == 3


@pytest.mark.parametrize("root_path", ["", "/api"])
@pytest.mark.parametrize("where", ["outer middleware", "inner middleware", "dependency"])
async def test_a_parameter_of_a_mount_makes_no_new_bucket(where, root_path):
    app, limiter = FastAPI(), bursts_of(2)
    inner = application("/items/{id}", dependencies=[Depends(check_rate_limit)] if where == "dependency" else [])
    inner.dependency_overrides[get_rate_limiter] = lambda: limiter
    if where != "dependency":
        (app if where == "outer middleware" else inner).add_middleware(RateLimitMiddleware, rate_limiter=limiter)
    app.mount("/tenants/{tenant}", inner)
    paths = [f"{root_path}/tenants/{number}/items/{number}" for number in range(3)]
    assert await admitted(app, *paths, root_path=root_path) == 2
    assert list(limiter._buckets) == ["10.0.0.1:/tenants/{tenant}/items/{id}"]


async def test_limits_of_an_overridden_get_limit_stay_apart_under_a_key_func():
    app = RateLimitMiddleware(hello, ByPrefix(1, 5), key_func=lambda request: "alice")
    assert (await admitted(app, "/admin/a", "/admin/b"), await admitted(app, "/other")) == (1, 5)


def test_functions_of_one_name_stay_apart_in_one_limiter():
    limiter = TokenBucketRateLimiter()
    one, other = (rate_limit(1, 1, limiter=limiter)(lambda: "done") for _ in range(2))
    assert (one(), other()) == ("done", "done")
    assert list(limiter._buckets) == ["unknown:<lambda>", "unknown:<lambda>#2"]


async def test_middleware_and_dependency_count_a_request_once():
    app, limiter = application("/", dependencies=[Depends(check_rate_limit)]), bursts_of(4)
    app.dependency_overrides[get_rate_limiter] = lambda: limiter
    app.add_middleware(RateLimitMiddleware, rate_limiter=limiter)
    assert await admitted(app, "/") == 4


async def test_two_limits_on_one_key_have_a_bucket_each():
    limiter = limits({"/": 4})
    app = RateLimitMiddleware(RateLimitMiddleware(hello, limiter), limiter, apply_endpoint_limits=False)
    assert await admitted(app, "/") == 4


# -- IPv6


@pytest.mark.parametrize(("prefix", "shared"), [(64, True), (128, False)])
@pytest.mark.parametrize("by", ["middleware", "decorator"])
async def test_an_ipv6_network_is_one_client(by, prefix, shared):
    app = RateLimitMiddleware(hello, bursts_of(1), ipv6_prefix=prefix)
    if by == "decorator":
        app = FastAPI()
        app.get("/")(rate_limit(1, 1, ipv6_prefix=prefix)(lambda: None))
    hosts = ("2001:db8::1", "2001:db8::2", "2001:db8:0:1::1")
    assert [(await ask(app, client=(host, 1))).status for host in hosts] == [200, 429 if shared else 200, 200]


async def test_the_dependency_counts_ipv6_networks():
    limiter = bursts_of(1)
    await check_rate_limit(Request(http_scope(client=("2001:db8::1", 1))), limiter)
    assert list(limiter._buckets) == ["2001:db8::/64:*"]


# -- settings as text


async def test_booleans_and_seconds_as_text_are_read_as_meant():
    limiter = TokenBucketRateLimiter(cleanup_interval="30", enforce_window="False")
    assert (limiter._cleanup_interval, limiter._enforce_window) == (30, False)
    answers = [await ask(RateLimitMiddleware(hello, limiter, include_headers=text)) for text in ("off", "TRUE")]
    assert ["x-ratelimit-limit" in answer.headers for answer in answers] == [False, True]


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda: EndpointRateLimiter().set_limit("/a", "60"), "requests_per_minute must be a number.*'60'"),
        (lambda: EndpointRateLimiter().set_limit(["/a", "/b"], 60), "once for each path"),
        (lambda: RateLimitConfig(60, True), "burst_size must be a number.*True"),
        (lambda: rate_limit(60, ipv6_prefix="/64"), "ipv6_prefix.*'/64'"),
        (lambda: TokenBucketRateLimiter(cleanup_interval="5m"), "cleanup_interval.*'5m'"),
        (lambda: TokenBucketRateLimiter(enforce_window="never"), "enforce_window.*'never'"),
    ],
)
def test_a_setting_that_cannot_be_read_is_named(make, says):
    with pytest.raises((TypeError, ValueError), match=says):
        make()
