"""Figures of the C++ core from its Google Benchmark programs, where those have been built."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from peercore.bench.report import Row
from peercore.bench.rounds import middle

BUILD_FOLDERS = (Path("build/bench"), Path("build"), Path("build/release"))
_SECONDS = 0.5
"""The total duration of all repetitions of one benchmark."""
_NS = {"ns": 1, "us": 1e3, "ms": 1e6}


def core_rows(program: str, names: dict[str, str], folder: Path | None = None, repetitions: int = 5) -> list[Row]:
    """Run benchmark `program`; return one row per entry of `names` (name in the program -> name in the table).

    A benchmark that measures wall time has "/real_time" in its name. folder: where the program works. repetitions: into
    how many samples the time is cut; those of all benchmarks of the program take turns.
    """
    path = next((folder / program for folder in BUILD_FOLDERS if (folder / program).is_file()), None)
    if path is None:
        return [Row(label, "ns", absent="not built", note="make bench builds it") for label in names.values()]
    options = ["--benchmark_format=json", "--benchmark_enable_random_interleaving=true"]
    options += [f"--benchmark_repetitions={repetitions}", f"--benchmark_min_time={_SECONDS / repetitions}"]
    done = subprocess.run([str(path.resolve()), *options], capture_output=True, text=True, check=True, cwd=folder)
    runs = [run for run in json.loads(done.stdout)["benchmarks"] if run["run_type"] == "iteration"]
    rows = []
    for name, label in names.items():
        clock = "real_time" if name.endswith("/real_time") else "cpu_time"
        times = [run[clock] * _NS[run["time_unit"]] for run in runs if run["run_name"] == name]
        if not times:  # the program is older than this
            rows.append(Row(label, "ns", absent="not built", note="make bench builds it"))
            continue
        note = f"{min(times):.1f}–{max(times):.1f} ns in {len(times)} repetitions"
        rows.append(Row(label, "ns", ours=middle(times), note=note))
    return rows
