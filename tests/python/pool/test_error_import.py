"""aiohttp, whose exceptions the pools raise, takes half a second to import: no event loop stands still for that."""

from __future__ import annotations

import asyncio
import itertools
import subprocess
import sys

import pytest
from waiting import until

from peercore.pool.error_import import import_errors
from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.scripted import ScriptedServer, answer, forever, request, send

CHILD = """
import asyncio, sys, threading

class Watch:
    importers = []

    @classmethod
    def find_spec(cls, name, *_):
        if name == "aiohttp":
            cls.importers.append(threading.current_thread())

sys.meta_path.insert(0, Watch)
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool

async def main(way, port):
    pool, sockets = PooledConnectionManager(), WebSocketConnectionPool()
    pool.register_peer("peer", f"http://127.0.0.1:{port}", max_retries=1)
    sockets.register_peer("peer", f"ws://127.0.0.1:{port}/")
    assert await pool.get("peer", "/") == ""
    assert Watch.importers == []
    ways = {
        "failure": lambda: pool.get("peer", "/fail"),
        "rare option": lambda: pool.get("peer", "/", max_headers=99),
        "websocket": lambda: sockets.connect("peer"),
    }
    try:
        await ways[way]()
    except Exception as error:
        assert type(error).__name__ in ("ServerError", "WebSocketError"), repr(error)
    await pool.stop()
    await sockets.stop()
    assert len(Watch.importers) == 1
    assert Watch.importers[0] is not threading.main_thread()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("way", ["failure", "rare option", "websocket"])
@pytest.mark.slow
def test_imported_when_needed_and_beside_the_loop(way: str) -> None:
    fails = send(answer(status=500))
    with ScriptedServer([request(), send(answer()), request(), fails], [forever(request(), fails)]) as server:
        done = subprocess.run(
            [sys.executable, "-c", CHILD, way, str(server.port)],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert (done.returncode, done.stderr) == (0, "")


async def test_failures_that_wait_for_the_import_do_not_open_a_healthy_peers_breaker(monkeypatch) -> None:
    waiting, is_imported = [], asyncio.Event()

    async def import_slowly():
        waiting.append(asyncio.current_task())
        await is_imported.wait()
        return await import_errors()

    monkeypatch.setattr("peercore.pool.attempts.import_errors", import_slowly)
    responses = itertools.cycle([send(answer(status=500)), send(answer())])
    with ScriptedServer([forever(request(), lambda connection: next(responses)(connection))]) as server:
        async with PooledConnectionManager() as pool:
            pool.register_peer("peer", server.url, max_retries=1, failure_threshold=2)
            failing = []
            for _ in range(3):
                failing.append(asyncio.create_task(pool.get("peer", "/")))
                await until(lambda: len(waiting) == len(failing))
                await pool.get("peer", "/")
            is_imported.set()
            errors = await asyncio.gather(*failing, return_exceptions=True)
            assert [error.status for error in errors] == [500] * 3
            assert await pool.get_circuit_states() == {"peer": "closed"}
