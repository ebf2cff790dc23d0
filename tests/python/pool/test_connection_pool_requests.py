"""What `request` takes: bodies, headers, parameters, time-outs, redirects, compression, and what it refuses."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
import threading
import time
import zlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio

from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.asgi import AsgiServer
from tests.servers.scripted import (
    Request,
    ScriptedServer,
    answer,
    forever,
    hang,
    json_answer,
    request,
    respond,
    send,
    wait_for,
)

PEER = "peer"
OK = {"ok": True}
FLAWLESS = [forever(request(), send(json_answer()))]
TEXT = {"Content-Type": "text/plain"}


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[PooledConnectionManager]:
    made = PooledConnectionManager(max_answer_bytes=1 << 20)
    yield made
    counters = made.snapshot().get(PEER, {}).get("connections", {})
    assert (counters.get("in_use", 0), counters.get("waiting", 0)) == (0, 0)
    await made.stop()


@pytest.fixture
def register(pool: PooledConnectionManager) -> Callable[..., None]:
    def register(url: str, **options: Any) -> None:
        pool.register_peer(PEER, url, **{"max_retries": 1, "total_timeout": 5.0, **options})

    return register


async def pieces(*each: bytes) -> AsyncIterator[bytes]:
    for piece in each:
        await asyncio.sleep(0)
        yield piece


def form_data() -> aiohttp.FormData:
    form = aiohttp.FormData()
    form.add_field("a", "1")
    form.add_field("file", io.BytesIO(b"\x00\x01"), filename="x.bin")
    return form


BODIES: dict[str, tuple[Callable[[], dict[str, Any]], bytes, str]] = {
    "json": (lambda: {"json": {"a": [1, None]}}, b'{"a": [1, null]}', "application/json"),
    "empty json": (lambda: {"json": {}}, b"{}", "application/json"),
    "bytes": (lambda: {"data": b"\x00\xff"}, b"\x00\xff", "application/octet-stream"),
    "bytearray": (lambda: {"data": bytearray(b"ab")}, b"ab", "application/octet-stream"),
    "str": (lambda: {"data": "grüße"}, "grüße".encode(), "text/plain; charset=utf-8"),
    "form": (lambda: {"data": {"a": "1", "b": "ü &"}}, b"a=1&b=%C3%BC+%26", "application/x-www-form-urlencoded"),
    "pairs": (lambda: {"data": [("a", "1"), ("a", "2")]}, b"a=1&a=2", "application/x-www-form-urlencoded"),
    "file": (lambda: {"data": io.BytesIO(b"x" * 200_000)}, b"x" * 200_000, "application/octet-stream"),
    "iterable": (lambda: {"data": iter([b"one", b"two"])}, b"onetwo", "application/octet-stream"),
    "async iterable": (lambda: {"data": pieces(b"one", b"", b"two")}, b"onetwo", "application/octet-stream"),
}


@pytest.mark.parametrize("name", BODIES)
async def test_bodies(pool: PooledConnectionManager, register: Callable[..., None], name: str) -> None:
    options, body, content_type = BODIES[name]
    with ScriptedServer(FLAWLESS) as server:
        register(server.url)
        assert await pool.post(PEER, "/", **options()) == OK
        assert await pool.get(PEER, "/") == OK
        assert len(server.connections) == 1
        assert server.requests[0].body == body
        assert server.requests[0].headers["content-type"] == content_type


async def test_a_body_of_another_length(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    class Shrinking(io.BytesIO):
        def read(self, size: int | None = -1, /) -> bytes:
            return super().read(1000 - self.tell())

    with ScriptedServer([request(), hang()]) as server:
        register(server.url, failure_threshold=1)
        with pytest.raises(ValueError, match="4000 that were announced"):
            await pool.post(PEER, "/", data=Shrinking(b"x" * 4000))
        assert server.requests == []
        assert await pool.get_circuit_states() == {PEER: "closed"}


async def test_a_file_of_a_folder(pool: PooledConnectionManager, register: Callable[..., None], tmp_path: Path) -> None:
    path = tmp_path / "table.csv"
    path.write_bytes(b"a,b\n" * 1000)
    with ScriptedServer(FLAWLESS) as server, path.open("rb") as file:
        register(server.url)
        assert await pool.post(PEER, "/", data=file) == OK
        headers = server.requests[0].headers
        assert (headers["content-type"], headers["content-length"]) == ("text/csv", "4000")


@pytest.mark.parametrize("make", [form_data, lambda: {"a": "1", "file": io.BytesIO(b"\x00\x01")}])
async def test_forms_with_files(pool: PooledConnectionManager, register: Callable[..., None], make: Any) -> None:
    with ScriptedServer(FLAWLESS) as server:
        register(server.url)
        assert await pool.post(PEER, "/", data=make()) == OK
        got = server.requests[0]
        assert got.headers["content-type"].startswith("multipart/form-data; boundary=")
        assert b'name="a"' in got.body
        assert b"\r\n\r\n\x00\x01\r\n" in got.body


async def test_headers_replace_the_usual_ones(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        register(server.url, keepalive_timeout=7)
        headers = {"user-agent": "mine", "Content-Type": "application/cbor", "X-One": "ü".encode().decode("latin-1")}
        assert await pool.post(PEER, "/", data=b"x", headers=headers) == OK
        assert await pool.get(PEER, "/", headers=[("X-Two", "a"), ("X-Two", "b")]) == OK
        first, second = server.requests
        assert (first.headers["user-agent"], first.headers["content-type"]) == ("mine", "application/cbor")
        assert (first.head.lower().count(b"user-agent"), first.head.lower().count(b"content-type")) == (1, 1)
        assert (first.headers["connection"], first.headers["keep-alive"]) == ("keep-alive", "timeout=7")
        assert second.head.count(b"X-Two: ") == 2


async def test_params(pool: PooledConnectionManager, register: Callable[..., None], asgi_server: AsgiServer) -> None:
    register(asgi_server.url)
    cases: list[tuple[str, Any, str]] = [
        ("/echo", {"a": "1", "b": [2, 3.5]}, "a=1&b=2&b=3.5"),
        ("/echo?x=y", [("a", "b c")], "x=y&a=b+c"),
        ("echo", "a=1&b=", "a=1&b="),
        ("/echo", "a=b+c", "a=b+c"),
        ("/echo", {"k": "ü&="}, "k=%C3%BC%26%3D"),
    ]
    for path, params, query in cases:
        assert (await pool.get(PEER, path, params=params))["query"].replace("%20", "+") == query
    for wrong in ({"a": True}, {"a": None}, {1: "a"}):
        with pytest.raises(TypeError):
            await pool.get(PEER, "/echo", params=wrong)


@pytest.mark.parametrize("charset", ["utf8mb4", "binary", "hex", ""])
@pytest.mark.usefixtures("both_paths")
async def test_a_charset_that_python_does_not_know(
    pool: PooledConnectionManager, register: Callable[..., None], charset: str
) -> None:
    content_type = {"Content-Type": f"text/plain; charset={charset}"}
    with ScriptedServer([request(), send(answer("grün".encode(), headers=content_type))]) as server:
        register(server.url)
        assert await pool.get(PEER, "/") == "grün"


@pytest.mark.parametrize("timeout", [0.1, aiohttp.ClientTimeout(total=0.1), aiohttp.ClientTimeout(sock_read=0.1)])
async def test_timeout(pool: PooledConnectionManager, register: Callable[..., None], timeout: Any) -> None:
    with ScriptedServer([request(), hang()]) as server:
        register(server.url)
        began = time.monotonic()
        with pytest.raises(asyncio.TimeoutError):
            await pool.get(PEER, "/", timeout=timeout)
        assert 0.05 < time.monotonic() - began < 1.0


@pytest.mark.parametrize("timeout", [None, 0, aiohttp.ClientTimeout()])
@pytest.mark.slow
async def test_no_timeout(pool: PooledConnectionManager, register: Callable[..., None], timeout: Any) -> None:
    with ScriptedServer([forever(request(), lambda connection: connection.pause(0.2), send(json_answer()))]) as server:
        register(server.url, total_timeout=0.05)
        assert await pool.get(PEER, "/", timeout=timeout) == OK


@pytest.mark.usefixtures("both_paths")
async def test_a_calls_timeout_holds_after_a_redirect(
    pool: PooledConnectionManager, register: Callable[..., None]
) -> None:
    with ScriptedServer([request(), send(answer(status=307, headers={"Location": "/"})), request(), hang()]) as server:
        register(server.url, total_timeout=None)
        with pytest.raises(asyncio.TimeoutError):
            await pool.post(PEER, "/", json={}, timeout=0.1)


async def test_a_deadline_bounds_all_attempts(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    with ScriptedServer([forever(request(), send(answer(status=503)))], [request(), hang()]) as server:
        register(server.url, max_retries=9)
        began = time.monotonic()
        with pytest.raises(aiohttp.ClientError, match="503"):
            await pool.get(PEER, "/", deadline=0.2)
        assert time.monotonic() - began < 1.0
        assert len(server.requests) == 1


async def test_a_deadline_ends_an_attempt(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    with ScriptedServer([request(), hang()]) as server:
        register(server.url, max_retries=9, total_timeout=2.0)
        began = time.monotonic()
        with pytest.raises(asyncio.TimeoutError):
            await pool.get(PEER, "/", deadline=0.2)
        assert time.monotonic() - began < 1.0


# -- redirects


async def test_redirects_are_followed_unless_the_caller_says_no(
    pool: PooledConnectionManager, register: Callable[..., None], asgi_server: AsgiServer
) -> None:
    register(asgi_server.url)
    assert (await pool.post(PEER, "/redirect/307", json=[1]))["body"] == "[1]"
    assert (await pool.request_full(PEER, "GET", "/redirect/302", allow_redirects=False)).status == 302
    followed = await pool.request_full(PEER, "POST", "/redirect/302", json={})
    assert (followed.method, followed.url.path, followed.history[0].status) == ("GET", "/echo", 302)


@pytest.mark.parametrize(("status", "method"), [(301, "GET"), (302, "GET"), (303, "GET"), (307, "POST"), (308, "POST")])
@pytest.mark.parametrize("data", [b"abc", "pieces"])
async def test_what_a_redirected_post_becomes(
    pool: PooledConnectionManager, register: Callable[..., None], status: int, method: str, data: Any
) -> None:
    with ScriptedServer(
        [request(), send(answer(status=status, headers={"Location": "/there?x=1"})), *FLAWLESS]
    ) as server:
        register(server.url)
        body = pieces(b"abc") if data == "pieces" else data
        if data == "pieces" and method == "POST":
            with pytest.raises(aiohttp.ClientError, match="only once"):
                await pool.post(PEER, "/", data=body, allow_redirects=True)
            return
        assert (await pool.request_full(PEER, "POST", "/", data=body, allow_redirects=True)).body == OK
        last = server.requests[-1]
        assert (last.method, last.target) == (method, "/there?x=1")
        assert last.body == (b"abc" if method == "POST" else b"")
        assert ("content-type" in last.headers) == (method == "POST")
        assert "transfer-encoding" not in last.headers


async def test_a_redirected_request_outlives_its_settings(
    pool: PooledConnectionManager, register: Callable[..., None]
) -> None:
    go = threading.Event()
    with ScriptedServer([request(), wait_for(go), send(json_answer())]) as slow:
        moved = answer(status=307, headers={"Location": slow.url})
        with ScriptedServer([request(), send(moved)]) as server:
            register(server.url)
            posting = asyncio.ensure_future(pool.post(PEER, "/", json={}, allow_redirects=True))
            await asyncio.to_thread(slow.wait_until, lambda: len(slow.requests) == 1)
            register(server.url)
            go.set()
            assert await posting == OK


async def test_too_many_redirects(
    pool: PooledConnectionManager, register: Callable[..., None], asgi_server: AsgiServer
) -> None:
    register(asgi_server.url)
    with pytest.raises(aiohttp.ClientError, match="redirected 3 times"):
        await pool.get(PEER, "/redirect-loop", max_redirects=3)


@pytest.mark.parametrize("options", [{}, {"max_headers": 99}], ids=["natively", "through aiohttp"])
@pytest.mark.parametrize("location", ["http://127.0.0.1:1/", "ftp://elsewhere/", "/"])
async def test_a_post_is_not_repeated_because_of_where_its_answer_leads(
    pool: PooledConnectionManager, register: Callable[..., None], location: str, options: dict[str, Any]
) -> None:
    moved = answer(status=303, headers={"Location": location})
    with ScriptedServer([forever(request(), send(moved))]) as server:
        register(server.url, max_retries=2)
        with pytest.raises(aiohttp.ClientError):
            await pool.post(PEER, "/", data=b"abc", allow_redirects=True, **options)
        assert [each.method for each in server.requests].count("POST") == 1


@pytest.mark.usefixtures("both_paths")
async def test_credentials_stay_with_their_origin(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    secrets = {"Authorization": "Bearer x", "Cookie": "a=b", "Proxy-Authorization": "Basic eA==", "X-Kept": "1"}
    with ScriptedServer(FLAWLESS) as other:
        away = send(answer(status=302, headers={"Location": f"{other.url}/away"}))
        home = send(answer(status=302, headers={"Location": "/home"}))
        with ScriptedServer([request(), home, request(), away]) as server:
            register(server.url.replace("http://", "http://me:secret@"))
            assert await pool.get(PEER, "/", headers=secrets) == OK
            assert server.requests[1].headers["authorization"] == "Bearer x"
            assert server.requests[1].headers["cookie"] == "a=b"
        found = other.requests[0].headers
        assert found["x-kept"] == "1"
        assert not {"authorization", "cookie", "proxy-authorization"} & set(found)
        assert found["host"] == f"127.0.0.1:{other.port}"


# -- answers


def compressed(kind: str, body: bytes) -> bytes:
    if kind == "gzip":
        return gzip.compress(body)
    if kind == "deflate":
        return zlib.compress(body)
    block = (len(body) << 3 | 1).to_bytes(3, "little") + body  # the last one, raw (RFC 8878, section 3.1.1)
    return b"\x28\xb5\x2f\xfd\xa0" + len(body).to_bytes(4, "little") + block


@pytest.mark.parametrize("kind", ["gzip", "deflate", "zstd"])
async def test_decompression(pool: PooledConnectionManager, register: Callable[..., None], kind: str) -> None:
    body = json.dumps({"text": "peer " * 1000}).encode()
    sent = compressed(kind, body)
    told = answer(sent, headers={"Content-Type": "application/json", "Content-Encoding": kind})
    with ScriptedServer([forever(request(), send(told))]) as server:
        register(server.url)
        assert await pool.get(PEER, "/") == {"text": "peer " * 1000}
        assert (await pool.request_full(PEER, "GET", "/")).content == body
        assert (await pool.request_full(PEER, "GET", "/", auto_decompress=False)).content == sent


async def test_a_decompression_bomb(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    told = answer(gzip.compress(bytes(64 << 20)), headers={**TEXT, "Content-Encoding": "gzip"})
    with ScriptedServer([request(), send(told)], FLAWLESS) as server:
        register(server.url)
        with pytest.raises(aiohttp.ClientPayloadError, match=r"large|limit|more than"):
            await pool.get(PEER, "/")
        assert await pool.get(PEER, "/") == OK


@pytest.mark.parametrize("told", [answer(bytes(2 << 20), headers=TEXT), answer(headers=TEXT, content_length=1 << 40)])
@pytest.mark.usefixtures("both_paths")
async def test_an_oversized_answer(pool: PooledConnectionManager, register: Callable[..., None], told: bytes) -> None:
    with ScriptedServer([request(), send(told), hang()], FLAWLESS) as server:
        register(server.url, max_retries=3, failure_threshold=1)  # neither fetched again nor held against the peer
        with pytest.raises(aiohttp.ClientPayloadError):
            await pool.get(PEER, "/")
        assert await pool.get(PEER, "/") == OK


async def test_raise_for_status(
    pool: PooledConnectionManager, register: Callable[..., None], asgi_server: AsgiServer
) -> None:
    register(asgi_server.url)
    assert await pool.get(PEER, "/status/404", raise_for_status=False) == {"status": 404}
    with pytest.raises(aiohttp.ClientResponseError) as caught:
        await pool.get(PEER, "/status/404", raise_for_status=True)
    assert caught.value.status == 404
    strict = PooledConnectionManager(raise_for_status=True)
    strict.register_peer(PEER, asgi_server.url)
    with pytest.raises(aiohttp.ClientResponseError):
        await strict.get(PEER, "/status/409")
    assert await strict.get(PEER, "/status/409", raise_for_status=False) == {"status": 409}
    await strict.stop()


# -- refusals


@pytest.mark.parametrize(
    ("path", "options", "error"),
    [
        ("/", {"headers": {"X-A": "b\r\nX-Evil: 1"}}, ValueError),
        ("/", {"headers": {"X-A\n": "b"}}, ValueError),
        ("/", {"headers": {"X A": "b"}}, ValueError),
        ("/", {"headers": {"X-A": 1}}, TypeError),
        ("/a b\r\nX-Evil: 1", {}, ValueError),
        ("/a\nb", {}, ValueError),
        (1, {}, TypeError),
        ("/", {"bogus": 1}, TypeError),
        ("/", {"json": {}, "data": b""}, ValueError),
        ("/", {"json": {"a": object()}}, TypeError),
        ("/", {"data": 5}, TypeError),
        ("/", {"timeout": "1"}, TypeError),
        ("/", {"timeout": -1}, ValueError),
        ("/", {"deadline": float("nan")}, ValueError),
    ],
)
async def test_refused_before_anything_is_sent(
    pool: PooledConnectionManager, register: Callable[..., None], path: Any, options: dict[str, Any], error: type
) -> None:
    with ScriptedServer(FLAWLESS) as server:
        register(server.url, failure_threshold=1)
        with pytest.raises(error):
            await pool.post(PEER, path, **options)
        assert server.connections == []
        assert await pool.get_circuit_states() == {PEER: "closed"}


@pytest.mark.parametrize("url", ["localhost:80", "http://host:many"])
async def test_an_address_that_is_no_url_is_named(pool: PooledConnectionManager, url: str) -> None:
    pool.register_peer(PEER, url)
    raised = []
    for _ in range(2):
        with pytest.raises(ValueError, match=f"^peer '{PEER}' at '{url}': .*URL") as refused:
            await pool.get(PEER, "/")
        raised.append(refused)
    assert len(raised[0].traceback) == len(raised[1].traceback)  # nothing of one request stays until the next


async def test_a_method_that_is_none(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        register(server.url)
        for method in ("GET /\r\n", "", "G T"):
            with pytest.raises(ValueError, match="method"):
                await pool.request(PEER, method, "/")
        assert server.connections == []


@pytest.mark.filterwarnings("ignore:BasicAuth:DeprecationWarning", "ignore:The 'auth':DeprecationWarning")
async def test_what_only_aiohttp_has(pool: PooledConnectionManager, register: Callable[..., None]) -> None:
    def seen(got: Request) -> bytes:
        names = ("cookie", "authorization", "x-one")
        return json_answer(json.dumps({name: got.headers.get(name) for name in names}).encode())

    with ScriptedServer([forever(respond(seen))]) as server:
        register(server.url)
        options: dict[str, Any] = {"cookies": {"a": "b"}, "auth": aiohttp.BasicAuth("me", "x"), "max_headers": 99}
        found = await pool.get(PEER, "/", headers={"X-One": "1"}, deadline=2.0, **options)
        assert found == {"cookie": "a=b", "authorization": "Basic bWU6eA==", "x-one": "1"}
        assert pool.snapshot()[PEER]["connections"]["through_aiohttp"] == 1
        assert (await pool.get(PEER, "/", max_headers=None))["cookie"] is None
        assert pool.snapshot()[PEER]["connections"]["through_aiohttp"] == 1
        assert (await pool.get_metrics(PEER))["successful_requests"] == 2
