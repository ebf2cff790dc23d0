"""The tables of the job store, and the `Backend` interface that sqlite.py and postgres.py implement.

Both databases run the same SQL, with placeholders in braces where their dialects differ. docs/internals/formats/jobs.md
describes each column.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

VERSION = 1
TABLES = (
    """CREATE TABLE peercore_jobs (
        number {serial} PRIMARY KEY, mesh text NOT NULL, id text NOT NULL, kind text NOT NULL, owner text NOT NULL,
        batch bigint NOT NULL, submitted_at float8 NOT NULL, settled_at float8, request text, status text NOT NULL,
        attempt bigint NOT NULL, worker text, progress float8, state {blob} NOT NULL, outcome {blob},
        spec {blob} NOT NULL, UNIQUE (id, mesh))""",
    "CREATE INDEX peercore_jobs_settled ON peercore_jobs (settled_at)",
    "CREATE INDEX peercore_jobs_requests ON peercore_jobs (request) WHERE request IS NOT NULL",
    "CREATE TABLE peercore_job_inputs (mesh text, input text, job text, PRIMARY KEY (input, job, mesh))",
)

ADD_EXTRA = "ALTER TABLE peercore_jobs ADD COLUMN extra {blob}"
"""Adds a column that the tables of 0.7.0 lack. `VERSION` stays the same."""

ARCHIVE = "peercore_failed_jobs"
"""The table of archive.py. A store may lack it, whatever its `VERSION`."""
CREATE_ARCHIVE = (
    f"CREATE TABLE IF NOT EXISTS {ARCHIVE} (mesh text, id text, number bigint NOT NULL, kept_from float8 NOT NULL, "
    "size bigint NOT NULL, is_restored bool NOT NULL, is_reused bool NOT NULL, kind text NOT NULL, "
    "owner text NOT NULL, batch bigint NOT NULL, submitted_at float8 NOT NULL, settled_at float8, "
    "status text NOT NULL, attempt bigint NOT NULL, worker text, progress float8, inputs text, "
    "state {blob} NOT NULL, outcome {blob}, extra {blob}, spec {blob} NOT NULL, PRIMARY KEY (id, mesh))"
)

MAX_ROWS = 256
"""The maximum number of rows in one statement."""

Statement = tuple[str, Sequence[Any]]
"""SQL and its parameters."""


class Backend(Protocol):
    """A database that runs transactions. In its SQL, ``?`` stands for a parameter, and it fills in these names:

    - ``{serial}``, ``{blob}``: the column types for an auto-incremented key and for bytes.
    - ``{now}``: the current Unix time.
    - ``{age}``: the current time by the clock that expires jobs. In SQLite, it ignores steps of the system clock.
    - ``{cutoff}``: that time minus a number of seconds, which takes one parameter.
    - ``{extra}``: the `extra` column, or NULL if the table lacks it.
    """

    has_extra: bool
    """Whether the table has the `extra` column. A PostgreSQL role may lack the permission to add it."""
    has_returning: bool
    """Whether to use RETURNING, which saves a round trip. SQLite has none to save, and lacks it before 3.35."""
    has_advisory_locks: bool
    """Whether transactions run concurrently, and can exclude each other with PostgreSQL's advisory locks."""
    connections: int
    """How often it has connected. A new connection may lead to a server that lacks the last commits."""

    @property
    def exists(self) -> bool:
        """Whether it may hold jobs. If not, the first `run` makes it."""

    async def run(self, *statements: Statement) -> list[Any]:
        """Run a transaction after all earlier ones, and return the rows of its last statement.

        Raises OSError, which is a PermissionError if a PostgreSQL role lacks a privilege. If the disk is full, its
        `errno` is in `DISK_FULL`.
        """

    async def read(self, query: Statement) -> list[Any]:
        """Return the rows of a SELECT, which may overtake the transactions that have not returned. Raises OSError."""

    async def has_table(self, name: str) -> bool:
        """Return whether a table exists. Raises OSError."""

    async def create_table(self, name: str, sql: str, *, unless_published: bool = False) -> None:
        """Run the CREATE TABLE IF NOT EXISTS of the table `name`, as other members may be doing too. Raises OSError.

        On PostgreSQL, a new table gets the grants of `peercore_jobs`.

        With `unless_published`, raise PermissionError if logical replication would publish the table. Its first row
        would stop every subscriber that lacks it, which a mere upgrade must not do.
        """

    def save_clock(self, max_lag_s: float = math.inf) -> None:
        """Persist the clock behind ``{age}``, as `AgeClock.save` does. The command line never calls this."""

    async def close(self) -> None:
        """Release the file or the connection. A later `run` opens it again."""


def batches(items: Sequence[Any], size: int = MAX_ROWS) -> Iterator[Sequence[Any]]:
    """Split items into slices of at most `size`."""
    return (items[start : start + size] for start in range(0, len(items), size))


def marks(values: Sequence[object]) -> str:
    """Return a placeholder for each value."""
    return ", ".join("?" * len(values))
