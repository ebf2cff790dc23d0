"""A connection to PostgreSQL that is made again when needed, knows the server's time, and notices a silent server."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import time
from collections import Counter
from collections.abc import Collection, Coroutine
from datetime import datetime
from typing import Any

import asyncpg

from peercore.queue.location import ServerUrl
from peercore.queue.options import QueueOptions
from peercore.queue.postgres import rows, schema

_CONNECT_TIMEOUT_S = 5.0
_STALL_S = 1.0
"""An operation that takes longer makes us ask, on another connection, whether the server is working on it."""
_IDLE_TIMEOUT_S, _MIN_BYTES_PER_S = 7.0, 100_000
"""For a request to reach a server that is there. After that only this connection is dead, as behind a firewall."""
_MAX_NOTIFY_BYTES = 7900
_MAX_UNREADABLE = 10_000

_SETTINGS = """
SELECT set_config('synchronous_commit', CASE current_setting('synchronous_commit')
    WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false);
SET default_transaction_isolation = 'read committed';
SET idle_in_transaction_session_timeout = '30s'; -- a host that vanishes must not keep its locks
SET timezone = 'UTC';
SET jit = off;
"""
# A queue's size changes faster than its statistics, and a plan made for an empty table must do for a full one.
_WRITER_SETTINGS = """
SET plan_cache_mode = force_generic_plan;
SET enable_seqscan = off;
SET enable_bitmapscan = off;
SET enable_hashjoin = off;
SET enable_mergejoin = off;
"""
_IS_WORKING = """SELECT FROM pg_stat_activity WHERE pid = $1
    AND (state NOT LIKE 'idle%' OR state_change > now() - interval '1 s')"""
_NOTE_RESTART = """UPDATE peercore_queue SET server_started = pg_postmaster_start_time()
    WHERE server_started <> pg_postmaster_start_time() RETURNING true"""
# Workers retry every 5 s at the most.
_EXTEND_LEASES = """UPDATE peercore_messages SET lease_until = now() + interval '7 s' WHERE id = ANY(ARRAY(
    SELECT id FROM peercore_messages WHERE lease_until BETWEEN $1 AND now() + interval '7 s' FOR UPDATE SKIP LOCKED))"""


class Unavailable(sqlite3.OperationalError):
    """The server cannot be used now."""


class LoginRefused(Unavailable):
    """The server does not accept the user or the password."""


class Session:
    """One connection, and what operations on it need. Belongs to the engine's loop; one operation at a time."""

    def __init__(self, url: ServerUrl, options: QueueOptions, *, writes: bool) -> None:
        self.url, self.options, self._writes = url, options, writes
        self.connection: Any = None
        self.queue_id = 0
        self.counted: Counter[str] = Counter()  # by the current operation
        self.unreadable: dict[int, str] = {}  # message ids by row id
        self.last_free_id = 0  # no limit is reached before this row id is
        self.recount_at = 0.0  # no sooner are all pending rows counted again
        self.clock_offset = time.time() - time.monotonic()
        self._last_contact: datetime | None = None
        self._outage_since: datetime | None = None

    @property
    def is_open(self) -> bool:
        """Whether it is connected, as far as is known."""
        return self.connection is not None and not self.connection.is_closed()

    @property
    def channel(self) -> str:
        """Where new messages are announced."""
        return f"peercore_{self.queue_id & 0xFFFFFFFF}"

    async def open(self) -> None:
        """Connect, and make or check the tables. Raises sqlite3's errors."""
        self._note_outage()
        try:
            self.connection = await self._connect()
            await self.run(self._prepare())
        except BaseException:
            self.abort()
            raise

    def _note_outage(self) -> None:
        self._outage_since = self._outage_since or self._last_contact

    async def _connect(self) -> Any:
        try:
            return await asyncpg.connect(self.url.secret, timeout=_CONNECT_TIMEOUT_S)
        except asyncpg.InvalidAuthorizationSpecificationError as error:
            failure: Exception = LoginRefused(f"{self.url} refused the login: {error}; check user and password")
        except (ValueError, IndexError, OverflowError) as error:  # its text may quote the password
            is_safe = isinstance(error, (OSError, asyncpg.ClientConfigurationError))  # about certificates and options
            wrong = error if is_safe else "check the URL's host, port and parameters"
            failure = Unavailable(f"cannot connect to {self.url}: {wrong}")
        except Exception as error:
            reason = str(error) or f"no response within {_CONNECT_TIMEOUT_S:g} s"
            failure = Unavailable(f"cannot connect to {self.url}: {reason}")
        raise failure  # without a context, whose frames hold the password

    async def _prepare(self) -> None:
        lock_timeout = f"SET lock_timeout = {max(1, round(self.options.busy_timeout * 1000))};"
        planner = _WRITER_SETTINGS if self._writes else "SET plan_cache_mode = force_custom_plan;"
        await self.connection.execute(_SETTINGS + lock_timeout + planner)
        self.queue_id = await schema.open_tables(self.connection, str(self.url), self.options.read_only)
        self.last_free_id = 0
        if self._writes and not self.options.read_only:
            async with self.connection.transaction():
                if await self.connection.fetchval(_NOTE_RESTART):  # a new process has seen no outage itself
                    self._outage_since = rows.EARLIEST
                    await self.extend_leases_after_outage()
        self._last_contact = now = await self.connection.fetchval("SELECT clock_timestamp()")
        self.clock_offset = now.timestamp() - time.monotonic()

    def abort(self) -> None:
        """Drop the connection."""
        if self.connection is not None:
            self.connection.terminate()

    async def run(self, operation: Coroutine[Any, Any, Any], size: int = 0) -> Any:
        """Return the result of an operation, however long the server works on it. Raises sqlite3's errors.

        size: the bytes that it sends.
        """
        self.counted.clear()
        task, process_id = asyncio.ensure_future(operation), self.connection.get_server_pid()
        watchdog = asyncio.ensure_future(self._until_silent(process_id, _IDLE_TIMEOUT_S + size / _MIN_BYTES_PER_S))
        try:
            await asyncio.wait((task, watchdog), return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                raise Unavailable(f"{self.url} does not respond")
            return task.result()
        except (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError) as error:
            raise self._translated(error) from error
        finally:
            watchdog.cancel()
            if not task.done():
                self.abort()
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)

    async def _until_silent(self, process_id: int, idle_timeout_s: float) -> None:
        last_working = time.monotonic()
        while True:
            await asyncio.sleep(_STALL_S)
            self._note_outage()
            try:
                if await asyncio.wait_for(self._is_working(process_id), _CONNECT_TIMEOUT_S):
                    last_working = time.monotonic()
                elif time.monotonic() - last_working > idle_timeout_s:
                    return
            except asyncpg.TooManyConnectionsError:
                pass  # a response, at least
            except Exception:
                return

    async def _is_working(self, process_id: int) -> bool:
        probe = await asyncpg.connect(self.url.secret)
        try:
            return await probe.fetchrow(_IS_WORKING, process_id) is not None
        finally:
            probe.terminate()

    def _translated(self, error: Exception) -> sqlite3.Error:
        """Return the error that callers of a queue catch."""
        text = f"{self.url}: {getattr(error, 'message', None) or error}"
        state = getattr(error, "sqlstate", None) or "08"
        if isinstance(error, asyncpg.LockNotAvailableError):
            return sqlite3.OperationalError(f"database is locked: {text}")
        if state.startswith(("22", "54")):
            return sqlite3.DataError(text)
        if state.startswith("23"):
            return sqlite3.IntegrityError(text)
        # Also a server that has become a standby, and tables that were dropped: a new connection may mend both.
        if state.startswith(("08", "25", "57P", "42P01")) or not self.is_open:
            self.abort()
            return Unavailable(text)
        return sqlite3.OperationalError(text)

    async def now(self, given_us: int | None) -> datetime:
        """Return the time of the queue's `clock` if it has one, else the server's: those of hosts may differ."""
        if (given := rows.instant(given_us)) is not None:
            return given
        asked = time.monotonic()
        now: datetime = await self.connection.fetchval("SELECT clock_timestamp()")
        if (took := time.monotonic() - asked) < 0.1:
            self.clock_offset = now.timestamp() - asked - took / 2
        self._last_contact = now
        return now

    async def extend_leases_after_outage(self) -> None:
        """Give the owners of leases time to renew them, which they could not while the server was away."""
        if self._outage_since is not None and self.options.clock is None:
            await self.connection.execute(_EXTEND_LEASES, self._outage_since)
        self._outage_since = None

    def announcement(self, recipients: Collection[str] | None) -> tuple[str, str]:
        """Return the arguments of pg_notify for these recipients' keys. An empty payload means any recipient."""
        if recipients is None or max(map(len, recipients), default=0) > rows.MAX_KEY:
            return self.channel, ""
        payload = json.dumps(list(recipients))
        return self.channel, payload if len(payload) <= _MAX_NOTIFY_BYTES else ""

    async def announce(self, recipients: Collection[str] | None) -> None:
        """Wake the workers of all hosts when the transaction commits."""
        await self.connection.execute("SELECT pg_notify($1, $2)", *self.announcement(recipients))

    def is_readable(self, row: rows.Row) -> bool:
        """Whether a row is a message. If not, it is noted for the log."""
        if rows.is_readable(row):
            return True
        if len(self.unreadable) < _MAX_UNREADABLE:
            self.unreadable[row["id"]] = rows.text_of(row, "message_id")
        return False
