"""Provides the temporary directory for the queue benchmark.

A durable queue spends most of its time syncing, which costs nothing on tmpfs. This module therefore checks for a real
disk, and measures its sync latency for the report.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from time import perf_counter_ns
from typing import Any

from peercore.base.platform.files import sync_data
from peercore.base.platform.machine import mount_table

IN_MEMORY = ("tmpfs", "ramfs")
_PROBES = 40


class NotADisk(Exception):
    """The folder is in memory, where a sync costs nothing and the figures mean nothing. The text says what to do."""


@dataclass
class Disk:
    """A folder for queue files, emptied at the end of the run. sync_us: median microseconds of one fdatasync."""

    folder: Path
    file_system: str
    sync_us: float

    def new_folder(self) -> Path:
        """Make an empty folder."""
        return Path(tempfile.mkdtemp(dir=self.folder))

    def copy(self, template: Path) -> Path:
        """Return a copy of a closed queue file, in a folder of its own."""
        return Path(shutil.copy(template, self.new_folder() / template.name))

    def as_dict(self) -> dict[str, Any]:
        """The disk as plain data, for the report."""
        return {"file_system": self.file_system, "fdatasync_us": round(self.sync_us, 1)}


@contextmanager
def on_disk(wanted: Path | None = None, memory_allowed: bool = False) -> Iterator[Disk]:
    """Yield a temporary directory below `wanted`. Raises NotADisk if it is in memory, unless `memory_allowed`.

    The default parent is the first writable one of build/, the working directory and the system's temporary directory.
    """
    usual = (Path("build"), Path(), Path(tempfile.gettempdir()))
    parent = wanted or next(path for path in usual if path.is_dir() and os.access(path, os.W_OK))
    kind = file_system_of(parent)
    if kind in IN_MEMORY and not memory_allowed:
        raise NotADisk(f"{parent.resolve()} is on {kind}, not on a disk: choose another directory with --folder")
    with tempfile.TemporaryDirectory(prefix="queue-bench-", dir=parent) as folder:
        yield Disk(Path(folder).resolve(), kind, _sync_us(Path(folder)))


def file_system_of(path: Path) -> str:
    """Return the type of the file system that holds `path`, such as ext4; "unknown" where the kernel does not say."""
    best = -1
    kind = "unknown"
    for line in mount_table():
        _device, point, type_, *_rest = line.split(" ")
        folder = Path(point.replace("\\040", " "))
        # The last mount on the same point covers the ones before it.
        if path.resolve().is_relative_to(folder) and len(folder.parts) >= best:
            best = len(folder.parts)
            kind = type_
    return kind


def _sync_us(folder: Path) -> float:
    taken = []
    with (folder / "probe").open("wb", buffering=0) as file:
        for _ in range(_PROBES):
            file.write(bytes(4096))
            start = perf_counter_ns()
            sync_data(file.fileno())
            taken.append((perf_counter_ns() - start) / 1000)
    return median(taken)


def rows_of(path: Path, query: str, *parameters: Any) -> list[tuple[Any, ...]]:
    """Run a query on a queue file, through a connection of its own."""
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(query, parameters).fetchall()


def execute(path: Path, statement: str, rows: Any = None) -> None:
    """Run a statement on a queue file: once, or once per row of `rows`, in one transaction that is not synced."""
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA synchronous=OFF")
        with connection:
            if rows is None:
                connection.execute(statement)
            else:
                connection.executemany(statement, rows)
