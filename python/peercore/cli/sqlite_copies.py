"""The warnings of ``doctor`` about SQLite: unsafe file locks, and the WAL-reset bug.

The native core and Python's `sqlite3` may use separate copies of SQLite. POSIX locks belong to the process, so one copy
can release the other's locks, unless the system has open file description locks.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from typing import Any

_NAME = "SQLite "
_WAL_FIXED = (3, 51, 3)
_WAL_FIXED_TOO = {(3, 44): 6, (3, 50): 7}  # release series that got the fix, and from which patch on


def warnings(build: Mapping[str, Any]) -> list[str]:
    """Return what there is to say about SQLite; `build` is the native core's ``build_info()``, maybe empty."""
    ours = linked(build)
    if ours is None:
        return []
    from peercore.queue import file_engine  # it needs the core, and doctor also runs without one

    found = []
    if not file_engine.IS_SAFE_WITH_SQLITE3:
        found.append(
            f"two copies of SQLite in one process: {ours} here, {sqlite3.sqlite_version} in Python's sqlite3 module. "
            "This system has no open file description locks, so opening a queue's file with sqlite3 in the process "
            "that uses the queue can lose messages."
        )
    if wal_can_corrupt(ours):
        found.append(
            f"SQLite {ours} has the WAL-reset bug (fixed in 3.51.3): with journal_mode='wal', let only one process "
            "write to a queue file. The default journal is not affected."
        )
    return found


def linked(build: Mapping[str, Any]) -> str | None:
    """Return the version of SQLite that the native core uses, as ``3.40.1``; None without a core."""
    for library in map(str, build.get("libraries", ())):
        if library.startswith(_NAME):
            return library.removeprefix(_NAME)
    return None


def wal_can_corrupt(version: str) -> bool:
    """Whether SQLite `version` has the WAL-reset bug, https://sqlite.org/wal.html#walresetbug (3.7.0 to 3.51.2)."""
    major, minor, patch = (*map(int, version.split(".")[:3]), 0, 0)[:3]
    fixed_from = _WAL_FIXED_TOO.get((major, minor))
    if fixed_from is not None and patch >= fixed_from:
        return False
    return (3, 7, 0) <= (major, minor, patch) < _WAL_FIXED
