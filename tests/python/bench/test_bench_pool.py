"""The connection pool's benchmark: its servers, clients and checks."""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.server import ServerConnection, serve

from peercore.bench import child_environment, epoll_server, nginx, pool_clients, pool_http, pool_sides, pool_websocket
from peercore.bench import pool_websocket_clients as echo_clients
from peercore.bench.baseline import load_file
from peercore.bench.http_bodies import LARGE, MEDIUM, POSTED_JSON, SMALL
from peercore.bench.pool_clients import Client, Target
from peercore.bench.pool_sides import EPOLL, NGINX, PoolBench, get_task, side, transfer_tasks
from peercore.bench.rounds import ResultsDiffer, interleave
from peercore.bench.scale import QUICK
from tests.servers.scripted import ScriptedServer, forever, json_answer, request, send

BASELINE = Path(__file__).parents[3] / "benchmarks" / "baseline" / "connection_pool.py"
RECEIVED = json.loads(POSTED_JSON)


@pytest.fixture
def target(nginx_server: nginx.Nginx) -> Target:
    return Target(nginx_server.url)


@pytest.fixture
def bench(target: Target) -> Iterator[PoolBench]:
    """A run whose two sides are the same."""
    module = load_file(BASELINE)
    with closing(asyncio.new_event_loop()) as loop:
        yield PoolBench(module, module, "baseline", QUICK, loop, {NGINX: target}, None, {EPOLL: "make bench builds it"})


# -- clients


@pytest.mark.parametrize("name", ["aiohttp", "wreq", "aiosonic", "streams"])
async def test_rivals_where_they_are_installed(name: str, target: Target) -> None:
    client = await getattr(pool_clients, name)(target)
    if client is None:
        assert pool_clients.installed(name) is None
        return
    assert [await client.get(path) for path in ("/small", "/medium")] == [SMALL, MEDIUM]
    assert await asyncio.gather(*(client.get("/small") for _ in range(5))) == [SMALL] * 5
    if client.post is not None:
        assert await client.post("/sink", {"n": 1}) == RECEIVED
        assert await client.download("/large") == LARGE
        assert await client.upload("/sink", LARGE) == RECEIVED
    await client.close()
    await asyncio.sleep(0.05)


async def test_the_other_side(target: Target) -> None:
    client = await pool_clients.v1_2("baseline", load_file(BASELINE), target)
    assert await client.get("/small") == SMALL
    assert await client.post("/sink", {"n": 1}) == RECEIVED
    await client.close()


def test_a_rival_that_is_missing_is_named(bench: PoolBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_clients, "installed", lambda name: None)
    for open_ in (pool_clients.aiohttp, pool_clients.wreq, pool_clients.aiosonic):
        assert bench.loop.run_until_complete(open_(Target("http://127.0.0.1:1"))) is None
    monkeypatch.setattr(pool_http, "installed", lambda name: None)
    assert [row.verdict for row in pool_http.uvloop_rows(bench)] == ["not installed"] * 2
    assert pool_http._decoding_row(bench).verdict == "not installed"
    assert [row.verdict for row in pool_http.tls_rows(bench)] == ["not installed"]


# -- sides


def test_a_sample_asks_as_often_as_it_says() -> None:
    asked = []

    async def get(path: str) -> Any:
        asked.append(path)
        await asyncio.sleep(0)
        return SMALL

    async def close() -> None:
        """Nothing to close."""

    client = Client("one", get, close)
    with closing(asyncio.new_event_loop()) as loop:
        made = side(loop, client, get_task("GET", "/small", 200))
        samples = interleave([made], 1)
        assert len(asked) == 2 * (pool_clients.IN_FLIGHT + 200)  # one round is warm-up
        assert samples["one"][0] > 0
        asked.clear()
        one = side(loop, client, get_task("GET", "/small", 7, in_flight=1, latency=True))
        interleave([one], 1)
        assert len(asked) == 2 * (1 + 7)


def test_a_side_with_another_answer_is_found_out(bench: PoolBench) -> None:
    with ScriptedServer([forever(request(), send(json_answer(b'{"id": 18}')))]) as server:
        run = bench.loop.run_until_complete
        client = run(pool_clients.streams(Target(server.url)))
        with pytest.raises(ResultsDiffer, match=r"answered \{'id': 18\}"):
            interleave([side(bench.loop, client, get_task("GET", "/small", 50))], 1)
        run(client.close())


def test_a_client_is_not_asked_for_what_it_does_not_do(bench: PoolBench, target: Target) -> None:
    client = bench.loop.run_until_complete(pool_clients.streams(target))
    download, _ = transfer_tasks(1, 1)
    with pytest.raises(TypeError, match="does not do 1 MB body"):
        side(bench.loop, client, download)


# -- servers


def test_servers_that_are_missing_are_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(nginx, "find", lambda: None)
    with pool_sides.running_servers() as (servers, tls, missing):
        assert (servers, tls) == ({}, None)
        assert sorted(missing) == [EPOLL, NGINX]
    monkeypatch.undo()
    monkeypatch.chdir(tmp_path)
    with pool_sides.running_servers() as (servers, tls, missing):
        assert (list(servers), list(missing)) == ([NGINX], [EPOLL])
        assert tls is not None
        assert tls.url.startswith("https://localhost:")


def test_the_epoll_server_is_found_where_it_is_built(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    assert epoll_server.find() is None
    (tmp_path / "build" / "bench").mkdir(parents=True)
    (tmp_path / "build" / "bench" / "epoll_server").touch()
    assert epoll_server.find() == tmp_path / "build" / "bench" / "epoll_server"


def test_wrk(bench: PoolBench, monkeypatch: pytest.MonkeyPatch) -> None:
    said = "  Latency 1ms\nRequests/sec:  50000.00\nTransfer/sec: 1MB\n"
    done = subprocess.CompletedProcess([], 0, said, "")
    monkeypatch.setattr(pool_http.subprocess, "run", lambda *_, **__: done)
    monkeypatch.setattr(pool_http.shutil, "which", lambda name: "/usr/bin/wrk")
    row = pool_http._wrk_row(bench, NGINX)
    assert (row.theirs, row.unit, row.verdict) == (20.0, "µs", "informational")
    done.stdout = said + "Non-2xx or 3xx responses: 3\n"
    with pytest.raises(ResultsDiffer, match="Non-2xx"):
        pool_http._wrk_row(bench, NGINX)
    monkeypatch.setattr(pool_http.shutil, "which", lambda name: None)
    assert pool_http._wrk_row(bench, NGINX).verdict == "not installed"


# -- WebSockets


@pytest.mark.parametrize("name", ["picows", "picows_callbacks", "websockets", "aiohttp"])
def test_echo_clients(name: str) -> None:
    async def echo(websocket: ServerConnection) -> None:
        async for message in websocket:
            await websocket.send(message)

    async def work() -> None:
        async with serve(echo, "127.0.0.1", 0, compression=None) as server:
            client = await getattr(echo_clients, name)(f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
            if client is None:
                assert echo_clients.installed(name.partition("_")[0]) is None
                return
            assert [await client.echo(count) for count in (1, 20)] == [echo_clients.MESSAGE] * 2
            await client.close()

    asyncio.run(work())


def test_without_the_echo_server_its_rows_are_named(bench: PoolBench) -> None:
    rows = pool_websocket.websocket_rows(bench)
    assert len(rows) == 4
    assert {row.verdict for row in rows} == {"not built"}


# -- child processes


def test_children_are_not_sanitized(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LD_PRELOAD", "/nowhere/libasan.so")
    monkeypatch.setenv("ASAN_OPTIONS", "detect_leaks=1")
    assert "LD_PRELOAD" not in child_environment.without_preload()
    assert child_environment.without_leak_check()["LD_PRELOAD"] == "/nowhere/libasan.so"
    assert child_environment.without_leak_check()["ASAN_OPTIONS"] == "detect_leaks=1:detect_leaks=0"
    monkeypatch.delenv("ASAN_OPTIONS")
    assert child_environment.without_leak_check()["ASAN_OPTIONS"] == "detect_leaks=0"
