"""``python -m peercore demo``: plays the acts of `peercore.demo`."""

from __future__ import annotations

import importlib.util
import json
import os
import shlex
import sys
from typing import Annotated

import typer

from peercore.bench.rounds import ResultsDiffer
from peercore.cli.commands import argument
from peercore.cli.queue_view import console as stdout_console
from peercore.demo import acts
from peercore.demo.process import ProcessFailed

_CHECK_FAILED = 1
_USAGE_ERROR = 2
_INTERRUPTED = 130
_NEXT = {
    "bench --short": "benchmarks the services",
    "doctor PATH/TO/APP": "checks compatibility",
    "run --compat v1.2 -m uvicorn server:app": "runs your app on peercore",
    "mesh up --create": "starts a mesh",
}


def demo(
    names: Annotated[
        list[str] | None, argument("The acts to run, from the list above. Default: all.", metavar="ACT")
    ] = None,
    seconds: Annotated[
        float, typer.Option(min=3.0, max=90.0, metavar="N", help="Duration of the `abuse` act, in seconds.")
    ] = 20.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print the results as JSON instead of tables.")] = False,
    compare: Annotated[
        bool,
        typer.Option(help="Also benchmark the pure-Python baseline. Requires a source checkout of peercore."),
    ] = True,
) -> None:
    """Run a demo of the services and the mesh, using local processes.

    The demo is a series of scenarios, called acts. Each verifies its results.

    \b
    switch   A v1.2 application runs on pure Python, then on peercore.
    team     Calls and tasks in a mesh fail over after kill -9.
    abuse    A rate limiter throttles only the abusive clients.
    sleep    Messages for an offline agent are queued on disk.
    gossip   Distributed registries detect a failed node.
    calls    Circuit breakers open on failure and close on recovery.
    relays   Messages survive the crash of a relay.
    links    Nodes with encrypted links work with an HTTP-only service.
    privacy  Onion routing hides the sender of a request.

    \b
    Exit codes:
      0    Success.
      1    A check failed.
      2    Usage error or missing package.
      130  Interrupted by Ctrl-C.

    \b
    Examples:
      peercore demo switch team
      peercore demo --seconds 5 --no-compare --json
    """
    program = {act.name: act for act in acts.program(seconds)}
    if unknown := [name for name in names or () if name not in program]:
        raise typer.BadParameter(f"unknown act {unknown[0]!r}; choose from {', '.join(program)}", param_hint="ACT")
    missing = [name for name in ("fastapi", "uvicorn") if importlib.util.find_spec(name) is None]
    if missing:
        typer.echo(f"peercore demo needs {' and '.join(missing)}: pip install 'peercore[demo]'", err=True)
        raise typer.Exit(_USAGE_ERROR)
    console = stdout_console(80, markup=True, quiet=as_json)
    try:
        outcome = acts.play(tuple(program[name] for name in dict.fromkeys(names or program)), console, compare)
    except KeyboardInterrupt:
        console.show_cursor()  # it may have come while the live view was being put up or taken down
        typer.echo("Interrupted. All demo processes were stopped.", err=True)
        raise typer.Exit(_INTERRUPTED) from None
    except BrokenPipeError:  # a closed standard output, which the caller handles
        raise
    except (ProcessFailed, ResultsDiffer, OSError, EOFError) as error:
        reason = str(error) or type(error).__name__
        typer.echo(f"peercore demo: a child process failed: {reason}", err=True)
        raise typer.Exit(_CHECK_FAILED) from None
    if as_json:
        typer.echo(json.dumps(outcome, indent=2))
    elif outcome["ok"]:
        console.print("\nNext steps", style="bold")
        if sys.prefix != sys.base_prefix and os.environ.get("VIRTUAL_ENV") != sys.prefix:  # as after `make demo`
            console.print(f"  . {shlex.quote(sys.prefix)}/bin/activate", style="cyan", markup=False, soft_wrap=True)
        for command, effect in _NEXT.items():
            console.print(f"  [cyan]peercore {command:41}[/]# {effect}")
    raise typer.Exit(0 if outcome["ok"] else _CHECK_FAILED)
