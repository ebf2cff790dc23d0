"""Limits, priorities and compression on a real slow line, and what they cost on a fast one.

Some rows are compared with the last release, if `make released` has built it.
PEERCORE_BENCH_BEFORE names the folder of another build to compare with.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import last_release
from benchmarks.bandwidth.line import DEVICE, RATE, Line, play, slow_line
from benchmarks.namespaces import NoNamespaces
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.report import Row, compared

_BUILD = Path(__file__).parents[2] / "build"
_PLOT = _BUILD / "bench" / "bandwidth.png"
_BEFORE = Path(os.environ.get("PEERCORE_BENCH_BEFORE") or last_release.FOLDER)
_OLD = "the other build" if "PEERCORE_BENCH_BEFORE" in os.environ else "the last release"
_SITES = {PEERCORE: None} | ({_OLD: _BEFORE} if _BEFORE.is_dir() else {})
_MEGABITS = (10, 2, 10)


def limit_rows(bench: Bench) -> list[Row]:
    """What arrives under a limit."""
    size = bench.scale.pick(5_000_000, 200_000)
    rate = play(None, "upload", size=size, node={"max_bandwidth": 1e6})["rate"]
    return [Row("payload under a limit of 1 MB/s", "% of the limit", ours=rate / 1e4)]


def upload_rows(bench: Bench, line: Line) -> list[Row]:
    """Critical requests beside a background upload."""
    size, runs = bench.scale.pick(4_000_000, 200_000), {side: [] for side in _SITES}  # type: ignore[var-annotated]
    for _ in range(bench.scale.pick(3, 1)):
        for side, site in _SITES.items():
            runs[side].append(play(line, "upload", site, size=size, bulk="background"))
    latencies = {side: [1e3 * run["p95"] for run in each] for side, each in runs.items()}
    share = 100 * median(run["rate"] for run in runs[PEERCORE]) / RATE
    return [
        compared("p95 of a critical request while 4 MB wait, 10 Mbit/s", _OLD, latencies, unit="ms"),
        Row("the background's payload meanwhile", "% of the line", ours=share),
    ]


def yielding_rows(bench: Bench, line: Line) -> list[Row]:
    """Uploads that begin behind another program's."""
    rates = {
        each: play(line, "beside_tcp", seconds=bench.scale.pick(10, 0.2), priority=each)
        for each in ("background", "normal")
    }
    return [
        Row(f"{each} upload beside plain TCP", "% of the line", ours=100 * rate / RATE) for each, rate in rates.items()
    ]


def report_rows(bench: Bench, line: Line) -> list[Row]:
    """Bytes in both directions, with all headers down to Ethernet's."""
    count = bench.scale.pick(10_000, 500)
    sizes = play(line, "reports", count=count, device=DEVICE, node={"shared_compression": True})
    name = (
        f"bytes on the wire for {count:,} status reports of {sizes['cbor'] // count} B, 500 in flight, shared context"
    )
    return [compared(name, "raw CBOR", {PEERCORE: [sizes["line"] / 1e3], "raw CBOR": [sizes["cbor"] / 1e3]}, unit="kB")]


def changing_rows(bench: Bench, line: Line) -> list[Row]:
    """The line goes from 10 to 2 to 10 Mbit/s."""
    seconds = bench.scale.pick(6, 0.3)
    samples = play(line, "changing", commands=[line.shaping(each) for each in _MEGABITS], seconds=seconds)
    note = f"over time: {_plot(samples, seconds)}" if installed("matplotlib") and not bench.scale.quick else ""
    rows = []
    for step, megabits in list(enumerate(_MEGABITS))[1:]:
        rate = min(samples, key=lambda sample: abs(sample[0] - (step + 5 / 6) * seconds))[2]
        name = f"the estimate 5 s after a change to {megabits} Mbit/s"
        rows.append(Row(name, "% of the line", ours=100 * 8 * rate / (megabits * 1e6), note=note))
    return rows


def _plot(samples: list[list[Any]], seconds: float) -> Path:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8, 5), layout="constrained")
    rate, latency = figure.subplots(2, sharex=True)
    times, latencies, rates, _ = zip(*samples, strict=True)
    rate.stairs(
        _MEGABITS, [step * seconds for step in range(len(_MEGABITS) + 1)], baseline=None, color="0.6", label="line"
    )
    rate.plot(times, [8 * each / 1e6 for each in rates], color="#2a7f62", label="estimate")
    rate.set(
        title="A background upload, with critical requests beside it", ylabel="Mbit/s", ylim=(0, 1.4 * max(_MEGABITS))
    )
    rate.legend(frameon=False)
    latency.plot(times, [1e3 * each for each in latencies], color="#2a7f62")
    latency.set(xlabel="seconds", ylabel="latency of a request, ms", ylim=0)
    _PLOT.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(_PLOT, dpi=120)
    return _PLOT.relative_to(_BUILD.parent)


def fast_rows(bench: Bench) -> list[Row]:
    """Two processes on one machine."""
    runs: dict[str, list[dict[str, float]]] = {side: [] for side in _SITES}
    for number in range(bench.scale.wall_rounds):
        for side in sorted(_SITES, reverse=number % 2 == 1):
            runs[side].append(play(None, "fast", _SITES[side], requests=bench.scale.pick(10_000, 100)))
    return [
        compared(
            f"{kind}, 200 B, shared memory", _OLD, {side: [1e9 * run[kind] for run in runs[side]] for side in runs}
        )
        for kind in ("request", "one-way")
    ]


def _on_the_line(rows: Callable[[Bench, Line], list[Row]]) -> Callable[[Bench], list[Row]]:
    def part(bench: Bench) -> list[Row]:
        try:
            with slow_line() as line:
                return rows(bench, line)
        except NoNamespaces as error:
            return [Row("a slow line", "", absent="not measured", note=f"no network namespaces: {error}")]

    return part


BENCH = Bench
PARTS: Parts = {
    "limit": limit_rows,
    "upload": _on_the_line(upload_rows),
    "yielding": _on_the_line(yielding_rows),
    "status reports": _on_the_line(report_rows),
    "changing line": _on_the_line(changing_rows),
    "fast line": fast_rows,
}
