"""Command line of peercore: ``python -m peercore mesh | doctor | queue | node | status | run``, and others.

Exit codes: 0 all went well, 1 a check failed, 2 wrong usage or a missing package. ``run`` passes on the exit code of
the program it runs. Only ``run`` works without the ``cli`` extra (typer and rich): it is what a production stack uses.

A larger command lives in the module of its name and is imported when it is called: as a typer
function of that name (`peercore.cli.bench.bench`, `peercore.cli.demo.demo`), or, where it has commands of its own, as a
typer application (`peercore.cli.queue.app`).
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Sequence

from peercore.cli.program import PROGRAM, loading

_MISSING_EXTRA = f"""\
{PROGRAM}: this command needs the packages typer and rich: pip install 'peercore[cli]'
Without them only `{PROGRAM} run` works."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run `argv` (None: ``sys.argv[1:]``) and return the exit code; commands may raise SystemExit instead."""
    args = list(sys.argv[1:] if argv is None else argv)
    if args[:1] == ["run"]:
        from peercore.cli import run

        return run.main(args[1:])
    if argv is None and args[:1] == ["mesh"]:
        from peercore.cli.first_process import leave_pid_1

        leave_pid_1()  # before the slow imports, during which a SIGTERM would be lost
    try:
        return _run(args, owns_process=argv is None)
    except KeyboardInterrupt:  # while something was imported; commands handle it themselves
        return 130


def _run(args: list[str], owns_process: bool) -> int:
    try:
        with loading(owns_process):
            import rich  # noqa: F401
            import typer
    except ImportError:
        print(_MISSING_EXTRA, file=sys.stderr)
        return 2
    if sys.stdout is None:  # and the next file or socket that is opened would get its number
        print(f"{PROGRAM}: standard output is closed; redirect it to /dev/null instead", file=sys.stderr)
        return 1
    if sys.stdin is None:  # write-only, so that a command which reads it fails and others work
        sys.stdin = os.fdopen(os.open(os.devnull, os.O_WRONLY))
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # what its encoding lacks
    from peercore.cli.app import app
    from peercore.cli.commands import command_of
    from peercore.cli.failures import reported
    from peercore.compat import NATIVE, choose_for_process

    choose_for_process(NATIVE)  # whatever the environment asks for on behalf of v1.2 programs
    try:
        with reported():  # for --help and --version; each command reports its own failures
            with loading(owns_process):
                command = command_of(app, args)
            command(args, prog_name=PROGRAM, obj=owns_process)
    except typer.Exit as ended:
        return ended.exit_code
    return 0
