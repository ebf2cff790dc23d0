"""The ``peercore`` command line, for running, inspecting and repairing services and meshes without writing code.

A command such as ``peercore queue ls`` takes these steps:

1. `main` checks for the ``cli`` extra (typer and rich). Only ``run``, which is used in production, works without it.
2. `app` imports the module with the command's name, here `queue`. Loading only that one keeps startup fast. The module
   has a typer application `app` if there are subcommands, and otherwise a function with its own name.
3. `commands` builds the argument parser. The docstring of a command's function is its ``--help`` text.
4. The command does its work. Here `queue_file` reads the queue, and `queue_view` prints it.
5. `failures` turns an expected error into one line on stderr and an exit code.

The exit code is 0 for success, 1 for a failure, and 2 for wrong usage or a missing package. ``run`` passes on the exit
code of its program. The network commands share the helpers in `node` and `node_options`.

Terms:

- *v1.2* is the set of original Python services that peercore replaces. A *stack* is an application built on them.
- The *overlay* is the import hook that substitutes peercore's *native* services. ``run`` installs it.
- A *graft* replaces single classes or methods in a v1.2 module, its *host*, which otherwise stays.
- A *node* is a network endpoint with a key, and a *link* is an encrypted connection between two nodes.
- A *word* is one command-line argument.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Sequence

from peercore.cli.program import PROGRAM, loading

_MISSING_EXTRA = f"""\
{PROGRAM}: this command requires the typer and rich packages: pip install 'peercore[cli]'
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
    if sys.stdout is None:  # the next file or socket to be opened would become descriptor 1
        print(f"{PROGRAM}: standard output is closed; redirect it to /dev/null instead", file=sys.stderr)
        return 1
    if sys.stdin is None:  # write-only, so that a command which reads it fails and others work
        sys.stdin = os.fdopen(os.open(os.devnull, os.O_WRONLY))
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # escapes characters that its encoding lacks
    from peercore.cli.app import app
    from peercore.cli.commands import command_of
    from peercore.cli.failures import reported
    from peercore.compat import NATIVE, choose_for_process

    choose_for_process(NATIVE)  # PEERCORE_COMPAT is meant for v1.2 programs, not for these commands
    try:
        with reported():  # for --help and --version; each command reports its own failures
            with loading(owns_process):
                command = command_of(app, args)
            command(args, prog_name=PROGRAM, obj=owns_process)
    except typer.Exit as ended:
        return ended.exit_code
    return 0
