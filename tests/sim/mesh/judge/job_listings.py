"""The end-to-end rule for jobs: accepted work either completes, or an operator can list it as failed.

The other rules rely on what `Job` objects report. This one reads the stores, as ``peercore mesh jobs`` does, and
compares them with the attempts that have really run.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.job_deadlines import Deadlines
from tests.sim.mesh.judge.jobs import Job, Jobs
from tests.sim.mesh.judge.judge import Finding

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App

_STATUSES = ("waiting", "running", "done", "failed", "cancelled")


class JobListings:
    """Rules cannot await, so `judge` only notes which stores it needs, and `refresh` reads them for its next call."""

    def __init__(self, jobs: Jobs, deadlines: Deadlines) -> None:
        self._jobs = jobs
        self._deadlines = deadlines
        self._statuses: dict[App, dict[str, str]] = {}  # by job id
        self._wanted: dict[App, None] = {}

    def clear(self) -> None:
        """Forget the listings of an earlier rest."""
        self._statuses.clear()

    def refresh(self) -> None:
        while self._wanted:
            app, _ = self._wanted.popitem()
            if app.is_running:
                app.spawn(self._read(app))

    async def _read(self, app: App) -> None:
        if app.is_running:
            with suppress(OSError):
                rows = await app.mesh.tasks._store._table.summaries(_STATUSES, limit=10**9)
                self._statuses[app] = {row["id"]: row["status"] for row in rows}

    def judge(self, present: list[App]) -> Iterator[Finding]:
        """Judge the jobs that these members have submitted in any of their lives."""
        authors = {app.peer_id: app for app in present if app.host.folder}
        for job in self._jobs:
            author = authors.get(job.app.peer_id)
            was_accepted = job.stored_at < math.inf
            was_erased = any(at < job.stored_at for at in self._jobs.losses(job))  # by a restore or a failover
            if author and was_accepted and not was_erased:
                status = self._statuses.get(author, {}).get(job.mesh_id, "missing")
                holds = self._is_accounted_for(job, status)
                if not holds:
                    self._wanted[author] = None
                yield Finding("job-done-or-listed", holds, [job, f"is {status} in the store of {author}"])

    def _is_accounted_for(self, job: Job, status: str) -> bool:
        if status == "done":
            return any(each.has_succeeded for each in job.attempts)
        if status == "cancelled":
            return bool(job.cancels)
        if status in ("waiting", "running"):
            return not self._deadlines.can_end(job)
        return status == "failed"
