"""A connection to PostgreSQL that is made again when needed, knows the server's time, and notices a silent server."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import sqlite3
import time
from collections import Counter
from collections.abc import Collection, Coroutine
from datetime import datetime
from typing import Any

import asyncpg

from peercore.base.logs import get_logger
from peercore.base.waiting import wait_for
from peercore.postgres.server import CONNECT_TIMEOUT_S, Backend, Server, ServerReplaced, Unavailable
from peercore.queue.options import QueueOptions
from peercore.queue.postgres import rows, schema

logger = get_logger("services.persistent_offline_queue")

_STALL_S = 1.0
"""An operation that takes longer makes us ask, on another connection, whether the server is working on it."""
_IDLE_TIMEOUT_S, _MIN_BYTES_PER_S = 7.0, 100_000
"""For a request to reach a server that is there. After that only this connection is dead, as behind a firewall."""
_MAX_NOTIFY_BYTES = 7900
_MAX_UNREADABLE = 10_000

_SETTINGS = {
    "default_transaction_isolation": "read committed",
    "timezone": "UTC",
    "jit_above_cost": "-1",  # not `jit`, which asyncpg sets for the whole session to the value that it finds
}
_MAX_IDLE, _MAX_IDLE_MS = "idle_in_transaction_session_timeout", 30_000  # a host that vanishes must not keep its locks
_DURABLE = "CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END"
_READER_SETTINGS = {"plan_cache_mode": "force_custom_plan"}
# A queue's size changes faster than its statistics, and a plan made for an empty table must do for a full one.
_WRITER_SETTINGS = {
    "plan_cache_mode": "force_generic_plan",
    **dict.fromkeys(("enable_seqscan", "enable_bitmapscan", "enable_hashjoin", "enable_mergejoin"), "off"),
}
# Only the user who logged in sees the state, not a role that it has taken. A shared process is known by a lock.
_IS_WORKING = """BEGIN; SET LOCAL ROLE NONE; SELECT FROM pg_stat_activity WHERE pid IN ({})
    AND (state NOT LIKE 'idle%' OR state_change > now() - interval '1 s')"""
_HOLDER = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid::int8 << 32 | objid::int8 = {}"
_NOW = "SELECT clock_timestamp(), current_setting('transaction_read_only')::bool"
_HAS_RESTARTED = "SELECT true FROM peercore_queue WHERE server_started <> pg_postmaster_start_time()"
_NOTE_RESTART = """UPDATE peercore_queue SET server_started = pg_postmaster_start_time()
    WHERE server_started <> pg_postmaster_start_time() RETURNING true"""
# Workers retry every 5 s at the most.
_EXTEND_LEASES = """UPDATE peercore_messages SET lease_until = now() + interval '7 s' WHERE id = ANY(ARRAY(
    SELECT id FROM peercore_messages WHERE lease_until BETWEEN $1 AND now() + interval '7 s' FOR UPDATE SKIP LOCKED))"""


class Session:
    """One connection, and what operations on it need. Belongs to the engine's loop; one operation at a time."""

    def __init__(self, server: Server, options: QueueOptions, *, writes: bool) -> None:
        self._server, self.url, self.options, self._writes = server, server.url, options, writes
        self.connection: Any = None
        self.backend: Backend
        self._begin = ""  # sets each operation's transaction up, if the backend is shared
        self._tag = random.SystemRandom().getrandbits(62)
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
        """Whether it is connected, as far as is known, and not to a primary that another session has seen replaced."""
        if self.connection is None or self.connection.is_closed():
            return False
        return self.options.read_only or self.backend.server_started == self._server.started

    @property
    def channel(self) -> str:
        """Where new messages are announced."""
        return f"peercore_{self.queue_id & 0xFFFFFFFF}"

    async def open(self) -> None:
        """Connect, and make or check the tables. Raises sqlite3's errors."""
        self._note_outage()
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
        """A subclass may keep other tables than a queue's."""
        self.queue_id, path = await self.run(schema.open_tables(self))
        await self._configure(self.url.parameters.settings | {"search_path": path})
        self.last_free_id = 0
        if self._writes and not self.options.read_only:
            subscriber = schema.refuse_subscriber(self, "peercore_messages", "Use the publisher or read_only=True")
            await self._maintain(subscriber, "tell whether a subscription fills its tables")
            await self._maintain(schema.add_replica_identity(self), "prepare its tables for logical replication")
            await self.run(schema.advance_sequences(self, "id", "peercore_messages", "peercore_attempts"))
            await self._maintain(self._note_restart(), "extend the leases after the server's restart")

    def _note_outage(self) -> None:
        self._outage_since = self._outage_since or self._last_contact

    async def _configure(self, given: dict[str, str]) -> None:
        """Apply the URL's settings and ours: to the session, or to each transaction if others share it."""
        settings = given | _SETTINGS | (_WRITER_SETTINGS if self._writes else _READER_SETTINGS)
        settings["lock_timeout"] = str(max(1, round(self.options.busy_timeout * 1000)))
        values = [*((_literal(name), _literal(value)) for name, value in settings.items() if name != _MAX_IDLE)]
        values.append(("'synchronous_commit'", _DURABLE))
        sql = "SELECT " + ", ".join(f"set_config({name}, {value}, {self.backend.is_shared})" for name, value in values)
        if self.backend.is_shared:
            self._begin = f"{sql}, pg_advisory_xact_lock({self._tag})"
            if not self.options.read_only:  # a new server may need what `open` does
                self._begin += f" WHERE pg_postmaster_start_time() = '{self.backend.server_started}'"
        else:
            self._begin = ""
            await self.run(self.connection.execute(f"{sql}; SET {_MAX_IDLE} = {_MAX_IDLE_MS}"))

    async def _maintain(self, operation: Coroutine[Any, Any, None], purpose: str) -> None:
        """Run what the queue can do without, if its user lacks the right or a table is in use."""
        try:
            await self.run(operation)
        except Unavailable:
            raise
        except sqlite3.OperationalError as error:
            logger.warning("The queue cannot %s: %s", purpose, error)

    async def _note_restart(self) -> None:
        if await self.connection.fetchval(_HAS_RESTARTED):
            async with self.transaction():
                if await self.connection.fetchval(_NOTE_RESTART):  # a new process has seen no outage itself
                    self._outage_since = rows.EARLIEST
                    await self.extend_leases_after_outage()

    async def _read_clock(self) -> None:
        self.clock_offset = (await self.now(None)).timestamp() - time.monotonic()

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
        self.counted.clear()
        if self._begin or max_idle_ms:
            task = asyncio.ensure_future(self._in_transaction(operation, max_idle_ms or _MAX_IDLE_MS))
            task.add_done_callback(lambda _: operation.close())  # the task may end before it has begun that
        else:
            task = asyncio.ensure_future(operation)
        watchdog = asyncio.ensure_future(self._until_silent(_IDLE_TIMEOUT_S + size / _MIN_BYTES_PER_S))
        try:
            await asyncio.wait((task, watchdog), return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                pool = ", or its pooler has no free connection" if self.backend.is_pooled else ""
                raise Unavailable(f"{self.url} does not respond{pool}")
            return task.result()
        except (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError) as error:
            raise self._translated(error) from error
        finally:
            watchdog.cancel()
            if not task.done():
                self.abort()
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)

    async def _in_transaction(self, operation: Coroutine[Any, Any, Any], max_idle_ms: int) -> Any:
        begin = f"BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL {_MAX_IDLE} = {max_idle_ms}; {self._begin}"
        try:
            if await self.connection.execute(begin) == "SELECT 0":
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
        last_working = time.monotonic()
        while True:
            await asyncio.sleep(_STALL_S)
            self._note_outage()
            if not self.is_open:  # a replaced primary may wait for ever for the standby that has replaced it
                return
            asked = time.monotonic()
            try:
                # The server counts as idle once its response is in the buffers of a slow line.
                is_working = self.backend.silence_s() < _STALL_S / 2 or await self._is_working()
            except asyncpg.TooManyConnectionsError:
                continue  # a response, at least
            except asyncpg.PostgresError:  # such as a password that has changed, or a pooler's limit on clients
                is_working = None
            except Exception:
                if not self.is_open or self.backend.silence_s() > time.monotonic() - asked:
                    return
                is_working = True  # the response may have left no room on the line for a second connection
            # While nobody can tell, the operation may be waiting for a lock.
            limit_s = idle_timeout_s if is_working is False else max(idle_timeout_s, self.options.busy_timeout + 2)
            if is_working:
                last_working = time.monotonic()
            elif time.monotonic() - last_working > limit_s:
                return

    async def _is_working(self) -> bool | None:
        """Return whether the server works on our operation; None if that cannot be told through the pooler."""
        backend, timeout = self.backend, max(CONNECT_TIMEOUT_S, self._server.timeout or 0)
        process = _HOLDER.format(self._tag) if backend.is_shared else backend.process_id
        # Not through `wait_for`, which drops the connection unclosed if we are cancelled just as it is made.
        probe = await self._server.login(backend.host, timeout=timeout)
        try:
            found = await wait_for(probe.execute(_IS_WORKING.format(process)), 2.0 if backend.is_pooled else timeout)
            await wait_for(probe.execute("COMMIT"), timeout)  # or a pooler would close its connection
        except asyncio.TimeoutError:
            if not backend.is_pooled:
                raise
            return None
        finally:
            probe.terminate()
        return True if found != "SELECT 0" else None if backend.is_shared else False

    def _translated(self, error: Exception) -> sqlite3.Error:
        """Return the error that callers of a queue catch."""
        text = f"{self.url}: {getattr(error, 'message', None) or error}"
        state = getattr(error, "sqlstate", None) or "08"
        if isinstance(error, asyncpg.LockNotAvailableError):
            return sqlite3.OperationalError(f"database is locked: {text}")
        if isinstance(error, asyncpg.DiskFullError):
            return sqlite3.OperationalError(f"database or disk is full: {text}")
        if state.startswith(("22", "54")):
            return sqlite3.DataError(text)
        if getattr(error, "constraint_name", None) == "peercore_messages_pkey":
            text += "; its sequence is behind, as after logical replication: open the queue once as the owner"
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
        row: tuple[datetime, bool] = await self.connection.fetchrow(_NOW)
        now, is_read_only = row
        if is_read_only and not self.options.read_only:  # a connection that never writes would stay on it for ever
            self.abort()
            raise Unavailable(f"{self.url}: the server has become read-only")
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


def _literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
