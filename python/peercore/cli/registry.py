"""``python -m peercore registry``: shows the agents in a registry's file or a node's export, without modifying it.

`registry_source` reads the file, `registry_view` formats the agents, and `registry_watch` polls for changes.
"""

from __future__ import annotations

import math
import re
import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from peercore.cli import registry_view as view
from peercore.cli import registry_watch
from peercore.cli.commands import argument, exit_codes, new_app, option, require_command, split_file
from peercore.cli.failures import complain, reported
from peercore.cli.program import PROGRAM
from peercore.cli.queue_view import console, json_text
from peercore.cli.registry_source import (
    DEFAULT_FILE,
    Filter,
    Snapshot,
    SourceError,
    read,
)
from peercore.registry.service_info import utc_now

_EPILOG = f"""\
FILE is a registry.json, a node's export ({{"entries": [...]}}) or a gossip_entries message. The default is
{DEFAULT_FILE}. `ls` and `show` read stdin if FILE is -.

A running registry saves heartbeats to its file about once a second. v1.2 and peercore 0.5 save heartbeats only when
something else changes, so their agents can appear stale.

{exit_codes("The file is unreadable, or the agent was not found.")}

\b
Examples:
  {PROGRAM} registry ls --alive --capability review
  {PROGRAM} registry show data/agents/registry.json agent-7
  {PROGRAM} registry watch export.json --interval 0.5
"""

app = new_app("List, show and watch the agents in a registry file or node export.", _EPILOG)
app.callback(invoke_without_command=True)(require_command)

_MAX_LISTED = 5  # invalid entries that are reported one by one

File = Annotated[Path, argument(f"A registry file or node export. Default: {DEFAULT_FILE}.", metavar="FILE")]
Capability = Annotated[
    list[str] | None,
    option("NAME", "Filter by capability. Repeat to require several capabilities."),
]
Alive = Annotated[bool, typer.Option("--alive", help="Show only agents with a heartbeat in the last 60 seconds.")]
AsLines = Annotated[bool, typer.Option("--json", help="Print one line of JSON per agent.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print the agent as JSON.")]


@app.command()
def ls(
    file: File = DEFAULT_FILE, capability: Capability = None, alive: Alive = False, as_json: AsLines = False
) -> None:
    """List agents in file order.

    The table truncates long values. Use --json to get every field as stored, plus the agent's state: alive, stale or
    deleted.
    """
    with reported("registry ls", SourceError):
        found = _read("ls", file)
        moment = utc_now()
        out = console()
        shown = [agent for agent in found.agents if Filter(capability or (), alive).admits(agent, moment)]
        _explain_capabilities(capability or [], found)
        if as_json:
            lines: Any = map(json_text, view.as_json(shown, moment))
        else:
            lines = view.table(shown, moment, out.width)
        for line in lines:
            out.file.write(line + "\n")


@app.command()
def show(
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="[FILE] ID",
            help=f"ID is the agent's id. FILE is a registry file or node export. Default: {DEFAULT_FILE}.",
        ),
    ],
    as_json: AsJson = False,
) -> None:
    """Show one agent in full."""
    file, entity_id = split_file(words, "ID", DEFAULT_FILE)
    with reported("registry show", SourceError):
        agents = [agent for agent in _read("show", file).agents if agent.entity_id == entity_id]
        if not agents:
            raise SourceError(f"no agent {entity_id!r} in {file}")
        agent = agents[0]
        moment = utc_now()
        if as_json:
            sys.stdout.write(json_text(view.as_json([agent], moment)[0], indent=2) + "\n")
        else:
            view.show_agent(agent, moment, console())


@app.command()
def watch(
    file: File = DEFAULT_FILE,
    capability: Capability = None,
    alive: Alive = False,
    interval: Annotated[
        float, typer.Option(min=0.01, max=3600, metavar="SECONDS", help="The polling interval, in seconds.")
    ] = 1.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print one line of JSON per change.")] = False,
) -> None:
    """Watch the list of agents until Ctrl-C.

    The list refreshes when the file changes or an agent's heartbeat becomes stale.
    """
    if math.isnan(interval):
        raise typer.BadParameter("nan is not a number of seconds", param_hint="--interval")
    with reported("registry watch", SourceError):
        registry_watch.run(file, Filter(capability or (), alive), console(), as_json=as_json, interval_s=interval)


def _explain_capabilities(wanted: list[str], found: Snapshot) -> None:
    """Suggest a correction on stderr if an unknown capability looks like a list, or differs only in case."""
    known = {capability for agent in found.agents for capability in agent.capabilities}
    for capability in (each for each in wanted if each not in known):
        words = {capability.casefold(), *re.split(r"[\s,;]+", capability.casefold())}
        if meant := sorted(each for each in known if each.casefold() in words):
            options = " ".join(f"--capability {each!r}" for each in meant)
            complain("registry ls", f"no agent has the capability {capability!r}; did you mean {options}?")


def _read(command: str, file: Path) -> Snapshot:
    """Read a file, and report its invalid entries on stderr."""
    found = read(file)
    for what in found.skipped[:_MAX_LISTED]:
        complain(f"registry {command}", f"{file}: {what}")
    if len(found.skipped) > _MAX_LISTED:
        complain(f"registry {command}", f"{file}: and {len(found.skipped) - _MAX_LISTED} more invalid entries")
    return found
