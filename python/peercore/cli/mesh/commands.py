"""The application of ``peercore mesh``, with the commands for members and agents."""

from __future__ import annotations

import asyncio
import json
import logging
import re
import shlex
import sys
from functools import partial
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from peercore.agents import RpcError, rpc
from peercore.agents.host import check_agent_name
from peercore.base import json_form
from peercore.base.logs import printable
from peercore.cli import agent
from peercore.cli.commands import argument, exit_codes, new_app, option, wrong_usage
from peercore.cli.failures import reported
from peercore.cli.mesh import dead_letters, jobs, schedules, space, worker
from peercore.cli.mesh.http import Http, Origins, serving_http
from peercore.cli.mesh.options import (
    Advertise,
    Ephemeral,
    Force,
    Home,
    Join,
    Listen,
    Name,
    not_negative,
    open_mesh,
    positive,
    run_delegate,
    run_until,
    stay_up,
    table_of,
)
from peercore.cli.node import print_json, run_async, termination
from peercore.cli.node_options import NetworkKey, Stun, Turn, checked_by, stun_and_turn
from peercore.cli.program import PROGRAM
from peercore.mesh.delegated import DelegatedMesh
from peercore.mesh.member_list import Member, logger
from peercore.mesh.names import check_name
from peercore.mesh.ticket import Ticket
lazy from peercore.agents.bridge import Bridge
lazy from peercore.mesh.gateway.catalog import Catalog
lazy from peercore.mesh.mesh import Mesh
lazy from peercore.mesh.wake.subscription import read_origin

_TICKET = re.compile(r"""[\s"']*peercore\d+_\w{60}""", re.IGNORECASE)
_MEMBER_FIELDS = "name peer_id status region labels presence rtt score is_admin is_hub version"
_MCP_METHOD = re.compile(
    r"initialize|ping|(tools|prompts|resources|completion|logging|notifications|server|subscriptions|tasks)/.*"
)
_EPILOG = f"""\
Each command acts as the member whose state directory is set by --home. Only one `up` or `worker` process can use a
state directory at a time. All other commands can run concurrently, whether or not the member is running.

{exit_codes("The action failed or was rejected, or no member was reachable to join.")}
  143  SIGTERM interrupted a one-off command, such as `call`.

\b
Examples:
  {PROGRAM} mesh up --create --name server --serve time=mcp-server-time
  {PROGRAM} mesh invite laptop
  {PROGRAM} mesh call server:time tools/list --join TICKET
  {PROGRAM} mesh remove laptop
"""


class _Commands(TyperGroup):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Reject a misplaced ticket early. Tickets are secret, and typer's own error would print it."""
        for before, word in zip(["", *args], args, strict=False):
            flag, _, value = word.partition("=") if word.startswith("--") else (before, "", word)
            is_argument = not re.fullmatch(r"--[\w-]+", flag)
            if _TICKET.match(value) and flag != "--join" and not (is_argument and args[0] == "revoke"):
                ctx.fail("pass the ticket with --join, as in `mesh up --join TICKET`")
        return super().parse_args(ctx, args)


app = new_app("Create or join a mesh, manage its members, and use their agents, spaces and tasks.", _EPILOG)
app.add_typer(space.app, name="space")


@app.callback(cls=_Commands)
def _log_to_stderr(context: typer.Context) -> None:
    if context.invoked_subcommand != "worker":  # which lets its task module configure logging first
        logging.basicConfig(format=f"{PROGRAM} mesh {context.invoked_subcommand}: %(message)s")


def _check_uses(text: str) -> None:
    if text != "unlimited" and not (text.isdecimal() and int(text) > 0):
        raise ValueError(f'expected a positive integer or "unlimited", not {text!r}')


def _check_push_origin(text: str) -> None:
    read_origin(text)


Target = Annotated[
    str,
    argument(
        "The agent to call, as MEMBER:AGENT (see `ls`). Given only an agent name or a capability, the mesh selects a "
        "member that provides it.",
        metavar="TARGET",
    ),
]


@app.command()
def up(
    create: Annotated[bool, typer.Option("--create", help="Create a mesh if the state directory is new.")] = False,
    join: Join = None,
    name: Name = None,
    serve: Annotated[
        list[str] | None,
        option(
            "NAME=COMMAND",
            "Run COMMAND as a stdio MCP server, and serve it to all members as agent NAME. The command does not run "
            "in a shell. Can be repeated.",
        ),
    ] = None,
    config: Annotated[
        list[str] | None,
        option(
            "FILE",
            "Serve the MCP servers listed in an MCP client configuration file. --roots and --no-roots do not apply "
            "to them. Can be repeated.",
        ),
    ] = None,
    listen: Listen = None,
    advertise: Advertise = None,
    stun: Stun = None,
    turn: Turn = None,
    hub: Annotated[
        bool,
        typer.Option(
            "--hub",
            help="Make this member a hub. A hub relays traffic to members that are not directly reachable, stores "
            "messages for offline members, and accepts joins with reusable tickets that have unlimited uses.",
        ),
    ] = False,
    push_origin: Annotated[
        list[str] | None,
        option(
            "ORIGIN",
            "A Web Push service that this hub may use to wake sleeping members, such as https://ntfy.example. Can be "
            "repeated.",
            checked_by(_check_push_origin),
        ),
    ] = None,
    region: Annotated[
        str | None, option("TEXT", "This member's region. Callers prefer agents in their own region.")
    ] = None,
    roots: agent.PassRoots = False,
    http: Http = None,
    origin: Origins = None,
    grace: Annotated[
        float | None,
        option(
            "SECONDS",
            "The graceful shutdown timeout, in seconds. After Ctrl-C or SIGTERM, the member rejects new calls and "
            "waits this long for running ones. A hub also waits this long for workers that are shutting down, to "
            "store their last writes. Handing over retained messages can take as long again. Default: 2 for calls, "
            "40 for workers, and 25 for retained messages.",
            not_negative,
        ),
    ] = None,
    home: Home = None,
    ephemeral: Ephemeral = False,
    network_key: NetworkKey = None,
) -> None:
    """Run this member until Ctrl-C or SIGTERM.

    Once ready, prints a line of JSON with the member's name and addresses. If the mesh was just created, the line also
    includes a single-use ticket.
    """
    servers = _servers_in(serve or [])
    options: dict[str, Any] = {"create": create, "advertise": advertise or None, "hub": hub, "region": region}
    options |= {"push_origins": push_origin, "grace": grace, "ephemeral": ephemeral}
    options |= stun_and_turn(stun, turn, None)
    options |= {"listen": listen} if listen else {}
    mesh = open_mesh(Mesh, home, join, network_key, name=name, **options)

    async def run() -> None:
        for agent_name, command in servers.items():
            mesh.register_agent(agent_name, command, roots=roots)
        for path in config or []:
            with reported("", OSError, ValueError):
                await mesh.load_config(path)
        async with serving_http(mesh, http, origin) as link:
            await run_until(termination(is_server=True), stay_up(mesh, **link))

    run_async(run())


@app.command()
def invite(
    name: Annotated[
        str | None,
        argument(
            "The new member's name. If you reuse a removed member's name, the new member inherits its permissions. "
            "Default: chosen by the new member.",
            checked_by(check_name),
            metavar="[NAME]",
        ),
    ] = None,
    admin: Annotated[
        bool,
        typer.Option(
            "--admin",
            help="Make the new member an admin, allowed to invite and remove members. Only the mesh's creator can "
            "use this option.",
        ),
    ] = False,
    uses: Annotated[
        str,
        option(
            "N|unlimited",
            'How many members can join with the ticket. Use "unlimited" for a reusable ticket that hubs also accept. '
            "Default: 1.",
            checked_by(_check_uses),
        ),
    ] = "1",
    ttl: Annotated[
        float,
        option(
            "SECONDS",
            "The ticket's lifetime in seconds, or inf for no expiry. Default: 86400 (one day).",
            positive,
        ),
    ] = 86400,
    work: Annotated[
        int,
        typer.Option(
            min=0,
            max=32,
            metavar="BITS",
            help="The proof-of-work difficulty for joining, in bits. 20 bits take about a million hashes, and each "
            "extra bit doubles the work.",
        ),
    ] = 0,
    join: Join = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Create a ticket for joining the mesh.

    Keep the ticket secret, like a password. Only admins can invite. This member must be running when the ticket is
    used, unless the ticket has unlimited uses and a hub accepts it.
    """
    count = None if uses == "unlimited" else int(uses)

    async def act(mesh: DelegatedMesh) -> None:
        typer.echo(await mesh.invite(name, admin=admin, uses=count, ttl=ttl, work=work))
        if count is not None and not mesh.members.own.is_living:
            logger.warning("The ticket works only while this member runs: start `mesh up`.")

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key), act)


@app.command()
def revoke(
    tickets: Annotated[
        list[str], argument("The tickets to revoke. Use - to read one from stdin.", metavar="TICKET...")
    ],
    force: Force = False,
    join: Join = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Revoke tickets.

    Members that already joined with them remain in the mesh.
    """
    with reported("", ValueError):
        texts = [Ticket.read(_read_stdin() if each == "-" else each).text() for each in tickets]

    async def act(mesh: DelegatedMesh) -> None:
        for text in texts:
            await mesh.revoke(text, force=force)

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key), act)


@app.command()
def members(
    as_json: Annotated[bool, typer.Option("--json", help="Print the members as a JSON array.")] = False,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """List members with their status and version."""

    async def act(mesh: DelegatedMesh) -> None:
        _warn_if_alone(mesh)
        if as_json:
            fields = _MEMBER_FIELDS.split()
            print_json([{field: getattr(each, field) for field in fields} for each in mesh.members.values()])
        else:
            _print_table(list(mesh.members.values()))

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def remove(
    name: Annotated[str, argument("The member's name or peer id.", metavar="NAME")],
    keep_ticket: Annotated[
        bool,
        typer.Option(
            "--keep-ticket", help="Do not revoke the ticket that the member joined with. Useful for reusable tickets."
        ),
    ] = False,
    force: Force = False,
    join: Join = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Remove a member permanently.

    Also revokes the ticket that it joined with, unless you pass --keep-ticket. Only admins can remove members.
    """
    delegate = open_mesh(DelegatedMesh, home, join, network_key)
    run_delegate(delegate, lambda mesh: mesh.remove(name, revoke=not keep_ticket, force=force))


@app.command()
def ls(
    as_json: Annotated[bool, typer.Option("--json", help="Print the agents as a JSON array.")] = False,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """List the agents of online members.

    Each line shows MEMBER:AGENT and the agent's capabilities, or the reason why it failed to start.
    """

    async def act(mesh: DelegatedMesh) -> None:
        _warn_if_alone(mesh)
        if as_json:
            return print_json(_listed_agents(mesh))
        details = mesh.agents.details()
        for member, agents in sorted(mesh.agents.offers().items()):
            failed = {name: [f"cannot start: {each.failure}"] for name, each in details[member].items() if each.failure}
            agent.print_agents(member, agents | failed)

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def call(
    target: Target,
    method: Annotated[
        str,
        argument(
            "The JSON-RPC method to call, such as tools/list. For an MCP server, you can also pass a tool name, with "
            "the tool's arguments in JSON.",
            metavar="METHOD",
        ),
    ],
    params: agent.Params = "{}",
    timeout: Annotated[
        float | None, option("SECONDS", "The call timeout, in seconds. Default: no timeout.", positive)
    ] = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Call an agent and print the result as JSON.

    If the call fails, prints the JSON-RPC error to stderr and exits with 1. Also exits with 1 if an MCP tool returns an
    error result.
    """
    value = agent.params_in(method, params)

    async def act(mesh: DelegatedMesh) -> None:
        request = method, value
        try:
            if await _is_tool(mesh, target, method):
                request = "tools/call", {"name": method, "arguments": value}
            response = rpc.result_response(0, await mesh.call(target, *request, timeout=timeout))
        except RpcError as error:
            response = rpc.error_response(0, error)
        agent.print_response(request[0], response)

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def stream(
    target: Target,
    method: Annotated[str, argument("The method to call.", metavar="METHOD")],
    params: agent.Params = "{}",
    timeout: Annotated[
        float | None, option("SECONDS", "The timeout for each item, in seconds. Default: no timeout.", positive)
    ] = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Call a streaming agent and print items as they arrive.

    Strings and bytes are written unchanged, and other items as lines of JSON. If the stream fails, prints the JSON-RPC
    error to stderr and exits with 1.
    """
    value = agent.params_in(method, params)

    async def act(mesh: DelegatedMesh) -> None:
        try:
            async for item in mesh.stream(target, method, value, timeout=timeout):
                if not isinstance(item, str | bytes):
                    item = json.dumps(json_form.as_json(item, allow_nan=False)) + "\n"
                await agent.write_all(1, bytearray(item.encode() if isinstance(item, str) else item))
        except RpcError as error:
            agent.print_response(method, rpc.error_response(0, error))

    run_delegate(open_mesh(DelegatedMesh, home, join, network_key, name=name), act)


@app.command()
def connect(
    target: Annotated[
        str | None,
        argument(
            "The agent to connect to, in the same format as for `call`. Default: all MCP servers in the mesh, "
            "combined into one.",
            metavar="[TARGET]",
        ),
    ] = None,
    join: Join = None,
    name: Name = None,
    home: Home = None,
    network_key: NetworkKey = None,
) -> None:
    """Run a stdio MCP proxy for the mesh or one agent.

    Add this command to the configuration of an MCP client, such as an editor. It reconnects automatically, and exits
    once stdin is closed and all requests have completed.
    """
    mesh = open_mesh(DelegatedMesh, home, join, network_key, name=name)
    open_session = Catalog(mesh.agents).open_session if target is None else partial(mesh.agents.open_session, target)
    bridge = Bridge(open_session)
    removed = asyncio.Event()
    mesh.members.watch(lambda _: removed.set() if mesh.running and mesh.is_removed else None)

    async def run() -> None:
        if not await run_until(removed, agent.bridge_stdio(mesh, bridge)):
            raise typer.Exit(1)  # the mesh has logged the removal

    run_async(run())


app.command()(worker.worker)
app.command()(jobs.jobs)
app.command()(schedules.schedules)
app.command()(dead_letters.dead_letters)


async def _is_tool(mesh: DelegatedMesh, target: str, method: str) -> bool:
    """Return whether `method` is a tool's name, and not an MCP method or a custom one such as "acme/status"."""
    if _MCP_METHOD.fullmatch(method) or (tools := await mesh.agents.mcp_capabilities(target)) is None:
        return False
    return method in tools or "/" not in method


def _listed_agents(mesh: DelegatedMesh) -> list[dict[str, Any]]:
    offers = mesh.agents.offers()
    return [
        {
            "member": member,
            "agent": name,
            "kind": details.kind or None,
            "capabilities": offers[member][name],
            "failure": details.failure or None,
        }
        for member, agents in sorted(mesh.agents.details().items())
        for name, details in sorted(agents.items())
    ]


def _servers_in(given: list[str]) -> dict[str, list[str]]:
    """Return the command of each agent. Raises typer.BadParameter."""
    servers = {}
    for text in given:
        name, _, command = text.partition("=")
        with wrong_usage("--serve"):
            if not (words := shlex.split(command)):
                raise ValueError("expected NAME=COMMAND, such as time=mcp-server-time")
            check_agent_name(name)
            if name in servers:
                raise ValueError(f"the name {name!r} is given twice")
        servers[name] = [agent.program_in(words[0], "--serve"), *words[1:]]
    return servers


def _read_stdin() -> str:
    """Return the input without what is not ASCII, since the text around a ticket may have any encoding."""
    return sys.stdin.buffer.read().replace(b"\0", b"").decode("ascii", "ignore")


def _warn_if_alone(mesh: DelegatedMesh) -> None:
    if not any(member.is_living for member in mesh.members.values()):
        logger.warning("No running member is reachable. Showing local state, which may be out of date.")


def _print_table(listed: list[Member]) -> None:
    rows = [("NAME", "STATUS", "ROLES", "REGION", "PEER ID", "RELEASE")]
    for each in listed:
        roles = ",".join(role for role, has_it in (("admin", each.is_admin), ("hub", each.is_hub)) if has_it)
        region, release = (printable(text or "-")[:40] for text in (each.region, each.version))
        rows.append((each.name, each.status, roles or "-", region, each.peer_id, release))
    typer.echo(table_of(rows))
