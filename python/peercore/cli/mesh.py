"""``python -m peercore mesh``: run a member, and act for it from any number of other processes."""

from __future__ import annotations

import asyncio
import logging
import re
import shlex
import sys
from functools import partial
from typing import Annotated, Any, Optional

import typer
from typer.core import TyperGroup

from peercore.agents import RpcError, rpc
from peercore.agents.bridge import Bridge
from peercore.agents.host import check_agent_name
from peercore.base.logs import printable
from peercore.cli import PROGRAM, agent, mesh_jobs, mesh_space, mesh_worker
from peercore.cli.commands import new_app
from peercore.cli.failures import reported
from peercore.cli.mesh_http import Http, Origins, serving_http
from peercore.cli.mesh_options import (
    Home,
    Join,
    Name,
    Text,
    Texts,
    argument,
    open_mesh,
    option,
    positive,
    run_delegate,
    run_until,
    stay_up,
    table_of,
)
from peercore.cli.node import print_json, run_async, termination
from peercore.cli.node_options import ADDRESSES, NetworkKey, Stun, Turn, checked_by, stun_and_turn
from peercore.mesh.delegated import DelegatedMesh
from peercore.mesh.gateway.catalog import Catalog
from peercore.mesh.member_list import Member, logger
from peercore.mesh.mesh import Mesh
from peercore.mesh.names import check_name
from peercore.mesh.ticket import Ticket
from peercore.mesh.wake.subscription import read_origin

_TICKET = re.compile(r"""[\s"']*peercore\d+_\w{60}""", re.IGNORECASE)
_MEMBER_FIELDS = ("name", "peer_id", "status", "region", "labels", "presence", "rtt", "score", "is_admin", "is_hub")
_EPILOG = f"""\b
Any number of commands work at once on one folder, whether or not `up` runs on it.
Exit codes: 0 done, 1 refused, failed or not reached, 2 wrong usage, 130 interrupted.

\b
Examples:
  {PROGRAM} mesh up --create --name server --serve time=mcp-server-time
  {PROGRAM} mesh invite laptop
  {PROGRAM} mesh call server:time tools/list --join TICKET
  {PROGRAM} mesh remove laptop
"""


class _Commands(TyperGroup):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Refuse a ticket in the wrong place before an error can quote it."""
        for before, word in zip(["", *args], args, strict=False):
            flag, _, value = word.partition("=") if word.startswith("--") else (before, "", word)
            is_argument = not re.fullmatch(r"--[\w-]+", flag)
            if _TICKET.match(value) and flag != "--join" and not (is_argument and args[0] == "revoke"):
                ctx.fail("a ticket belongs after --join, as in `mesh up --join TICKET`")
        return super().parse_args(ctx, args)


app = new_app("Create or join a mesh, manage its members, and call their agents.", _EPILOG)
app.add_typer(mesh_space.app, name="space")


@app.callback(cls=_Commands)
def _log_to_stderr(context: typer.Context) -> None:
    logging.basicConfig(format=f"{PROGRAM} mesh {context.invoked_subcommand}: %(message)s")


def _check_uses(text: str) -> None:
    if text != "unlimited" and not (text.isdecimal() and int(text) > 0):
        raise ValueError(f'expected a number from 1, or "unlimited", not {text!r}')


Target = Annotated[str, argument("TARGET", "MEMBER:AGENT as `ls` shows it, or an agent's name or capability.")]


@app.command()
def up(
    create: Annotated[bool, typer.Option("--create", help="Create a mesh, if the folder is new.")] = False,
    join: Join = None,
    name: Name = None,
    serve: Annotated[Texts, option("NAME=COMMAND", "A stdio MCP server to offer to the members.")] = None,
    config: Annotated[Texts, option("FILE", "An MCP host's configuration, whose servers to offer.")] = None,
    listen: Annotated[Texts, option("ADDRESS", "Default: all interfaces, at a remembered port.", ADDRESSES)] = None,
    advertise: Annotated[Texts, option("ADDRESS", "An outside address, as behind Docker.", ADDRESSES)] = None,
    stun: Stun = None,
    turn: Turn = None,
    hub: Annotated[bool, typer.Option("--hub", help="Relay and keep mail for others, and admit fleets.")] = False,
    push_origin: Annotated[
        Texts, option("ORIGIN", "A push service by which this hub may wake members.", checked_by(read_origin))
    ] = None,
    region: Annotated[Text, option("TEXT", "Callers prefer the providers of their own region.")] = None,
    roots: agent.PassRoots = None,
    http: Http = None,
    origin: Origins = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Run this member until Ctrl-C or SIGTERM.

    Once it is ready, it prints a line of JSON with its name, its addresses and, if it has created the mesh, a ticket
    for one joiner. --serve, --config, --listen, --advertise and --push-origin may be given several times.
    """
    servers = _servers_in(serve or [])
    options: dict[str, Any] = {"create": create, "advertise": advertise or None, "hub": hub, "region": region}
    options["push_origins"] = push_origin
    options |= stun_and_turn(stun, turn, None)
    mesh = open_mesh(Mesh, home, join, network_key, name=name, **options | ({"listen": listen} if listen else {}))

    async def run() -> None:
        for agent_name, command in servers.items():
            mesh.register_agent(agent_name, command, roots=roots)
        for path in config or []:
            with reported("", OSError, ValueError):
                await mesh.load_config(path)
        async with serving_http(mesh, http, origin) as link:
            await run_until(termination(), stay_up(mesh, **link))

    run_async(run())


@app.command()
def invite(
    name: Annotated[Text, argument("[NAME]", "The joiner's name. Default: its choice.", checked_by(check_name))] = None,
    admin: Annotated[bool, typer.Option("--admin", help="The joiner may invite and remove members.")] = False,
    uses: Annotated[str, option("N|unlimited", "How many may join. Default: 1.", checked_by(_check_uses))] = "1",
    ttl: Annotated[float, option("SECONDS", "Until the ticket expires, or inf. Default: a day.", positive)] = 86400,
    work: Annotated[int, typer.Option(min=0, max=32, metavar="BITS", help="Proof of work for each joiner.")] = 0,
    join: Join = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Print a ticket with which others join. It is a secret."""
    count = None if uses == "unlimited" else int(uses)

    async def act(mesh: DelegatedMesh) -> None:
        typer.echo(await mesh.invite(name, admin=admin, uses=count, ttl=ttl, work=work))
        if count is not None and not mesh.members.own.is_living:
            logger.warning("The ticket works only while this member runs: start `mesh up`.")

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key), act)


@app.command()
def revoke(
    tickets: Annotated[list[str], argument("TICKET...", "The word - reads one from stdin.")],
    join: Join = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """End tickets. Those who have joined with them stay."""
    with reported("", ValueError):
        texts = [Ticket.read(sys.stdin.read() if each == "-" else each).text() for each in tickets]

    async def act(mesh: DelegatedMesh) -> None:
        for text in texts:
            await mesh.revoke(text)

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key), act)


@app.command()
def members(
    as_json: Annotated[bool, typer.Option("--json", help="Print a list of objects.")] = False,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """List the members, with their status."""

    async def act(mesh: DelegatedMesh) -> None:
        _warn_if_alone(mesh)
        if as_json:
            print_json([{field: getattr(each, field) for field in _MEMBER_FIELDS} for each in mesh.members.values()])
        else:
            _print_table(list(mesh.members.values()))

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def remove(
    name: Annotated[str, argument("NAME", "The member's name or peer id.")],
    join: Join = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Remove a member for good, and revoke its ticket."""
    run_delegate(open_mesh(DelegatedMesh, home, join, network_key), lambda mesh: mesh.remove(name))


@app.command()
def ls(join: Join = None, name: Name = None, home: Home = None, network_key: NetworkKey = None) -> None:
    """List the living members' agents, with their capabilities or why they cannot start."""

    async def act(mesh: DelegatedMesh) -> None:
        _warn_if_alone(mesh)
        details = mesh.agents.details()
        for member, agents in sorted(mesh.agents.offers().items()):
            failed = {name: [f"cannot start: {each.failure}"] for name, each in details[member].items() if each.failure}
            agent.print_agents(member, agents | failed)

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def call(
    target: Target,
    method: agent.Method,
    params: agent.Params = "{}",
    timeout: Annotated[Optional[float], option("SECONDS", "Default: no limit.", positive)] = None,  # noqa: UP045
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Call an agent and print the result as JSON.

    An error goes to stderr, with exit code 1. A tool that fails also gives 1.
    """
    value = agent.params_in(method, params)

    async def act(mesh: DelegatedMesh) -> None:
        try:
            response = rpc.result_response(0, await mesh.call(target, method, value, timeout=timeout))
        except RpcError as error:
            response = rpc.error_response(0, error)
        agent.print_response(method, response)

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def connect(
    target: Annotated[Text, argument("[TARGET]", "One agent, as for `call`. Default: all MCP servers as one.")] = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Be the MCP server of the whole mesh, or of one agent, on stdin and stdout.

    This is the command for an MCP host's configuration file. It connects again after each loss of the agent, and ends
    once its input has ended and all requests have a response.
    """
    mesh = open_mesh(DelegatedMesh, home, join, network_key, name=name)
    open_session = Catalog(mesh.agents).open_session if target is None else partial(mesh.agents.open_session, target)
    bridge, removed = Bridge(open_session), asyncio.Event()
    mesh.members.watch(lambda _: removed.set() if mesh.running and mesh.is_removed else None)

    async def run() -> None:
        if not await run_until(removed, agent.bridge_stdio(mesh, bridge)):
            raise typer.Exit(1)  # the mesh has logged the removal

    run_async(run())


app.command()(mesh_worker.worker)
app.command()(mesh_jobs.jobs)


def _servers_in(given: list[str]) -> dict[str, list[str]]:
    """Return the command of each agent. Raises typer.BadParameter."""
    servers = {}
    for text in given:
        name, _, command = text.partition("=")
        try:
            if not (words := shlex.split(command)):
                raise ValueError("expected NAME=COMMAND, such as time=mcp-server-time")
            check_agent_name(name)
            if name in servers:
                raise ValueError(f"the name {name!r} is given twice")
        except ValueError as error:
            raise typer.BadParameter(str(error), param_hint="--serve") from None
        servers[name] = [agent.program_in(words[0], "--serve"), *words[1:]]
    return servers


def _warn_if_alone(mesh: DelegatedMesh) -> None:
    if not any(member.is_living for member in mesh.members.values()):
        logger.warning("No running member was reached, so this is only what the folder knows.")


def _print_table(listed: list[Member]) -> None:
    rows = [("NAME", "STATUS", "ROLES", "REGION", "PEER ID")]
    for each in listed:
        roles = ",".join(role for role, has_it in (("admin", each.is_admin), ("hub", each.is_hub)) if has_it)
        rows.append((each.name, each.status, roles or "-", printable(each.region or "-")[:40], each.peer_id))
    typer.echo(table_of(rows))
