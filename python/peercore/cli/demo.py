"""``python -m peercore demo``: plays the acts of `peercore.demo`."""

from __future__ import annotations

import asyncio
import importlib.util
import json
from typing import Annotated, Optional

import typer

from peercore.bench.rounds import ResultsDiffer
from peercore.cli.queue_view import console as stdout_console
from peercore.demo import acts
from peercore.demo.process import ProcessFailed

_CHECK_FAILED, _USAGE_ERROR, _INTERRUPTED = 1, 2, 130


def demo(
    names: Annotated[
        Optional[list[str]],  # noqa: UP045  # an old typer on Python 3.10 does not know `list[str] | None`
        typer.Argument(metavar="ACT", help="The acts to play. Default: all.", show_default=False),
    ] = None,
    seconds: Annotated[float, typer.Option(min=3.0, max=90.0, help="How long the clients of abuse run.")] = 20.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print the outcome as JSON in place of tables.")] = False,
    compare: Annotated[bool, typer.Option(help="Measure against plain Python as well (in a checkout).")] = True,
) -> None:
    """Show peercore at work, with real processes on loopback. Every act checks itself.

    \b
    switch   an unchanged stack on plain Python, then on peercore
    team     a mesh whose tool, group, space and task outlive a kill -9
    abuse    a rate limiter among well-behaved and abusive clients
    sleep    messages wait on disk for an agent that sleeps
    gossip   registries notice that a node was killed
    calls    circuit breakers open and close again
    relays   messages survive the relay that had them
    links    encrypted links beside a service that speaks only HTTP
    privacy  requests over onion relays

    Exit codes: 0 all went well; 1 a check failed; 2 wrong usage or a missing package; 130 interrupted.

    \b
    Examples:
      python -m peercore demo switch team
      python -m peercore demo --seconds 5 --no-compare --json
    """
    program = {act.name: act for act in acts.program(seconds)}
    if unknown := [name for name in names or () if name not in program]:
        raise typer.BadParameter(f"no act {unknown[0]!r}; choose from {', '.join(program)}", param_hint="ACT")
    missing = [name for name in ("fastapi", "uvicorn") if importlib.util.find_spec(name) is None]
    if missing:
        typer.echo(f"python -m peercore demo needs {' and '.join(missing)}: pip install {' '.join(missing)}", err=True)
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
        typer.echo(f"python -m peercore demo: a process of the demonstration failed: {reason}", err=True)
        raise typer.Exit(_CHECK_FAILED) from None
    if as_json:
        typer.echo(json.dumps(outcome, indent=2))
    raise typer.Exit(0 if outcome["ok"] else _CHECK_FAILED)
