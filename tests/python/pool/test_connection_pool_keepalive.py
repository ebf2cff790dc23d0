"""Kept connections: they stay open in steady use, and no request fails when the server ends one."""

from __future__ import annotations

import asyncio
import io
import socket
import threading
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp
import pytest
from pool_managers import PEER, make_manager, manager_for
from waiting import until

from peercore.bench.http_bodies import SMALL
from peercore.bench.nginx import Nginx, running
from tests.servers.asgi import AsgiServer
from tests.servers.scripted import ScriptedServer, chunked, forever, json_answer, request, send, wait_for


@pytest.mark.slow
async def test_connections_that_nginx_ends() -> None:
    with (
        TemporaryDirectory(prefix="nginx-") as folder,
        running(Path(folder), keepalive_requests=3, keepalive_timeout_s=1) as nginx,
    ):
        async with manager_for(nginx.url) as manager:  # with one attempt per request
            for _ in range(30):
                assert await manager.get(PEER, "/small") == SMALL
                await manager.post(PEER, "/sink", data=b"x")
            for _ in range(2):
                assert await asyncio.gather(*(manager.get(PEER, "/small") for _ in range(40))) == [SMALL] * 40
                await asyncio.sleep(1.0)  # nginx ends the idle ones just now
            counters = manager.snapshot()[PEER]["connections"]
            assert counters["opened"] >= 140 / 3
            assert counters["reused"] >= 70


async def test_bursts_beyond_max_keepalive_reuse_their_connections(nginx_server: Nginx) -> None:
    async with manager_for(nginx_server.url, max_connections=50) as manager:
        for _ in range(5):
            await asyncio.gather(*(manager.get(PEER, "/small") for _ in range(50)))
        assert manager.snapshot()[PEER]["connections"]["opened"] == 50


@pytest.mark.parametrize("options", [{}, {"max_headers": 99}], ids=["natively", "through aiohttp"])
async def test_a_post_after_uvicorns_500(asgi_server: AsgiServer, options: dict[str, Any]) -> None:
    async with manager_for(asgi_server.url) as manager:
        for _ in range(3):
            with pytest.raises(aiohttp.ClientError, match="Server error: 500"):
                await manager.post(PEER, "/broken", **options)
            assert (await manager.post(PEER, "/echo", json=1, **options))["body"] == "1"


@pytest.mark.parametrize(("name", "connections"), [(b"llama.cpp", 2), (b"nginx", 1)])
async def test_no_request_follows_a_stream_of_llama_cpp_on_its_connection(name: bytes, connections: int) -> None:
    head = b"HTTP/1.1 200 OK\r\nServer: %s\r\nKeep-Alive: timeout=5\r\nTransfer-Encoding: chunked\r\n\r\n" % name
    script = [forever(request(), send(head + chunked(b"token")))]
    with ScriptedServer(script, script) as server:
        async with manager_for(server.url, max_connections=1) as manager:
            await asyncio.gather(manager.post(PEER, "/first"), manager.post(PEER, "/second"))
            assert manager.snapshot()[PEER]["connections"]["opened"] == connections


async def test_a_cancelled_request_leaves_the_wait_queue_at_once() -> None:
    go = threading.Event()
    with ScriptedServer([forever(request(), wait_for(go), send(json_answer()))]) as server:
        async with manager_for(server.url, max_connections=1) as manager:
            first, second = (asyncio.ensure_future(manager.post(PEER, path)) for path in ("/first", "/second"))
            await asyncio.sleep(0)
            second.cancel()  # before its Task runs again, a connection may become free
            assert manager.snapshot()[PEER]["connections"]["waiting"] == 0
            go.set()
            await first
            await manager.post(PEER, "/third")
            assert [each.target for each in server.requests] == ["/first", "/third"]


@pytest.mark.integration
async def test_only_a_max_keepalive_that_the_caller_has_set_closes_connections(nginx_server: Nginx) -> None:
    async with make_manager() as plain, make_manager(default_max_keepalive=5) as limited:
        register = partial(plain.register_peer, base_url=nginx_server.url, keepalive_timeout=600)
        default = register("default").max_keepalive
        assert (default, type(default)) == (5, int)
        register("no longer", max_keepalive=5)
        register("later")
        plain.snapshot()  # from now on these peers are in use
        register("no longer")
        register("later", max_keepalive=5)
        register("given", max_keepalive=5)
        register("assigned").max_keepalive = 3
        limited.register_peer("inherited", nginx_server.url)
        peers = [(manager, peer_id) for manager in (plain, limited) for peer_id in manager._pools]
        for manager, peer_id in peers:
            await asyncio.gather(*(manager.get(peer_id, "/small") for _ in range(8)))
        expected = {"default": 8, "no longer": 8, "later": 5, "given": 5, "assigned": 3, "inherited": 5}
        await until(lambda: {each: manager._sessions[each].connections for manager, each in peers} == expected)


async def connections_for_two_requests(way: str, method: str, keep_alive: str, idle_s: float, name: str = "any") -> int:
    options = {"max_headers": 99} if way == "through aiohttp" else {}
    response = json_answer(headers={"Keep-Alive": keep_alive, "Server": name})
    with ScriptedServer([forever(request(), send(response))]) as server:
        async with manager_for(server.url, keepalive_timeout=600) as manager, AsyncExitStack() as stack:
            call = partial(manager.request, PEER)
            if way == "reserved":
                call = (await stack.enter_async_context(manager.acquire(PEER))).request
            await call("GET", "/", **options)
            await asyncio.sleep(idle_s / 2)
            if way == "reserved meanwhile":  # which the server does not notice
                async with manager.acquire(PEER):
                    pass
            await asyncio.sleep(idle_s / 2)
            await call(method, "/", data=io.BytesIO(b"stream") if method == "PUT" else None, **options)
        return len(server.connections)


@pytest.mark.integration
async def test_what_cannot_be_repeated_avoids_a_connection_that_may_be_about_to_close() -> None:
    expected = {("reserved meanwhile", "POST", "max=9", 4.1): 2}
    for way in ("natively", "reserved", "through aiohttp"):
        expected[way, "POST", "max=9", 4.1] = expected[way, "PUT", "max=9", 4.1] = 2
        expected[way, "POST", "timeout=2", 1.1] = 2
        expected[way, "GET", "max=9", 4.1] = expected[way, "POST", "max=9, timeout=600", 4.1] = 1
        expected[way, "POST", "", 1.6, "gunicorn/23.0"] = expected[way, "POST", "", 1.6, "uvicorn"] = 2
        expected[way, "GET", "", 1.6, "gunicorn"] = expected[way, "POST", "timeout=600", 1.6, "gunicorn"] = 1
    found = await asyncio.gather(*(connections_for_two_requests(*case) for case in expected))
    assert dict(zip(expected, found, strict=True)) == expected


def keepalive_options(port: int) -> list[tuple[int, int]]:
    """Return SO_KEEPALIVE and TCP_KEEPIDLE for each of this process's connections to a port."""
    found = []
    for path in filter(Path.is_socket, Path("/proc/self/fd").iterdir()):
        with suppress(OSError), socket.fromfd(int(path.name), socket.AF_INET, socket.SOCK_STREAM) as each:
            if each.getpeername() == ("127.0.0.1", port):
                is_on = each.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
                found.append((is_on, each.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)))
    return found


@pytest.mark.parametrize("is_proxied", [False, True])
async def test_tcp_keepalive_probes_start_after_a_minute(is_proxied: bool) -> None:
    with ScriptedServer([forever(request(), send(json_answer(headers={"Connection": "keep-alive"})))]) as server:
        async with manager_for(server.url, proxy=server.url if is_proxied else None) as manager:
            await manager.get(PEER, "/")
            assert keepalive_options(server.port) == [(1, 60)]
