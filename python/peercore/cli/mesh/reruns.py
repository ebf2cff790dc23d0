"""``python -m peercore mesh jobs repeat --failed``: selects failed jobs, and lists them or requests their reruns.

The selection is made here, and a member gets only a plain "repeat" request for each job. No member, whatever its
release, can therefore ignore an option that restricts the selection.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import typer

from peercore.base.logs import printable
from peercore.cli.mesh.options import table_of
from peercore.cli.node import print_json
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.job_state import key_of
from peercore.mesh.tasks.schedules.reruns import group_by_schedule, record_reruns
from peercore.mesh.tasks.schedules.timing import format_time
from peercore.mesh.tasks.store.archive import Archive, Failure
from peercore.mesh.tasks.store.schedule_table import ScheduleTable
from peercore.mesh.tasks.store.table import KEYED, JobTable, class_name
from peercore.mesh.tasks.wire import read_error

_MAX_ERROR_WIDTH = 200


class Selection(NamedTuple):
    """The options ``--since`` in seconds, ``--latest``, ``--task`` and ``--limit``, which apply in this order."""

    within_s: float
    latest: bool = False
    tasks: Sequence[str] = ()
    limit: int | None = None


async def repeat_failed(table: JobTable, selection: Selection) -> list[str]:
    """Request the reruns, and print their number. Return the ids of the jobs that have a request."""
    archive = Archive(table)
    jobs, skipped = await _select(table, archive, selection)
    stored = [job.id for job in jobs if await _request(table, archive, job)]
    await record_reruns(ScheduleTable(table), archive, stored)
    typer.echo(f"{len(stored)} to repeat, {skipped + len(jobs) - len(stored)} skipped")
    return stored


async def list_reruns(table: JobTable, selection: Selection, as_json: bool) -> None:
    """Print the jobs that `repeat_failed` would rerun, and change nothing."""
    archive = Archive(table)
    jobs, skipped = await _select(table, archive, selection)
    listed = [await _describe(table, archive, job) for job in jobs]
    if as_json:
        print_json(listed)
        return
    rows = [["ID", "TASK", "FAILED", "ERROR"]]
    for job in listed:
        failed_at = "-" if job["failed_at"] is None else format_time(int(job["failed_at"]) * 1000)
        error = "{type}: {text}".format_map(job["error"])[:_MAX_ERROR_WIDTH] if job["error"] else "-"
        rows.append([printable(cell) for cell in (job["id"], job["kind"], failed_at, error)])
    typer.echo(table_of(rows))
    typer.echo(f"{len(jobs)} would be repeated, {skipped} skipped")


async def _select(table: JobTable, archive: Archive, selection: Selection) -> tuple[list[Failure], int]:
    """Return the jobs to rerun in order of submission, and the number of those that cannot be rerun."""
    failures = await archive.failures_within(selection.within_s)
    kinds = sorted({class_name(job.kind) for job in failures})
    for name in selection.tasks:
        if name not in kinds:
            logger.warning("No %r job has failed in this period. Tasks that have: %s", name, kinds or "none")

    stale = await _stale_occurrences(table, archive, failures) if selection.latest else {}
    if selection.tasks:
        failures = [job for job in failures if class_name(job.kind) in selection.tasks]
    for schedule_id, ids in stale.items():
        if left_out := sum(job.id in ids for job in failures):
            logger.warning("Leaving out %d older failures of the schedule %r", left_out, schedule_id)
            failures = [job for job in failures if job.id not in ids]

    jobs: list[Failure] = []
    skipped = 0
    for job in failures:
        if len(jobs) == selection.limit:
            break
        if await _can_repeat(archive, job):
            jobs.append(job)
        else:
            skipped += 1
    await _warn_of_backfills(table, jobs)
    return jobs, skipped


async def _stale_occurrences(table: JobTable, archive: Archive, failures: list[Failure]) -> dict[str, set[str]]:
    """Return the ids of all failures but the newest, by schedule. One that has been rerun can still be the newest."""
    job_ids = [*(job.id for job in failures), *await archive.rerun_ids()]
    schedules = await group_by_schedule(ScheduleTable(table), job_ids, minimum=2)
    return {schedule_id: set(ids[:-1]) for schedule_id, ids in schedules.items()}


async def _warn_of_backfills(table: JobTable, jobs: list[Failure]) -> None:
    """Warn of occurrences that have no key, because an earlier release stored them or the store has no keys."""
    keyless = [job.id for job in jobs if KEYED not in job.kind]
    try:
        schedules = await group_by_schedule(ScheduleTable(table), keyless, minimum=2)
    except PermissionError as error:  # a role needs only the tables of jobs to rerun them
        logger.warning("Cannot check whether several of these jobs belong to one schedule: %s", error)
        return
    for schedule_id, ids in schedules.items():
        message = "%d jobs of the schedule %r have no key, and may run at once. --latest selects only the newest."
        logger.warning(message, len(ids), schedule_id)


async def _can_repeat(archive: Archive, job: Failure) -> bool:
    if job.is_reused:
        logger.warning("Skipping %r, because its id was reused", job.id)
        return False
    try:
        await archive.inputs_to_restore(job.id, job.submitted_at)
    except LookupError as error:
        logger.warning("Skipping %r, because %s", job.id, error)
        return False
    return True


async def _request(table: JobTable, archive: Archive, job: Failure) -> bool:
    """Request one rerun. A long list takes a while, in which an id may be reused or somebody else may rerun the job."""
    try:
        is_restored = await archive.restore(job.id, job.submitted_at)
    except LookupError as error:
        logger.warning("Skipping %r, because %s", job.id, error)
        return False
    live = (await table.get([job.id])).get(job.id)
    if live is None or live.status != "failed":
        return False
    # A job that has its request already may be done before a second one is stored, and would then run twice.
    return live.request == "repeat" or await table.request(job.id, "repeat", key_of(live), is_restored=is_restored)


async def _describe(table: JobTable, archive: Archive, job: Failure) -> dict[str, Any]:
    """Return a row of the dry run. Jobs are read one at a time, because their fields may be large."""
    record = (await table.get([job.id]) or await archive.get([job.id])).get(job.id)
    error = None
    if record and record.status == "failed" and record.outcome:
        error = dict(zip(("type", "text", "traceback"), read_error(record.outcome), strict=True))
    return {"id": job.id, "kind": class_name(job.kind), "failed_at": job.settled_at, "error": error}
