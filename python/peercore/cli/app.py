"""The top-level typer application.

Importing every command would make each of them slow to start. The larger commands, called *parts*, are therefore
registered as stubs from `PARTS`. A stub imports the part's module, and passes the remaining arguments to it.
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any
lazy import json

import typer
from typer.core import TyperGroup

from peercore.cli.commands import command_of, new_app, require_command
from peercore.cli.failures import reported, whoever_reads
from peercore.cli.program import PROGRAM, loading
lazy from peercore.cli import run

# A line of \\b keeps the line breaks of the paragraph below it.
_EPILOG = f"""\b
Exit codes:
  0    Success.
  1    The command or one of its checks failed.
  2    Usage error or missing package.

`run` returns the program's exit code.

\b
Examples:
  {PROGRAM} mesh up --create --serve time=mcp-server-time
  {PROGRAM} doctor
  {PROGRAM} run --compat v1.2 -m uvicorn services.api_server:app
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
  {PROGRAM} doctor PATH/TO/APP --json
  {PROGRAM} doctor --node tcp://127.0.0.1:7400 --identity operator.pem
"""

# Passes all arguments through, including --help and "--", because the part parses them itself.
_PASS_ON = {"allow_extra_args": True, "ignore_unknown_options": True, "allow_interspersed_args": False}

_BELOW_THE_MESH = {  # low-level command -> what users of a mesh should use instead
    "node": f"`{PROGRAM} mesh up`",
    "agent": f"`{PROGRAM} mesh up --serve` and `{PROGRAM} mesh call`",
    "topic": "`Mesh.topics` in Python",
    "mailbox": f"`{PROGRAM} mesh up --hub`",
    "dht": f"`{PROGRAM} mesh space` for values, and `{PROGRAM} mesh ls` to find agents",
    "onion": "`Mesh.send` in Python, which does not hide the sender",
}
_GROUPS = {
    "Commands for the services": ["doctor", "run", "queue", "registry", "bench", "demo"],
    "Commands for the mesh": ["mesh"],
    "Commands for advanced use": ["status", "dashboard", *_BELOW_THE_MESH],
}


class _GroupedCommands(TyperGroup):
    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """List the commands in the manual's groups."""
        width = max(map(len, self.commands))
        for heading, names in _GROUPS.items():
            summaries = {name: self.commands[name].get_short_help_str(limit=120) for name in names}
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), f"{summaries[name]} {_mesh_advice(name)}") for name in names])


def _mesh_advice(name: str) -> str:
    instead = _BELOW_THE_MESH.get(name)
    return f"This command runs outside the mesh. With a mesh, use {instead}." if instead else ""


app = new_app("Drop-in replacements for the Peer Communication Protocol v1.2 services, and a mesh for agents.", _EPILOG)


@app.callback(cls=_GroupedCommands, invoke_without_command=True)
def root(
    context: typer.Context,
    version: Annotated[bool, typer.Option("--version", help="Show the version and exit.")] = False,
) -> None:
    """Drop-in replacements for the Peer Communication Protocol v1.2 services, and a mesh for agents."""
    if version:
        typer.echo(_version())
    else:
        require_command(context)


def _node_addresses(given: Any) -> Any:
    if given:
        with suppress(ImportError):  # the report will name the missing native core or extra
            importlib.import_module("peercore.cli.node_options").ADDRESSES(given)
    return given


@app.command(epilog=_DOCTOR_EPILOG)
def doctor(
    path: Annotated[
        Path | None,
        typer.Argument(
            exists=True,
            file_okay=False,
            help="The root directory of a v1.2 application, or its services directory. Default: search the current "
            "directory and the import path for the services.",
            show_default=False,
        ),
    ] = None,
    nodes: Annotated[
        list[str] | None,
        typer.Option(
            "--node",
            metavar="ADDRESS",
            help="Also test the connection to the node at this address. Can be repeated.",
            show_default=False,
            callback=_node_addresses,
        ),
    ] = None,
    identity: Annotated[
        Path | None,
        typer.Option(
            exists=True,
            dir_okay=False,
            metavar="FILE",
            help="The private key file to use with --node. If the node allows this key to read its status, the "
            "report includes the node's links. Default: a temporary key.",
            show_default=False,
        ),
    ] = None,
    network_key: Annotated[
        Path | None,
        typer.Option(
            exists=True,
            dir_okay=False,
            metavar="FILE",
            help="The network key file to use with --node, if required.",
            show_default=False,
        ),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the report as JSON.")] = False,
    verbose: Annotated[bool, typer.Option("--verbose", help="Print the full report.")] = False,
) -> None:
    """Check the installation and an application's compatibility.

    Reports any problems, followed by a verdict. --verbose adds versions, active native fast paths, passed checks, and
    the v1.2 modules that `peercore run` would replace or keep.

    Given a path, also analyzes the application's source files without importing them. Checks that peercore provides
    every name that the application uses, including private attributes, and warns where its behavior differs from v1.2.

    Exits with 1 if a check fails or no application is found at the path.
    """
    with reported("doctor", ImportError):
        from peercore.cli import doctor as report_of

        report = report_of.examine(path, nodes or (), identity, network_key)
        with whoever_reads():
            if as_json:
                typer.echo(report_of.as_json(report))
            else:
                report_of.show(report, verbose=verbose)
        raise typer.Exit(0 if report["ok"] else 1)


PARTS = {
    "mesh": "Create or join a mesh, and use its members and agents.",
    "bench": "Benchmark peercore against pure Python implementations.",
    "demo": "Run a demo of the services and the mesh.",
    "queue": "Inspect and repair an offline queue.",
    "registry": "Show the agents in a registry.",
    "node": "Run a node or a relay, ping a node, or send a message.",
    "onion": "Run an onion relay, or send a message through onion relays.",
    "dht": "Run a DHT node, read and write values, or find nodes.",
    "topic": "Publish to a topic, or subscribe to topics.",
    "mailbox": "Store encrypted messages for offline nodes.",
    "status": "Show the health of a running service.",
    "agent": "Serve and call MCP servers on standalone nodes.",
}


def load_part(name: str, words: Sequence[str] = ()) -> Any:
    """Import ``peercore.cli.<name>`` and return the command of its ``app``, or else of its function of that name.

    `words` are as in `command_of`.
    """
    module = importlib.import_module(f"peercore.cli.{name}")
    part = getattr(module, "app", None)
    if part is None:
        part = new_app()
        part.command(name)(getattr(module, name))
    command = command_of(part, words)
    if advice := _mesh_advice(name):
        summary, _, details = command.help.partition("\n\n")
        command.help = f"{summary}\n\n{advice}\n\n{details}".rstrip()
    return command


@contextmanager
def _advising(name: str) -> Iterator[None]:
    """Point to the mesh's command after a usage error, as when a low-level command is given a ticket."""
    try:
        yield
    except Exception as error:
        # Only usage errors have a context. Their class is click's or typer's own, depending on typer's version.
        if hasattr(error, "ctx") and (advice := _mesh_advice(name)):
            typer.echo(f"{advice}\n", err=True)
        raise


def _run_part(context: typer.Context) -> None:
    name = str(context.info_name)
    with reported(name, ImportError):
        with loading(owns_process=bool(context.obj)):
            command = load_part(name, context.args)
        # Calling `command` directly would let typer exit with code 1 on a broken pipe, which is not a failure here.
        with _advising(name), command.make_context(f"{PROGRAM} {name}", context.args) as inner:
            command.invoke(inner)


for _name, _summary in PARTS.items():
    app.command(_name, help=_summary, context_settings=_PASS_ON, add_help_option=False)(_run_part)


@app.command(epilog=f"Example: {PROGRAM} dashboard > peercore.json")
def dashboard() -> None:
    """Print a Grafana dashboard for peercore's metrics, as JSON."""
    with reported("dashboard", ImportError):
        from peercore.metrics import dashboard as contents

        typer.echo(json.dumps(contents(), indent=2))


@app.command("run", context_settings=_PASS_ON, add_help_option=False)
def run_program(context: typer.Context) -> None:
    """Run an unmodified Python program on peercore's services."""
    raise typer.Exit(run.main(context.args))


def _version() -> str:
    import peercore

    try:
        return peercore.__version__
    except ImportError as error:
        typer.echo(f"{PROGRAM}: {error}", err=True)
        raise typer.Exit(1) from None
