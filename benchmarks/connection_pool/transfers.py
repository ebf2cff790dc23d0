"""One large transfer at a time over plain HTTP: a file upload, a streamed download, and a body that is read whole."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from types import ModuleType
from typing import Any

from benchmarks.connection_pool import transfer_server
from benchmarks.memory import resident_bytes
from peercore.bench import fresh_process
from peercore.bench.harness import PEERCORE, Bench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave
from peercore.services import connection_pool

_MB = 1_000_000
_AIOHTTP = "aiohttp"
_ITERATORS: dict[str, Callable[[Any], AsyncIterator[bytes]]] = {
    "iter_any()": lambda content: content.iter_any(),
    "iter_chunked(65536)": lambda content: content.iter_chunked(65536),
}

Get = Callable[[str], Awaitable[Any]]
"""Takes a path, and returns an open response."""


@contextmanager
def _server() -> Iterator[str]:
    """Run the server in another process, and yield its URL."""
    with subprocess.Popen([sys.executable, "-I", transfer_server.__file__], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield f"http://127.0.0.1:{int(process.stdout.readline())}"
        finally:
            process.terminate()


@asynccontextmanager
async def _pool(module: ModuleType, url: str) -> AsyncIterator[Any]:
    pool = module.PooledConnectionManager()
    pool.register_peer("peer", url)
    try:
        yield pool
    finally:
        await pool.stop()


@asynccontextmanager
async def _streaming_client(side: str, url: str) -> AsyncIterator[Get]:
    """v1.2 cannot return an open response, so the other side is aiohttp."""
    if side == PEERCORE:
        async with _pool(connection_pool, url) as pool:
            yield partial(pool.get, "peer", read_response=False)
    else:
        import aiohttp

        async with aiohttp.ClientSession(url) as session:
            yield session.get


def _check_size(transferred: int, size: int) -> None:
    if transferred != size:
        raise ResultsDiffer(f"{transferred} bytes were transferred, not {size}")


def _cpu_times(bench: Bench, clients: dict[str, Any], transfer: Callable[[Any], Awaitable[None]]) -> Samples:
    """Enter each side's client, and measure `transfer` with it. The time includes the threads that read files."""
    run = bench.loop.run_until_complete

    def sample(client: Any) -> float:
        start = time.process_time_ns()
        run(transfer(client))
        return time.process_time_ns() - start

    stack = AsyncExitStack()
    try:
        opened = {side: run(stack.enter_async_context(client)) for side, client in clients.items()}
        return interleave([Side(side, partial(sample, client)) for side, client in opened.items()], bench.rounds)
    finally:
        run(stack.aclose())


def upload_rows(bench: Bench) -> list[Row]:
    """Measure the CPU time of a POST whose body is an open file."""
    size = bench.scale.pick(50, 2) * _MB

    async def upload(pool: Any) -> None:
        with open(stored.name, "rb") as file:  # noqa: ASYNC230
            _check_size(int(await pool.post("peer", "/", data=file)), size)

    with _server() as url, NamedTemporaryFile() as stored:
        Path(stored.name).write_bytes(bytes(size))
        samples = _cpu_times(bench, {side: _pool(module, url) for side, module in bench.modules.items()}, upload)
    return [compared(f"upload of a {size // _MB} MB file, CPU", bench.services.name, samples)]


def download_rows(bench: Bench) -> list[Row]:
    """Measure the CPU time of a download, for both usual ways to iterate over a body."""
    size = bench.scale.pick(100, 2) * _MB

    async def download(method: str, get: Get) -> None:
        received = 0
        async with await get(f"/{size}") as response:
            async for part in _ITERATORS[method](response.content):
                received += len(part)
        _check_size(received, size)

    rows = []
    with _server() as url:
        for method in _ITERATORS:
            clients = {side: _streaming_client(side, url) for side in (PEERCORE, _AIOHTTP)}
            samples = _cpu_times(bench, clients, partial(download, method))
            rows.append(compared(f"download of {size // _MB} MB by {method}, CPU", _AIOHTTP, samples))
    return rows


def read_memory_rows(bench: Bench) -> list[Row]:
    """Measure how far `response.read()` raises the peak memory of a new process."""
    size = bench.scale.pick(50, 10) * _MB
    rounds = range(bench.scale.pick(3, 1))
    with _server() as url:
        samples = {
            side: [fresh_process.call(partial(_peak_mb_of_read, side, url, size)) for _ in rounds]
            for side in (PEERCORE, _AIOHTTP)
        }
    return [compared(f"response.read() of {size // _MB} MB, peak memory", _AIOHTTP, samples, unit="MB")]


def _peak_mb_of_read(side: str, url: str, size: int) -> float:
    async def measure() -> float:
        async with _streaming_client(side, url) as get:
            await (await get("/1")).read()  # the first request imports modules and connects
            before = resident_bytes()
            response = await get(f"/{size}")
            _check_size(len(await response.read()), size)
            return (_peak_resident_bytes() - before) / _MB

    return asyncio.run(measure())


def _peak_resident_bytes() -> int:
    """`getrusage` would report the peak of the parent process, if that is higher."""
    (kilobytes,) = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text(encoding="ascii"))
    return int(kilobytes) * 1024
