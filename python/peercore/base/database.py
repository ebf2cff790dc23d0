"""Gives asyncio code durable SQLite transactions without blocking the event loop.

A commit waits for the disk, so all work runs in order on one background thread. Callers pass a function to
`Database.transact`. Functions that queue up meanwhile share the next transaction and its sync (group commit). "The log"
is SQLite's write-ahead log, which `log_mark.py` protects against a mismatched restore. A `DatabaseGuard` keeps
other processes from damaging the files after this process has dropped SQLite's POSIX locks, as it does by copying them.
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
import sqlite3
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from peercore import _core
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.fork import reset_after_fork
from peercore.base.log_mark import RENEW_COMMITS, check_log, mark_log, renew_mark, unmark_log
from peercore.base.owners import make_file_for_owner
from peercore.base.platform.files import enable_full_sync
from peercore.base.serial_thread import SerialThread

_Work = Callable[[sqlite3.Connection], Any]
_Outcome = tuple[Any, Exception | None]

_BUSY_TIMEOUT_S = 30.0
_BLOCKING_BUSY_TIMEOUT_S = 1.0  # lets a brief reader finish, and is short because the event loop waits too
_FIRST_RETRY_S = 0.002
_MAX_RETRY_S = 0.1
_MAX_LOCK_ATTEMPTS = 100
_LOG_PAGES = 64  # SQLite's 1,000 would make the log many times larger than a small database
_LOG_BYTES = 2 * _LOG_PAGES * 4096
_LOG_SETTINGS = (
    "journal_mode = WAL",
    "synchronous = FULL",
    "secure_delete = FAST",
    f"wal_autocheckpoint = {_LOG_PAGES}",
    f"journal_size_limit = {_LOG_BYTES}",
)
# By SQLite's message, because the errors of a guard have no code.
_ERRNOS = {"database or disk is full": errno.ENOSPC, "database is locked": errno.EBUSY}
_WRITE_STATEMENT = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)


class _SharedConnection(sqlite3.Connection):
    """A connection to a file that other processes may write, which backs up its write lock before it writes.

    It begins a transaction before the same statements as the sqlite3 module, which has no hook for that moment.
    """

    guard = _core.DatabaseGuard()

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        if not self.in_transaction and _WRITE_STATEMENT.match(sql):
            self._begin_write()
        return super().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> sqlite3.Cursor:
        if not self.in_transaction and _WRITE_STATEMENT.match(sql):
            self._begin_write()
        return super().executemany(sql, parameters)

    def _begin_write(self) -> None:
        """Take the write lock, and repeat that if a copy of the file drops it before the guard has it."""
        for _ in range(_MAX_LOCK_ATTEMPTS):
            super().execute("BEGIN IMMEDIATE")
            if self.guard.begin_write():
                return
            self.rollback()
        raise sqlite3.OperationalError("database is locked")


class Database:
    """An SQLite file with mode 0600, which several processes may open. With the path None, it is kept in memory.

    Parameters
    ----------
    version
        The schema version. A file with a later version is rejected.
    tables
        What follows ``CREATE TABLE`` for each table of a new file, or a whole ``CREATE`` statement.
    has_log
        Use a write-ahead log, with which a commit needs only one sync.
    """

    def __init__(
        self, path: Path | None, version: int = 1, tables: Sequence[str] = (), *, has_log: bool = True
    ) -> None:
        self.path = path
        self._version = version
        self._tables = tables
        self._has_log = has_log
        self._waiting: deque[tuple[_Work, asyncio.Future[Any]]] = deque()
        self._thread: SerialThread | None = None
        self._guard = _core.DatabaseGuard()
        self._is_guard_for_rollback = False
        self._commits = 0
        reset_after_fork(self, Database._abandon)

    async def open(self, *, is_exclusive: bool = False) -> None:
        """Open the file, or make it. `is_exclusive` keeps other processes out. Raises OSError."""
        self._connect(is_exclusive, _BUSY_TIMEOUT_S)
        self._thread = SerialThread("peercore-database")
        try:
            await self._prepare_when_unlocked()
        except BaseException:
            self.close()
            raise

    def open_now(self, prepare: Callable[[sqlite3.Connection], None]) -> None:
        """Open the file for this process alone, for a caller that cannot await. Raises OSError, or as `prepare` does.

        `prepare` takes the place of `version`, `tables` and `has_log`. It chooses the settings, and makes or upgrades
        the tables. A file that stays locked for a second is refused.
        """
        self._connect(is_exclusive=True, timeout=_BLOCKING_BUSY_TIMEOUT_S)
        try:
            prepare(self._db)
            self._protect(self._db)
        except BaseException as error:
            self._disconnect()
            if isinstance(error, sqlite3.Error):
                raise self.unusable(error) from error
            raise
        self._thread = SerialThread("peercore-database")

    def close(self) -> None:
        """Finish all work, and close the file. Safe to call at any time."""
        thread = self._thread
        self._thread = None
        if thread is not None:
            thread.shutdown()
            self._disconnect()
            if self.path is not None:
                unmark_log(self.path)

    def transact[Result](self, work: Callable[[sqlite3.Connection], Result]) -> asyncio.Future[Result]:
        """Run ``work(connection)`` after all earlier work. The future has its result once its writes are on disk.

        Calls that wait share one commit. If that fails, each runs again alone, so `work` must be safe to repeat.
        Errors of SQLite, and a ValueError, become OSError. Cancelling the future does not stop the work.
        """
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        if self._thread is None:
            future.set_exception(self.unusable("it is closed"))
        else:
            self._waiting.append((work, future))
            if len(self._waiting) == 1:  # otherwise a pending or running `_drain` will pick it up
                self._thread.post(self._drain)
        return future

    def read(self, query: str, *values: object) -> asyncio.Future[list[Any]]:
        """Return a future of the rows of a query, which sees all earlier work."""
        return self.transact(lambda db: db.execute(query, values).fetchall())

    def read_now(self, query: str, *values: object) -> list[Any]:
        """As `read`, for a caller that cannot await. It blocks until the earlier work is done."""
        if self._thread is None:
            raise self.unusable("it is closed")
        try:
            return self._thread.submit(lambda: self._db.execute(query, values).fetchall()).result()
        except sqlite3.Error as error:
            raise self.unusable(error) from error

    def unusable(self, cause: object) -> OSError:
        """Return the error for a database that cannot be read or written. An exception becomes its ``__cause__``.

        Its `errno` is ENOSPC if SQLite found the disk full, and EBUSY if another connection kept the file locked.
        """
        what = "the database in memory" if self.path is None else f"the file {self.path.name} in {self.path.parent}"
        error = OSError(f"{what} cannot be used: {cause}")
        if isinstance(cause, BaseException):
            error.__cause__ = cause
        if isinstance(cause, sqlite3.Error):
            error.errno = _ERRNOS.get(str(cause).partition(":")[0])  # a guard's error adds the path
        return error

    def _connect(self, is_exclusive: bool, timeout: float) -> None:
        if self.path is not None:
            check_log(self.path)
            make_file_for_owner(self.path, 0o600)
            with suppress(FileExistsError):  # closing a descriptor of a database in use would drop SQLite's locks
                self.path.touch(0o600, exist_ok=False)
            self.path.chmod(0o600)
        factory = sqlite3.Connection if is_exclusive or self.path is None else _SharedConnection
        try:
            self._db = sqlite3.connect(
                self.path or ":memory:", timeout=timeout, check_same_thread=False, factory=factory
            )
            if is_exclusive:
                self._db.execute("PRAGMA locking_mode = EXCLUSIVE")
            enable_full_sync(self._db)
        except sqlite3.Error as error:
            raise self.unusable(error) from error

    def _protect(self, db: sqlite3.Connection) -> None:
        """Guard the file's locks and mark its log, once the journal mode is final."""
        if self.path is None:
            return
        is_wal = db.execute("PRAGMA journal_mode").fetchone() == ("wal",)
        is_exclusive = db.execute("PRAGMA locking_mode").fetchone() == ("exclusive",)
        db.execute("PRAGMA schema_version").fetchall()  # after a change of the mode, only a read opens the log
        self._guard = _core.DatabaseGuard(os.fsencode(self.path.resolve()), is_wal, is_exclusive)
        self._is_guard_for_rollback = not is_wal
        if isinstance(db, _SharedConnection):
            db.guard = self._guard
        mark_log(self.path, db)

    def _notice_wal(self) -> None:
        """Replace the guard if another program has switched the file to WAL mode, whose write lock is elsewhere."""
        if self._is_guard_for_rollback and self._db.execute("PRAGMA journal_mode").fetchone() == ("wal",):
            self._protect(self._db)

    def _disconnect(self) -> None:
        self._guard.before_close()
        self._db.close()
        self._guard.release()
        self._is_guard_for_rollback = False

    def _abandon(self) -> None:
        """Make the database count as closed in a forked child, without ever closing the parent's connection.

        SQLite would believe that it has the parent's locks, and delete the parent's log or roll back its transaction.
        """
        if self._thread is not None:
            self._thread = None
            _core.leak(self._db)

    def _drain(self) -> None:
        """Run the waiting work in batches of one transaction each. This runs on the database's thread."""
        while self._waiting:
            works, futures = zip(*[self._waiting.popleft() for _ in range(len(self._waiting))], strict=True)
            changes = self._db.total_changes
            try:
                outcomes: list[_Outcome] = [(result, None) for result in self._run_together(works)]
            except Exception:
                outcomes = [self._run_alone(work) for work in works]
            # Count the commits that wrote something, and renew the log's mark at intervals.
            if self.path and self._db.total_changes != changes and not outcomes[-1][1]:
                if self._commits % RENEW_COMMITS == 0:
                    renew_mark(self.path, self._db)
                self._commits += 1
            with suppress(RuntimeError):  # the loop is closed
                futures[0].get_loop().call_soon_threadsafe(_settle, futures, outcomes)

    def _run_together(self, works: Sequence[_Work]) -> list[Any]:
        """Run functions in one transaction, and return their results."""
        try:
            with self._db:
                return [work(self._db) for work in works]
        finally:
            self._guard.end_write()

    def _run_alone(self, work: _Work) -> _Outcome:
        """Repeat one function of a failed batch in its own transaction, so that it cannot fail the others."""
        with suppress(sqlite3.Error):
            # On a full disk the log cannot grow. Once it is copied to the database, its room is used again.
            self._db.execute("PRAGMA wal_checkpoint")
        try:
            self._notice_wal()
            return self._run_together([work])[0], None
        except (sqlite3.Error, ValueError) as error:
            self._release_log()
            return None, self.unusable(error)
        except Exception as error:
            return None, error

    def _release_log(self) -> None:
        """Truncate a log that a failed write has enlarged, since it may occupy all the free disk space."""
        with suppress(sqlite3.Error, OSError):
            if self.path and Path(f"{self.path}-wal").stat().st_size > 2 * _LOG_BYTES:
                self._db.rollback()
                self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")

    async def _prepare_when_unlocked(self) -> None:
        """Run `_prepare`, and retry it if the file is locked. No retry follows a failure after the busy timeout.

        SQLite ignores that timeout when it switches a file to WAL mode, because it then upgrades a read lock.
        """
        deadline = clock.monotonic() + _BUSY_TIMEOUT_S
        async for _ in Attempts(_FIRST_RETRY_S, _MAX_RETRY_S):
            try:
                return await self.transact(self._prepare)
            except OSError as error:
                if error.errno != errno.EBUSY or clock.monotonic() >= deadline:
                    raise

    def _prepare(self, db: sqlite3.Connection) -> None:
        """Check the schema version, create the tables of a new file, and set up the log."""
        (version,) = db.execute("PRAGMA user_version").fetchone()
        if version > self._version:
            raise ValueError(
                f"it has version {version}, and this release reads version {self._version}: upgrade peercore"
            )
        if version == 0:
            db.execute("PRAGMA auto_vacuum = FULL")
            db.execute("BEGIN IMMEDIATE")
            if db.execute("PRAGMA user_version").fetchone() == (0,):  # or another process was first
                for table in self._tables:
                    db.execute(table if table.startswith("CREATE ") else f"CREATE TABLE {table}")
                db.execute(f"PRAGMA user_version = {self._version}")
            db.commit()
        for setting in _LOG_SETTINGS if self._has_log else ():
            db.execute(f"PRAGMA {setting}")
        self._protect(db)


def _settle(futures: Sequence[asyncio.Future[Any]], outcomes: list[_Outcome]) -> None:
    for future, (result, error) in zip(futures, outcomes, strict=True):
        if future.cancelled():
            continue
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
