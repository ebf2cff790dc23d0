"""``python -m peercore demo``: the native rate limiter under real HTTP traffic; an agent that sleeps and wakes; a node
that is killed; messages that survive the node that had them; agents with links between them; private questions."""

from __future__ import annotations

import importlib.util
import json
from typing import Annotated

import typer

from peercore.bench.rounds import ResultsDiffer
from peercore.cli.queue_view import console as stdout_console
from peercore.demo import acts
from peercore.demo.process import ProcessFailed

_CHECK_FAILED, _USAGE_ERROR, _INTERRUPTED = 1, 2, 130


def demo(
    seconds: Annotated[float, typer.Option(min=3.0, max=90.0, help="How long the first act's clients run.")] = 20.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print the outcome as JSON in place of tables.")] = False,
    compare: Annotated[
        bool, typer.Option(help="Measure against plain Python as well (in a checkout; about 45 s).")
    ] = True,
) -> None:
    """Show the native services at work: a web application under abuse, an agent that sleeps, a node that is killed.

    A FastAPI application under uvicorn, in a process of its own on loopback; three well-behaved and three abusive
    clients, each from an address of its own. It checks itself: no well-behaved client is refused, and abusive
    ones get what their bucket allows. Then the same application is measured beside one with plain Python's middleware.

    In the second act an agent sleeps, a process of its own, while three others store messages for it; one of them is
    killed with SIGKILL at work. The agent wakes and receives everything that was acknowledged, once, in order. Then
    storing messages is measured beside plain Python.

    In the third act three nodes, processes that gossip over HTTP, discover each other's agents; one is killed with
    SIGKILL, and the others soon list only the surviving agents. Clocks run faster there.

    In the fourth act three agents call each other's HTTP endpoints through connection pools; one is killed and comes
    back, and the circuit breakers of the others open and close again.

    In the fifth act messages go over a relay that is killed with SIGKILL while it has some of them; it comes back, and
    every message arrives once and is confirmed.

    In the sixth act three agents find each other by gossip and work together over encrypted links, and with a service
    that speaks only HTTP.

    In the seventh act one agent asks another over onion relays, of which none knows both; one of them is killed.

    On a terminal a table shows who is there, and what each has sent and received, as it changes. A summary of
    promises and results follows; with --json it is under "summary".

    Exit codes: 0 everything as it should be; 1 a check failed; 2 wrong usage or a missing package; 130 interrupted.

    Examples: python -m peercore demo; python -m peercore demo --seconds 5 --no-compare --json
    """
    missing = [name for name in ("fastapi", "uvicorn") if importlib.util.find_spec(name) is None]
    if missing:
        typer.echo(f"python -m peercore demo needs {' and '.join(missing)}: pip install {' '.join(missing)}", err=True)
        raise typer.Exit(_USAGE_ERROR)
    console = stdout_console(80, markup=True, quiet=as_json)
    try:
        outcome = acts.play(acts.program(seconds), console, compare)
    except KeyboardInterrupt:
        console.show_cursor()  # it may have come while the live view was being put up or taken down
        typer.echo("Interrupted; every process is stopped.", err=True)
        raise typer.Exit(_INTERRUPTED) from None
    except BrokenPipeError:  # a closed standard output, which the caller handles
        raise
    except (ProcessFailed, ResultsDiffer, OSError, EOFError) as error:
        typer.echo(f"python -m peercore demo: a process of the demonstration failed: {error}", err=True)
        raise typer.Exit(_CHECK_FAILED) from None
    if as_json:
        typer.echo(json.dumps(outcome, indent=2))
    raise typer.Exit(0 if outcome["ok"] else _CHECK_FAILED)
