"""Describes the build and the machine, for ``doctor`` and the benchmarks."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from peercore.base.platform import POSIX, require_linux

EXPERIMENTAL: str | None = "the experimental POSIX build, which is not for production" if POSIX else None
"""What to call this build if it is experimental."""


def cpu_model() -> str | None:
    """Return the processor's name as the kernel gives it, or None if unknown."""
    lines = _kernel_lines("/proc/cpuinfo")
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), None)


def mount_table() -> list[str]:
    """Return a line in the format of fstab for each mounted file system, or none if they are unknown."""
    return _kernel_lines("/proc/self/mounts")


def pin_to_cpu(number: int) -> None:
    """Let this process run on one processor only. Raises NotPorted."""
    require_linux("Pinning a process to a CPU")
    if sys.platform == "linux":
        os.sched_setaffinity(0, {number})


def _kernel_lines(path: str) -> list[str]:
    if POSIX:
        return []
    try:
        return Path(path).read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return []
