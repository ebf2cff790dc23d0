"""What the dashboard shows of a member's job store: its totals, and its latest failures.

The submitter's memory has only the last jobs that have ended in this run, while a failure matters until somebody has
seen it. Dashboards poll every second, and counting reads the whole table. The summary is therefore cached, and is read
again in the background only while somebody asks for it.
"""

from __future__ import annotations

import asyncio
import math
from typing import Any

from peercore.base.waiting import end_task
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.store.archive import FailureSummary
from peercore.mesh.tasks.store.table import class_name
from peercore.mesh.tasks.wire import Wire, read_error_type

_MIN_PAUSE_S = 2.0
_PAUSE_FACTOR = 20
"""The pause after a read is at least so many times as long as the read, so that a large store stays free for jobs."""


class StoreSummary:
    """Summarizes an open store, from one start of the mesh to its stop."""

    def __init__(self, host: Host, wire: Wire, store: JobStore) -> None:
        self._host = host
        self._wire = wire
        self._store = store
        self._summary: list[Any] | None = None
        self._refreshing: asyncio.Task[None] | None = None
        self._refresh_at = -math.inf

    async def stop(self) -> None:
        """End a read that is in progress, which would open the store again."""
        if self._refreshing:
            await end_task(self._refreshing)

    def read(self, limit: int) -> list[Any] | None:
        """Return the store's id, its numbers of all jobs and of failed ones, and the rows of `limit` failed jobs.

        Return None until the store has been read, and while that fails.
        """
        is_idle = self._refreshing is None or self._refreshing.done()
        if is_idle and self._wire.loop.time() >= self._refresh_at:
            self._refreshing = self._wire.spawn(self._refresh(limit))
        return self._summary

    async def _refresh(self, limit: int) -> None:
        began = self._wire.loop.time()
        try:
            total, failed = await self._store.archive.totals()
            rows = [self._row(each) for each in await self._store.archive.latest_failures(limit)] if failed else []
        except OSError:
            self._summary = None
        else:
            # No worker has this id, so its secret identifies a shared store without granting anything.
            self._summary = [self._store.secret_for("dashboard"), total, failed, rows]
        now = self._wire.loop.time()
        self._refresh_at = now + max(_MIN_PAUSE_S, _PAUSE_FACTOR * (now - began))

    def _row(self, job: FailureSummary) -> list[Any]:
        """Return a row like that of `JobState.summary`, followed by the name of the job's owner."""
        owner = self._host.members.get(job.owner)
        state = ["failed", job.worker or "", round(100 * (job.progress or 0))]
        times = [job.submitted_at, None, job.settled_at]
        return [job.id, class_name(job.kind), *state, *times, read_error_type(job.outcome), owner.name if owner else ""]
