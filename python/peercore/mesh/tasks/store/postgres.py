"""Jobs in PostgreSQL."""

from __future__ import annotations

import asyncio
import itertools
import math
import re
import sqlite3
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from typing import Any

from peercore.base import clock, randomness
from peercore.base.extras import needs_extra
from peercore.base.options import check_text
from peercore.base.waiting import poll_until
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.store.schema import ADD_EXTRA, TABLES, VERSION, Statement
from peercore.postgres.libpq import EXAMPLE, parse_url

with needs_extra("postgres", "tasks_url"):
    from asyncpg import InterfaceError, InternalClientError, PostgresConnectionError

    from peercore.postgres.server import Loop, Server, ServerReplaced, Unavailable, check_real_threads
    from peercore.postgres.session import Session

_DIALECT = {"serial": "bigserial", "blob": "bytea"} | dict.fromkeys(("now", "age"), "date_part('epoch', now())")
_DIALECT["cutoff"] = _DIALECT["age"] + " - ?"
_SHARED_TABLES = (
    "CREATE TABLE peercore_job_store (version integer PRIMARY KEY, scope text NOT NULL)",
    """CREATE TABLE peercore_job_owners (
        mesh text, owner text, heartbeat bigint NOT NULL, epoch bigint NOT NULL, PRIMARY KEY (mesh, owner))""",
)
_CREATION_LOCK = int.from_bytes(b"peerjobs", "big")
# Not to_regclass(), whose cache may not know yet what another session has just made.
_EXISTS = (
    "SELECT true FROM pg_tables WHERE tablename = 'peercore_job_store' AND schemaname = ANY(current_schemas(false))"
)
_HAS_EXTRA = "SELECT true FROM pg_attribute WHERE attrelid = 'peercore_jobs'::regclass AND attname = 'extra'"
# A member that freezes within a transaction holds locks on the rows that its successor needs.
_BEGIN = "SET LOCAL idle_in_transaction_session_timeout = {:.0f}"
_IDLE_MS, _READER_IDLE_MS = 3000, 60_000
_MIN_BYTES_PER_MS = 50
"""To the server a session is idle until a whole statement has arrived, and as soon as the response has left."""
# The number of jobs changes faster than the planner's statistics.
_SETTINGS = {"enable_seqscan": "off", "plan_cache_mode": "force_custom_plan"}
_LOCK_TIMEOUT_S = 5.0
_DEADLOCK, _IDLE_TOO_LONG = "40P01", "25P03"
_MAX_TRIES = 5
_READER_UNUSED_S = 180.0
"""Then the second connection is closed. Some gateways forget a silent one after four minutes."""
_READER_PAUSE_S = 60.0
"""How long reads use the first connection after the server has refused a second one."""


class _JobSession(Session):
    has_reached_commit = False
    response_size = 0
    _serial_key, _sequence_remedy = "peercore_jobs_pkey", "start one member as the table's owner"

    async def transact(self, statements: Sequence[Statement], has_extra: bool, response_size: int = 0) -> list[Any]:
        """Return the rows of the last statement. `response_size` is what they took in an earlier try."""

        async def fetch() -> list[Any]:
            results = [await self.connection.fetch(_translated(sql, has_extra), *values) for sql, values in statements]
            self.has_reached_commit, self.response_size = True, _size_of(results[-1])
            return [tuple(row) for row in results[-1]]

        self.has_reached_commit, self.response_size = False, response_size
        size = _size_of(values for _, values in statements) + response_size
        if all(sql.startswith("SELECT") for sql, _ in statements):
            return list(await self.run(fetch(), size, _READER_IDLE_MS if self.backend.is_shared else 0))
        # Even a single write has its own COMMIT. Otherwise one from a lost connection could land after a later one.
        return list(await self.run(fetch(), size, _IDLE_MS + size // _MIN_BYTES_PER_MS))


class _MainSession(_JobSession):
    has_extra = False

    async def _open_tables(self) -> None:
        if (version := await self.run(self._version())) != VERSION:
            raise OSError(f"the jobs in {self.url} have version {version}, and this release reads version {VERSION}")
        subscriber = self._refuse_subscriber("peercore_jobs", "Use the publisher")
        await self._run_optional(subscriber, "tell whether a subscription fills the table of jobs")
        await self.run(self._advance_sequences("number", "peercore_jobs"))
        try:
            await self.run(self._add_extra())
        except Unavailable:
            raise
        except sqlite3.OperationalError as error:  # such as a user who may only read and write the rows
            text = "Jobs are stored without their authors' signatures, until the table's owner has run `%s`: %s"
            logger.warning(text, _translated(ADD_EXTRA), error)

    async def _add_extra(self) -> None:
        self.has_extra = bool(await self.connection.fetchval(_HAS_EXTRA))
        if not self.has_extra:
            async with self.transaction():
                add = _translated(ADD_EXTRA).replace("COLUMN", "COLUMN IF NOT EXISTS")
                # Others would queue behind this statement while it waits for a backup to end.
                await self.connection.execute(f"{_BEGIN.format(_IDLE_MS)}; SET LOCAL lock_timeout = '2s'; {add}")
            self.has_extra = True

    async def _version(self) -> Any:
        async with self.transaction():
            await self.connection.execute(f"{_BEGIN.format(_IDLE_MS)}; SELECT pg_advisory_xact_lock({_CREATION_LOCK})")
            if not await self.connection.fetchval(_EXISTS):
                first_row = f"INSERT INTO peercore_job_store VALUES ({VERSION}, '{randomness.token(16).hex()}')"
                await self.connection.execute(_translated(";".join([*TABLES, *_SHARED_TABLES, first_row])))
            return await self.connection.fetchval("SELECT max(version) FROM peercore_job_store")


class Postgres:
    """A `Backend` with a connection for `run`, and one for `read`. They need their own kind of loop, in a thread."""

    exists = has_returning = True
    has_extra, connections = False, 0

    def __init__(self, url: str) -> None:
        check_text(tasks_url=url)
        if not re.match(r"\s*postgres(ql)?://", url, re.IGNORECASE):
            raise ValueError(f"tasks_url is no URL of PostgreSQL; write {EXAMPLE}")
        self._server = Server(parse_url(url), read_only=False)
        self._loop: Loop | None = None
        self._reader_refused_at = -math.inf
        self._reader_timer: asyncio.TimerHandle | None = None

    async def run(self, *statements: Statement) -> list[Any]:
        """See `Backend`."""
        return await self._in_thread(self._run, statements)

    async def read(self, query: Statement) -> list[Any]:
        """See `Backend`."""
        return await self._in_thread(self._read, [query])

    async def _in_thread(
        self, work: Callable[[Sequence[Statement]], Coroutine[Any, Any, list[Any]]], statements: Sequence[Statement]
    ) -> list[Any]:
        if self._loop is None:
            check_real_threads("tasks_url")
            self._loop, self._lock, self._reader_lock = Loop(), asyncio.Lock(), asyncio.Lock()
            self._session = _MainSession(self._server, _SETTINGS, _LOCK_TIMEOUT_S)
            self._reader = _JobSession(self._server, _SETTINGS, _LOCK_TIMEOUT_S)
            self._thread = threading.Thread(target=self._serve, args=[self._loop], name="peercore-jobs", daemon=True)
            self._thread.start()
        future = asyncio.run_coroutine_threadsafe(work(statements), self._loop)
        try:
            return await asyncio.shield(asyncio.wrap_future(future))  # a cancellation would cost the connection
        except asyncio.CancelledError:
            if future.cancelled():
                raise OSError("the store of jobs was closed") from None
            raise

    def save_clock(self, max_lag_s: float = math.inf) -> None:
        """Do nothing, since the jobs of all members age by the server's clock."""

    async def close(self) -> None:
        """See `Backend`."""
        loop, self._loop = self._loop, None
        if loop is not None:
            loop.call_soon_threadsafe(loop.stop)
            await poll_until(lambda: not self._thread.is_alive())  # at the program's exit no executor takes work

    def _serve(self, loop: Loop) -> None:
        sessions, following = (self._session, self._reader), loop.create_task(self._server.follow_name())
        loop.run_forever()
        for task in (tasks := asyncio.all_tasks(loop) | {following}):
            task.cancel()
        for session in sessions:
            session.abort()
        loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))  # a rollback fails now
        loop.close()

    async def _read(self, statements: Sequence[Statement]) -> list[Any]:
        """Fall back on the first connection, since the server or its pooler may have no room for a second one."""
        async with self._reader_lock:
            if self._session.is_open and clock.monotonic() > self._reader_refused_at + _READER_PAUSE_S:
                with suppress(sqlite3.Error):
                    return await self._use_reader(statements)
        return await self._run(statements)

    async def _use_reader(self, statements: Sequence[Statement]) -> list[Any]:
        if self._reader_timer:
            self._reader_timer.cancel()
        if not self._reader.is_open:
            try:
                await self._reader.open()
            except sqlite3.Error as error:
                self._reader_refused_at = clock.monotonic()
                logger.warning("Reads of jobs share the connection of the writes for a minute: %s", error)
                raise
        try:
            return await self._reader.transact(statements, self.has_extra)
        finally:
            self._reader_timer = asyncio.get_running_loop().call_later(_READER_UNUSED_S, self._reader.abort)

    async def _run(self, statements: Sequence[Statement]) -> list[Any]:
        try:
            async with self._lock:
                return await self._try(statements, _MAX_TRIES)
        except sqlite3.Error as error:
            raise OSError(str(error)) from None

    async def _try(self, statements: Sequence[Statement], tries: int, response_size: int = 0) -> list[Any]:
        if not self._session.is_open:
            self._reader.abort()  # it may have gone silent too, or lead to a server that was replaced
            await self._session.open()
            self.has_extra, self.connections = self._session.has_extra, self.connections + 1
        try:
            return await self._session.transact(statements, self.has_extra, response_size)
        except sqlite3.Error as error:
            if not _is_undone(error, self._session.has_reached_commit) or tries == 1:
                raise
        return await self._try(statements, tries - 1, self._session.response_size)  # a slow response may be the cause


def _size_of(rows: Iterable[Sequence[Any]]) -> int:
    return sum(len(value) for row in rows for value in row if isinstance(value, bytes))


def _is_undone(error: sqlite3.Error, has_reached_commit: bool) -> bool:
    """Whether the transaction has certainly not been committed, for a reason that need not come again."""
    cause = error.__cause__
    # asyncpg refuses to send more, also a commit, if it has heard between two statements that the session has ended.
    is_unsent = isinstance(error, Unavailable) and type(cause) in (InterfaceError, InternalClientError)
    # The error with which a server ends a session is the cause of asyncpg's own, about the closed connection.
    states = {getattr(each, "sqlstate", None) for each in (cause, cause and cause.__cause__)}
    is_rolled_back = _DEADLOCK in states or _IDLE_TOO_LONG in states
    is_cut_short = isinstance(cause, PostgresConnectionError) and not has_reached_commit  # a pooler may give no reason
    return is_unsent or is_rolled_back or is_cut_short or isinstance(error, ServerReplaced)


def _translated(sql: str, has_extra: bool = True) -> str:
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", sql.format(**_DIALECT, extra="extra" if has_extra else "NULL"))
