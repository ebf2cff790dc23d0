"""`_post_once` makes one request to exactly the registered URL, and says what became of it."""

from __future__ import annotations

import asyncio
import gzip
import socket
import zlib
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from pool_managers import PEER, busy, make_manager

from peercore.base.failures.unsent import Unsent, reason_of
from peercore.pool import single_post
from peercore.pool.call import read_call
from peercore.pool.errors import PoolSaturated
from peercore.pool.refusals import ConnectionPoolError
from peercore.services.connection_pool import CircuitBreakerOpenError, PeerNotRegisteredError, PooledConnectionManager
from tests.servers.scripted import ScriptedServer, answer, forever, hang, pause, request, reset, send

ACCEPTING = [forever(request(), send(answer()))]
KEY = {"Idempotency-Key": "1"}
OK_HEAD = b"HTTP/1.1 200 OK\r\n"
CHUNKED_HEAD = OK_HEAD + b"Transfer-Encoding: chunked\r\n\r\n"


@pytest.fixture(params=["fast path", "Python path", "compat", "aiohttp"])
async def pool(request: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[PooledConnectionManager]:
    options = {"compat": "v1.2"} if request.param == "compat" else {"raise_for_status": True}
    async with make_manager(**options) as manager:
        if request.param != "fast path":
            monkeypatch.setattr(manager, "_publish", lambda peer: None)
        if request.param == "aiohttp":

            def with_rare_option(method, path, read_response, options, *rest):
                return read_call(method, path, read_response, options | {"max_line_size": 8190}, *rest)

            monkeypatch.setattr(single_post, "read_call", with_rare_option)
        yield manager


@pytest.mark.parametrize(
    ("registered", "path", "target"),
    [
        ("", "", "/"),
        ("/hooks", "", "/hooks"),
        ("/hooks/", "", "/hooks/"),
        ("?key=1", "", "/?key=1"),
        ("/a%7Eb//?sp=%2Frun%2f&next=/#top", "", "/a%7Eb//?sp=%2Frun%2f&next=/"),
        ("/hooks?next=/", "", "/hooks?next=/"),
        ("/zoë/", "", "/zo%C3%AB/"),
        ("/hooks/", "/inbox/", "/hooks/inbox/"),
        ("/hooks/?key=1", "in box?n=2", "/hooks/in%20box?key=1&n=2"),
        ("/hooks/", "?n=2", "/hooks/?n=2"),
    ],
)
async def test_the_target(pool: PooledConnectionManager, registered: str, path: str, target: str) -> None:
    with ScriptedServer(ACCEPTING) as server:
        pool.register_peer(PEER, server.url + registered)
        assert await pool._post_once(PEER, b"{}", path=path) is None
    assert [(each.method, each.target, each.body) for each in server.requests] == [("POST", target, b"{}")]


async def test_registering_again_changes_the_trailing_slash(pool: PooledConnectionManager) -> None:
    targets = ["/hooks/", "/hooks", "/hooks/"]
    with ScriptedServer(ACCEPTING) as server:
        for target in targets:
            pool.register_peer(PEER, server.url + target)
            await pool._post_once(PEER, b"")
    assert [each.target for each in server.requests] == targets


async def test_other_methods_keep_their_urls(pool: PooledConnectionManager) -> None:
    with ScriptedServer(ACCEPTING) as server:
        pool.register_peer(PEER, f"{server.url}/hooks/")
        await pool.post(PEER, "/inbox")
        pool.register_peer(PEER, f"{server.url}/hooks?key=secret")
        with pytest.raises(aiohttp.InvalidURL, match="no query") as raised:
            await pool.post(PEER, "/inbox")
    assert [each.target for each in server.requests] == ["/hooks/inbox"]
    assert "secret" not in repr(raised.value)


async def test_headers_override_the_defaults_and_the_urls_credentials(pool: PooledConnectionManager) -> None:
    with ScriptedServer(ACCEPTING) as server:
        url = server.url.replace("//", "//a:b@") + "/?sig=%2F"
        pool.register_peer(PEER, url, headers={"X-Api-Key": "key", "X-Kind": "default"})
        await pool._post_once(PEER, b"{}", {"X-Kind": "own", "Content-Type": "application/json"})
        await pool._post_once(PEER, b"{}", {"Authorization": "Bearer token"})
    first, second = (each.headers for each in server.requests)
    assert (first["x-api-key"], first["x-kind"], first["content-type"]) == ("key", "own", "application/json")
    assert (first["authorization"], second["authorization"]) == ("Basic YTpi", "Bearer token")
    assert {each.target for each in server.requests} == {"/?sig=%2F"}


@pytest.mark.parametrize("defaults", [{}, {"Content-Type": "application/cloudevents+json"}])
async def test_the_content_type_is_json_unless_the_peer_has_one(pool: PooledConnectionManager, defaults) -> None:
    with ScriptedServer(ACCEPTING) as server:
        pool.register_peer(PEER, server.url, headers=defaults)
        await pool._post_once(PEER, b"{}")
    assert server.requests[0].headers["content-type"] == defaults.get("Content-Type", "application/json")


@pytest.mark.parametrize("status", [302, 307, 404, 429, 500, 503])
async def test_other_statuses_are_returned_after_one_request(pool: PooledConnectionManager, status: int) -> None:
    response = answer(status=status, reason="Because", headers={"Location": "/login", "Retry-After": "0"})
    with ScriptedServer([forever(request(), send(response))]) as server:
        pool.register_peer(PEER, server.url)
        seen = await pool._post_once(PEER, b"{}", KEY)
    assert (seen.status, seen.reason, seen.headers["LOCATION"]) == (status, "Because", "/login")
    assert len(server.requests) == 1
    metrics = await pool.get_metrics(PEER)
    assert (metrics["total_requests"], metrics["failed_requests"]) == (1, int(status >= 500))


@pytest.mark.parametrize("url", ["/hooks", "/hooks/?token=1"])
@pytest.mark.parametrize("status", [200, 204, 299])
async def test_a_2xx_needs_no_python(monkeypatch: pytest.MonkeyPatch, url: str, status: int) -> None:
    monkeypatch.delattr("peercore.pool.manager.read_single_post")
    with ScriptedServer([forever(request(), send(answer(b"", status=status)))]) as server:
        async with make_manager() as pool:
            pool.register_peer(PEER, server.url + url, headers={"X-Api-Key": "key"}, read_timeout=60)
            assert await pool._post_once(PEER, b"{}", KEY) is None
            assert (await pool.get_metrics(PEER))["successful_requests"] == 1


@pytest.mark.parametrize("read_timeout", [None, 60])
async def test_a_failure_is_one_request_with_a_read_timeout_too(pool: PooledConnectionManager, read_timeout) -> None:
    with ScriptedServer([forever(request(), send(answer(status=500)))]) as server:
        pool.register_peer(PEER, server.url, read_timeout=read_timeout)
        assert (await pool._post_once(PEER, b"{}", KEY)).status == 500
    assert len(server.requests) == 1


BODIES = {
    "invalid JSON": [send(answer(b"OK", headers={"Content-Type": "application/json"}))],
    "invalid UTF-8": [send(answer(b"\xff", headers={"Content-Type": "text/plain; charset=utf-8"}))],
    "invalid gzip": [send(answer(b"plain", headers={"Content-Encoding": "gzip"}))],
    "unknown encoding": [send(answer(b"plain", headers={"Content-Encoding": "br"}))],
    "invalid chunk": [send(CHUNKED_HEAD + b"not a size\r\n")],
    "invalid chunk after 100": [send(b"HTTP/1.1 100 Continue\r\n\r\n" + CHUNKED_HEAD + b"not a size\r\n")],
    "too long": [send(answer(b"more than announced\r\n\r\n", content_length=2))],
    "truncated": [send(answer(b"half", content_length=8))],
    "huge": [send(answer(content_length=1 << 40)), forever(send(bytes(1 << 16)))],
    "endless": [send(CHUNKED_HEAD), forever(send(b"1\r\nx\r\n"), pause(0.01))],
    "stalled": [send(answer(content_length=8)), hang()],
}


@pytest.mark.parametrize("body", BODIES)
async def test_a_2xx_counts_whatever_its_body(pool: PooledConnectionManager, body: str) -> None:
    with ScriptedServer([request(), *BODIES[body]]) as server:
        pool.register_peer(PEER, server.url, total_timeout=None)
        assert await pool._post_once(PEER, b"{}", KEY) is None
    counters = pool.snapshot()[PEER]
    assert (counters["successful_requests"], counters["connections"]["in_use"]) == (1, 0)


def rejection(body: bytes, encoding: str = "identity", **options: Any) -> list[Any]:
    return [send(answer(body, status=400, headers={"Content-Encoding": encoding}, **options))]


LIMIT = 64 << 10
ERROR_BODIES = {
    "plain": (rejection(b"why"), b"why"),
    "after its head": ([*rejection(b"", content_length=3), pause(0.01), send(b"why")], b"why"),
    "gzip": (rejection(gzip.compress(b"why"), "gzip"), b"why"),
    "two codings": (rejection(gzip.compress(zlib.compress(b"why")), "deflate, gzip"), b"why"),
    "invalid gzip": (rejection(b"plain", "gzip"), b""),
    "wrong checksum": (rejection(gzip.compress(b"why")[:-8] + bytes(8), "gzip"), b""),
    "unknown encoding": (rejection(b"plain", "compress"), b""),
    "invalid chunk": ([send(CHUNKED_HEAD.replace(b"200", b"400") + b"not a size\r\n")], b""),
    "bomb": (rejection(gzip.compress(bytes(1 << 20)) * 100, "gzip"), bytes(LIMIT)),
    "huge": ([*rejection(b"", content_length=1 << 40), forever(send(bytes(LIMIT)))], bytes(LIMIT)),
    "stalled": ([*rejection(b"half", content_length=8), hang()], b"half"),
}


@pytest.mark.parametrize("body", ERROR_BODIES)
async def test_a_rejection_has_the_beginning_of_its_body(pool: PooledConnectionManager, body: str) -> None:
    script, expected = ERROR_BODIES[body]
    with ScriptedServer([request(), *script]) as server:
        pool.register_peer(PEER, server.url, total_timeout=None)
        response = await pool._post_once(PEER, b"{}", KEY)
    assert (response.status, response.body) == (400, expected)
    assert pool.snapshot()[PEER]["connections"]["in_use"] == 0


async def test_a_body_that_follows_its_head_does_not_cost_the_connection(pool: PooledConnectionManager) -> None:
    with ScriptedServer([forever(request(), send(answer(content_length=2)), pause(0.005), send(b"ok"))]) as server:
        pool.register_peer(PEER, server.url)
        for _ in range(2):
            await pool._post_once(PEER, b"{}")
    assert (len(server.connections), len(server.requests)) == (1, 2)


async def test_a_request_on_a_reused_connection_that_breaks_is_not_resent(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(answer()), request(), reset()], ACCEPTING) as server:
        pool.register_peer(PEER, server.url)
        await pool._post_once(PEER, b"{}", KEY)
        with pytest.raises(aiohttp.ClientConnectionError):
            await pool._post_once(PEER, b"{}", KEY, reuse_idle=True)
    assert len(server.requests) == 2


@pytest.mark.slow
async def test_reuse_idle_takes_a_long_idle_connection_and_resends_once() -> None:
    """The cases run together, because each has to wait."""
    served = [request(), send(answer())]
    # The scripts, `reuse_idle`, and the expected outcome with the number of requests on each connection.
    cases = {
        "not asked for": ([ACCEPTING], False, ("delivered", [1, 1])),
        "still open": ([ACCEPTING], True, ("delivered", [2])),
        "closed while idle": ([[*served, pause(1)], ACCEPTING], True, ("delivered", [1, 1])),
        "closed under the request": ([[*served, request()], ACCEPTING], True, ("delivered", [2, 1])),
        "reset under the request": ([[*served, request(), reset()], ACCEPTING], True, ("delivered", [2, 1])),
        "closed twice": ([[*served, request()], [request()], ACCEPTING], True, ("failed", [2, 1])),
        "closed in the response": ([[*served, request(), send(OK_HEAD)], ACCEPTING], True, ("failed", [2])),
    }

    async def run(scripts: list[Any], reuse_idle: bool, is_fast_path: bool) -> tuple[str, list[int]]:
        with ScriptedServer(*scripts) as server:
            async with make_manager() as pool:
                if not is_fast_path:
                    pool._publish = lambda peer: None
                pool.register_peer(PEER, server.url)
                await pool._post_once(PEER, b"{}", KEY)
                await asyncio.sleep(4.1)
                outcome = "delivered"
                try:
                    assert await pool._post_once(PEER, b"{}", KEY, reuse_idle=reuse_idle) is None
                except aiohttp.ClientError:
                    outcome = "failed"
        return outcome, [len(connection.requests) for connection in server.connections]

    keys = [(name, is_fast_path) for name in cases for is_fast_path in (True, False)]
    seen = await asyncio.gather(*(run(*cases[name][:2], is_fast_path) for name, is_fast_path in keys))
    assert dict(zip(keys, seen, strict=True)) == {key: cases[key[0]][2] for key in keys}


async def test_a_response_that_is_not_http(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(b"not HTTP\r\n\r\n")]) as server:
        pool.register_peer(PEER, f"{server.url}/secret?key=secret")
        with pytest.raises(aiohttp.ClientError) as raised:
            await pool._post_once(PEER, b"{}")
    assert "secret" not in f"{raised.value} {raised.value!r}"


@pytest.mark.parametrize("start", ["", "ftp://a:secret@"])
async def test_an_invalid_url(pool: PooledConnectionManager, start: str) -> None:
    pool.register_peer(PEER, f"{start}127.0.0.1/secret?key=secret")
    with pytest.raises(aiohttp.InvalidURL, match=r"127\.0\.0\.1': a URL must begin") as raised:
        await pool._post_once(PEER, b"{}")
    assert "secret" not in repr(raised.value)


@pytest.mark.parametrize(
    ("location", "origin"),
    [
        ("/hooks/secret%3D/", "{own}"),
        ("secret", "{own}"),
        ("//login.invalid/a@secret", "http://login.invalid"),
        ("https://a:secret@login.invalid:8443/b@secret?next=secret", "https://login.invalid:8443"),
        ("https://login invalid/b@secret", "***"),
    ],
)
async def test_only_a_redirects_origin_is_named(pool: PooledConnectionManager, location: str, origin: str) -> None:
    with ScriptedServer([request(), send(answer(status=301, headers={"Location": location}))]) as server:
        pool.register_peer(PEER, f"{server.url}/hooks/secret=")
        response = await pool._post_once(PEER, b"{}")
    assert response is not None
    assert response.redirect_origin == origin.format(own=server.url)


async def test_a_refused_connection(pool: PooledConnectionManager) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        pool.register_peer(PEER, f"http://a:secret@127.0.0.1:{closed.getsockname()[1]}/bot@secret?key=secret")
        with pytest.raises(ConnectionPoolError, match=r"127\.0\.0\.1") as raised:
            await pool._post_once(PEER, b"{}")
    assert reason_of(raised.value) is Unsent.UNREACHABLE
    assert "secret" not in repr(raised.value)


@pytest.mark.parametrize("timeout", ["connect_timeout", "total_timeout"])
async def test_a_timeout_while_connecting(pool: PooledConnectionManager, timeout: str) -> None:
    with ScriptedServer([hang()]) as server:  # it never completes the TLS handshake
        pool.register_peer(PEER, f"https://127.0.0.1:{server.port}/?key=secret", **{timeout: 0.05})
        with pytest.raises(ConnectionPoolError) as raised:
            await pool._post_once(PEER, b"{}")
    assert reason_of(raised.value) is Unsent.SILENT
    assert "secret" not in repr(raised.value)


@pytest.mark.parametrize("timeout", ["read_timeout", "total_timeout"])
async def test_a_timeout_after_sending(pool: PooledConnectionManager, timeout: str) -> None:
    with ScriptedServer([request(), send(answer()), request(), hang()]) as server:
        pool.register_peer(PEER, server.url)
        await pool._post_once(PEER, b"{}", KEY)  # so that connecting does not count toward the timeout
        pool.register_peer(PEER, server.url, **{timeout: 0.1})
        with pytest.raises(asyncio.TimeoutError):
            await pool._post_once(PEER, b"{}", KEY)
    assert len(server.connections) == 1


async def test_refusals_of_the_pool(pool: PooledConnectionManager) -> None:
    with pytest.raises(PeerNotRegisteredError):
        await pool._post_once(PEER, b"{}")
    for url in ("bob.example", "http://127.0.0.1:1/?key=1\n"):
        pool.register_peer(PEER, url)
        with pytest.raises(aiohttp.InvalidURL):
            await pool._post_once(PEER, b"{}")
    with ScriptedServer(busy()) as server:
        pool.register_peer(PEER, server.url, failure_threshold=1)
        assert (await pool._post_once(PEER, b"{}")).status == 503
        with pytest.raises(CircuitBreakerOpenError):
            await pool._post_once(PEER, b"{}")


async def test_a_saturated_pool(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), hang()]) as server:
        config = pool.register_peer(PEER, server.url, max_connections=1)
        first = asyncio.ensure_future(pool._post_once(PEER, b"{}"))
        await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
        config.connect_timeout = 0.02
        with pytest.raises(PoolSaturated):
            await pool._post_once(PEER, b"{}")
        pool.unregister_peer(PEER)
        with pytest.raises(PeerNotRegisteredError):
            await first
