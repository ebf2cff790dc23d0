"""The sender's CPU time for a WebSocket broadcast to 100 peers, without compression.

``python -m benchmarks.connection_pool.broadcast`` measures connections that the pool has opened, and accepted sockets
that do no I/O, which show the pool's own work. `broadcast_rows` measures Starlette WebSockets under uvicorn, as a part
of the pool's benchmark. The other ends of real sockets are in another process.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from benchmarks.floors import run_with_floors
from peercore.bench.connection_pool import calls
from peercore.bench.harness import PEERCORE, Bench, installed, require
from peercore.bench.http_bodies import MEDIUM
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code
from peercore.bench.scale import Scale
from peercore.bench.serving import tcp_listener
from peercore.services.connection_pool import WebSocketConnectionPool

DIALLED = "WebSocket broadcast of 10 kB to 100 dialled peers"
ACCEPTED = "WebSocket broadcast of a small message to 100 accepted peers that do no I/O"
FLOORS = {DIALLED: 0.65, ACCEPTED: 0.15}
GUARDED = (DIALLED, ACCEPTED)

_PICOWS, _LOOP = "picows", "a Python loop"
_MESSAGE = json.loads(json.dumps({"peers": MEDIUM["peers"] * 5}))
_SMALL = {"type": "tick", "price": 101}
_RECEIVERS = Path(__file__).with_name("broadcast_receivers.py")
_TIMEOUT_S = 60.0
_IDLE_TIMEOUT_S = 86_400.0  # in the guard, the connections wait while the other rows run
_PER_MINUTE = 1_000_000  # a rate limit that is checked, but never reached

Send = Callable[[dict[str, Any]], Awaitable[Any]]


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
            sys.executable, _RECEIVERS, str(peers), url, stdout=asyncio.subprocess.PIPE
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


def _new_pool() -> WebSocketConnectionPool:
    return WebSocketConnectionPool(
        default_heartbeat_interval=0, max_messages_per_minute=_PER_MINUTE, idle_timeout=_IDLE_TIMEOUT_S
    )


async def _dial_with_pool(stack: AsyncExitStack, url: str, peers: int) -> Send:
    pool = await stack.enter_async_context(_new_pool())
    for peer in map(str, range(peers)):
        pool.register_peer(peer, url)
        await pool.connect(peer)
    return pool.broadcast


async def _dial_with_picows(stack: AsyncExitStack, url: str, peers: int) -> Send:
    picows: Any = installed("picows")
    transports = []
    for _ in range(peers):
        transport, _listener = await picows.ws_connect(picows.WSListener, url)
        stack.push_async_callback(transport.wait_disconnected)
        stack.callback(transport.disconnect)
        transports.append(transport)

    async def broadcast(message: dict[str, Any]) -> None:
        kind, text = picows.WSMsgType.TEXT, json.dumps(message, separators=(",", ":")).encode()
        for transport in transports:
            transport.send(kind, text)

    return broadcast


async def _dialled_side(
    stack: AsyncExitStack, name: str, dial: Callable[[AsyncExitStack, str, int], Awaitable[Send]], scale: Scale
) -> Side:
    """Return a side that broadcasts to a server of its own, and checks what that has received."""
    loop, peers, count = asyncio.get_running_loop(), scale.pick(100, 3), scale.pick(10, 2)
    server = await asyncio.create_subprocess_exec(
        sys.executable, _RECEIVERS, str(peers), stdout=asyncio.subprocess.PIPE
    )
    stack.push_async_callback(server.wait)
    stack.callback(_terminate, server)

    async def read_line() -> bytes:
        assert server.stdout is not None
        return await asyncio.wait_for(server.stdout.readline(), _TIMEOUT_S)

    broadcast = await dial(stack, (await read_line()).decode().strip(), peers)
    await read_line()  # all are connected

    async def sample() -> float:
        taken = 0
        for _ in range(count):
            start = time.thread_time_ns()
            await broadcast(_MESSAGE)
            taken += time.thread_time_ns() - start
            if not (text := await read_line()) or json.loads(text) != _MESSAGE:
                raise ResultsDiffer(f"{name}: the server received {text!r:.200}")
        return taken / count

    return Side(name, lambda: loop.run_until_complete(sample()))


def _terminate(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.terminate()


class _CountingSocket:
    """An accepted socket that does no I/O."""

    def __init__(self) -> None:
        self.messages = 0

    async def accept(self) -> None:
        pass

    async def close(self) -> None:
        pass

    async def send_json(self, message: dict[str, Any]) -> None:
        self.messages += 1


async def _accept_with_pool(stack: AsyncExitStack, sockets: dict[str, _CountingSocket]) -> Send:
    pool = await stack.enter_async_context(_new_pool())
    for peer, socket in sockets.items():
        pool.register_peer(peer, "ws://127.0.0.1:1")
        await pool.accept_connection(peer, socket)
    return pool.broadcast


async def _accept_by_hand(_stack: AsyncExitStack, sockets: dict[str, _CountingSocket]) -> Send:
    """Return a loop with the pool's rate limit and result. Unlike the pool, it lets a slow peer delay the others."""
    windows: dict[str, deque[float]] = {peer: deque() for peer in sockets}

    async def broadcast(message: dict[str, Any]) -> dict[str, bool]:
        results = dict.fromkeys(sockets, False)
        for peer, socket in sockets.items():
            window, now = windows[peer], time.monotonic()
            while window and window[0] <= now - 60:
                window.popleft()
            if len(window) < _PER_MINUTE:
                try:
                    await socket.send_json(message)
                except OSError:
                    continue
                window.append(now)
                results[peer] = True
        return results

    return broadcast


async def _accepted_side(
    stack: AsyncExitStack,
    name: str,
    accept: Callable[[AsyncExitStack, dict[str, _CountingSocket]], Awaitable[Send]],
    scale: Scale,
) -> Side:
    """Return a side that broadcasts to sockets of its own."""
    loop, count, drive = asyncio.get_running_loop(), scale.pick(100, 2), own_code(calls)
    sockets = {str(number): _CountingSocket() for number in range(100)}
    broadcast = await accept(stack, sockets)

    def sample() -> float:
        for socket in sockets.values():
            socket.messages = 0
        start = time.thread_time_ns()
        results = loop.run_until_complete(drive(broadcast, (_SMALL,), count))
        taken = time.thread_time_ns() - start
        if results != dict.fromkeys(sockets, True) or any(socket.messages != count for socket in sockets.values()):
            raise ResultsDiffer(f"{name}: a message was not sent to every peer")
        return taken / count

    return Side(name, sample)


@contextmanager
def _exit_stack(loop: asyncio.AbstractEventLoop) -> Iterator[AsyncExitStack]:
    stack = AsyncExitStack()
    try:
        yield stack
    finally:
        loop.run_until_complete(stack.aclose())


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Yield peercore's side of each row."""
    with _exit_stack(loop) as stack:
        yield {
            DIALLED: loop.run_until_complete(_dialled_side(stack, PEERCORE, _dial_with_pool, scale)),
            ACCEPTED: loop.run_until_complete(_accepted_side(stack, PEERCORE, _accept_with_pool, scale)),
        }


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    run = loop.run_until_complete
    with guarded_sides(scale, loop) as ours, _exit_stack(loop) as stack:
        picows = [run(_dialled_side(stack, _PICOWS, _dial_with_picows, scale))] if installed("picows") else []
        by_hand = run(_accepted_side(stack, _LOOP, _accept_by_hand, scale))
        return [
            compared(DIALLED, _PICOWS, interleave([ours[DIALLED], *picows], scale.wall_rounds)),
            compared(ACCEPTED, _LOOP, interleave([ours[ACCEPTED], by_hand], scale.rounds)),
        ]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.connection_pool.broadcast", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
