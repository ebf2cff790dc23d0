"""Queries an offline queue's database for its message counts, its size, and whether it is writable.

Several processes may share a queue, so the counters in memory cannot tell these. The database may be large or locked,
so each query has a timeout that keeps a scrape from hanging. `reading` is the caller.
"""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peercore.queue.engine import BlockingCall, Engine
    from peercore.queue.postgres.engine import PostgresEngine

_TIMEOUT_S = 0.5
"""How long a caller waits for a query, including any wait for another process's lock."""
_SLOW_S = 0.1
_PAUSE_FACTOR = 10
"""After a count that took over `_SLOW_S`, its result is reused for this multiple of its duration."""


class FileCounts:
    """The numbers of messages in one queue's file, as they were counted last.

    Counting a million takes half a second of one of the engine's threads. A caller waits no longer than that: a
    slower count goes on, and the next caller gets its result. While one caller waits, others get the previous numbers.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._call: BlockingCall[dict[str, int]] | None = None
        self._started_at = self._next_count_at = 0.0
        self._last: dict[str, int] = {}

    def of(self, engine: Engine) -> dict[str, int]:
        """Return the message counts by status, or {} until the first count ends. Raises sqlite3's errors."""
        if not self._lock.acquire(blocking=False):
            return self._last
        try:
            return self._count(engine)
        finally:
            self._lock.release()

    def _count(self, engine: Engine) -> dict[str, int]:
        is_from_before = self._call is not None
        if self._call is None:
            if time.monotonic() < self._next_count_at:
                return self._last
            self._started_at = time.monotonic()
            self._call = engine.blocking_totals()
        try:
            found = self._call.result(_TIMEOUT_S)
        except TimeoutError:
            return self._last
        except BaseException as error:
            self._call = None
            if is_from_before and isinstance(error, Exception):  # an earlier call's error may be outdated
                return self._count(engine)
            raise
        self._call = None
        took = time.monotonic() - self._started_at
        self._next_count_at = time.monotonic() + _PAUSE_FACTOR * took if took > _SLOW_S else 0.0
        if not found["scheduled"] and "scheduled" not in self._last:  # a queue without delays gets no such series
            del found["scheduled"]
        self._last = found
        return self._last


def server_bytes(engine: PostgresEngine | None) -> int:
    """Return the size of an open queue's tables on its server; 0 while that is slow to respond."""
    if engine is None:
        return 0
    call = engine.blocking_size()
    try:
        return call.result(_TIMEOUT_S)
    except TimeoutError:
        call.cancel()
        return 0


def write_error(engine: Engine | None) -> str:
    """Try an empty transaction. Return the error message, or "" if it succeeds or the queue is not open."""
    if engine is None:
        return ""
    call = engine.blocking_open()
    try:
        call.result(_TIMEOUT_S)
    except Exception as error:  # sqlite3's, or a timeout
        call.cancel()
        return str(error) or type(error).__name__
    return ""
