"""``python -m peercore mesh schedules``. It reads the job store, so it needs no running member."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from peercore.base.logs import printable
from peercore.cli.mesh.jobs import TasksUrl, open_jobs
from peercore.cli.mesh.options import Home, table_of
from peercore.cli.node import print_json, run_async
lazy from peercore.mesh.tasks.schedules.timing import format_time, wall_ms
lazy from peercore.mesh.tasks.store.archive import Archive
lazy from peercore.mesh.tasks.store.schedule_table import ScheduleRow, ScheduleTable

_OVERDUE_MS = 60_000
"""How late a run must be to show as overdue. A running member would have started it by then."""


def schedules(
    as_json: Annotated[bool, typer.Option("--json", help="Print the schedules as JSON.")] = False,
    tasks_url: TasksUrl = None,
    home: Home = None,
) -> None:
    """List periodic tasks with their last and next run.

    Times are in UTC. A schedule becomes overdue if no running member declares it.
    """

    async def run() -> None:
        async with open_jobs(home, tasks_url) as jobs:
            rows = await ScheduleTable(jobs).all()
            archive = Archive(jobs)
            statuses = {row.id: await archive.status_of(row.job) for row in rows if row.job}
        if as_json:
            print_json([_as_dict(row, statuses.get(row.id)) for row in rows])
        else:
            header = ["ID", "TASK", "TIMING", "LAST RUN", "STATUS", "NEXT RUN"]
            typer.echo(table_of([header, *(_as_cells(row, statuses.get(row.id)) for row in rows)]))

    run_async(run())


def _as_dict(row: ScheduleRow, status: str | None) -> dict[str, Any]:
    return {
        "id": row.id,
        "kind": row.kind,
        "timing": row.timing,
        "last_job": row.job,
        "last_run": None if row.job_ms is None else row.job_ms / 1000,
        "last_status": status,
        "next_run": row.next_ms / 1000,
    }


def _as_cells(row: ScheduleRow, status: str | None) -> list[str]:
    last_run = "-" if row.job_ms is None else format_time(row.job_ms)
    next_run = format_time(row.next_ms)
    if wall_ms() > row.next_ms + _OVERDUE_MS:
        next_run += " (overdue)"
    return [printable(cell) for cell in (row.id, row.kind, row.timing, last_run, status or "-", next_run)]
