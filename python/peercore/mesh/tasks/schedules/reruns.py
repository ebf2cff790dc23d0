"""Records which failed occurrence of a schedule was rerun last, for ``jobs repeat --latest``.

A job that is rerun no longer counts as failed, so ``--latest`` would next select an older failure, and an old report
would go out after a newer one. Every way to rerun a job therefore calls `record_reruns`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from peercore.mesh.member_list import logger
from peercore.mesh.tasks.schedules.schedule import read_occurrence
from peercore.mesh.tasks.store.archive import Archive
from peercore.mesh.tasks.store.schedule_table import ScheduleTable


async def group_by_schedule(schedules: ScheduleTable, ids: Iterable[str], minimum: int = 1) -> dict[str, list[str]]:
    """Return the schedules that at least `minimum` of the jobs belong to, each with those jobs' ids by due time."""
    due_times = defaultdict[str, dict[str, int]](dict)
    for job_id in ids:
        if occurrence := read_occurrence(job_id):
            schedule_id, due_ms = occurrence
            due_times[schedule_id][job_id] = due_ms
    groups = {name: sorted(times, key=times.__getitem__) for name, times in due_times.items() if len(times) >= minimum}
    if not groups:
        return {}
    # An application may give its own jobs ids of the same form.
    return {row.id: groups[row.id] for row in await schedules.all() if row.id in groups}


async def record_reruns(schedules: ScheduleTable, archive: Archive, ids: Iterable[str]) -> None:
    """Record the newest occurrence of each schedule among failed jobs that are rerun. A failure is only logged."""
    try:
        for occurrences in (await group_by_schedule(schedules, ids)).values():
            await archive.note_rerun(occurrences[-1])
    except OSError as error:
        logger.warning("Cannot record this rerun, so a later --latest may select an older failure: %s", error)
