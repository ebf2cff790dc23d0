"""The connection pool beside other HTTP and WebSocket clients, at a server that is faster than all of them."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from copy import copy
from dataclasses import replace
from functools import partial
from time import perf_counter_ns
from types import ModuleType
from typing import Any

from benchmarks.connection_pool import epoll_server, http_clients, transfers
from benchmarks.connection_pool.broadcast import broadcast_rows
from benchmarks.connection_pool.epoll_server import EPOLL
from benchmarks.connection_pool.websocket import websocket_rows
from benchmarks.curves import caller_counts, curve_rounds, latency, scaling
from benchmarks.memory import memory_row, probed, resident_bytes
from benchmarks.wrk import microseconds_per_request
from peercore import _core
from peercore.bench import connection_pool as shipped
from peercore.bench.connection_pool import (
    CONCURRENT,
    IN_FLIGHT,
    LARGER,
    NGINX,
    SINGLE,
    SINGLE_NGINX,
    TLS,
    UNIT,
    Open,
    PoolBench,
    Target,
    Task,
    opened,
    side,
    task_rows,
)
from peercore.bench.harness import PEERCORE, Parts, installed
from peercore.bench.http_bodies import LARGE, MEDIUM, MEDIUM_JSON, POSTED_JSON, SINK
from peercore.bench.report import Curve, Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code

AIOHTTP: dict[str, Open] = {"aiohttp": http_clients.aiohttp}
WREQ: dict[str, Open] = {"wreq": http_clients.wreq}
AIOSONIC: dict[str, Open] = {"aiosonic": http_clients.aiosonic}
STREAMS: dict[str, Open] = {"asyncio streams, json.loads": http_clients.streams}
_ALL = AIOHTTP | WREQ | AIOSONIC | STREAMS
_TRANSFERS = 4
_large = partial(Task, counts=(40, 8), in_flight=_TRANSFERS)
_COMPARISONS = (
    (CONCURRENT, _ALL),
    (SINGLE, AIOHTTP | AIOSONIC),
    (SINGLE_NGINX, AIOHTTP),
    (LARGER, WREQ),
    (Task(f"GET small JSON, {IN_FLIGHT} connections", server=NGINX), _ALL),
    (_large("1 MB body, download", "download", ("/large",), LARGE), AIOHTTP),
    (_large("1 MB body, upload", "upload", (SINK, LARGE), json.loads(POSTED_JSON)), AIOHTTP),
)
_WARM_UP = 50


class FullPoolBench(PoolBench):
    """Runs the epoll server too."""

    @contextmanager
    def running(self) -> Iterator[None]:
        with super().running(), ExitStack() as stack:
            if program := epoll_server.find():
                self.servers = {EPOLL: Target(stack.enter_context(epoll_server.running(program))), **self.servers}
            else:
                self.missing[EPOLL] = "make bench builds it"
            yield


def uvloop_rows(bench: PoolBench) -> list[Row]:
    """The first comparison once more, on uvloop."""
    task = replace(CONCURRENT, name=f"{CONCURRENT.name}, uvloop")
    uvloop = installed("uvloop")
    if uvloop is None:
        return [Row(task.name, UNIT, absent="not installed", note="pip install uvloop")]
    other = copy(bench)
    with closing(uvloop.new_event_loop()) as other.loop:
        return task_rows(other, task, AIOHTTP)


def wrk_rows(bench: PoolBench) -> list[Row]:
    """What wrk takes for a request to the same servers."""
    rows = []
    for server, path, count in (
        (EPOLL, "/small", IN_FLIGHT),
        (NGINX, "/small", IN_FLIGHT),
        (EPOLL, "/large", _TRANSFERS),
    ):
        row = Row(f"one thread, {count} connections, {path}, {server}", UNIT, "wrk")
        if server in bench.missing or not shutil.which("wrk"):
            row.absent, row.note = "not installed", bench.missing.get(server, "apt-get install wrk")
        else:
            row.theirs = microseconds_per_request(bench.servers[server].url + path, count, bench.scale.pick(5, 1))
        rows.append(row)
    return rows


def curves(bench: PoolBench) -> list[Curve]:
    """GET of small JSON by more and more callers, who share the connections, and the latency of a single one."""
    many, one = f"GET small JSON, {IN_FLIGHT} connections", "GET small JSON, 1 in flight"
    if not bench.servers:
        why = {PEERCORE: "; ".join(bench.missing.values())}
        return [
            Curve(many, "scaling", "callers", UNIT, absent=why),
            Curve(one, "latency", "percentile", UNIT, absent=why),
        ]
    rounds, rivals = curve_rounds(bench), AIOHTTP | WREQ
    with opened(bench, CONCURRENT, next(iter(bench.servers.values())), rivals) as clients:

        def sides(callers: int) -> list[Side]:
            task = Task(many, counts=(1_000, 60), in_flight=callers)
            return [side(bench, name, client, task) for name, client in clients.items()]

        why = {name: "not installed" for name in rivals if name not in clients}
        samples = {callers: interleave(sides(callers), rounds) for callers in caller_counts(bench)}
        return [scaling(many, "callers", UNIT, samples, why), latency(one, sides(1), rounds, why)]


def decode_each(loads: Any, count: int) -> float:
    """Return µs per decoding."""
    start = perf_counter_ns()
    for _ in range(count):
        loads(MEDIUM_JSON)
    return (perf_counter_ns() - start) / count / 1000


def decoding_rows(bench: PoolBench) -> list[Row]:
    """The pool's JSON decoder, beside orjson."""
    decoders: dict[str, Callable[[bytes], Any]] = {PEERCORE: _core.read_json}
    if orjson := installed("orjson"):
        decoders["orjson"] = orjson.loads
    if any(loads(MEDIUM_JSON) != MEDIUM for loads in decoders.values()):
        raise ResultsDiffer("the JSON decoders return different values")
    count = bench.scale.pick(2_000, 100)
    sides = [Side(name, partial(own_code(decode_each), loads, count)) for name, loads in decoders.items()]
    return [compared("decoding 2.3 KB JSON", "orjson", interleave(sides, bench.rounds), unit=UNIT)]


def memory_rows(bench: PoolBench) -> list[Row]:
    """KB per idle connection: plain, and with TLS."""
    rows = []
    for kind, server in (("plain", next(iter(bench.servers), NGINX)), ("TLS", TLS)):
        name = f"memory per idle connection, {kind}"
        if server in bench.missing:
            rows.append(Row(name, "KB", bench.services.name, absent="not installed", note=bench.missing[server]))
        else:
            probe = partial(_kb_per_connection, target=bench.servers[server])
            rows.append(
                memory_row(name, bench.services.name, probed(bench, probe, bench.scale.pick([500] * 3, [100])), "KB")
            )
    return rows


def _kb_per_connection(module: ModuleType, count: int, target: Target) -> float:
    total = _WARM_UP + count
    peer_options: dict[str, Any] = {"max_connections": total, "max_keepalive": total}
    request_options = {}
    if target.ca_file and module.__name__.startswith("peercore."):
        peer_options["ca_file"] = str(target.ca_file)
    elif target.ca_file:
        request_options["ssl"] = ssl.create_default_context(cafile=target.ca_file)

    async def measure() -> float:
        manager = module.PooledConnectionManager()
        manager.register_peer("peer", target.url, **peer_options)
        marks = []
        for requests in (_WARM_UP, total):
            await asyncio.gather(*(manager.get("peer", "/small", **request_options) for _ in range(requests)))
            await asyncio.sleep(0.2)
            marks.append((len(os.listdir("/proc/self/fd")), resident_bytes()))
        await manager.stop()
        connections, grown = (after - before for before, after in zip(*marks, strict=True))
        if connections < count:
            raise ResultsDiffer(f"{connections} more connections are open, not {count}")
        return float(grown / connections / 1024)

    return asyncio.run(measure())


BENCH = FullPoolBench
PARTS: Parts = {
    **shipped.PARTS,
    **{task.name: partial(task_rows, task=task, rivals=rivals) for task, rivals in _COMPARISONS},
    "uvloop": uvloop_rows,
    "wrk": wrk_rows,
    "decoding": decoding_rows,
    "curves": curves,
    "WebSocket echo": websocket_rows,
    "WebSocket broadcast": broadcast_rows,
    "file upload": transfers.upload_rows,
    "streamed download": transfers.download_rows,
    "memory of read()": transfers.read_memory_rows,
    "memory": memory_rows,
}
