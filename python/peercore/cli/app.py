"""The typer application: its commands, their options and help texts."""

from __future__ import annotations

import importlib
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Optional

import typer

from peercore.cli import PROGRAM, run
from peercore.cli.commands import command_of, new_app, require_command
from peercore.cli.failures import reported, whoever_reads

# A line of \\b keeps the line breaks of the paragraph below it.
_EPILOG = f"""\b
Exit codes: 0 all went well, 1 a check failed, 2 wrong usage or a missing package;
run passes on the exit code of the program it runs.

\b
Examples:
  {PROGRAM} mesh up --create --serve time=mcp-server-time
  {PROGRAM} doctor
  {PROGRAM} run -m uvicorn services.api_server:app --workers 2
  {PROGRAM} bench rate_limiter --json report.json
  {PROGRAM} queue ls data/offline_queue.db --status failed
  {PROGRAM} registry ls --alive
  {PROGRAM} node ping tcp://127.0.0.1:7400
  {PROGRAM} status http://127.0.0.1:8000
  {PROGRAM} dashboard > peercore.json
"""

_DOCTOR_EPILOG = f"""\b
Examples:
  {PROGRAM} doctor
  {PROGRAM} doctor ~/stack --json
  {PROGRAM} doctor --node tcp://127.0.0.1:7400 --identity operator.pem
"""

# The part parses the words itself, also --help and the "--" before a word that is no option.
_PASS_ON = {"allow_extra_args": True, "ignore_unknown_options": True, "allow_interspersed_args": False}

app = new_app("Native services for Peer Communication Protocol v1.2 stacks.", _EPILOG)


@app.callback(invoke_without_command=True)
def root(
    context: typer.Context,
    version: Annotated[bool, typer.Option("--version", help="Show the version and exit.")] = False,
) -> None:
    """Native services for Peer Communication Protocol v1.2 stacks."""
    if version:
        typer.echo(_version())
    else:
        require_command(context)


def _node_addresses(given: Any) -> Any:
    if given:
        with suppress(ImportError):  # of the native core or an extra, which the report names
            importlib.import_module("peercore.cli.node_options").ADDRESSES(given)
    return given


@app.command(epilog=_DOCTOR_EPILOG)
def doctor(
    path: Annotated[
        Optional[Path],  # noqa: UP045  # an old typer on Python 3.10 does not know `Path | None`
        typer.Argument(
            exists=True,
            file_okay=False,
            help="Workspace root or services folder to look at. Default: this folder and the import path.",
            show_default=False,
        ),
    ] = None,
    nodes: Annotated[
        Optional[list[str]],  # noqa: UP045
        typer.Option(
            "--node",
            help="Address of a node to link to; may be given several times.",
            show_default=False,
            callback=_node_addresses,
        ),
    ] = None,
    identity: Annotated[
        Optional[Path],  # noqa: UP045
        typer.Option(
            exists=True, dir_okay=False, help="Key to which those nodes show their links.", show_default=False
        ),
    ] = None,
    network_key: Annotated[
        Optional[Path],  # noqa: UP045
        typer.Option(exists=True, dir_okay=False, help="File with their private mesh's key.", show_default=False),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the report as JSON.")] = False,
) -> None:
    """Show versions, native paths, links and what is replaced here.

    With PATH also whether the native services have all that the stack uses of them, private attributes included, and
    as warnings where they do something else. Looks at the sources without importing them. Ends with a verdict.
    Exit code 1 if a check fails, or PATH holds no stack.
    """
    with reported("doctor", ImportError):
        from peercore.cli import doctor as report_of

        report = report_of.examine(path, nodes or (), identity, network_key)
        with whoever_reads():
            if as_json:
                typer.echo(report_of.as_json(report))
            else:
                report_of.show(report)
        raise typer.Exit(0 if report["ok"] else 1)


PARTS = {
    "mesh": "Create or join a mesh, manage its members, and call their agents.",
    "bench": "Measure native services beside plain Python ones.",
    "demo": "Show the services at work, abuse and kill -9 included.",
    "queue": "Look into an offline queue's file and repair it.",
    "registry": "Show the agents in a registry's file or a node's export.",
    "node": "Run a node, ping another one, or send it something.",
    "onion": "Be an onion relay, or send a message over relays.",
    "dht": "Be a node of a DHT, read and write it, or find nodes.",
    "topic": "Publish to a topic, or subscribe to some.",
    "mailbox": "Keep sealed messages for agents that sleep.",
    "status": "Show how a running service is.",
    "agent": "Put a stdio MCP server on the mesh, and reach it from anywhere.",
}


def load_part(name: str) -> Any:
    """Import ``peercore.cli.<name>`` and return the command of its ``app``, or else of its function of that name."""
    module = importlib.import_module(f"peercore.cli.{name}")
    part = getattr(module, "app", None)
    if part is None:
        part = new_app()
        part.command(name)(getattr(module, name))
    return command_of(part)


def _run_part(context: typer.Context) -> None:
    name = str(context.info_name)
    with reported(name, ImportError):
        # Not by calling it: typer would end the program when stdout breaks, and with the code of a failed check.
        command = load_part(name)
        with command.make_context(f"{PROGRAM} {name}", context.args) as inner:
            command.invoke(inner)


for _name, _summary in PARTS.items():
    app.command(_name, help=_summary, context_settings=_PASS_ON, add_help_option=False)(_run_part)


@app.command(epilog=f"Example: {PROGRAM} dashboard > peercore.json")
def dashboard() -> None:
    """Print the Grafana dashboard, to be imported there."""
    import json

    with reported("dashboard", ImportError):
        from peercore.metrics import dashboard as contents

        typer.echo(json.dumps(contents(), indent=2))


@app.command("run", context_settings=_PASS_ON, add_help_option=False)
def run_program(context: typer.Context) -> None:
    """Run an unmodified program on the native services."""
    raise typer.Exit(run.main(context.args))


def _version() -> str:
    import peercore

    try:
        return peercore.__version__
    except ImportError as error:
        typer.echo(f"{PROGRAM}: {error}", err=True)
        raise typer.Exit(1) from None
