"""Answers read in parts, bodies sent in parts, and peers on a Unix socket."""

from __future__ import annotations

import asyncio
import gzip
import socket
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web
from pool_managers import manager_for, outcome

from peercore.bench.http_bodies import LARGE, SMALL
from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.asgi import AsgiServer
from tests.servers.scripted import (
    Connection,
    ScriptedServer,
    answer,
    chunked,
    forever,
    hang,
    json_answer,
    request,
    request_head,
    send,
    tell,
    wait_for,
)

if TYPE_CHECKING:
    from peercore.bench.nginx import Nginx

PEER = "peer"
OK = {"ok": True}
CHUNKED_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n"
FLAWLESS = [forever(request(), send(json_answer()))]


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[PooledConnectionManager]:
    made = PooledConnectionManager()
    yield made
    counters = made.snapshot()[PEER]["connections"]
    assert (counters["in_use"], counters["waiting"]) == (0, 0)
    await made.stop()


def register(pool: PooledConnectionManager, url: str, **options: Any) -> None:
    pool.register_peer(PEER, url, **{"max_retries": 1, "total_timeout": 5.0, **options})


async def open_answer(pool: PooledConnectionManager, path: str = "/", **options: Any) -> Any:
    return await pool.request(PEER, "GET", path, read_response=False, **options)


# -- answers in parts


async def test_parts_come_as_they_are_sent(pool: PooledConnectionManager) -> None:
    second = threading.Event()
    script = [request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), wait_for(second), send(chunked(b"two")), *FLAWLESS]
    with ScriptedServer(script) as server:
        register(pool, server.url, max_connections=1)
        async with await open_answer(pool) as response:
            assert (response.status, response.content_type, response.closed) == (200, "text/plain", False)
            parts = response.iter_chunks()
            assert await anext(parts) == b"one"
            assert pool.snapshot()[PEER]["connections"]["in_use"] == 1
            second.set()
            assert b"".join([part async for part in parts]) == b"two"
            assert response.closed
        assert await pool.get(PEER, "/") == OK
        assert len(server.connections) == 1


async def test_an_answer_read_as_a_whole(pool: PooledConnectionManager, asgi_server: AsgiServer) -> None:
    register(pool, asgi_server.url)
    async with await open_answer(pool, "/json") as response:
        assert (await response.json())["number"] == 17
        assert await response.read() == (await response.text()).encode()
    async with await open_answer(pool, "/gzip") as response:
        assert await response.json() == {"text": "peer " * 1000}
    async with await open_answer(pool, "/gzip", auto_decompress=False) as response:
        assert gzip.decompress(await response.read()).startswith(b'{"text"')
    async with await open_answer(pool, "/text?charset=latin-1".replace("latin-1", "iso-8859-15")) as response:
        assert await response.text() == "grüße €"


async def test_an_open_answer_counts_until_its_head(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(CHUNKED_HEAD), hang()]) as server:
        register(pool, server.url)
        async with await open_answer(pool):
            assert 0 < (await pool.get_metrics(PEER))["avg_response_time_ms"] < 5000


async def test_a_release_before_the_end(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), hang()], FLAWLESS) as server:
        register(pool, server.url, max_connections=1)
        response = await open_answer(pool)
        response.release()
        response.release()
        assert await pool.get(PEER, "/") == OK
        await asyncio.to_thread(server.connections[0].done.wait, 5)
        assert server.connections[0].client_gone
        with pytest.raises(aiohttp.ClientConnectionError):
            await response.read()


async def test_an_answer_nobody_keeps_gives_its_connection_back(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), hang()], FLAWLESS) as server:
        register(pool, server.url, max_connections=1, connect_timeout=2.0)
        response = await open_answer(pool)
        response.release()
        del response
        assert await pool.get(PEER, "/") == OK


async def test_an_answer_dropped_unread_gives_its_connection_back(pool: PooledConnectionManager) -> None:
    half = [request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), hang()]
    with ScriptedServer(half, half, FLAWLESS) as server:
        register(pool, server.url, max_connections=1, connect_timeout=2.0, total_timeout=0)
        assert (await open_answer(pool)).status == 200
        kept = [await open_answer(pool)]
        await asyncio.to_thread(kept.clear)  # a finalizer may run in any thread
        assert await pool.get(PEER, "/") == OK


async def test_reading_again_after_giving_up(pool: PooledConnectionManager) -> None:
    go = threading.Event()
    half = [request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), wait_for(go), send(chunked(b"two")), hang()]
    with ScriptedServer(half) as server:
        register(pool, server.url)
        async with await open_answer(pool) as response:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(response.read(), 0.05)
            go.set()
            assert await response.read() == await response.read() == b"onetwo"


async def test_two_tasks_and_one_answer(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), hang()]) as server:
        register(pool, server.url)
        response = await open_answer(pool)
        reading = asyncio.ensure_future(response.read())
        await asyncio.sleep(0.05)
        with pytest.raises(RuntimeError, match="another Task"):
            await response.read()
        response.release()
        with pytest.raises(aiohttp.ClientConnectionError):
            await asyncio.wait_for(reading, 2)


async def test_the_peer_is_slowed_down(pool: PooledConnectionManager) -> None:
    size, sent = 64 << 20, 0

    def pour(connection: Connection) -> None:
        nonlocal sent
        while sent < size:
            connection.send(bytes(1 << 18))
            sent += 1 << 18

    head = answer(headers={"Content-Type": "application/octet-stream"}, content_length=size)
    with ScriptedServer([request(), send(head), pour]) as server:
        register(pool, server.url)
        async with await open_answer(pool) as response:
            await asyncio.sleep(0.2)
            assert sent < size // 2
            assert sum([len(part) async for part in response.iter_chunks()]) == size


async def test_a_stream_that_breaks(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(CHUNKED_HEAD + b"3\r\none\r\n")]) as server:
        register(pool, server.url)
        async with await open_answer(pool) as response:
            with pytest.raises(aiohttp.ClientError):
                await response.read()


async def test_a_reader_is_cancelled(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), hang()]) as server:
        register(pool, server.url)

        async def read() -> None:
            async with await open_answer(pool) as response:
                await response.read()

        reading = asyncio.ensure_future(read())
        await asyncio.to_thread(server.wait_for_connections, 1)
        await asyncio.sleep(0.05)
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading


# -- bodies in parts


async def test_a_large_upload(pool: PooledConnectionManager, asgi_server: AsgiServer) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for _ in range(64):
            yield bytes(1 << 16)

    register(pool, asgi_server.url)
    assert (await pool.post(PEER, "/form", data=pieces()))["size"] == 4 << 20
    assert (await pool.post(PEER, "/form", data=pieces(), headers={"Content-Length": str(4 << 20)}))["size"] == 4 << 20


@pytest.mark.slow
async def test_the_source_is_slowed_down(pool: PooledConnectionManager) -> None:
    made, go = 0, threading.Event()

    async def pieces() -> AsyncIterator[bytes]:
        nonlocal made
        for _ in range(192):
            made += 1 << 16
            yield bytes(1 << 16)

    with ScriptedServer([request_head(), wait_for(go), request(), send(json_answer())]) as server:
        register(pool, server.url)
        posting = asyncio.ensure_future(pool.post(PEER, "/", data=pieces(), timeout=60))
        await asyncio.sleep(0.2)
        assert made < 10 << 20
        go.set()
        assert await posting == OK
        assert made == 12 << 20


@pytest.mark.parametrize("form", [False, True])
async def test_an_answer_before_the_body_is_there(pool: PooledConnectionManager, form: bool) -> None:
    under_way = False  # the answer may come before a form has got to its second field

    async def pieces() -> AsyncIterator[bytes]:
        nonlocal under_way
        under_way = True
        try:
            while True:
                yield bytes(1 << 16)
                await asyncio.sleep(0.001)
        finally:
            under_way = False

    def data() -> Any:
        if not form:
            return pieces()
        made = aiohttp.FormData()
        made.add_field("file", bytes(1 << 20), filename="x", content_type="application/octet-stream")
        made.add_field("stream", pieces(), filename="y", content_type="application/octet-stream")
        return made

    refused = answer(b'{"error": "too large"}', 413, {"Content-Type": "application/json", "Connection": "close"})
    with ScriptedServer([request_head(), send(refused), hang()], FLAWLESS) as server:
        register(pool, server.url, max_connections=1)
        assert await pool.post(PEER, "/", data=data(), raise_for_status=False) == {"error": "too large"}
        await asyncio.sleep(0)
        assert not under_way
        assert await pool.get(PEER, "/") == OK
        assert len(server.connections) == 2


@pytest.mark.parametrize("end", ["time-out", "answer", "lost", "unregistered"])
async def test_an_end_while_the_source_waits(pool: PooledConnectionManager, end: str) -> None:
    closed = False

    async def pieces() -> AsyncIterator[bytes]:
        nonlocal closed
        try:
            yield b"one"
            await asyncio.Event().wait()
        finally:
            closed = True

    then = {"answer": [send(json_answer()), hang()], "lost": []}.get(end, [hang()])
    with ScriptedServer([request_head(), *then]) as server:
        register(pool, server.url)
        posting = asyncio.ensure_future(pool.post(PEER, "/", data=pieces(), timeout=0.1 if end == "time-out" else 60))
        await asyncio.to_thread(server.wait_for_connections, 1)
        if end == "unregistered":
            pool.unregister_peer(PEER)
            register(pool, server.url)
        await asyncio.wait([posting], timeout=5)
        assert posting.done()
        assert closed
        assert (posting.exception() is None) == (end == "answer")


async def test_an_answer_in_parts_to_a_body_in_parts(pool: PooledConnectionManager) -> None:
    go = threading.Event()
    script = [request(), send(CHUNKED_HEAD + b"3\r\none\r\n"), wait_for(go), send(chunked(b"two")), hang()]
    with ScriptedServer(script) as server:
        register(pool, server.url)
        async with await pool.request(PEER, "POST", "/", data=iter([b"body"]), read_response=False) as response:
            asyncio.get_running_loop().call_later(0.05, go.set)  # which a loop that is held up never does
            assert await response.read() == b"onetwo"


async def test_an_answer_that_comes_while_the_body_is_read(pool: PooledConnectionManager) -> None:
    size = 16 << 20

    async def pieces() -> AsyncIterator[bytes]:
        for _ in range(size >> 16):
            yield bytes(1 << 16)

    def echo(connection: Connection) -> None:
        connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
        connection.unread = connection.unread.partition(b"\r\n\r\n")[2]
        left = size
        while left > 0:
            part, connection.unread = connection.unread or connection.receive(), b""
            connection.send(part)
            left -= len(part)

    with ScriptedServer([request_head(), echo]) as server:
        register(pool, server.url)
        length = {"Content-Length": str(size)}
        response = await pool.request(PEER, "POST", "/", data=pieces(), headers=length, read_response=False)
        assert sum([len(part) async for part in response.iter_chunks()]) == size


@pytest.mark.parametrize("read_response", [False, True])
async def test_the_loop_rests_while_the_source_waits(pool: PooledConnectionManager, read_response: bool) -> None:
    busy = 0.0

    async def pieces() -> AsyncIterator[bytes]:
        nonlocal busy
        yield b"one"
        await asyncio.sleep(0.1)  # the answer has begun
        busy -= time.thread_time()
        await asyncio.sleep(0.1)
        busy += time.thread_time()
        yield b"two"

    begun = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 6\r\n\r\none"
    with ScriptedServer([request_head(), send(begun), request(), send(b"two")]) as server:
        register(pool, server.url)
        answered = await pool.request(PEER, "POST", "/", data=pieces(), read_response=read_response)
        assert (answered if read_response else await answered.text()) == "onetwo"
        assert busy < 0.02


@pytest.mark.parametrize("end", ["released", "failed"])
async def test_the_end_of_a_body_whose_answer_has_begun(pool: PooledConnectionManager, end: str) -> None:
    begun, closed = asyncio.Event(), asyncio.Event()

    async def pieces() -> AsyncIterator[bytes]:
        try:
            yield b"one"
            await begun.wait()
            if end == "failed":
                raise KeyError("lost")
            await asyncio.Event().wait()
        finally:
            closed.set()

    with ScriptedServer([request_head(), send(CHUNKED_HEAD), hang()]) as server:
        register(pool, server.url)
        response = await pool.request(PEER, "POST", "/", data=pieces(), read_response=False)
        begun.set()
        if end == "failed":
            with pytest.raises(KeyError):
                await response.read()
        else:
            response.release()
        await asyncio.wait_for(closed.wait(), 5)


async def test_a_body_that_is_gone_is_not_sent_again() -> None:
    manager = PooledConnectionManager(retry_non_idempotent=True)
    with ScriptedServer([request(), send(answer(status=503))], FLAWLESS) as server:
        register(manager, server.url, max_retries=3)
        assert await outcome(manager.post(PEER, "/", data=iter([b"important"]))) == "ServerError"
        assert [each.body for each in server.requests] == [b"important"]
    await manager.stop()


async def test_a_source_that_fails(pool: PooledConnectionManager) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield b"one"
        raise KeyError("lost")

    with ScriptedServer([request(), hang()], FLAWLESS) as server:
        register(pool, server.url, max_connections=1)
        with pytest.raises(KeyError):
            await pool.post(PEER, "/", data=pieces())
        with pytest.raises(TypeError):
            await pool.post(PEER, "/", data=iter(["text"]))
        assert await pool.get(PEER, "/") == OK
        assert server.requests[0].method == "GET"


async def test_an_upload_to_a_peer_that_closes(pool: PooledConnectionManager) -> None:
    begun = threading.Event()

    async def pieces() -> AsyncIterator[bytes]:
        while True:
            yield bytes(1 << 16)
            await asyncio.sleep(0.001)

    with ScriptedServer([request_head(), tell(begun)]) as server:
        register(pool, server.url)
        with pytest.raises(aiohttp.ClientError):
            await pool.post(PEER, "/", data=pieces())
        assert begun.is_set()


# -- Unix sockets


async def test_a_peer_on_a_unix_socket(pool: PooledConnectionManager, nginx_server: Nginx) -> None:
    register(pool, "http://localhost", unix_socket=nginx_server.unix_path)
    assert await asyncio.gather(*(pool.get(PEER, "/small") for _ in range(20))) == [SMALL] * 20
    assert await pool.post(PEER, "/sink", json={"n": 1}) == {"received": True}
    async with await open_answer(pool, "/large") as response:
        assert await response.read() == LARGE
    assert (await pool.get_metrics(PEER))["success_rate"] == 100.0


@pytest.mark.parametrize("compat", [None, "v1.2"])
@pytest.mark.parametrize("options", [{}, {"chunked": True}], ids=["natively", "through aiohttp"])
async def test_a_url_cannot_select_a_unix_socket(tmp_path: Path, compat: str | None, options: Any) -> None:
    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as listener:
        listener.setblocking(False)
        async with manager_for(f"http+unix://{quote(str(tmp_path / 's'), safe='')}/", {"compat": compat}) as pool:
            with pytest.raises(aiohttp.InvalidURL, match="must begin with http:// or https://"):
                await pool.post(PEER, "/", data=b"1", **options)
            with pytest.raises(aiohttp.InvalidURL):
                await pool._post_once(PEER, b"{}")
        with pytest.raises(BlockingIOError):
            listener.accept()


async def test_a_unix_socket_serves_only_its_own_origin_and_registration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def respond(request: web.BaseRequest) -> web.Response:
        if "to" in request.query:
            raise web.HTTPFound(request.query["to"])
        return web.Response(text=f"{request.host}{request.path}")

    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("no_proxy", "")
    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    await web.UnixSite(runner, tmp_path / "s").start()
    with ScriptedServer(FLAWLESS) as other:
        async with manager_for("http://app.invalid/v1", {"trust_env": True}, unix_socket=tmp_path / "s") as pool:
            assert await pool.get(PEER, "/", params={"to": "http://app.invalid/moved"}) == "app.invalid/moved"
            assert await pool.get(PEER, "/", params={"to": other.url}) == OK
            pool.register_peer(PEER, "http://app.invalid/v1", unix_socket=tmp_path / "gone", max_retries=1)
            with pytest.raises(aiohttp.ClientConnectorError, match="gone"):
                await pool.get(PEER, "/")
    await runner.cleanup()


async def test_a_unix_socket_stays_with_its_url(tmp_path: Path) -> None:
    with ScriptedServer([forever(request(), send(answer(b"over TCP")))]) as server:
        async with manager_for(server.url, unix_socket=tmp_path / "s") as pool:
            pool.register_peer(PEER, server.url, headers={"X-Api-Key": "new"}, max_retries=1)
            with pytest.raises(aiohttp.ClientConnectorError):
                await pool.get(PEER, "/")
            pool.register_peer(PEER, server.url, unix_socket=None)
            assert await pool.get(PEER, "/") == "over TCP"
            pool.register_peer(PEER, "http://app.invalid", unix_socket=tmp_path / "s")
            pool.register_peer(PEER, server.url)
            assert await pool.get(PEER, "/") == "over TCP"


async def test_a_unix_socket_that_is_not_there(pool: PooledConnectionManager) -> None:
    register(pool, "http://localhost", unix_socket="/nonexistent/peer.sock")
    with pytest.raises(aiohttp.ClientConnectorError, match=r"peer\.sock"):
        await pool.get(PEER, "/small")
