"""Kept connections: they stay open in steady use, and no request fails when the server ends one."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp
import pytest
from pool_managers import PEER, manager_for

from peercore.bench.http_bodies import SMALL
from peercore.bench.nginx import Nginx, running
from tests.servers.asgi import AsgiServer
from tests.servers.scripted import ScriptedServer, forever, json_answer, request, send, wait_for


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
