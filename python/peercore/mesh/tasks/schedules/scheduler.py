"""Submits one job for each due time of a schedule, however many members declare it.

There is no leader, and members exchange no messages about schedules. At a due time, every declaring member reads the
schedule's row, and tries to advance it and insert the job in one transaction. One of them succeeds, and owns the job
like any other that it has submitted. Nothing is submitted ahead of time, so a schedule ends with its last declaration.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from peercore.base import clock, tracing
from peercore.base.backoff import backoff_delay
from peercore.base.log_throttle import LogThrottle
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within, poll_until
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import FINAL, JobState
from peercore.mesh.tasks.recovery import Recovery
from peercore.mesh.tasks.schedules.schedule import Schedule
from peercore.mesh.tasks.schedules.timing import format_time, wall_ms
from peercore.mesh.tasks.spans import job_span
from peercore.mesh.tasks.store import Record
from peercore.mesh.tasks.store.schedule_table import ScheduleRow
from peercore.mesh.tasks.store.table import KEYED, class_name
from peercore.mesh.tasks.submitter import Submitter
from peercore.mesh.tasks.wire import Wire

_MAX_SLEEP_S = 30.0
"""Timers follow the monotonic clock. This bounds how long a clock step or a suspend goes unnoticed."""
_FIRST_RETRY_S = 0.1
_MAX_RETRY_S = 5.0
_OWNER_RETRIES = 6
"""How many retries, about 6 s in total, another member has to decide whether its own job is outdated."""
_MAX_SKEW_MS = 60_000
"""A last due time that is further ahead of this member's clock is worth a warning."""
_MAX_AHEAD_MS = 86_400_000
"""A last due time that is further ahead came from a wrong clock, and is reset."""
_PRUNE_INTERVAL_S = 3600.0
_KEEP_OVERDUE_S = 30 * 86400
"""How long an overdue row is kept. The store cannot tell a removed schedule from one whose members are offline."""


@dataclass
class _Entry:
    """What this member knows about one schedule. `row` is the latest row that it has read or written."""

    schedule: Schedule
    declared_ms: int = field(default_factory=wall_ms)
    row: ScheduleRow | None = None
    check_at: float = -math.inf  # by the monotonic clock
    retries: int = 0  # how many checks in a row could not bring the row up to date
    is_cancelling: bool = False  # this member has asked to cancel an outdated job
    is_failing: bool = False  # the last job that has ended has failed
    is_skipping: bool = False  # an occurrence was skipped for a job that is still unfinished
    log_throttles: dict[str, LogThrottle] = field(default_factory=dict)

    def note_status(self, status: str | None) -> None:
        """Record the status of one of the schedule's jobs. A failure stands until a later run has ended."""
        if status in FINAL:
            self.is_failing = status == "failed"

    def warn(self, message: str, *values: object) -> None:
        """Log a warning about the schedule. Each kind of message appears at most once a minute."""
        if message not in self.log_throttles:
            self.log_throttles[message] = LogThrottle(1, 60.0)
        suppressed = self.log_throttles[message].admit()
        if suppressed is not None:
            more = f" ({suppressed} similar warnings were suppressed)" if suppressed else ""
            logger.warning("The schedule %r %s%s", self.schedule.id, message % values, more)


class Scheduler:
    """Runs a member's schedules, from one start of the mesh until its shutdown begins."""

    def __init__(self, submitter: Submitter, recovery: Recovery, host: Host, wire: Wire) -> None:
        self._submitter = submitter
        self._store = submitter.store
        self._recovery = recovery
        self._host = host
        self._wire = wire
        self._entries: dict[str, _Entry] = {}
        self._declared = asyncio.Event()
        self._tasks = TaskGroup()
        self._has_warned_of_keys = False

    def start(self, schedules: Iterable[Schedule]) -> None:
        """Start with the schedules that have been declared so far."""
        self._tasks.keep(self._wire.spawn(self._prune_periodically()))
        for schedule in schedules:
            self.declare(schedule)

    async def stop(self) -> None:
        """Submit no more jobs. A job that is being stored is recovered at the next start, or by another member."""
        await self._tasks.stop()

    def declare(self, schedule: Schedule) -> None:
        """Add a schedule, or replace the one with the same id."""
        if not self._entries:
            self._tasks.keep(self._wire.spawn(self._run()))
        if self._store.is_in_memory and schedule.id not in self._entries:
            logger.warning(
                "The schedule %r is declared on an ephemeral member without tasks_url, so every process that declares "
                "it runs its own copy. Set tasks_url, or declare it on one member with a state directory.",
                schedule.id,
            )
        self._entries[schedule.id] = _Entry(schedule)
        self._declared.set()

    def get_stats(self) -> dict[str, int]:
        """Return how many schedules have a failed last run, and how many skip runs, as of their last checks."""
        return {
            "schedules_failing": sum(entry.is_failing for entry in self._entries.values()),
            "schedules_skipping": sum(entry.is_skipping for entry in self._entries.values()),
        }

    def overview(self) -> list[list[Any]]:
        """Return the dashboard's rows: id, task, timing, last and next run in Unix time, is failing, is skipping."""
        rows = []
        for entry in self._entries.values():
            schedule = entry.schedule
            last_run = entry.row.job_ms / 1000 if entry.row and entry.row.job_ms else None
            next_run = entry.row.next_ms / 1000 if entry.row else None
            declaration = schedule.id, schedule.template.kind, schedule.timing.description
            rows.append([*declaration, last_run, next_run, entry.is_failing, entry.is_skipping])
        return rows

    async def _run(self) -> None:
        """Check each schedule that is due, and sleep until the next check or a new declaration."""
        await poll_until(self._host.is_running)
        self._submitter.dispatcher.activate()  # the dashboard asks only the members that are known as submitters
        while True:
            self._declared.clear()
            for schedule_id in list(self._entries):
                entry = self._entries[schedule_id]
                if entry.check_at <= clock.monotonic():
                    delay = await self._check(entry)
                    entry.check_at = clock.monotonic() + delay
            wake_at = min(entry.check_at for entry in self._entries.values())
            await is_set_within(self._declared, wake_at - clock.monotonic())

    async def _check(self, entry: _Entry) -> float:
        """Do what is due for a schedule, and return the seconds until its next check."""
        if self._host.is_removed():
            return _MAX_SLEEP_S
        try:
            row = await self._advance(entry)
        except OSError as error:
            entry.warn("is delayed until the job store works: %s", error)
            self._store.keys.check_again()
            row = None
        if row is None:
            delay = backoff_delay(entry.retries, _FIRST_RETRY_S, _MAX_RETRY_S)
            entry.retries += 1
            return delay
        if entry.is_cancelling:
            entry.is_cancelling = False
            self._submitter.dispatcher.call_roll()  # if the job's owner is dead, nobody else stops its attempt
        entry.row = row
        entry.retries = 0
        return min((row.next_ms - wall_ms()) / 1000, _MAX_SLEEP_S)

    async def _advance(self, entry: _Entry) -> ScheduleRow | None:
        """Bring a schedule's row up to date, and return it. Return None if that has to be tried again."""
        schedule = entry.schedule
        stored = await self._store.schedules.get(schedule.id)
        if stored:
            await self._observe(entry, stored)
        now_ms = wall_ms()
        row = _reconcile(entry, stored, now_ms)
        due_ms = schedule.timing.latest_between(row.due_ms, now_ms)
        if due_ms is not None:
            assert row.due_ms < due_ms <= now_ms, "an occurrence is handled once, and never early"
            row = row._replace(due_ms=due_ms, next_ms=schedule.timing.next_after(due_ms))
            # After a reset, the last job's due time may come again, when that job has long been deleted.
            if due_ms != row.job_ms:
                return await self._run_or_skip(entry, row)
        if row == stored or await self._store.schedules.write(row):
            return row
        return None

    async def _observe(self, entry: _Entry, stored: ScheduleRow) -> None:
        """Note how the schedule's jobs have fared since the last check, whichever member has submitted them."""
        # This member has left its own class in the row, so another running member must have replaced that.
        if entry.row and stored.kind != entry.row.kind:
            message = "runs %s here, but %r on another member. Only one runs at each due time, so give each its own id"
            entry.warn(message, entry.row.kind, stored.kind)

        # If another member has just submitted the next job, the row no longer names the one that has ended.
        if entry.row and entry.row.job and entry.row.job != stored.job:
            entry.note_status(await self._store.archive.status_of(entry.row.job))
        status = await self._store.archive.status_of(stored.job) if stored.job else None
        entry.note_status(status)

        # After a change of the timing, `due_ms` is the time of the declaration, and not a skipped occurrence.
        has_skipped = stored.due_ms != stored.job_ms and entry.schedule.timing.is_due_at(stored.due_ms)
        entry.is_skipping = has_skipped and status in ("waiting", "running")

    async def _run_or_skip(self, entry: _Entry, row: ScheduleRow) -> ScheduleRow | None:
        """Handle the occurrence at `row.due_ms`. Returns as `_advance` does."""
        key_error = await self._check_keys()
        if key_error is None:
            await self._cancel_outdated_reruns(entry, row)
        previous = await self._unfinished_job(row)
        if previous is None:
            return await self._submit(entry.schedule, row, key_error)
        if (cause := self._why_replaced(entry, row, previous, key_error)) and self._is_waiting(previous):
            if previous.request != "cancel" and not self._defers_to_owner(entry, previous):
                entry.warn("%s, so its waiting job %r is cancelled", cause, previous.id)
                await self._cancel(entry, previous)
            return None  # the occurrence stays due until the job's owner cancels the job, or skips the occurrence
        if not await self._store.schedules.write(row):
            return None
        entry.is_skipping = True
        entry.warn("skips its run at %s, because the job %r has not finished", format_time(row.due_ms), previous.id)
        return row

    async def _check_keys(self) -> OSError | None:
        """Return why a job cannot have a key now, or None if it can. A schedule goes on either way."""
        try:
            await self._store.keys.create_unless_published()
        except OSError as error:
            return error
        return None

    def _why_replaced(self, entry: _Entry, row: ScheduleRow, job: Record, key_error: OSError | None) -> str | None:
        """Return why the schedule's last job must make way for the next one if it is still waiting, or None."""
        if row.job_digest != entry.schedule.digest:
            return "has changed"
        # Its owner would never learn that the job holds its key, as after a takeover by a role with fewer privileges.
        if isinstance(key_error, PermissionError) and KEYED in job.kind and job.owner == self._host.node.peer_id:
            return "cannot use the table of keys"
        return None

    async def _cancel_outdated_reruns(self, entry: _Entry, row: ScheduleRow) -> None:
        """Cancel the waiting reruns that may never find a worker, since they would hold the schedule's key forever."""
        ids = [each for each in await self._store.keys.first_jobs(entry.schedule.key) if each != row.job]
        cancelled = []
        for job in (await self._store.get(ids)).values():
            if _is_unfinished(job) and job.request != "cancel" and self._is_waiting(job):
                with suppress(ValueError):  # the owner of an unreadable job reports it
                    if not entry.schedule.needs_same_workers(JobState.read(job)):
                        await self._cancel(entry, job)
                        cancelled.append(job.id)
        if cancelled:
            message = "has changed its class, fields, needs= or where=, so its waiting reruns %s are cancelled"
            entry.warn(message, cancelled)

    async def _cancel(self, entry: _Entry, job: Record) -> None:
        entry.is_cancelling = True
        await self._store.request(job.id, "cancel")
        self._store.hurry()

    def _defers_to_owner(self, entry: _Entry, job: Record) -> bool:
        """Return whether to wait for the owner of a job that differs from this member's declaration.

        A field such as a timestamp differs in every process. If members cancelled each other's jobs for that, a job
        behind a backlog would keep losing its place. An owner that still declares the job skips the occurrence instead.
        """
        has_same_class = class_name(job.kind) == entry.schedule.template.kind
        has_other_owner = job.owner != self._host.node.peer_id
        return has_same_class and has_other_owner and entry.retries < _OWNER_RETRIES

    async def _submit(self, schedule: Schedule, row: ScheduleRow, key_error: OSError | None) -> ScheduleRow | None:
        """Store the occurrence's job together with the row. Return None if this member did not insert the job."""
        job = schedule.job_at(row.due_ms, has_key=key_error is None)
        row = row._replace(job=job.id, job_ms=row.due_ms, job_digest=schedule.digest)
        with tracing.detached(), job_span("send", job.kind, job.id) as trace:
            self._submitter.prepare(job, trace)
            if not await self._store.add_scheduled(job.record(has_spec=True), row):
                return None
        self._submitter.accept(job)
        if key_error and not self._has_warned_of_keys:  # only now is it clear that the cause is no outage
            self._has_warned_of_keys = True
            message = "Scheduled jobs get no key, so their reruns may overlap. peercore_job_keys is unusable: %s"
            logger.warning(message, key_error)
        return row

    async def _unfinished_job(self, row: ScheduleRow) -> Record | None:
        """Return the schedule's last job if it has not ended, or is about to be repeated."""
        if row.job is None:
            return None
        job = (await self._store.get([row.job])).get(row.job)
        return job if job and _is_unfinished(job) else None

    def _is_waiting(self, job: Record) -> bool:
        """Return whether an unfinished job waits, either for a worker or for an owner."""
        # A dead member's job stays "running" in the store until a member that has its class takes it over.
        is_orphaned = not self._recovery.is_living(job.owner) and not self._recovery.knows(job.kind)
        # The store learns of an attempt a moment after it starts.
        status = self._submitter.jobs.get(job.id, job).status
        return status != "running" or is_orphaned

    async def _prune_periodically(self) -> None:
        while True:
            await asyncio.sleep(_PRUNE_INTERVAL_S)  # first, since a schedule may be declared after the start
            if not self._host.is_removed():
                with suppress(OSError):  # the store reports an outage itself
                    await self._prune()

    async def _prune(self) -> None:
        """Delete the rows of removed schedules, and cancel the waiting jobs that they have left."""
        for row in await self._store.schedules.overdue(_KEEP_OVERDUE_S):
            if row.id in self._entries:
                continue
            job = await self._unfinished_job(row)
            if job and self._is_waiting(job):
                logger.warning("The schedule %r was removed, so its waiting job %r is cancelled", row.id, job.id)
                await self._store.request(job.id, "cancel")
            await self._store.schedules.delete(row)


def _is_unfinished(job: Record) -> bool:
    return job.status not in FINAL or job.request == "repeat"


def _reconcile(entry: _Entry, stored: ScheduleRow | None, now_ms: int) -> ScheduleRow:
    """Return the stored row, corrected for this member's declaration and clock."""
    schedule = entry.schedule
    kind = schedule.template.kind
    timing = schedule.timing.description
    declared_ms = min(entry.declared_ms, now_ms)

    row = stored or entry.row or ScheduleRow(schedule.id, kind, timing, due_ms=declared_ms, next_ms=declared_ms)
    if entry.row and entry.row.due_ms > row.due_ms:  # a failover has lost the last write
        row = entry.row._replace(revision=row.revision)

    due_ms = row.due_ms
    has_new_timing = entry.row is None and row.timing != timing
    if has_new_timing:
        # Otherwise, moving a daily job from 07:00 to 08:00 at noon would run it again at once.
        due_ms = max(due_ms, declared_ms)

    if due_ms > now_ms + _MAX_AHEAD_MS:
        entry.warn("is reset, because its last due time %s is over a day ahead of the clock", format_time(due_ms))
        due_ms = now_ms
    elif due_ms > now_ms + _MAX_SKEW_MS:
        entry.warn("is paused, because its last due time %s is ahead of the clock", format_time(due_ms))
    return row._replace(kind=kind, timing=timing, due_ms=due_ms, next_ms=schedule.timing.next_after(due_ms))
