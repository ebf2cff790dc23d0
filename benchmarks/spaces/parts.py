"""Spaces beside JetStream with file storage, over TCP between two network namespaces."""

from __future__ import annotations

import json
import secrets
import statistics
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from subprocess import DEVNULL, PIPE, Popen
from typing import Any

from benchmarks.namespaces import FAR, Host, NoNamespaces, pair
from benchmarks.servers import program, temporary_folder
from peercore.bench.child_environment import without_leak_check, without_preload
from peercore.bench.harness import PEERCORE, Bench, Parts, require
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave

_JETSTREAM = "JetStream"


class _End:
    """A process of `benchmarks.spaces.ends`, which ends when its input is closed."""

    def __init__(self, stack: ExitStack, host: Host, *words: str) -> None:
        command = host.command(sys.executable, "-m", "benchmarks.spaces.ends", *words)
        self._process = stack.enter_context(
            Popen(command, stdin=PIPE, stdout=PIPE, text=True, env=without_leak_check())
        )
        self.first = self._read()

    def __call__(self, *call: object) -> Any:
        print(json.dumps(call), file=self._process.stdin, flush=True)
        return self._read()

    def _read(self) -> Any:
        assert self._process.stdout is not None
        if not (line := self._process.stdout.readline()):
            raise ResultsDiffer(f"an end has exited with {self._process.wait()}")
        return json.loads(line)


def _members(stack: ExitStack, near: Host, far: Host) -> tuple[_End, _End]:
    writer = _End(stack, near, "space")
    return writer, _End(stack, far, "space", writer.first)


def _clients(stack: ExitStack, near: Host, far: Host) -> tuple[_End, _End]:
    """The server is on the reader's host, so the data crosses the line once, as ours does."""
    require("nats")
    folder = stack.enter_context(temporary_folder())
    command = far.command(program("nats-server"), "--addr", FAR, "--jetstream", "--store_dir", str(folder))
    stack.callback(stack.enter_context(Popen(command, stderr=DEVNULL, env=without_preload())).kill)
    return _End(stack, near, "jetstream"), _End(stack, far, "jetstream")


def _microseconds_each(work: str, count: int, writer: _End, reader: _End) -> float:
    name = secrets.token_hex(4)
    reader("open", name, True)
    writer("open", name, False)
    begun, received = writer(work, count), reader("received", count)
    if len(received) != count:
        raise ResultsDiffer(f"{len(received)} of {count} have arrived")
    if work == "single":
        return float(statistics.median(end - start for start, end in zip(begun, received, strict=True)) * 1e6)
    return float((received[-1] - begun) / count * 1e6)


def _timed(name: str, work: str, count: int, bench: Bench, stack: ExitStack, near: Host, far: Host) -> Row:
    ends, count = {PEERCORE: _members(stack, near, far)}, bench.scale.pick(count, 10)
    with suppress(FileNotFoundError):
        ends[_JETSTREAM] = _clients(stack, near, far)
    sides = [Side(side, partial(_microseconds_each, work, count, *both)) for side, both in ends.items()]
    return compared(name.format(count), _JETSTREAM, interleave(sides, bench.scale.pick(5, 1)), unit="µs")


def _catch_up(bench: Bench, stack: ExitStack, near: Host, far: Host) -> Row:
    """Count all packets from the reader's start until it has synced, less those of a start without changes."""
    (writer, reader), keys = _members(stack, near, far), bench.scale.pick(100_000, 1000)

    def on_the_line() -> int:
        return sum(int(near.run(f"cat /sys/class/net/veth0/statistics/{way}_bytes")) for way in ("rx", "tx"))

    def bytes_after(changes: int, step: int) -> int:
        reader("stop")
        writer("writes", changes, keys, step)
        writer("flush")
        before = on_the_line()
        for call in (["start"], ["open", "space", False], ["sync"]):
            reader(*call)
        return on_the_line() - before

    writer("open", "space", False)
    bytes_after(keys, 1)
    # Now and then a start takes more extra bytes than the changes do.
    extra = statistics.median(bytes_after(100, 997) - bytes_after(0, 1) for _ in range(bench.scale.pick(9, 1)))
    return Row(f"bytes to catch up on 100 changes among {keys:,} keys", "kB", ours=extra / 1000)


def _disk(bench: Bench, stack: ExitStack, near: Host, far: Host) -> Row:
    """Each thousand writes are flushed. The sizes are those of a stopped member, without SQLite's bounded log."""
    writer, rounds = _End(stack, near, "space"), bench.scale.pick(1000, 3)

    def size_after(rounds: int) -> float:
        writer("open", "space", False)
        for _ in range(rounds):
            writer("writes", 1000)
            writer("flush")
        writer("stop")
        size = writer("disk")
        writer("start")
        return float(size / 1000)

    first = "after 1,000 writes"
    samples = {first: [size_after(1)], PEERCORE: [size_after(rounds - 1)]}
    return compared(f"disk after {rounds * 1000:,} writes to 1,000 keys", first, samples, unit="kB")


def _in_namespaces(name: str, part: Callable[..., Row], bench: Bench) -> list[Row]:
    try:
        with pair() as hosts, ExitStack() as stack:
            return [part(bench, stack, *hosts)]
    except NoNamespaces as error:
        return [Row(name, "", absent="not measured", note=f"no network namespaces: {error}")]


_PARTS: dict[str, Callable[..., Row]] = {
    "latency": partial(_timed, "from a write until another member's handler has it, p50", "single", 300),
    "writes": partial(_timed, "each of {:,} writes to as many keys, until another member has all", "writes", 100_000),
    "appends": partial(_timed, "append of 200 B, 100 in flight, until another member has read all", "appends", 20_000),
    "catch-up": _catch_up,
    "disk": _disk,
}
BENCH = Bench
PARTS: Parts = {name: partial(_in_namespaces, name, part) for name, part in _PARTS.items()}
