"""Resident memory, of a fresh process for each figure.

tracemalloc sees nothing that C++ or Rust allocates, so the kernel's count is what is compared.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from types import ModuleType

from peercore.bench import fresh_process
from peercore.bench.baseline import load_file
from peercore.bench.harness import PEERCORE, Bench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Samples, nothing_logged


def resident_bytes() -> int:
    """Resident memory of this process, after handing back what is free."""
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def processor_s(pid: int) -> float:
    """Return the processor time that a process has taken."""
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


Probe = Callable[[ModuleType, int], float]
"""Takes a service module and a number of items; returns the memory that each item adds. It has to be picklable."""


def probed(bench: Bench, probe: Probe, counts: Sequence[int]) -> Samples:
    """Probe both sides at each count: several, because tables grow in steps."""
    files = {PEERCORE: None, bench.services.name: bench.services.file(bench.SERVICE)}
    return {
        name: [fresh_process.call(partial(_probe, probe, bench.SERVICE, file, count)) for count in counts]
        for name, file in files.items()
    }


def _probe(probe: Probe, service: str, file: Path | None, count: int) -> float:
    with nothing_logged():
        return probe(load_file(file) if file else importlib.import_module(f"peercore.services.{service}"), count)


def memory_row(name: str, opponent: str, samples: Samples, unit: str = "B") -> Row:
    """Make the row of `probed` samples."""
    ours = samples[PEERCORE]
    return compared(name, opponent, samples, unit=unit, note=f"ours: {min(ours):.1f}–{max(ours):.1f} {unit}")
