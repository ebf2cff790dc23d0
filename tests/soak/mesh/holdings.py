"""What each member holds and sends while the mesh is at rest."""

from __future__ import annotations

import _sqlite3
import asyncio
import ctypes
import shutil
import sqlite3
import sys
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from tests.soak.process import Process
from tests.soak.resources import look

_SPANS, _SAMPLES_IN_SPAN, _SAMPLE_S = 3, 5, 2.0
_HEADER_BYTES, _SEGMENT_BYTES = 66, 1448


@dataclass(frozen=True)
class Holdings:
    """The resources that one member holds during one pause in the workload.

    jobs: that it has submitted in this life. idle_bytes: that it sends in a second. relayed_links: that it has, or
    carries as a hub. rows: of each table in its folder. details: for whoever hunts a leak. orphans_bytes: at most
    this much of idle_bytes is what the system repeats for sockets which no process holds.
    """

    life: int
    jobs: int
    idle_bytes: int
    relayed_links: int
    figures: dict[str, float]
    rows: dict[str, int]
    details: dict[str, dict[str, int]]
    orphans_bytes: int = 0


async def measure(member: Process) -> Holdings:
    """Watch an idle member for half a minute, and take the lowest of what comes and goes with attempts to dial."""
    pid, rates, samples, counts = member.pid, [], [], []
    await member.ask("free_buffers")
    for _ in range(_SPANS):
        before, begun = _bytes_sent(pid), time.monotonic()
        for _ in range(_SAMPLES_IN_SPAN):
            await asyncio.sleep(_SAMPLE_S)
            samples.append(look(pid, 0))
            counts.append(await member.ask("count"))
        rates.append((round((_bytes_sent(pid) - before) / (time.monotonic() - begun)), _orphans_bytes(pid)))
    inner, folder = await member.ask("measure"), member.task.folder and Path(member.task.folder)
    files, rows = (files_in(folder), rows_in(folder)) if folder else ({}, {})
    counts.append(await member.ask("count"))  # after the collection of garbage
    carried, pools = inner["stats"].get("relay_passages", 0), inner["stats"]["memory_bytes"]
    figures = {
        "untrimmed_mib": round(samples[-1].resident_mib, 1),
        "resident_mib": round(look(pid, 0).resident_mib - pools / 2**20, 1),  # `links_kib` judges the pools
        **{name: min(each[name] for each in counts) for name in counts[0]},
        "links_kib": pools >> 10,
        "descriptors": min(each.descriptors for each in samples) - 2 * carried,  # a link may use either hub
        "threads": samples[-1].threads,
        "children": _children(pid),
        "files": len(files),
        "files_mib": round(sum(files.values()) / 2**20, 1),
    }
    jobs, relayed = inner["stats"]["tasks_submitted"], carried + inner["transports"].get("relay", 0)
    idle, orphans = min(rates)
    return Holdings(member.task.life, jobs, idle, relayed, figures, rows, inner | {"files": files}, orphans)


class _MallocInfo(ctypes.Structure):
    """glibc's `mallinfo2`."""

    _fields_ = (("fields", ctypes.c_size_t * 10),)


def heap_bytes() -> int:
    """Return what this process has from malloc and has not freed, without SQLite's page caches, which have a limit.

    Resident memory also counts what the allocator keeps from a busy moment, and so hides a small leak.
    """
    mallinfo, sqlite_used = ctypes.CDLL(None).mallinfo2, ctypes.CDLL(_sqlite3.__file__).sqlite3_memory_used
    mallinfo.restype, sqlite_used.restype = _MallocInfo, ctypes.c_int64
    _, _, _, _, mapped, _, _, in_arenas, _, _ = mallinfo().fields
    return in_arenas + mapped - sqlite_used()


def grow_intern_table() -> None:
    """Make CPython resize its table of interned strings now, so that this does not look like a leak later.

    Short-lived strings, such as the parts of paths, use up the table's free entries. If many modules are loaded, it
    then grows once, by almost 1 MiB.
    """
    for number in range(100_000):
        sys.intern(f"short-lived {number}")


def trim_heap() -> None:
    """Give the pages that malloc keeps from a busy moment back to the system. Fragmented pages stay resident."""
    ctypes.CDLL(None).malloc_trim(0)


def _bytes_sent(pid: int) -> int:
    """Return what the host of a process has sent to other hosts, with all headers."""
    lines = Path(f"/proc/{pid}/net/dev").read_text(encoding="ascii").splitlines()
    return sum(int(line.partition(":")[2].split()[8]) for line in lines if line.strip().startswith("to-"))


def _orphans_bytes(pid: int) -> int:
    """Return the largest size of one packet of each TCP socket on a host that has no owner and gets no response."""
    total = 0
    for line in Path(f"/proc/{pid}/net/tcp").read_text(encoding="ascii").splitlines()[1:]:
        _, _, _, _, queues, _, retransmissions, _, _, inode, *_ = line.split()
        if inode == "0" and int(retransmissions, 16):
            total += _HEADER_BYTES + min(int(queues.partition(":")[0], 16), _SEGMENT_BYTES)
    return total


def _children(pid: int) -> int:
    """Return how many processes a process has started and not yet waited for."""
    return sum(len(each.read_text().split()) for each in Path(f"/proc/{pid}/task").glob("*/children"))


def files_in(folder: Path) -> dict[str, int]:
    """Return the size of each file."""
    return {str(path.relative_to(folder)): path.stat().st_size for path in folder.rglob("*") if path.is_file()}


def rows_in(folder: Path) -> dict[str, int]:
    """Count the rows of all tables. They show a leak long before a file's size does, which grows in steps."""
    found = {}
    for path in folder.rglob("*.db"):
        with tempfile.TemporaryDirectory() as scratch:  # the member may hold its databases locked
            for each in path.parent.glob(f"{path.name}*"):
                shutil.copy(each, scratch)
            with closing(sqlite3.connect(Path(scratch, path.name))) as db:
                for (table,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
                    (count,) = db.execute(f"SELECT count(*) FROM {table}").fetchone()
                    found[f"{path.relative_to(folder)}:{table}"] = count
    return found
