"""A broadcast to Starlette WebSockets under uvicorn, without compression. The clients are in another process."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from peercore.bench.harness import Bench, require
from peercore.bench.http_bodies import MEDIUM
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.serving import tcp_listener

_MESSAGE = json.loads(json.dumps({"peers": MEDIUM["peers"] * 5}))
_CLIENTS = Path(__file__).with_name("broadcast_clients.py")
_TIMEOUT_S = 60.0


@asynccontextmanager
async def _connected_pool(module: ModuleType, peers: int) -> AsyncIterator[tuple[Any, asyncio.StreamReader]]:
    """Yield a pool that has accepted `peers` sockets, and the output of their clients."""
    import uvicorn
    from starlette.websockets import WebSocket

    pool = module.WebSocketConnectionPool()

    async def app(scope: Any, receive: Any, send: Any) -> None:
        websocket = WebSocket(scope, receive, send)
        await pool.accept_connection(scope["path"], websocket)
        await websocket.receive()  # until the socket closes

    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", lifespan="off", ws_ping_interval=None))
    with tcp_listener() as listener:
        url = f"ws://127.0.0.1:{listener.getsockname()[1]}"
        clients = await asyncio.create_subprocess_exec(
            sys.executable, _CLIENTS, url, str(peers), stdout=asyncio.subprocess.PIPE
        )
        assert clients.stdout is not None
        serving = asyncio.create_task(server.serve([listener]))
        try:
            await asyncio.wait_for(clients.stdout.readline(), _TIMEOUT_S)
            yield pool, clients.stdout
        finally:
            await pool.stop()
            server.should_exit = True
            await serving
            await clients.wait()


def broadcast_rows(bench: Bench) -> list[Row]:
    """Measure the server's CPU time until all clients have the message."""
    require("aiohttp", "starlette", "uvicorn", "websockets")
    peers = bench.scale.pick(100, 3)
    run = bench.loop.run_until_complete
    received: set[bytes] = set()

    def sample(pool: Any, output: asyncio.StreamReader) -> float:
        start = time.thread_time_ns()
        run(pool.broadcast(_MESSAGE))
        text = run(asyncio.wait_for(output.readline(), _TIMEOUT_S))
        taken = time.thread_time_ns() - start
        received.add(text)
        if len(received) > 1 or not text or json.loads(text) != _MESSAGE:
            raise ResultsDiffer(f"the clients received {text!r:.200}")
        return taken

    stack = AsyncExitStack()
    try:
        sides = [
            Side(side, partial(sample, *run(stack.enter_async_context(_connected_pool(module, peers)))))
            for side, module in bench.modules.items()
        ]
        samples = interleave(sides, bench.rounds, turns=3)  # within the pools' limit of 120 messages a minute
    finally:
        run(stack.aclose())
    name = f"broadcast of 10 kB of JSON records to {peers} Starlette WebSockets, uncompressed, CPU"
    return [compared(name, bench.services.name, samples)]
