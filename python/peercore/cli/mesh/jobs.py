"""``python -m peercore mesh jobs``. It works on the store alone, so it needs neither a network nor a running member."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Annotated, Any

import typer

from peercore.base.logs import printable
from peercore.base.variables import unquoted
from peercore.cli.ages import moment_ago
from peercore.cli.commands import argument, option
from peercore.cli.mesh.options import Home, default_home, run_until, table_of
from peercore.cli.node import print_json, run_async, termination
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
lazy from peercore.cli.mesh.reruns import Selection, list_reruns, repeat_failed
lazy from peercore.mesh.tasks.job_state import describe, key_of
lazy from peercore.mesh.tasks.schedules.reruns import record_reruns
lazy from peercore.mesh.tasks.store.archive import Archive
lazy from peercore.mesh.tasks.store.schedule_table import ScheduleTable
lazy from peercore.mesh.tasks.store.table import REQUESTS, SUMMARY, JobTable, Record, backend_for

_STATUSES = ("running", "waiting", "failed", "cancelled", "done")
_LIST_LIMIT = 100
_WATCH_S = 0.5
_POLL_S = 0.05
_OWNER_TIMEOUT_S = 2.0
_BAR_WIDTH = 20
_MIN_CELL_WIDTH = 9
_CLEAR = "\x1b[H\x1b[J"

TasksUrl = Annotated[
    str | None,
    option(
        "URL",
        "The PostgreSQL URL of the job store, if the member uses tasks_url=. Default: the PEERCORE_TASKS_URL "
        "environment variable if set, otherwise the store in the state directory.",
    ),
]


def jobs(
    action: Annotated[
        str,
        argument(
            "The action. `show` prints each job as JSON, with its result or error. `cancel` cancels waiting or "
            "running jobs, or a pending `repeat` request. `repeat` reruns finished jobs. Default: list.",
            metavar="[list|show|cancel|repeat]",
        ),
    ] = "list",
    ids: Annotated[
        list[str] | None, argument("The ids of the jobs to show, cancel or repeat.", metavar="[ID]...")
    ] = None,
    status: Annotated[
        list[str] | None, option("STATUS", f"List only jobs with this status: {', '.join(_STATUSES)}. Can be repeated.")
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=10**9,
            metavar="N",
            help=f"List at most this many jobs (default: {_LIST_LIMIT}), or repeat only the oldest N (default: all).",
        ),
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", help="Refresh the list on every change, until Ctrl-C.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the list of jobs as JSON.")] = False,
    failed: Annotated[
        bool,
        typer.Option(
            "--failed", help="With `repeat`, rerun all failed jobs except those whose id was reused. Requires --since."
        ),
    ] = False,
    since: Annotated[
        str | None,
        option("AGE", "With --failed, select the jobs that failed within this time, such as 30m, 12h or 3d."),
    ] = None,
    task: Annotated[
        list[str] | None,
        option("NAME", "With --failed, select only jobs of this task, as named in the list. Can be repeated."),
    ] = None,
    latest: Annotated[
        bool,
        typer.Option(
            "--latest", help="With --failed, select only the newest failure of each schedule, and all other jobs."
        ),
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="With --failed, list the selected jobs and their errors, and rerun none.")
    ] = False,
    tasks_url: TasksUrl = None,
    home: Home = None,
) -> None:
    """List, show, cancel or repeat this member's jobs.

    Operates on the jobs that this member submitted, even while it is stopped. Cancel and repeat requests take effect
    once the member is running. Failed jobs are kept for 30 days, and other finished jobs for one day.
    """
    _check_usage(action, ids or [], status or [], watch, failed)
    for name, is_given in {
        "--since": since is not None,
        "--task": task,
        "--latest": latest,
        "--dry-run": dry_run,
    }.items():
        if is_given and not failed:
            raise typer.BadParameter("this option requires `repeat --failed`", param_hint=name)
    selection = Selection(_read_since(since), latest, task or (), limit) if failed else None

    async def run() -> None:
        async with open_jobs(home, tasks_url) as table:
            archive = Archive(table)
            if selection and dry_run:
                await list_reruns(table, selection, as_json)
            elif selection:
                await _wait_for_owners(table, await repeat_failed(table, selection))
            elif not ids:
                statuses = [each for each in _STATUSES if not status or each in status]
                await run_until(termination(), _list(table, archive, statuses, limit or _LIST_LIMIT, as_json, watch))
            elif action == "show":
                for record in await _find(table, archive, ids):
                    print_json({field: getattr(record, field) for field in SUMMARY} | describe(record))
            else:
                await _request(table, archive, ids, action, limit)

    run_async(run())


def _check_usage(action: str, ids: list[str], statuses: list[str], watch: bool, failed: bool) -> None:
    if action not in ("list", "show", *REQUESTS):
        raise typer.BadParameter(f"expected list, show, cancel or repeat, not {action!r}")
    if failed and action != "repeat":
        raise typer.BadParameter("only repeat takes --failed; to list failed jobs, use --status failed")
    if failed and ids:
        raise typer.BadParameter("repeat takes either IDs or --failed, not both")
    if not failed and (action == "list") == bool(ids):
        raise typer.BadParameter("list takes no ID" if ids else f"{action} needs an ID")
    if action != "list" and (statuses or watch):
        raise typer.BadParameter(f"{action} takes neither --status nor --watch")
    if unknown := set(statuses).difference(_STATUSES):
        raise typer.BadParameter(f"expected {', '.join(_STATUSES)}, not {min(unknown)!r}", param_hint="--status")


def _read_since(since: str | None) -> float:
    """Return the seconds of ``--since``, which ``--failed`` requires."""
    if since is None:
        raise typer.BadParameter("this option requires --since, such as --since 3d", param_hint="--failed")
    return time.time() - moment_ago(since, "--since").timestamp()


@asynccontextmanager
async def open_jobs(home: Path | None, url: str | None) -> AsyncIterator[JobTable]:
    """Open the job store that the --home and --tasks-url options select."""
    with closing(Folder(home or default_home(), may_be_new=False)) as folder:
        await folder.open(is_exclusive=False)
        if "proof" not in (settings := await folder.settings()):
            raise folder.without_mesh()
    peer_id = folder.identity.peer_id
    backend = backend_for(folder.path, url or unquoted(os.environ.get("PEERCORE_TASKS_URL", "")) or None)
    if not backend.exists:
        logger.warning("This state directory has no jobs. Pass the submitting member's --home or --tasks-url.")
    try:
        yield JobTable(backend, Roster().read_proof(peer_id, settings["proof"])[0].id, peer_id)
    finally:
        await backend.close()


async def _find(table: JobTable, archive: Archive, ids: list[str]) -> list[Record]:
    found = await table.get(ids)
    found |= await archive.get([each for each in ids if each not in found])
    if missing := [each for each in ids if each not in found]:
        raise ValueError(f"there is no job {missing[0]!r}")
    return [found[each] for each in ids]


async def _request(table: JobTable, archive: Archive, ids: list[str], request: str, limit: int | None) -> None:
    records = await _find(table, archive, list(dict.fromkeys(ids)))
    if request == "repeat":  # a step that came before its input would get that input's old outcome
        records.sort(key=lambda each: each.submitted_at)
        records = records[:limit]
    stored = []
    reasons = []
    for job in records:
        is_restored = False
        if request == "repeat":
            try:
                is_restored = await archive.restore(job.id, job.submitted_at)
            except LookupError as error:
                reasons.append(f"{job.id!r}, because {error}")
                continue
        if await table.request(job.id, request, key_of(job) if request == "repeat" else None, is_restored=is_restored):
            stored.append(job.id)
        else:
            reasons.append(f"{job.id!r}, whose status is {await table.status_of(job.id) or job.status}")
    if request == "repeat":
        failed = {job.id for job in records if job.status == "failed"}
        await record_reruns(ScheduleTable(table), archive, failed.intersection(stored))
    await _wait_for_owners(table, stored)
    if reasons:
        raise ValueError(f"cannot {request} {'; '.join(reasons)}")


async def _wait_for_owners(table: JobTable, ids: list[str]) -> None:
    """Wait until the requests for these jobs have been carried out, or warn if that takes too long."""
    give_up = time.monotonic() + _OWNER_TIMEOUT_S
    while (await table.requested()).intersection(ids):
        if time.monotonic() > give_up:
            logger.warning("The request is stored. It takes effect when the job's submitter runs.")
            break
        await asyncio.sleep(_POLL_S)


async def _list(
    table: JobTable, archive: Archive, statuses: Sequence[str], limit: int, as_json: bool, watch: bool
) -> None:
    shown = None
    redraws = watch and not as_json and sys.stdout.isatty()
    while True:
        width, height = shutil.get_terminal_size() if redraws else (sys.maxsize, 0)
        room = max(height - 3, 1) if redraws else limit
        listed = await _summaries(table, archive, statuses, min(limit, room))
        counts = await table.counts()
        counts["failed"] = counts.get("failed", 0) + await archive.count()
        if (listed, counts, width) != shown:
            shown = listed, counts, width
            if as_json:
                print_json(listed)
            else:
                typer.echo((_CLEAR if redraws else "") + _as_text(listed, counts, width))
        if not watch:
            return
        await asyncio.sleep(_WATCH_S)


async def _summaries(table: JobTable, archive: Archive, statuses: Sequence[str], limit: int) -> list[dict[str, Any]]:
    """Return the rows of the list, in which the archived jobs follow the other failed ones."""
    listed = await table.summaries(statuses, limit)
    if "failed" in statuses:
        earlier = statuses[: statuses.index("failed") + 1]
        position = sum(job["status"] in earlier for job in listed)
        listed[position:position] = await archive.summaries(limit - position)
    return listed[:limit]


def _as_text(listed: list[dict[str, Any]], counts: dict[str, int], width: int) -> str:
    rows = [["ID", "TASK", "STATUS", "ATTEMPT", "WORKER", "PROGRESS"]]
    for job in listed:
        values = job["id"], job["kind"], _status_of(job), job["attempt"], job["worker"]
        cells = [printable(str(each or "-")) for each in values]
        rows.append([*cells, _bar(job["progress"] or 0.0) if job["status"] == "running" else "-"])
    return table_of(_narrowed(rows, width)) + "\n" + ", ".join(f"{counts.get(each, 0)} {each}" for each in _STATUSES)


def _status_of(job: dict[str, Any]) -> str:
    is_pending = job["status"] in REQUESTS.get(job["request"], ())
    return f"{job['status']}, to {job['request']}" if is_pending else str(job["status"])


def _narrowed(rows: list[list[str]], width: int) -> list[list[str]]:
    """Shorten the longest names until no row wraps, which would push the running jobs off the screen."""
    longest = max(len(cell) for row in rows for cell in row)
    while longest > _MIN_CELL_WIDTH and max(map(len, table_of(rows).splitlines())) > width:
        longest -= 1
        rows = [[*(_shortened(cell, longest) for cell in row[:-1]), row[-1]] for row in rows]
    return rows


def _shortened(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[:3]}~{text[4 - width :]}"  # ids and names differ at their ends


def _bar(progress: float) -> str:
    return f"[{'#' * round(progress * _BAR_WIDTH):.<{_BAR_WIDTH}}] {progress:4.0%}"
