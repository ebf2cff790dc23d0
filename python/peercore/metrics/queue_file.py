"""What only a queue's file knows: how many messages it holds, and whether it takes another."""

from __future__ import annotations

import threading
import time
from typing import Any

_TIMEOUT_S = 0.5
"""For a large file to be counted, and as long for other processes to release their locks."""
_SLOW_S = 0.1
_PAUSE_FACTOR = 10
"""A slow count is followed by a pause of so many times its length."""


class FileCounts:
    """The numbers of messages in one queue's file, as they were counted last.

    Counting a million takes half a second of one of the engine's threads. A caller waits no longer than that: a
    slower count goes on, and the next caller gets its result. While one caller waits, others get the previous numbers.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._call: Any = None
        self._started_at = self._next_count_at = 0.0
        self._last: dict[str, int] = {}

    def of(self, queue: Any) -> dict[str, int]:
        """Return them by status; {} while the first count goes on. Raises sqlite3's errors."""
        if not self._lock.acquire(blocking=False):
            return self._last
        try:
            return self._count(queue)
        finally:
            self._lock.release()

    def _count(self, queue: Any) -> dict[str, int]:
        is_from_before = self._call is not None
        if self._call is None:
            if time.monotonic() < self._next_count_at:
                return self._last
            self._started_at = time.monotonic()
            self._call = queue._start_blocking("stats", queue._factory)
        try:
            found = self._call.result(_TIMEOUT_S)
        except TimeoutError:
            return self._last
        except BaseException as error:
            self._call = None
            if is_from_before and isinstance(error, Exception):  # that outage may be over
                return self._count(queue)
            raise
        self._call = None
        took = time.monotonic() - self._started_at
        self._next_count_at = time.monotonic() + _PAUSE_FACTOR * took if took > _SLOW_S else 0.0
        self._last = {"pending": found.pending, "delivered": found.delivered, "failed": found.failed}
        return self._last


def server_bytes(queue: Any) -> int:
    """Return the size of an open queue's tables on its server; 0 while that is slow to respond."""
    if queue._engine is None:
        return 0
    call = queue._start_blocking("size")
    try:
        return int(call.result(_TIMEOUT_S))
    except TimeoutError:
        call.cancel()
        return 0


def write_error(queue: Any) -> str:
    """Say why an open queue cannot store anything now, "" if it can: its writer is given an empty transaction."""
    if queue._engine is None or queue._options.read_only:
        return ""
    call = queue._start_blocking("open")
    try:
        call.result(_TIMEOUT_S)
    except Exception as error:  # sqlite3's, or a timeout
        call.cancel()
        return str(error) or type(error).__name__
    return ""
