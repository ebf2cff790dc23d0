"""``python -m peercore mesh worker``: a member that serves the task classes of a module."""

from __future__ import annotations

import json
import logging
import os
from contextlib import suppress
from typing import Annotated, Any

import typer

from peercore.base.platform import require_linux
from peercore.base.variables import unquoted
from peercore.cli.commands import argument, option
from peercore.cli.mesh.options import Advertise, Ephemeral, Home, Join, Listen, Name, open_mesh, run_until, stay_up
from peercore.cli.mesh.task_module import task_classes
from peercore.cli.node import run_async, termination
from peercore.cli.node_options import NetworkKey, Stun, Turn, stun_and_turn
from peercore.cli.program import PROGRAM

_LOG_LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL")


def worker(
    module: Annotated[
        str,
        argument(
            "The module that defines the Task classes, as an import name or as the path of a .py file.",
            metavar="MODULE",
        ),
    ],
    concurrency: Annotated[
        int, typer.Option(min=1, metavar="N", help="The maximum number of concurrent tasks per class.")
    ] = 1,
    grace: Annotated[
        float,
        typer.Option(
            min=0,
            metavar="SECONDS",
            help="The graceful shutdown timeout: how many seconds to wait for running tasks, calls and handlers "
            "after Ctrl-C or SIGTERM.",
        ),
    ] = 30,
    label: Annotated[
        list[str] | None,
        option(
            "KEY=VALUE",
            "A worker label, such as gpu=2. Jobs select workers by label with needs=. The value is parsed "
            "as JSON, falling back to a string. Can be repeated.",
        ),
    ] = None,
    allow: Annotated[
        list[str] | None,
        option(
            "NAME", "A member that is allowed to submit tasks to this worker. Can be repeated. Default: all members."
        ),
    ] = None,
    listen: Listen = None,
    advertise: Advertise = None,
    stun: Stun = None,
    turn: Turn = None,
    region: Annotated[
        str | None, option("TEXT", "This member's region. Calls prefer providers in the caller's region.")
    ] = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    ephemeral: Ephemeral = False,
    network_key: NetworkKey = None,
    processes: Annotated[
        bool,
        typer.Option(
            "--processes",
            help="Run each task class in a process pool. Tasks can then use multiple cores and are killed on timeout "
            "or cancellation. A crash fails only the affected attempt.",
        ),
    ] = False,
    max_tasks_per_child: Annotated[
        int | None,
        typer.Option(
            min=1,
            metavar="N",
            help="Restart a child process after this many tasks, to release leaked memory. Requires --processes. "
            "Default: no limit.",
        ),
    ] = None,
    log_level: Annotated[
        str | None,
        option(
            "LEVEL",
            f"The lowest level to log: {', '.join(_LOG_LEVELS)}. Each line then has a time and a level, unless the "
            "module configures logging itself. Default: the module's level, or WARNING.",
        ),
    ] = None,
    share_jobs: Annotated[
        bool,
        typer.Option(
            "--share-jobs",
            help="Keep the jobs that tasks submit in the PostgreSQL job store at the PEERCORE_TASKS_URL environment "
            "variable. The worker then also takes over the jobs of offline members, and runs their hooks.",
        ),
    ] = False,
) -> None:
    """Run this member as a worker for the tasks of a module.

    Once ready, prints a line of JSON with the worker's name, addresses and task classes. Runs until Ctrl-C or SIGTERM.
    """
    from peercore.mesh.mesh import Mesh
    from peercore.mesh.tasks import log_setup

    if max_tasks_per_child is not None and not processes:
        raise typer.BadParameter("this option requires --processes", param_hint="--max-tasks-per-child")
    if processes:
        require_linux("--processes")  # before the state directory is created
    labels = dict(map(_label_in, label or []))
    if log_level is not None:
        log_setup.choose_level(_level_in(log_level))
    kinds = task_classes(module)
    log_setup.apply_level()
    logging.basicConfig(format=f"{PROGRAM} mesh worker: %(message)s")  # does nothing if logging is configured by now

    options: dict[str, Any] = {"name": name, "labels": labels, "advertise": advertise or None, "region": region}
    options |= stun_and_turn(stun, turn, None) | {"grace": grace, "ephemeral": ephemeral}
    options |= {"listen": listen} if listen else {}
    options |= {"tasks_url": _tasks_url()} if share_jobs else {}
    mesh = open_mesh(Mesh, home, join, network_key, **options)

    async def run() -> None:
        for kind in kinds:
            mesh.tasks.serve(
                kind,
                concurrency=concurrency,
                grace=grace,
                allow=allow or None,
                processes=processes,
                max_tasks_per_child=max_tasks_per_child,
            )
        await run_until(termination(is_server=True), stay_up(mesh, tasks=[kind.__name__ for kind in kinds]))

    run_async(run())


def _tasks_url() -> str:
    if url := unquoted(os.environ.get("PEERCORE_TASKS_URL", "")):
        return url
    raise typer.BadParameter(
        "this option requires the job store's PostgreSQL URL in the PEERCORE_TASKS_URL environment variable",
        param_hint="--share-jobs",
    )


def _level_in(text: str) -> str:
    if text.upper() not in _LOG_LEVELS:
        raise typer.BadParameter(f"expected {', '.join(_LOG_LEVELS)}, not {text!r}", param_hint="--log-level")
    return text.upper()


def _label_in(text: str) -> tuple[str, Any]:
    key, _, value = text.partition("=")
    if not key or not value:
        raise typer.BadParameter(f"expected KEY=VALUE, such as gpu=2, not {text!r}", param_hint="--label")
    with suppress(ValueError):
        return key, json.loads(value)
    return key, value
