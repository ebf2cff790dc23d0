"""``python -m peercore demo``: plays the acts of `peercore.demo`."""

from __future__ import annotations

import asyncio
import importlib.util
import json
import os
import shlex
import sys
from typing import Annotated

import typer

from peercore.bench.rounds import ResultsDiffer
from peercore.cli.commands import Texts, argument
from peercore.cli.queue_view import console as stdout_console
from peercore.demo import acts
from peercore.demo.process import ProcessFailed

_CHECK_FAILED = 1
_USAGE_ERROR = 2
_INTERRUPTED = 130
_NEXT = {
    "bench --short": "measures the five services",
    "doctor PATH/TO/STACK": "checks your own stack",
    "run -m uvicorn server:app": "runs it on peercore",
    "mesh up --create": "starts a mesh",
}


def demo(
    names: Annotated[Texts, argument("The acts to play, from the list above. Default: all.", metavar="ACT")] = None,
    seconds: Annotated[
        float, typer.Option(min=3.0, max=90.0, metavar="N", help="How many seconds the clients run in the act `abuse`.")
    ] = 20.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print the outcome as JSON in place of tables.")] = False,
    compare: Annotated[
        bool,
        typer.Option(
            help="Whether to also measure plain Python services for comparison. This needs a checkout of peercore."
        ),
    ] = True,
) -> None:
    """Show peercore at work, with real processes on loopback.

    The demonstration consists of these acts. Each act checks its own outcome.

    \b
    switch   A stack of five services runs on plain Python, then on peercore.
    team     A mesh's tool, group, space and task survive a kill -9.
    abuse    A rate limiter faces well-behaved and abusive clients.
    sleep    Messages wait on disk for an agent that is offline.
    gossip   Registries notice that a node was killed.
    calls    Circuit breakers open and close again.
    relays   Messages survive the loss of the relay that held them.
    links    Encrypted links work beside a service that speaks only HTTP.
    privacy  Requests travel through onion relays.

    \b
    Exit codes:
      0    Success.
      1    A check failed.
      2    Wrong usage or a missing package.
      130  Ctrl-C interrupted the command.

    \b
    Examples:
      peercore demo switch team
      peercore demo --seconds 5 --no-compare --json
    """
    program = {act.name: act for act in acts.program(seconds)}
    if unknown := [name for name in names or () if name not in program]:
        raise typer.BadParameter(f"no act {unknown[0]!r}; choose from {', '.join(program)}", param_hint="ACT")
    missing = [name for name in ("fastapi", "uvicorn") if importlib.util.find_spec(name) is None]
    if missing:
        typer.echo(f"peercore demo needs {' and '.join(missing)}: pip install 'peercore[demo]'", err=True)
        raise typer.Exit(_USAGE_ERROR)
    console = stdout_console(80, markup=True, quiet=as_json)
    try:
        outcome = acts.play(tuple(program[name] for name in dict.fromkeys(names or program)), console, compare)
    except KeyboardInterrupt:
        console.show_cursor()  # it may have come while the live view was being put up or taken down
        typer.echo("Interrupted; every process is stopped.", err=True)
        raise typer.Exit(_INTERRUPTED) from None
    except BrokenPipeError:  # a closed standard output, which the caller handles
        raise
    except (ProcessFailed, ResultsDiffer, OSError, EOFError, asyncio.TimeoutError) as error:
        reason = str(error) or type(error).__name__
        typer.echo(f"peercore demo: a process of the demonstration failed: {reason}", err=True)
        raise typer.Exit(_CHECK_FAILED) from None
    if as_json:
        typer.echo(json.dumps(outcome, indent=2))
    elif outcome["ok"]:
        console.print("\nWhat to do next", style="bold")
        if sys.prefix != sys.base_prefix and os.environ.get("VIRTUAL_ENV") != sys.prefix:  # as after `make demo`
            console.print(f"  . {shlex.quote(sys.prefix)}/bin/activate", style="cyan", markup=False, soft_wrap=True)
        for command, effect in _NEXT.items():
            console.print(f"  [cyan]peercore {command:27}[/]# {effect}")
    raise typer.Exit(0 if outcome["ok"] else _CHECK_FAILED)
