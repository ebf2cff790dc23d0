"""``python -m benchmarks.mesh.streams [--quick]``: streams and synchronous calls, beside other ways to the same end.

The members have processes of their own, which talk over TCP on loopback. The run fails if a row is below its floor.
"""

from __future__ import annotations

import asyncio
import json
import random
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.run_scale import run_scale
from peercore import Mesh, SyncMesh
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale

_LARGE, _SMALL = "each 1 MiB item of a stream, CPU of both members", "each 10 B item of a stream"
_SYNC = "SyncMesh.call, p50"
FLOORS = {_LARGE: 0.4, _SMALL: 8.0, _SYNC: 0.3}
_WORK = {
    _LARGE: {PEERCORE: ("stream_pieces", 192), "node.request": ("request_pieces", 192)},
    _SMALL: {PEERCORE: ("stream_words", 256_000), "calls, 64 in flight": ("call_words", 6400)},
}
"""For each side, the method of `_Reader` and its number of items."""
_ITEMS = {"piece": random.Random(0).randbytes(1 << 20), "word": "ten bytes."}
_IN_FLIGHT, _SINGLE_CALLS = 64, 1000


async def _yield_items(method: str, params: list[int]) -> AsyncIterator[Any]:
    item = _ITEMS[method]
    for _ in range(params[0]):
        yield item


async def _return_item(method: str, params: Any) -> Any:
    return _ITEMS[method]


class _Reader:
    """Each method fetches so many items, and returns how many of them were right."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    async def _stream(self, kind: str, count: int) -> int:
        expected, right = _ITEMS[kind], 0
        async for item in self._mesh.stream("writer:items", kind, [count]):
            right += item == expected
        return right

    async def stream_pieces(self, count: int) -> int:
        return await self._stream("piece", count)

    async def stream_words(self, count: int) -> int:
        return await self._stream("word", count)

    async def request_pieces(self, count: int) -> int:
        request = partial(self._mesh.node.request, self._mesh.members["writer"].peer_id, "piece")
        return sum([await request() == _ITEMS["piece"] for _ in range(count)])

    async def call_words(self, count: int) -> int:
        async def repeat() -> int:
            call = self._mesh.call
            return sum([await call("writer:item", "word") == _ITEMS["word"] for _ in range(count // _IN_FLIGHT)])

        return sum(await asyncio.gather(*(repeat() for _ in range(_IN_FLIGHT))))


async def _be_member(ticket: str | None = None) -> None:
    """Respond to each line, which is JSON of a method and a count, with the right items and the CPU time so far."""
    options: dict[str, Any] = {"name": "reader" if ticket else "writer", "listen": "tcp://127.0.0.1:0"}
    async with Mesh(None, create=not ticket, join=ticket, shared_memory=False, **options) as mesh:
        mesh.register_agent("items", _yield_items)
        mesh.register_agent("item", _return_item)
        mesh.node.on("piece", lambda message: _ITEMS["piece"])
        print(ticket or await mesh.invite(uses=2), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, count = json.loads(line)
            right = await getattr(_Reader(mesh), method)(count) if count else 0
            print(json.dumps([right, time.process_time()]), flush=True)


@contextmanager
def _member(*ticket: str) -> Iterator[tuple[str, Callable[..., float]]]:
    """Run a member, and yield a ticket and the function that sends it a line."""
    command, pipe = [sys.executable, "-m", "benchmarks.mesh.streams", "--member", *ticket], subprocess.PIPE
    root, variables = Path(__file__).parents[2], without_leak_check()
    with subprocess.Popen(command, cwd=root, env=variables, stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdout is not None
        read = process.stdout.readline

        def ask(method: str = "", count: int = 0) -> float:
            print(json.dumps([method, count]), file=process.stdin, flush=True)
            right, seconds = json.loads(read())
            if right != count:
                raise ResultsDiffer(f"{method} got {right} right items, not {count}")
            return float(seconds)

        yield read().strip(), ask


def measure(scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    with _member() as (ticket, writer), _member(ticket) as (_, reader):

        def sample(row: str, method: str, count: int) -> float:
            count, cpu, begun = scale.pick(count, _IN_FLIGHT), writer() + reader(), time.perf_counter()
            cpu, seconds = reader(method, count) + writer() - cpu, time.perf_counter() - begun
            return (cpu if row == _LARGE else seconds) * 1e9 / count

        rows = []
        for row, work in _WORK.items():
            sides = [Side(name, partial(sample, row, *each)) for name, each in work.items()]
            rows.append(compared(row, sides[1].name, interleave(sides, scale.wall_rounds)))
        return [*rows, _single_calls(ticket, scale)]


def _single_calls(ticket: str, scale: Scale) -> Row:
    count = scale.pick(_SINGLE_CALLS, 10)

    def nanoseconds_since(begun: int, result: object) -> int:
        if result != _ITEMS["word"]:
            raise ResultsDiffer(f"a call got {result!r}")
        return time.perf_counter_ns() - begun

    async def awaited(inner: Mesh) -> float:
        call, now = inner.call, time.perf_counter_ns
        return statistics.median([nanoseconds_since(now(), await call("writer:item", "word")) for _ in range(count)])

    def handed_over() -> float:
        call, now = mesh.call, time.perf_counter_ns
        return statistics.median([nanoseconds_since(now(), call("writer:item", "word")) for _ in range(count)])

    with SyncMesh(None, join=ticket, listen=None, shared_memory=False) as mesh:
        sides = [Side(PEERCORE, handed_over), Side("Mesh.call", partial(mesh.run, awaited))]
        return compared(_SYNC, "Mesh.call", interleave(sides, scale.wall_rounds))


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.mesh.streams [--quick]"
    print(rows_table(rows := measure(run_scale(is_quick=bool(words)))))
    slow = [row.name for row in rows if row.ratio and row.ratio.median < FLOORS[row.name]]
    return f"below the floor: {'; '.join(slow)}" if slow and not words else None


if __name__ == "__main__":
    sys.exit(asyncio.run(_be_member(*sys.argv[2:])) if sys.argv[1:2] == ["--member"] else main(sys.argv[1:]))
