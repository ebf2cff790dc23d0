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
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.store.archive import FailureSummary
from peercore.mesh.tasks.store.table import class_name
from peercore.mesh.tasks.wire import Wire, read_error_type

_MIN_PAUSE_S = 2.0
_PAUSE_FACTOR = 20
"""The pause after a read is at least so many times as long as the read, so that a large store stays free for jobs."""
_MAX_OVERDUE_S = 5.0
"""How long a summary is still used after the next read was due. That read may hang, or nobody may have asked."""


class StoreSummary:
    """Summarizes an open store, from one start of the mesh to its stop.

    Attributes
    ----------
    store_id
        The same for all members that share the store, and empty if it is not shared.
    is_failing
        Whether the last read has failed.
    """

    def __init__(self, host: Host, wire: Wire, store: JobStore) -> None:
        self._host = host
        self._wire = wire
        self._store = store
        # No worker has this id, so its secret identifies a shared store without granting anything.
        self.store_id = store.secret_for("dashboard")
        self.is_failing = False
        self._summary: list[Any] | None = None
        self._refreshing: asyncio.Task[None] | None = None
        self._refresh_at = -math.inf

    async def stop(self) -> None:
        """End a read that is in progress, which would open the store again."""
        if self._refreshing:
            await end_task(self._refreshing)

    async def may_have_jobs(self) -> bool:
        """Return False only if the store is known to be empty, and no other member can add to it."""
        try:
            return self._store.is_shared or await self._store.archive.has_any_job()
        except OSError:  # the store reports an outage itself
            return True

    def read(self, limit: int) -> list[Any] | None:
        """Return the store's id, its numbers of all jobs and of failed ones, and the rows of `limit` failed jobs.

        Return None until the store has been read, while that fails, and if the last read is out of date.
        """
        now = self._wire.loop.time()
        is_idle = self._refreshing is None or self._refreshing.done()
        if is_idle and now >= self._refresh_at:
            self._refreshing = self._wire.spawn(self._refresh(limit))
        return self._summary if now < self._refresh_at + _MAX_OVERDUE_S else None

    async def _refresh(self, limit: int) -> None:
        began = self._wire.loop.time()
        try:
            total, failed = await self._store.archive.totals()
            rows = [self._row(each) for each in await self._store.archive.latest_failures(limit)] if failed else []
        except OSError as error:
            if not self.is_failing:
                logger.warning("The job store cannot be read for the dashboard: %s", error)
            self._summary = None
        else:
            self._summary = [self.store_id, total, failed, rows]
        self.is_failing = self._summary is None
        now = self._wire.loop.time()
        # A read that has failed or found nothing was not slowed by the store's size, and must not delay the next.
        busy_s = now - began if not self.is_failing and total else 0.0
        self._refresh_at = now + max(_MIN_PAUSE_S, _PAUSE_FACTOR * busy_s)

    def _row(self, job: FailureSummary) -> list[Any]:
        """Return a row like that of `JobState.summary`, followed by the name of the job's owner."""
        owner = self._host.members.get(job.owner)
        state = ["failed", job.worker or "", round(100 * (job.progress or 0))]
        times = [job.submitted_at, None, job.settled_at]
        return [job.id, class_name(job.kind), *state, *times, read_error_type(job.outcome), owner.name if owner else ""]
