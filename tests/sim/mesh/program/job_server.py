"""What stands in for PostgreSQL: one SQLite database behind round trips, which can be cut off and can fail over."""

from __future__ import annotations

import asyncio
import math
import re
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, Any

from peercore.mesh.tasks.store import store
from peercore.mesh.tasks.store.schema import ADD_EXTRA, TABLES, Backend, Statement
from peercore.mesh.tasks.store.table import backend_for
from tests.sim.mesh.judge.faults import hits
from tests.sim.mesh.judge.jobs import FAILOVER, NO_DATABASE, OFF_THE_DATABASE, UNREACHABLE, Jobs
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.world import running_loop

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host

URL = "postgresql://simulated/jobs"
_DIALECT = {"serial": "INTEGER", "blob": "BLOB", "extra": "extra", "now": "now()", "age": "now()"}
_DIALECT["cutoff"] = "now() - ?"
_NOTE = "SELECT note(new.id, new.owner, new.status, new.settled_at IS NOT NULL)"
_SHARED_TABLES = (
    "CREATE TABLE peercore_job_store AS SELECT 'a secret' AS scope",
    "CREATE TABLE peercore_job_owners (mesh, owner, heartbeat, epoch, PRIMARY KEY (mesh, owner))",
    *(f"CREATE TRIGGER on_{each} AFTER {each} ON peercore_jobs BEGIN {_NOTE}; END" for each in ("insert", "update")),
)
_TWO_UPDATES = re.compile(r"WITH \w+ AS \((UPDATE .*)\)\s+(UPDATE .*)", re.DOTALL)
_FAILURE_S = 0.5
"""Until a member finds that it cannot reach the server."""


class JobServer:
    """Serves every `tasks_url` of this process, and tells the records of each change of a job's row."""

    def __init__(self, jobs: Jobs, connect: Callable[[JobServer], Backend] | None = None) -> None:
        self._jobs, self._faults, self._db = jobs, jobs.program.faults, sqlite3.connect(":memory:")
        self._unreplicated: set[str] | None = None
        self._db.create_function("now", 0, now)
        self._db.create_function("note", 4, self._note)
        self._db.executescript(";".join([*TABLES, ADD_EXTRA, *_SHARED_TABLES]).format_map(_DIALECT))
        store.backend_for = lambda folder, url: (connect or _Connection)(self) if url else backend_for(folder, url)

    def commit(self, statements: Sequence[Statement]) -> list[Any]:
        with self._db:
            return [self._execute(sql.format_map(_DIALECT), values) for sql, values in statements][-1]

    def _execute(self, sql: str, values: Sequence[Any]) -> list[Any]:
        if both := _TWO_UPDATES.match(sql):  # SQLite takes no UPDATE inside a WITH
            count = both[1].count("?")
            changed = self._execute(both[1], values[:count])
            sql, values = both[2].replace("EXISTS (SELECT FROM gone)", str(bool(changed))), values[count:]
        return self._db.execute(sql.replace("bool_or", "max"), values).fetchall()

    def _note(self, key: str, owner: str, status: str, is_settled: bool) -> None:
        self._jobs.on_row(key, owner, None if is_settled else status)
        if self._unreplicated is not None:
            self._unreplicated.add(key)

    async def cut(self, hosts: Sequence[Host], seconds: float, kind: str = NO_DATABASE) -> None:
        """Let some hosts have a fault for a while. Their connections find it among the records."""
        with ExitStack() as stack:
            for host in hosts:
                stack.enter_context(self._faults.lasting(kind, host))
            await asyncio.sleep(seconds)

    async def fail_over(self, hosts: Sequence[Host], lag_s: float, outage_s: float) -> None:
        """Lose the commits of the next `lag_s` seconds, and then all connections."""
        if self._unreplicated is not None:
            return
        with closing(sqlite3.connect(":memory:")) as standby:
            self._db.backup(standby)
            self._unreplicated, begun = set(), now()
            await self.cut(hosts, lag_s, FAILOVER)
            standby.backup(self._db)
        lost, self._unreplicated = sorted(self._unreplicated), None
        for key in lost:
            self._jobs.on_lost_commit(key, begun)
            self.commit([("UPDATE peercore_jobs SET owner = owner WHERE id = ?", [key])])  # for the trigger
        await self.cut([host for host in self._jobs.program.hosts if host in self._jobs.sharing], outage_s)


class SteadyConnection:
    """A `Backend` without faults, for scenarios."""

    exists, has_extra, has_returning, connections = True, True, True, 0
    has_advisory_locks = False

    def __init__(self, server: JobServer) -> None:
        self._server = server

    async def run(self, *statements: Statement) -> list[Any]:
        return await asyncio.sleep(0.002, self._server.commit(statements))

    read = run

    async def has_table(self, name: str) -> bool:
        return bool(await self.run(("SELECT 1 FROM sqlite_master WHERE name = ?", [name])))

    async def create_table(self, name: str, sql: str, *, unless_published: bool = False) -> None:
        await self.run((sql, ()))

    def save_clock(self, max_lag_s: float = math.inf) -> None:
        """Jobs age by the server's clock."""

    async def close(self) -> None:
        pass


class _Connection(SteadyConnection):
    """The `Backend` of one life. A transaction goes on if its caller is cancelled, and its response may be lost."""

    def __init__(self, server: JobServer) -> None:
        self._server, self._app = server, running_loop().app
        self._world = self._app.program.world
        self._one_way_s = 0.0005 * 20 ** self._app.dice.random()
        self._free_at = 0.0
        self._used_at: float | None = None

    async def run(self, *statements: Statement) -> list[Any]:
        self._free_at = max(self._free_at, self._world.now) + 2 * self._one_way_s
        return await self._send(statements, self._free_at - self._one_way_s, self._one_way_s)

    async def read(self, query: Statement) -> list[Any]:
        one_way_s = self._one_way_s * 4 ** self._app.dice.uniform(-1, 1)  # so it overtakes writes, and they overtake it
        return await self._send([query], self._world.now + one_way_s, one_way_s)

    async def _send(self, statements: Sequence[Statement], arrives_at: float, way_back_s: float) -> list[Any]:
        def arrive() -> None:
            rows = self._server.commit(statements) if self._connect() else None
            self._world.at(self._world.now + way_back_s, lambda: response.done() or response.set_result(rows))

        response = self._app.loop.create_future()
        self._world.at(arrives_at, arrive)
        if (rows := await response) is None or self._was_cut(since=now()):
            await asyncio.sleep(_FAILURE_S)
            raise OSError(UNREACHABLE)
        return rows

    def _connect(self) -> bool:
        if self._was_cut(since=now()):
            return False
        self.connections += self._used_at is None or self._was_cut(since=self._used_at)
        self._used_at = now()
        return True

    def _was_cut(self, since: float) -> bool:
        return self._app.is_killed or bool(hits(self._app.host, OFF_THE_DATABASE, since, now()))

    async def close(self) -> None:
        self._used_at = None
