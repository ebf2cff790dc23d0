"""The base class of `PersistentOfflineQueue`, which opens, calls and closes the queue's engine.

v1.2's queue works without an explicit open, and even after a close. The engine is therefore created on demand. The
subclasses run its operations through `_read` and `_write`, which also withdraw a call if the caller is cancelled.

A *watcher* is a delivery worker's callback for changes in the queue. A *slice* is one transaction of a large delete.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import sqlite3
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Self

from peercore import _core
from peercore.base import loop_io
from peercore.base.logs import get_logger
from peercore.base.owners import make_file_for_owner, make_folder
from peercore.base.paths import user_path
from peercore.outbox.store import Recall, Watcher
from peercore.queue import codec, engines
from peercore.queue.engine import Call, Engine, SliceResult
from peercore.queue.errors import is_write_failure
from peercore.queue.file_engine import FileEngine
from peercore.queue.location import server_url
from peercore.queue.options import QueueOptions

logger = get_logger("services.persistent_offline_queue")

BEFORE_ALL_ROWS = -(2**63)
_SLICE = 2000
"""Rows deleted in one transaction, at first."""
_MAX_SLICE = 32_000
_QUICK_SLICE_S = 0.5
"""After a slice faster than this, the next is larger, because each commit rewrites much of the index of ids."""
_LOCK_POLL_S = 0.105
"""After slices that took this long together, we pause for this long so that other processes get the file's lock.

They poll the lock every 100 ms, and v1.2 gives up after 5 s.
"""


class QueueHandle:
    """One queue's engine, opened by the first call and again by the first one after a close.

    Thread-safe; each call waits on its own event loop.
    """

    def __init__(self, db_path: str, options: QueueOptions) -> None:
        self._options = options
        self._url = server_url(db_path)
        self.db_path = Path(user_path("db_path", db_path) if self._url is None else str(self._url))
        self._initialized = False
        self._engine: Engine | None = None
        FileEngine(str(self.db_path), self._options)  # checks the options; opens nothing
        self._late_cancel: object | None = None  # marks the last cancelled write that may still be committed
        self._closed = False
        self._owner_pid = 0
        self._opening = threading.Lock()
        self._lock = asyncio.Lock()  # v1.2's one lock for everything: kept for callers that take it, unused here
        self._closing: list[Engine] = []  # engines that are not known to be closed yet
        self._past_counters = dict.fromkeys(_core.QUEUE_COUNTERS, 0)
        self._watchers: dict[Watcher, asyncio.AbstractEventLoop] = {}
        if self._url is not None:
            import peercore.queue.postgres.engine  # noqa: F401  # raises now if the extra is missing
        elif not self._options.read_only:
            make_folder(self.db_path.parent)

    # -- calling the engine

    async def initialize(self) -> None:
        """Open the queue, and create its file and tables if they are missing.

        You need not call this method, because the other methods open the queue when they need it.

        Raises
        ------
        SchemaVersionError
            The file's tables do not belong to an offline queue, or have a later version.
        sqlite3.DatabaseError
            The file is not a database.
        sqlite3.OperationalError
            The file cannot be opened, or stays locked for `busy_timeout` seconds. On PostgreSQL, the server is
            unreachable or refuses the login.
        """
        if not self._initialized:
            await self._call(lambda engine: engine.open())
            self._initialized = True

    async def _write[T](self, operation: Callable[[Engine], Call[T]]) -> T:
        """Run a write operation of the engine and return its result. Writes run in the order of their calls."""
        if self._initialize_is_overridden():
            await self.initialize()
        response = await self._call(operation)
        self._initialized = True
        return response

    async def _delete_in_slices(
        self, delete: Callable[[Engine, int, int], Call[SliceResult]], on_pending: Callable[[int], None]
    ) -> int:
        """Repeat a delete in small transactions, so that other writers get the lock. Return the rows deleted.

        `delete(engine, after_row, limit)` starts one slice. `on_pending` gets the number of its pending messages.
        """
        size = _SLICE
        max_size = _MAX_SLICE if self._url is None else _SLICE  # only a file also bounds the bytes of a slice

        async def write_slice[T](operation: Callable[[Engine], Call[T]]) -> T:
            nonlocal size, max_size
            while True:
                try:
                    return await self._write(operation)
                except sqlite3.Error as error:
                    if size == 1 or not is_write_failure(error):
                        raise
                    size = max_size = size // 2  # a smaller journal may still fit on a full disk

        def delete_slice(engine: Engine) -> Call[SliceResult]:
            return delete(engine, after_row, size)

        deleted = 0
        after_row = BEFORE_ALL_ROWS
        locked_s = 0.0  # since the last pause
        while True:
            began = time.monotonic()
            count, pending, cursor = await write_slice(delete_slice)
            deleted += count
            on_pending(pending)
            if cursor is None:
                break
            after_row = cursor
            if (elapsed := time.monotonic() - began) < _QUICK_SLICE_S:
                size = min(4 * size, max_size)
            locked_s += elapsed
            if locked_s >= _LOCK_POLL_S and self._url is None:
                await asyncio.sleep(_LOCK_POLL_S)
                locked_s = 0.0
        while await write_slice(lambda engine: engine.sweep_orphans(size)):
            pass
        return deleted

    async def _read[T](self, operation: Callable[[Engine], Call[T]]) -> T:
        """Run a read operation of the engine and return its result."""
        if not self._initialized or self._initialize_is_overridden():
            await self.initialize()
        return await self._call(operation)

    def _initialize_is_overridden(self) -> bool:
        """Whether `initialize` was overridden or patched. Every call then goes through it, as in v1.2.

        Otherwise a write skips that step: the writer thread opens the file when it needs to, and calls made before
        it was open keep their order.
        """
        return type(self).initialize is not QueueHandle.initialize or "initialize" in vars(self)

    def _call[T](self, operation: Callable[[Engine], Call[T]]) -> Awaitable[T]:
        engine = self._ensure_engine()
        return self._wait(engine, operation(engine))

    async def _wait[T](self, engine: Engine, call: Call[T]) -> T:
        """Wait for a response. Work that has not begun when the wait is cancelled never will."""
        future, ticket = call
        try:
            return await future
        except asyncio.CancelledError:
            self._withdraw(engine, ticket)
            raise
        finally:
            del call, future, ticket  # an error's traceback holds this frame, so they would form a cycle with it

    def _withdraw(self, engine: Engine, ticket: object) -> bool:
        """Withdraw a cancelled call; False if it is too late."""
        withdrawn = engine.withdraw(ticket)
        if not withdrawn:
            self._late_cancel = object()
        return withdrawn

    def _ensure_engine(self) -> Engine:
        engine = self._engine
        if engine is not None:
            return engine
        with engines.lock, self._opening:
            if self._engine is None:
                if self._closed and self._options.strict_close:
                    raise sqlite3.ProgrammingError(f"the queue was closed: {self._name}")
                if self._owner_pid != os.getpid():
                    self._closing.clear()  # the parent process closes these engines
                self._engine = self._new_engine()
                self._owner_pid = os.getpid()
                engines.register(self._engine)
            return self._engine

    def _new_engine(self) -> Engine:
        if self._url is None:
            if not self._options.read_only and str(self.db_path) != ":memory:":
                make_file_for_owner(self.db_path, 0o644 if self._options.v1_2 else 0o600)
            return FileEngine(str(self.db_path), self._options)
        from peercore.queue.postgres.engine import PostgresEngine

        try:
            engine = PostgresEngine(self._url, self._options, functools.partial(_announce, self._watchers), self)
        except OSError as error:  # out of file descriptors
            raise sqlite3.OperationalError(f"cannot connect to {self._url}: {error}") from error
        if self._watchers:
            engine.listen()
        return engine

    @property
    def _name(self) -> str:
        """The file's path, or the URL without its credentials."""
        return str(self._url or self.db_path)

    def _time(self) -> float:
        """Return seconds since the epoch, from the `clock` option, the database server or this host, in that order."""
        if (clock := self._options.clock) is not None:
            return round(clock() * 1e6) / 1e6
        engine = self._engine
        return time.time() if engine is None else engine.now()

    def _now_us(self) -> int | None:
        """The clock's time in microseconds since the epoch; None lets the engine read its own."""
        clock = self._options.clock
        return None if clock is None else round(clock() * 1e6)

    # -- closing

    async def close(self) -> None:
        """Finish the operations that have begun, and close all of this object's connections to the file or server.

        A later call of another method opens the queue again, as in v1.2. With `strict_close`, such a call raises
        ``sqlite3.ProgrammingError`` instead. If you cancel this call, the queue still closes.
        """
        with self._opening:
            if self._engine is not None:
                self._closing.append(self._engine)
            closing = list(self._closing)
            self._engine = None
            self._initialized = False
            self._closed = True
        if not closing:
            return
        if self._owner_pid != os.getpid():  # a forked child has no engine of its own to close
            self._closing.clear()
            return
        loop = asyncio.get_running_loop()
        try:
            for engine, call in [(engine, engine.close()) for engine in closing]:
                await self._wait(engine, call)
                engine.finish()
                self._forget(engine)
        finally:
            loop_io.release(loop)

    def _forget(self, engine: Engine) -> None:
        """Keep only the counters of a closed engine. Concurrent calls of `close` may each get here."""
        with self._opening:
            if engine in self._closing:
                self._closing.remove(engine)
                self._past_counters = _add_counters(self._past_counters, engine.counters())

    async def start(self) -> None:
        """Open the queue. This is another name for `initialize`."""
        await self.initialize()

    async def stop(self) -> None:
        """Close the queue. This is another name for `close`."""
        await self.close()

    async def __aenter__(self) -> Self:
        await self.initialize()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    # -- watching

    @property
    def counters(self) -> dict[str, int]:
        """The counters of this queue object's events, by name. `close` does not reset them."""
        counters = self._past_counters
        for engine in (*self._closing, self._engine):
            if engine is not None:
                counters = _add_counters(counters, engine.counters())
        return dict(counters)

    def _log_unreadable(self) -> None:
        """Log each row that cannot be read once."""
        engine = self._engine
        for message_id in engine.take_unreadable() if engine is not None else ():
            logger.warning(
                "%s: message %r cannot be read and is skipped",
                self._name,
                message_id,
                extra={"message_id": message_id},
            )

    def _log_displaced(self) -> None:
        """Log the dead letters that promotions have made, which no worker reports."""
        engine = self._engine
        if engine is not None and (count := engine.take_displaced()):
            logger.warning(
                "%s: %d delayed message(s) became dead letters because other messages have taken their ids. "
                "Their new ids end with ~ and a number.",
                self._name,
                count,
            )

    def _watch(self, callback: Watcher) -> None:
        """Call `callback(recipient_id, online)` on the running loop when a message is stored or a peer is online.

        recipient_id: None after messages for any number of recipients.
        """
        self._watchers[callback] = asyncio.get_running_loop()
        if self._engine is not None:
            self._engine.listen()

    def _unwatch(self, callback: Watcher) -> None:
        self._watchers.pop(callback, None)

    def _notify(self, recipient_id: Any, online: bool) -> None:
        """Tell the watchers that a recipient (None for any) has new messages, or with `online` that it came online."""
        name = None if recipient_id is None else codec.text(recipient_id, "messages.recipient_id")
        call_watchers(self._watchers, name, online)

    def _recall(self, recall: Recall) -> None:
        """Stop workers from starting these sends. Watchers are called on this thread, so the effect is immediate."""
        for callback, loop in list(self._watchers.items()):
            if not loop.is_closed():
                callback(recall, False)

    def __repr__(self) -> str:
        state = "open" if self._engine is not None else "closed" if self._closed else "not opened"
        return f"<{type(self).__name__} {self._name!r} {state}>"


def call_watchers(watchers: dict[Watcher, asyncio.AbstractEventLoop], name: str | None, online: bool = False) -> None:
    """Call each watcher on its own loop, with the stored form of a recipient's id."""
    here = asyncio.get_running_loop()
    for callback, loop in list(watchers.items()):
        if loop is here:
            callback(name, online)
        else:
            with contextlib.suppress(RuntimeError):  # that loop was closed
                loop.call_soon_threadsafe(callback, name, online)


def _announce(watchers: dict[Watcher, asyncio.AbstractEventLoop], names: list[str] | None) -> None:
    """Tell each watcher of all these recipients (None for any) in one call on its loop, so that they share a claim."""

    def call_for_each(callback: Watcher) -> None:
        for name in [None] if names is None else names:
            callback(name, False)

    for callback, loop in list(watchers.items()):
        with contextlib.suppress(RuntimeError):  # that loop was closed
            loop.call_soon_threadsafe(call_for_each, callback)


def _add_counters(before: dict[str, int], more: dict[str, int]) -> dict[str, int]:
    """Add an engine's counters to those of the earlier engines."""
    return {
        name: max(before[name], count) if name == "largest_batch" else before[name] + count
        for name, count in more.items()
    }
