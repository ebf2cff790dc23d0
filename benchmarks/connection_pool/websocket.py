"""WebSockets: 256 bytes there and back, one message at a time, from one server for all."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from time import perf_counter_ns

from benchmarks.connection_pool import websocket_clients as clients
from benchmarks.connection_pool.epoll_server import EPOLL
from benchmarks.connection_pool.websocket_clients import MESSAGE, EchoClient
from peercore.bench.connection_pool import UNIT, PoolBench
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave

_WARM_UP = 50
OpenEcho = Callable[[str], Awaitable[EchoClient | None]]
_FORMS: dict[str, dict[str, OpenEcho]] = {
    "awaited": {
        PEERCORE: clients.native,
        clients.PICOWS: clients.picows,
        clients.WEBSOCKETS: clients.websockets,
        clients.AIOHTTP: clients.aiohttp,
    },
    "callbacks": {PEERCORE: clients.native_callbacks, clients.PICOWS_CALLBACKS: clients.picows_callbacks},
}


def websocket_rows(bench: PoolBench) -> list[Row]:
    """Both forms, each against those of its kind."""
    name = f"WebSocket {len(MESSAGE)} B echo, 1 in flight"
    if EPOLL in bench.missing:
        return [Row(name, UNIT, absent="not built", note=bench.missing[EPOLL])]
    run, url = bench.loop.run_until_complete, bench.servers[EPOLL].url.replace("http", "ws", 1) + "/"
    rows = []
    for form, openers in _FORMS.items():
        with ExitStack() as stack:
            sides = []
            for open_ in openers.values():
                if client := run(open_(url)):
                    stack.callback(lambda each: run(each.close()), client)
                    sides.append(_side(bench, client))
            samples = interleave(sides, bench.rounds)
        rows += [compared(f"{name}, {form}", rival, samples, unit=UNIT) for rival in openers if rival != PEERCORE]
    return rows


def _side(bench: PoolBench, client: EchoClient) -> Side:
    run, count = bench.loop.run_until_complete, bench.scale.pick(2_000, 50)
    last: list[bytes] = []

    async def sample() -> float:
        start = perf_counter_ns()
        last[:] = [await client.echo(count)]
        return (perf_counter_ns() - start) / count / 1000

    def verify() -> None:
        if last != [MESSAGE]:
            raise ResultsDiffer(f"{client.name}: {last} came back")

    return Side(client.name, lambda: run(sample()), lambda: run(client.echo(_WARM_UP)), verify)
