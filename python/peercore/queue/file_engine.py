"""Adapts the C++ SQLite engine to the `Engine` protocol, which documents the operations.

The C++ engine works on its own threads, and callers may be on any event loop. Each operation therefore gets the
`LoopIo` of the calling loop, a native object that wakes that loop and completes the call's future. An operation that
returns messages or statistics also gets a `MessageFactory`, which builds the Python objects from rows.
"""

from __future__ import annotations

import asyncio
import functools
import select
import sqlite3
import time
from collections.abc import Callable
from typing import Any, Concatenate

from peercore._core import (
    RECORD_COLUMNS,
    LoopIo,
    MessageFactory,
    QueueEngine,
    enable_ofd_locks,
    uses_our_sqlite,
    withdraw_queue_call,
)
from peercore.base import loop_io
from peercore.outbox.store import ClaimRequest, Generation, Verdict
from peercore.queue import codec
from peercore.queue.engine import BlockingCall, Call, ClaimFields, Filter, Messages, NewMessage
from peercore.queue.messages import MessageStatus, QueuedMessage, QueueStats
from peercore.queue.options import QueueOptions
from peercore.queue.records import Record
from peercore.queue.stored_payload import unparsed_message

_ATTEMPT_COLUMNS = ("id", "message_id", "attempted_at", "error_message")


def _share_locks_with_sqlite3() -> bool:
    """Make the core and the `sqlite3` module respect each other's file locks, and return whether they do.

    Some Python builds, such as uv's, contain their own copy of SQLite. Two copies in one process do not see each
    other's POSIX locks, so the core then needs open file description locks.
    """
    # Not sqlite3.connect, which applications instrument and tests replace.
    has_one_copy = uses_our_sqlite(lambda: sqlite3.Connection(":memory:").close())
    return has_one_copy or enable_ofd_locks()


IS_SAFE_WITH_SQLITE3 = _share_locks_with_sqlite3()
"""Whether this process may also open a queue's file with the `sqlite3` module. Settled before any file is open."""


def _with_io[**P, T](
    operation: Callable[Concatenate[QueueEngine, LoopIo, P], T],
) -> Callable[Concatenate[FileEngine, P], T]:
    """Wrap a native operation as a method that supplies the running loop's `LoopIo`."""
    return lambda self, /, *args, **kwargs: operation(self.native, _running_io(), *args, **kwargs)


def _with_factory[**P, T](
    operation: Callable[Concatenate[QueueEngine, LoopIo, MessageFactory[QueuedMessage, QueueStats], P], T],
) -> Callable[Concatenate[FileEngine, P], T]:
    """Wrap a native operation as a method that supplies the `LoopIo` and the `MessageFactory`."""
    return lambda self, /, *args, **kwargs: operation(self.native, _running_io(), self.factory, *args, **kwargs)


class FileEngine:
    """An `Engine` that tells each native operation on which loop to respond, and how to convert its rows.

    The constructor checks the options, and the first operation opens the file.
    """

    def __init__(self, path: str, options: QueueOptions) -> None:
        self.native = native = QueueEngine(path, options.for_engine())
        self.factory = MessageFactory(QueuedMessage, MessageStatus, QueueStats, codec.scan, options.text_timestamps)
        self._unparsed_factory = MessageFactory(
            unparsed_message, MessageStatus, QueueStats, None, options.text_timestamps
        )
        self.counters = native.counters
        self.take_unreadable = native.take_unreadable
        self.take_displaced = native.take_displaced
        self.finish = native.finish
        # Takes the arguments as the application gave them. It returns None if any of them needs `codec`.
        self.enqueue_plain = functools.partial(
            native.enqueue_plain, _running_io, bool(options.compact_json), options.v1_2
        )

    open = _with_io(QueueEngine.open)
    sweep_orphans = _with_io(QueueEngine.sweep_orphans)
    complete = _with_io(QueueEngine.complete)
    set_peer = _with_io(QueueEngine.set_peer)
    promote = _with_io(QueueEngine.promote)
    expire = _with_io(QueueEngine.expire)
    cleanup = _with_io(QueueEngine.cleanup)
    purge = _with_io(QueueEngine.purge)
    replay = _with_io(QueueEngine.replay)
    import_records = _with_io(QueueEngine.import_records)
    compact = _with_io(QueueEngine.compact)
    peer_online = _with_factory(QueueEngine.peer_online)
    take_due = _with_factory(QueueEngine.take_due)
    renew = _with_io(QueueEngine.renew)
    release = _with_io(QueueEngine.release)
    pending = _with_factory(QueueEngine.pending)
    pending_rows = _with_io(QueueEngine.pending_rows)
    all_pending_rows = _with_io(QueueEngine.all_pending_rows)
    fetch = _with_factory(QueueEngine.fetch)
    due = _with_factory(QueueEngine.due)
    find = _with_factory(QueueEngine.find)
    dead = _with_factory(QueueEngine.dead)
    attempts = _with_io(QueueEngine.attempts)
    count = _with_io(QueueEngine.count)
    totals = _with_io(QueueEngine.totals)
    stats = _with_factory(QueueEngine.stats)
    close = _with_io(QueueEngine.close)

    def enqueue(self, message: NewMessage, at: int | None) -> Call[str]:
        return self.native.enqueue(_running_io(), at, *message)

    def promote_next(self, at: int | None) -> Call[bool]:
        """Like `promote`, but move only one message. The result is False if none is due."""
        return self.native.promote_next(_running_io(), at)

    def mark_delivered(self, message_id: str, at: int | None, generation: Generation | None = None) -> Call[bool]:
        return self.native.mark_delivered(_running_io(), message_id, at, generation and _as_text(generation))

    def postpone(
        self,
        message_id: str,
        owner: str,
        delay_s: float,
        at: int | None,
        generation: Generation | None = None,
        error: str = "",
        is_refusal: bool = False,
    ) -> Call[bool]:
        times = generation and _as_text(generation)
        return self.native.postpone(_running_io(), message_id, owner, delay_s, at, times, error, is_refusal)

    def mark_failed(
        self,
        message_id: str,
        error: str,
        at: int | None,
        *,
        owner: str = "",
        jitter: float = 0.0,
        final: bool = False,
        generation: Generation | None = None,
        is_refusal: bool = False,
    ) -> Call[Verdict]:
        times = generation and _as_text(generation)
        # The literal True is `as_text`, which requests the verdict as a string.
        return self.native.mark_failed(
            _running_io(), message_id, error, owner, at, jitter, True, final, times, is_refusal
        )

    def claim(self, owner: str, request: ClaimRequest, at: int | None) -> Call[ClaimFields]:
        return self.native.claim(_running_io(), self._unparsed_factory, owner, *request, at)

    def fetch_any(self, row: int, at: int | None) -> Call[Messages]:
        return self.native.fetch_any(_running_io(), self._unparsed_factory, row, at)

    def records(self, filter_: Filter, after_row: int, limit: int) -> Call[list[Record]]:
        return self.native.records(_running_io(), RECORD_COLUMNS, filter_, after_row, limit)

    def attempt_records(self, after_row: int, limit: int) -> Call[list[Record]]:
        return self.native.attempt_records(_running_io(), _ATTEMPT_COLUMNS, after_row, limit)

    def peer_records(self) -> Call[list[Record]]:
        return self.native.peer_records(_running_io(), ("id", "status"))

    def blocking_open(self) -> BlockingCall[None]:
        return _PolledCall(self.native.open)

    def blocking_totals(self) -> BlockingCall[dict[str, int]]:
        return _PolledCall(self.native.totals)

    def withdraw(self, ticket: int) -> bool:
        return withdraw_queue_call(_running_io(), ticket)

    def now(self) -> float:
        return time.time()

    def listen(self) -> None:
        """Do nothing: a file sends no notifications, so workers poll it."""


def _as_text(generation: Generation) -> list[str | None]:
    return [None if when is None else str(when) for when in generation]


def _running_io() -> LoopIo:
    loop = asyncio.get_running_loop()
    try:
        return loop_io.borrow(loop)
    except (OSError, RuntimeError) as error:  # out of file descriptors: callers of a queue catch sqlite3's errors
        raise sqlite3.OperationalError(f"unable to open database file: {error}") from error


class _NoLoop:
    """The part of an event loop that `LoopIo` needs when no task awaits its futures."""

    def call_soon(self, callback: Callable[[], object]) -> None:
        callback()


class _PolledCall[T]:
    """A `BlockingCall` that polls a `LoopIo` of its own. Not thread-safe."""

    def __init__(self, start: Callable[[LoopIo], tuple[asyncio.Future[T], int]]) -> None:
        loop: Any = _NoLoop()
        self._loop = loop  # LoopIo holds only a weak reference to its loop
        self._io = LoopIo(loop)
        self._future, self._ticket = start(self._io)

    def result(self, timeout: float) -> T:
        poller = select.poll()
        poller.register(self._io.fileno(), select.POLLIN)
        deadline = time.monotonic() + timeout
        while not self._future.done():
            left = deadline - time.monotonic()
            if left <= 0:
                raise TimeoutError(f"no response within {timeout:g} s")
            if poller.poll(1000 * left):
                self._io.drain()
        return self._future.result()

    def cancel(self) -> bool:
        return withdraw_queue_call(self._io, self._ticket)
