"""Runs operations on a PostgreSQL connection, and tells a slow server from a dead one.

A fixed timeout would either abort long queries or notice failures late. If an operation stalls, `Session.run` instead
starts a watchdog, which asks over a second connection whether the server is still working on it. If not, it drops the
connection and raises `Unavailable`. The owner calls `open` again when `is_open` is False.

The session also tracks the server's clock, and converts asyncpg's errors to sqlite3's.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import sqlite3
import time
from collections.abc import Coroutine
from datetime import datetime
from typing import Any

import asyncpg

from peercore.base.logs import get_logger
from peercore.postgres.server import CONNECT_TIMEOUT_S, Backend, Server, ServerReplaced, Unavailable

logger = get_logger("services.persistent_offline_queue")

_STALL_S = 1.0
"""An operation that takes longer makes us ask, on another connection, whether the server is working on it."""
_IDLE_TIMEOUT_S = 7.0
_MIN_BYTES_PER_S = 100_000
"""The slowest upload that is waited for. After that the connection counts as dead, as when a firewall drops it."""

_SETTINGS = {
    "default_transaction_isolation": "read committed",
    "timezone": "UTC",
    "jit_above_cost": "-1",  # not `jit`, which asyncpg sets for the whole session to the value that it finds
}
_MAX_IDLE = "idle_in_transaction_session_timeout"
_MAX_IDLE_MS = 30_000  # a host that vanishes must not keep its locks
_DURABLE = "CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END"
# The role is reset because only the login user may see the backend's state. `_HOLDER` finds a shared backend.
_IS_WORKING = """BEGIN; SET LOCAL ROLE NONE; SELECT FROM pg_stat_activity WHERE pid IN ({})
    AND (state NOT LIKE 'idle%' OR state_change > now() - interval '1 s')"""
_HOLDER = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid::int8 << 32 | objid::int8 = {}"
_NOW = "SELECT clock_timestamp(), current_setting('transaction_read_only')::bool"
_SUBSCRIPTION = """SELECT quote_ident(subname) FROM pg_subscription s JOIN pg_subscription_rel ON srsubid = s.oid
    WHERE srrelid = '{}'::regclass AND subenabled"""
_IS_BEHIND = """SELECT CASE WHEN has_sequence_privilege(name, 'UPDATE') AND has_sequence_privilege(name, 'SELECT')
    THEN (SELECT max({column}) FROM {table}) > coalesce(pg_sequence_last_value(name::regclass), 0) END
    FROM pg_get_serial_sequence('{table}', '{column}') name"""


class Session:
    """One connection, which runs one operation at a time. Belongs to its server's loop.

    A subclass knows the tables. `settings` are those of the server that its statements need.
    """

    _serial_key: str
    """The constraint that an insert violates if the main table's sequence is behind."""
    _sequence_remedy: str  # the advice that is added to that error

    def __init__(self, server: Server, settings: dict[str, str], lock_timeout_s: float) -> None:
        self._server = server
        self.url = server.url
        self.read_only = server.read_only
        self._settings = settings
        self._lock_timeout_s = lock_timeout_s
        self.connection: Any = None
        self.backend: Backend
        self._begin = ""  # sets each operation's transaction up, if the backend is shared
        self._tag = random.SystemRandom().getrandbits(62)  # the advisory lock that identifies our shared backend
        self.clock_offset = time.time() - time.monotonic()  # the server's time minus the local monotonic time
        self._last_contact: datetime | None = None
        self._outage_since: datetime | None = None  # the last contact before a stall or reconnect, for subclasses

    @property
    def is_open(self) -> bool:
        """Whether it is connected, as far as is known, and not to a primary that another session has seen replaced."""
        if self.connection is None or self.connection.is_closed():
            return False
        return self.read_only or self.backend.server_started == self._server.started

    async def open(self) -> None:
        """Connect, and make or check the tables. Raises sqlite3's errors."""
        self._record_outage()
        self.abort()
        self.backend = await self._server.connect()
        self.connection = self.backend.connection
        try:
            await self._configure(self.url.parameters.settings)
            await self._open_tables()
            await self.run(self._read_clock())
        except BaseException:
            self.abort()
            raise

    async def _open_tables(self) -> None:
        """A subclass makes or checks its tables here, on each new connection."""

    def _record_outage(self) -> None:
        self._outage_since = self._outage_since or self._last_contact

    async def _configure(self, given: dict[str, str]) -> None:
        """Apply the URL's settings and ours: to the session, or to each transaction if others share it."""
        settings = given | _SETTINGS | self._settings
        settings["lock_timeout"] = str(max(1, round(self._lock_timeout_s * 1000)))
        values = [*((_literal(name), _literal(value)) for name, value in settings.items() if name != _MAX_IDLE)]
        values.append(("'synchronous_commit'", _DURABLE))
        sql = "SELECT " + ", ".join(f"set_config({name}, {value}, {self.backend.is_shared})" for name, value in values)
        if self.backend.is_shared:
            self._begin = f"{sql}, pg_advisory_xact_lock({self._tag})"
            if not self.read_only:  # a new server may need what `open` does
                self._begin += f" WHERE pg_postmaster_start_time() = '{self.backend.server_started}'"
        else:
            self._begin = ""
            await self.run(self.connection.execute(f"{sql}; SET {_MAX_IDLE} = {_MAX_IDLE_MS}"))

    async def _run_optional(self, operation: Coroutine[Any, Any, None], purpose: str) -> None:
        """Run an optional operation. Only warn if the user lacks the permission or a table is in use."""
        try:
            await self.run(operation)
        except Unavailable:
            raise
        except sqlite3.OperationalError as error:
            logger.warning("The queue cannot %s: %s", purpose, error)

    async def _refuse_subscriber(self, table: str, advice: str) -> None:
        """Raise Unavailable if logical replication fills the table. A conflicting row would stop the subscription."""
        if subscription := await self.connection.fetchval(_SUBSCRIPTION.format(table)):
            raise Unavailable(
                f"{self.url} is a logical replication subscriber. "
                f"{advice}; to take over here, first run: ALTER SUBSCRIPTION {subscription} DISABLE"
            )

    async def _advance_sequences(self, column: str, *tables: str) -> None:
        """Move the tables' sequences past their highest ids. Logical replication copies rows, but not sequences."""
        if await self.connection.fetchval(_IS_BEHIND.format(table=tables[0], column=column)):
            async with self.transaction():
                await self.connection.execute(f"LOCK {tables[0]} IN EXCLUSIVE MODE")
                for table in tables:
                    sequence = f"pg_get_serial_sequence('{table}', '{column}')"
                    await self.connection.execute(f"SELECT setval({sequence}, max({column})) FROM {table}")

    async def _read_clock(self) -> None:
        self.clock_offset = (await self.server_time()).timestamp() - time.monotonic()

    def transaction(self) -> contextlib.AbstractAsyncContextManager[Any]:
        """Return a transaction, unless the whole operation is one."""
        return contextlib.nullcontext() if self._begin else self.connection.transaction()

    def abort(self) -> None:
        """Drop the connection."""
        if self.connection is not None:
            self.connection.terminate()

    async def run(self, operation: Coroutine[Any, Any, Any], size: int = 0, max_idle_ms: int = 0) -> Any:
        """Return the result of an operation, however long the server works on it. Raises sqlite3's errors.

        size: the bytes that it sends.
        max_idle_ms: makes it one transaction, which the server ends if it is idle for so long.
        """
        watchdog: asyncio.Task[None] | None = None

        async def watch() -> None:
            await self._until_silent(_IDLE_TIMEOUT_S + size / _MIN_BYTES_PER_S)
            self.abort()
            deadline.reschedule(0)  # the abort does not end a wait for room to write

        def start_watchdog() -> None:
            nonlocal watchdog
            watchdog = asyncio.ensure_future(watch())

        timer = asyncio.get_running_loop().call_later(_STALL_S, start_watchdog)
        try:
            async with asyncio.timeout(None) as deadline:
                if self._begin or max_idle_ms:
                    return await self._in_transaction(operation, max_idle_ms or _MAX_IDLE_MS)
                return await operation
        except (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError) as error:
            if watchdog is not None and watchdog.done():
                pool = ", or its pooler has no free connection" if self.backend.is_pooled else ""
                raise Unavailable(f"{self.url} does not respond{pool}") from None
            raise self._translated(error) from error
        except asyncio.CancelledError:
            self.abort()
            raise
        finally:
            operation.close()  # it was never awaited if the transaction could not begin
            timer.cancel()
            if watchdog is not None:
                watchdog.cancel()

    async def _in_transaction(self, operation: Coroutine[Any, Any, Any], max_idle_ms: int) -> Any:
        begin = f"BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL {_MAX_IDLE} = {max_idle_ms}; {self._begin}"
        try:
            if await self.connection.execute(begin) == "SELECT 0":  # the server's start time in `_begin` did not match
                await self.connection.execute("ROLLBACK")
                self.abort()
                raise ServerReplaced(f"{self.url}: the server behind the pooler has changed")
            result = await operation
        except Exception:
            if not self.connection.is_closed():
                await self.connection.execute("ROLLBACK")
            raise
        await self.connection.execute("COMMIT")
        return result

    async def _until_silent(self, idle_timeout_s: float) -> None:
        """Return once the current operation should be given up. `run` calls it after the first `_STALL_S`."""
        last_working = time.monotonic() - _STALL_S
        for pause_s in itertools.chain([0.0], itertools.repeat(_STALL_S)):
            await asyncio.sleep(pause_s)
            self._record_outage()
            if not self.is_open:  # a replaced primary may wait for ever for the standby that has replaced it
                return
            asked = time.monotonic()
            try:
                # On a slow network, the server is already idle while its response is still arriving.
                is_working = self.backend.silence_s() < _STALL_S / 2 or await self._is_working()
            except asyncpg.TooManyConnectionsError:
                continue  # the server is at least alive
            except asyncpg.PostgresError:  # such as a password that has changed, or a pooler's limit on clients
                is_working = None
            except Exception:
                if not self.is_open or self.backend.silence_s() > time.monotonic() - asked:
                    return
                is_working = True  # bytes still arrive, and may have left no bandwidth for the second connection
            # While nobody can tell, the operation may be waiting for a lock.
            limit_s = idle_timeout_s if is_working is False else max(idle_timeout_s, self._lock_timeout_s + 2)
            if is_working:
                last_working = time.monotonic()
            elif time.monotonic() - last_working > limit_s:
                return

    async def _is_working(self) -> bool | None:
        """Return whether the server works on our operation; None if that cannot be told through the pooler."""
        backend = self.backend
        timeout = max(CONNECT_TIMEOUT_S, self._server.timeout or 0)
        process = _HOLDER.format(self._tag) if backend.is_shared else backend.process_id
        probe = await self._server.login(backend.host, timeout=timeout)
        try:
            async with asyncio.timeout(2.0 if backend.is_pooled else timeout):
                found = await probe.execute(_IS_WORKING.format(process))
            async with asyncio.timeout(timeout):
                await probe.execute("COMMIT")  # a pooler closes a connection left in a transaction
        except TimeoutError:
            if not backend.is_pooled:
                raise
            return None
        finally:
            probe.terminate()
        return True if found != "SELECT 0" else None if backend.is_shared else False

    def _translated(self, error: Exception) -> sqlite3.Error:
        """Return the matching error of sqlite3, whose classes the callers catch for a file too."""
        text = f"{self.url}: {getattr(error, 'message', None) or error}"
        # Classes of SQLSTATE: 08 connection, 22 data, 23 constraint, 25 transaction state, 54 limit, 57P shutdown.
        state = getattr(error, "sqlstate", None) or "08"
        # Programs that were written for a queue file may look for SQLite's words in these two.
        if isinstance(error, asyncpg.LockNotAvailableError):
            return sqlite3.OperationalError(f"database is locked: {text}")
        if isinstance(error, asyncpg.DiskFullError):
            return sqlite3.OperationalError(f"database or disk is full: {text}")
        if state.startswith(("22", "54")):
            return sqlite3.DataError(text)
        if getattr(error, "constraint_name", None) == self._serial_key:
            text += f"; its sequence is behind, as after logical replication: {self._sequence_remedy}"
        if state.startswith("23"):
            return sqlite3.IntegrityError(text)
        # Reconnecting may also fix a server that has become a standby (25), and dropped tables (42P01).
        if state.startswith(("08", "25", "57P", "42P01")) or not self.is_open:
            self.abort()
            return Unavailable(text)
        return sqlite3.OperationalError(text)

    async def server_time(self) -> datetime:
        """Ask the server for its time. Raises Unavailable if it no longer accepts our writes."""
        now, _ = await self._server_time_and("NULL")
        return now

    async def _server_time_and(self, expression: str) -> tuple[datetime, Any]:
        """Return `server_time` and the value of an SQL expression, in one round trip."""
        asked = time.monotonic()
        now, is_read_only, value = await self.connection.fetchrow(f"{_NOW}, ({expression})")
        if is_read_only and not self.read_only:  # a connection that never writes would stay on it for ever
            self.abort()
            raise Unavailable(f"{self.url}: the server has become read-only")
        self.note_time(now, asked)
        return now, value

    def note_time(self, now: datetime, asked: float) -> None:
        """Take in the server's time, from the response to a query that was sent at the monotonic time `asked`."""
        if (took := time.monotonic() - asked) < 0.1:  # a slow round trip would give an imprecise offset
            self.clock_offset = now.timestamp() - asked - took / 2
        self._last_contact = now


def _literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
