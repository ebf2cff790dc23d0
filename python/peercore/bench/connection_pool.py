"""The benchmark of the connection pool: HTTP requests to nginx, and the circuit breaker."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter_ns
from types import ModuleType
from typing import Any

from peercore.bench import nginx
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.http_bodies import MEDIUM, POSTED_JSON, SINK, SMALL
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, middle, own_code

IN_FLIGHT = 50
"""Requests under way at the same time, and connections that a client may have."""
_PEER = "peer"

UNIT = "µs"
NGINX = "nginx"
TLS = "nginx with TLS"


@dataclass(frozen=True)
class Target:
    """A server. `url` has no trailing slash, and `ca_file` is the authority to trust for HTTPS."""

    url: str
    ca_file: Path | None = None


@dataclass(frozen=True)
class Client:
    """One interface for the HTTP clients that are compared. Operations that are not compared are None.

    Each request takes a path. `post` also takes an object to send as JSON, and `upload` takes bytes. `download` returns
    bytes, and the others return decoded JSON.
    """

    get: Callable[[str], Awaitable[Any]]
    close: Callable[[], Awaitable[object]]
    post: Callable[[str, Any], Awaitable[Any]] | None = None
    download: Callable[[str], Awaitable[bytes]] | None = None
    upload: Callable[[str, bytes], Awaitable[Any]] | None = None


Open = Callable[[Target], Awaitable[Client | None]]
"""Opens a client; None where its package is not installed."""


async def native(module: ModuleType, target: Target) -> Client:
    """Open the native manager."""
    manager = module.PooledConnectionManager()
    tls = {} if target.ca_file is None else {"ca_file": str(target.ca_file)}
    manager.register_peer(_PEER, target.url, max_connections=IN_FLIGHT, **tls)

    async def post(path: str, body: Any) -> Any:
        return await manager.post(_PEER, path, json=body)

    async def download(path: str) -> bytes:
        response = await manager.request_full(_PEER, "GET", path)
        content: bytes = response.content
        return content

    async def upload(path: str, body: bytes) -> Any:
        return await manager.post(_PEER, path, data=body)

    return Client(partial(manager.get, _PEER), manager.stop, post, download, upload)


async def v1_2(module: ModuleType, target: Target) -> Client:
    """Open the other side's manager: one aiohttp session for the peer."""
    manager = module.PooledConnectionManager()
    manager.register_peer(_PEER, target.url, max_connections=IN_FLIGHT)
    tls = {} if target.ca_file is None else {"ssl": ssl.create_default_context(cafile=str(target.ca_file))}

    async def post(path: str, body: Any) -> Any:
        return await manager.post(_PEER, path, json=body, **tls)

    return Client(partial(manager.get, _PEER, **tls), manager.stop, post)


class PoolBench(Bench):
    """Runs the servers. servers: those that run, the fastest first. missing: server -> why it does not run."""

    SERVICE = "connection_pool"

    @property
    def rounds(self) -> int:
        return self.scale.wall_rounds

    @contextmanager
    def running(self) -> Iterator[None]:
        self.servers: dict[str, Target] = {}
        self.missing: dict[str, str] = {}
        if nginx.find() is None:
            self.missing = dict.fromkeys((NGINX, TLS), "needs nginx: apt-get install nginx-light")
            yield
            return
        with TemporaryDirectory(prefix="peercore-nginx-") as folder:
            tls, ca_file = _certificate(Path(folder))
            with nginx.running(Path(folder), tls) as server:
                self.servers[NGINX] = Target(server.url)
                if tls is None:
                    self.missing[TLS] = "needs cryptography: pip install cryptography"
                else:
                    self.servers[TLS] = Target(server.tls_url, ca_file)
                yield


def _certificate(folder: Path) -> tuple[nginx.Tls | None, Path | None]:
    """A certificate for localhost, where `cryptography` is installed."""
    if installed("cryptography") is None:
        return None, None
    from peercore.bench.certificates import Authority

    authority = Authority(folder)
    issued = authority.issue("server")
    return nginx.Tls(issued.certificate_file, issued.key_file), authority.ca_file


@dataclass(frozen=True)
class Task:
    """One kind of request to measure.

    - `method` names the operation of `Client`. It is called with `arguments`, and must return `expected`.
    - `counts` has the requests per sample in a full run and in a quick run.
    - `in_flight` is the concurrency. With 1, a sample is the median latency instead of the mean time per request.
    - `server` defaults to the fastest one.
    """

    name: str
    method: str = "get"
    arguments: tuple[Any, ...] = ("/small",)
    expected: Any = field(default_factory=SMALL.copy)
    counts: tuple[int, int] = (3_000, 200)
    in_flight: int = IN_FLIGHT
    server: str = ""


_POSTED = {"text": "x" * 900, "tags": ["report", "weekly"], "number": 17, "urgent": False, "cost": 0.25}
CONCURRENT = Task(f"GET small JSON, {IN_FLIGHT} in flight")
SINGLE = Task("GET small JSON, 1 in flight, p50", counts=(500, 30), in_flight=1)
SINGLE_NGINX = replace(SINGLE, name="GET small JSON, one at a time, p50", server=NGINX)
LARGER = Task(f"GET 2.3 KB JSON, {IN_FLIGHT} in flight", arguments=("/medium",), expected=MEDIUM)
TASKS = (
    CONCURRENT,
    SINGLE,
    SINGLE_NGINX,
    LARGER,
    Task(f"POST 1 KB JSON, {IN_FLIGHT} in flight", "post", (SINK, _POSTED), json.loads(POSTED_JSON)),
    Task(f"GET small JSON, {IN_FLIGHT} kept connections", server=TLS),
)


async def calls(call: Callable[..., Awaitable[Any]], arguments: tuple[Any, ...], count: int) -> Any:
    """Make `count` sequential calls, and return the last response."""
    for _ in range(count):
        response = await call(*arguments)
    return response


async def timed_calls(call: Callable[..., Awaitable[Any]], arguments: tuple[Any, ...], count: int) -> list[int]:
    """Make `count` sequential calls, and return the nanoseconds of each."""
    times = []
    for _ in range(count):
        start = perf_counter_ns()
        await call(*arguments)
        times.append(perf_counter_ns() - start)
    return times


def side(bench: PoolBench, name: str, client: Client, task: Task) -> Side:
    """Make the side that is `client` at `task`; its samples are in µs per request."""
    call = getattr(client, task.method)
    count = bench.scale.pick(*task.counts)
    work = own_code(calls)
    timed = own_code(timed_calls)
    share = max(1, count // task.in_flight)
    responses: list[Any] = []
    times: list[list[int]] = []

    async def request(each: int) -> None:
        responses[:] = await asyncio.gather(*(work(call, task.arguments, each) for _ in range(task.in_flight)))

    async def sample() -> float:
        if task.in_flight == 1:
            times.append(await timed(call, task.arguments, count))
            return middle(times[-1]) / 1000
        start = perf_counter_ns()
        await request(share)
        return (perf_counter_ns() - start) / (share * task.in_flight) / 1000

    def verify() -> None:
        if wrong := [response for response in responses if response != task.expected]:
            raise ResultsDiffer(f"{name}, {task.name}: unexpected response {wrong[0]!r:.200}")

    run = bench.loop.run_until_complete
    return Side(name, lambda: run(sample()), lambda: run(request(1)), verify, times)


@contextmanager
def opened(bench: PoolBench, task: Task, target: Target, rivals: Mapping[str, Open]) -> Iterator[dict[str, Client]]:
    """Open our client, the other side's and the rivals'; yield those that are installed and can do `task`."""
    run = bench.loop.run_until_complete
    both: dict[str, Open] = {
        PEERCORE: partial(native, bench.native),
        bench.services.name: partial(v1_2, bench.opponent),
    }
    clients: dict[str, Client] = {}
    try:
        for name, open_ in {**both, **rivals}.items():
            if client := run(open_(target)):
                clients[name] = client
        yield {name: client for name, client in clients.items() if getattr(client, task.method)}
    finally:
        for client in clients.values():
            run(client.close())
        run(asyncio.sleep(0.05))  # transports close in a later iteration of the loop


def task_rows(bench: PoolBench, task: Task, rivals: Mapping[str, Open]) -> list[Row]:
    """Measure `task` with our client, the other side's and the rivals'."""
    server = task.server or next(iter(bench.servers), NGINX)
    name = f"{task.name}, {server}"
    if server in bench.missing:
        return [Row(name, UNIT, bench.services.name, absent="not installed", note=bench.missing[server])]
    with opened(bench, task, bench.servers[server], rivals) as clients:
        samples = interleave([side(bench, each, client, task) for each, client in clients.items()], bench.rounds)
    return [compared(name, other, samples, unit=UNIT) for other in {**samples, **rivals} if other != PEERCORE]


async def breaker_calls(breaker: Any, count: int) -> float:
    """Return ns per admission with its success."""
    start = perf_counter_ns()
    for _ in range(count):
        await breaker.can_execute()
        await breaker.record_success()
    return (perf_counter_ns() - start) / count


def breaker_rows(bench: PoolBench) -> list[Row]:
    """`can_execute` and `record_success` of a closed breaker."""
    run = bench.loop.run_until_complete
    count = bench.scale.pick(20_000, 500)

    def breaker_side(name: str, module: ModuleType) -> Side:
        if run(_breaker_results(module.CircuitBreaker())) != ([True, True, False], "open"):
            raise ResultsDiffer(f"{name}: the breaker does not open at its threshold")
        drive = own_code(breaker_calls)
        breaker = module.CircuitBreaker()
        return Side(name, lambda: run(drive(breaker, count)))

    samples = interleave([breaker_side(*each) for each in bench.modules.items()], bench.rounds)
    return [compared("breaker: can_execute and record_success", bench.services.name, samples)]


async def _breaker_results(breaker: Any) -> tuple[list[bool], str]:
    """What a breaker with a threshold of five says before, amid and after five failures, and its state then."""
    results = [await breaker.can_execute()]
    await asyncio.gather(*(breaker.record_failure() for _ in range(4)))
    results.append(await breaker.can_execute())
    await breaker.record_failure()
    results.append(await breaker.can_execute())
    return results, breaker.state.value


BENCH = PoolBench
PARTS: Parts = {task.name: partial(task_rows, task=task, rivals={}) for task in TASKS}
PARTS["breaker"] = breaker_rows
