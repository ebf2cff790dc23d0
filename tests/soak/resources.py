"""What the processes hold of the machine, and whether that grows."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import NamedTuple

SHORTEST_S = 120.0
"""The shortest process lifetime that is judged. Until then, caches fill and connections are made."""
SLACK = {"resident_mib": 6.0, "descriptors": 8.0, "threads": 2.0}
"""By how much the last quarter may exceed the second: allocators keep what they had in a busy moment, connections come
and go, and a pool starts its threads when they are first needed."""


class Sample(NamedTuple):
    """At a time in seconds."""

    at: float
    resident_mib: float
    descriptors: int
    threads: int


@dataclass(frozen=True)
class Trend:
    """Medians of the second and of the last quarter of a life."""

    agent: str
    life: int
    seconds: float
    resident_mib: tuple[float, float]
    descriptors: tuple[float, float]
    threads: tuple[float, float]

    def problems(self) -> list[str]:
        """Return what grows, in words."""
        found = []
        for name, slack in SLACK.items():
            before, after = getattr(self, name)
            if after - before > slack:
                found.append(f"{self.agent}, life {self.life}: {name} went from {before:.1f} to {after:.1f}")
        return found


def look(pid: int, at: float) -> Sample:
    """Measure a process. Raises OSError when it is gone.

    The memory leaves out the pages of mapped files, such as libraries. The system reads and drops those as it likes.
    """
    process = Path("/proc") / str(pid)
    status = (process / "status").read_text(encoding="ascii")
    if not (kib := re.findall(r"^Rss(?:Anon|Shmem):\s+(\d+)", status, re.MULTILINE)):
        raise ProcessLookupError(pid)  # dead, and not yet waited for
    descriptors, threads = len(os.listdir(process / "fd")), len(os.listdir(process / "task"))
    return Sample(at, sum(map(int, kib)) / 1024, descriptors, threads)


def trends(lives: dict[tuple[str, int], list[Sample]]) -> list[Trend]:
    """Compare the quarters of every life, by agent and number, that was long enough."""
    found = []
    for (agent, life), samples in lives.items():
        seconds = samples[-1].at - samples[0].at
        if seconds < SHORTEST_S:
            continue
        quarter = len(samples) // 4
        early, late = samples[quarter : 2 * quarter], samples[-quarter:]
        figures = {
            name: (median(getattr(each, name) for each in early), median(getattr(each, name) for each in late))
            for name in SLACK
        }
        found.append(Trend(agent, life, seconds, **figures))
    return found
