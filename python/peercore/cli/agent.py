"""``python -m peercore agent``: serve a stdio MCP server on a `P2PNode`, and call it from other nodes.

``serve`` runs a long-lived node. ``ls``, ``call`` and ``connect`` start a temporary one, which joins through the
*seeds* in ``--bootstrap``. The ``mesh`` commands reuse the public helpers for arguments, output and stdio.
"""

from __future__ import annotations

import asyncio
import codecs
import json
import logging
import os
import select
import shutil
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from peercore import Identity
from peercore.agents import RpcError, rpc
from peercore.agents.access import delegate
from peercore.agents.addresses import is_local
from peercore.agents.host import check_agent_name
from peercore.agents.records import is_agent_name
from peercore.agents.seeds import parse_seeds
from peercore.base.logs import printable
from peercore.base.paths import user_path
from peercore.base.waiting import end_task
from peercore.cli.commands import argument, new_app, option, wrong_usage
from peercore.cli.failures import complain, reported
from peercore.cli.node import payload_in, print_json, run_async, termination
from peercore.cli.node_options import (
    ADDRESSES,
    LOOPBACK,
    PEER_IDS,
    KeyFile,
    NetworkKey,
    Relays,
    Stun,
    Turn,
    check_node_address,
    checked_by,
    identity_in,
    network_key_in,
    node_arguments,
    stun_and_turn,
)
from peercore.cli.program import PROGRAM
from peercore.identity import check_peer_id
lazy from peercore.agents import P2PNode
lazy from peercore.agents.bridge import Bridge

_EPILOG = f"""\
These commands run a `P2PNode`, which has no members and no tickets.

\b
Exit codes:
  0    Success.
  1    No bootstrap node responded, or a call failed or got no response.
  2    Usage error.
  130  Interrupted by Ctrl-C.

\b
Examples:
  openssl rand -hex 32 > key.hex
  {PROGRAM} agent serve time --listen tcp://0.0.0.0:7400 --network-key key.hex -- mcp-server-time
  {PROGRAM} agent ls --bootstrap tcp://10.0.0.2:7400 --network-key key.hex
  {PROGRAM} agent call 5f1c…:time tools/list --bootstrap tcp://10.0.0.2:7400 --network-key key.hex
  {PROGRAM} agent connect 5f1c…:time --bootstrap tcp://10.0.0.2:7400 --network-key key.hex
"""

app = new_app("Serve and call MCP servers on standalone nodes.", _EPILOG)


def _several(metavar: str, text: str, callback: Callable[[Any], Any]) -> Any:
    return option(metavar, f"{text} Can be repeated.", callback)


def _check_seeds(text: str) -> None:
    for seed in parse_seeds(text):
        check_node_address(seed.address)


def _check_target(target: str) -> None:
    if target.removeprefix("local:") != "node":  # "node" is the command's own node, which lists its peers
        node_id, colon, name = target.partition(":")
        if not colon or not is_agent_name(name):
            raise ValueError(f"expected a peer id, a colon and the agent's name, as `ls` shows them, not {target!r}")
        check_peer_id(node_id)


Seeds = Annotated[
    list[str] | None,
    _several(
        "ADDRESS",
        "A running node to discover peers through, as ADDRESS or PEER_ID=ADDRESS. Required for `ls`, `call` and "
        "`connect`.",
        checked_by(_check_seeds),
    ),
]
Listen = Annotated[
    list[str] | None,
    _several(
        "ADDRESS",
        "An address to listen on. Default: a free port on 127.0.0.1. An externally reachable address requires "
        "--network-key.",
        ADDRESSES,
    ),
]
Allowed = Annotated[
    list[str] | None,
    _several(
        "ID",
        "The peer id of a node that is allowed to call the agent. Default: any node with the network key. Without "
        "--network-key, only the current user's local processes are allowed.",
        PEER_IDS,
    ),
]
PassRoots = Annotated[
    bool,
    typer.Option(
        "--roots/--no-roots",
        help="Whether to forward the client's MCP roots (its working directories) to the server. A file server then "
        "serves those instead of the directories on its command line. Default: do not forward them.",
        show_default=False,
    ),
]
Target = Annotated[
    str,
    argument(
        "The agent, as `ls` shows it: its node's peer id, a colon and its name.",
        checked_by(_check_target),
        metavar="NODE:NAME",
    ),
]
Method = Annotated[str, argument("The JSON-RPC method to call, such as tools/list or tools/call.")]
Params = Annotated[str, typer.Argument(metavar="JSON", help="The parameters of the method, as JSON.")]


@app.command()
def serve(
    name: Annotated[str, argument("The name to publish the agent under.", checked_by(check_agent_name))],
    command: Annotated[
        list[str], argument("The command that starts the MCP server, with its arguments.", metavar="-- COMMAND...")
    ],
    listen: Listen = None,
    allow: Allowed = None,
    identity: KeyFile = None,
    bootstrap: Seeds = None,
    network_key: NetworkKey = None,
    roots: PassRoots = False,
    relays: Relays = None,
    stun: Stun = None,
    turn: Turn = None,
) -> None:
    """Serve a stdio MCP server as an agent.

    The first line of output is a JSON object with the node's peer id and addresses. Runs until Ctrl-C or SIGTERM.
    """
    program = program_in(command[0], "COMMAND")
    servers = stun_and_turn(stun, turn, listen or [])
    if network_key is None and (relays or not all(map(is_local, listen or ()))):
        complain(
            "agent serve",
            "this node would be reachable from other machines: give all nodes the same --network-key FILE",
        )
        raise typer.Exit(2)
    logging.basicConfig(format=f"{PROGRAM} agent serve: %(message)s")

    async def run() -> None:
        end = termination(is_server=True)
        arguments = node_arguments(identity, network_key, relays) | servers
        node = P2PNode(address=listen or LOOPBACK, bootstrap_nodes=bootstrap, allow=allow or None, **arguments)
        node.register_agent(name, [program, *command[1:]], roots=roots)
        async with node:
            await node.find_agents(name)  # which waits for the server's tools
            addresses = node.peer_registry.advertised_addresses()
            print_json({"peer_id": node.node_id, "addresses": addresses, "agent": f"{node.node_id}:{name}"})
            await end.wait()

    run_async(run())


@app.command()
def connect(target: Target, identity: KeyFile = None, bootstrap: Seeds = None, network_key: NetworkKey = None) -> None:
    """Run a stdio MCP server that proxies to an agent.

    Add this command to the configuration of an MCP client, such as an editor. It reconnects automatically, and exits
    once stdin is closed and all requests have completed.
    """
    logging.basicConfig(format=f"{PROGRAM} agent connect: %(message)s")
    node = _guest(identity, bootstrap, network_key)
    run_async(bridge_stdio(node, Bridge(partial(node._open_session, target))))


@app.command()
def ls(identity: KeyFile = None, bootstrap: Seeds = None, network_key: NetworkKey = None) -> None:
    """List the agents of all known nodes, with their capabilities."""
    run_async(_list(_guest(identity, bootstrap, network_key)))


@app.command()
def call(
    target: Target,
    method: Method,
    params: Params = "{}",
    identity: KeyFile = None,
    bootstrap: Seeds = None,
    network_key: NetworkKey = None,
) -> None:
    """Call an agent and print the result as JSON.

    If the call fails, prints the JSON-RPC error to stderr and exits with 1. Also exits with 1 if an MCP tool returns an
    error result.
    """
    value = params_in(method, params)
    run_async(_call(_guest(identity, bootstrap, network_key), target, method, value))


@app.command("id")
def show_id(
    identity: Annotated[Path, typer.Option(metavar="FILE", help="The private key file. Created if it does not exist.")],
) -> None:
    """Print a key's peer id, for use with `serve --allow`."""
    with reported("agent id"):
        typer.echo(identity_in(identity).peer_id)


def program_in(word: str, param_hint: str) -> str:
    """Return the program that the first word of a server's command means. Raises typer.BadParameter."""
    with wrong_usage(param_hint):
        program = user_path("the program", word)
    if shutil.which(program) is None:
        hint = (
            ". The command does not run in a shell; prefix it with `env` to set an environment variable"
            if "=" in word
            else ""
        )
        raise typer.BadParameter(f"no such program: {word!r}{hint}", param_hint=param_hint)
    return program


def params_in(method: str, text: str) -> Any:
    """Return the params that a call was given as JSON. Raises typer.BadParameter."""
    try:
        rpc.encode_params(method, params := payload_in(text, "JSON"))
    except RpcError as error:
        raise typer.BadParameter(error.message) from None
    return params


def _guest(path: Path | None, seeds: list[str] | None, network_key: Path | None) -> P2PNode:
    """Return a temporary node that calls on behalf of the key in `path`.

    The node has a new identity and a delegation from that key, so that many commands can use the key at once.
    """
    if not seeds:
        raise typer.BadParameter("specify the address of a running node", param_hint="--bootstrap")
    node = P2PNode(Identity.create(), None, seeds, allow=(), network_key=network_key_in(network_key))
    if path is not None:
        with reported():
            node._core.client.delegation = delegate(identity_in(path), node.node_id)
    return node


@asynccontextmanager
async def _joined(node: P2PNode) -> AsyncIterator[None]:
    """Start the node, and yield once any seed has responded. Raises ConnectionError if all of them fail."""
    async with node:
        for join in asyncio.as_completed(node._joins):
            if await join:
                break
        else:
            raise ConnectionError("no bootstrap node responded: check --bootstrap and --network-key")
        yield


async def _list(node: P2PNode) -> None:
    async with _joined(node):
        for peer in sorted(node.peer_registry.list_peers(), key=lambda peer: peer.node_id):
            print_agents(peer.node_id, peer.agents)


def print_agents(owner: str, agents: Mapping[str, Iterable[str]]) -> None:
    """Print a line for each agent of a node or member: its target and its capabilities."""
    for name, capabilities in sorted(agents.items()):
        typer.echo(printable(f"{owner}:{name}  {' '.join(capabilities)}".rstrip()))


async def _call(node: P2PNode, target: str, method: str, params: Any) -> None:
    async with _joined(node):
        response = await node.call_agent(target, method, params)
    print_response(method, response)


def print_response(method: str, response: Mapping[str, Any]) -> None:
    """Print the result of a JSON-RPC response, or its error on stderr. Raises typer.Exit if the call has failed."""
    if "error" in response:
        typer.echo(json.dumps(response["error"]), err=True)
        raise typer.Exit(1)
    typer.echo(json.dumps(response["result"]))
    match method, response["result"]:
        case "tools/call", {"isError": True}:  # which is how MCP reports a tool's failure
            raise typer.Exit(1)


async def bridge_stdio(node: AbstractAsyncContextManager[object], bridge: Bridge) -> None:
    """Run a node or mesh, and its bridge on stdin and stdout, until the bridge ends or SIGTERM comes."""
    end = termination()
    unwritten = bytearray()
    async with node:
        threading.Thread(target=_read_input, args=(bridge, asyncio.get_running_loop()), daemon=True).start()
        running = asyncio.create_task(bridge.run())
        output = asyncio.create_task(_write_output(bridge, unwritten))
        ended = asyncio.create_task(end.wait())
        await asyncio.wait([output, ended], return_when=asyncio.FIRST_COMPLETED)
        await end_task(output)
        await end_task(running)
    for task in (output, running):
        if not task.cancelled():
            task.result()
    # `reported` ignores a BrokenPipeError if the reader of stdout has exited, as with `| head`.
    if bridge.unanswered:
        raise BrokenPipeError(f"terminated before {bridge.unanswered} of the requests had a response")
    if unwritten:
        raise BrokenPipeError("terminated before the client had read all messages")


def _read_input(bridge: Bridge, loop: asyncio.AbstractEventLoop) -> None:
    """Forward the lines of stdin to the bridge. This runs in a thread, since an event loop cannot poll a file."""
    with suppress(RuntimeError, CancelledError):  # the loop has ended
        # Not sys.stdin, whose lock the interpreter needs when it exits.
        with suppress(OSError), open(0, "rb", closefd=False) as lines:
            for line in lines:
                if message := line.removeprefix(codecs.BOM_UTF8).strip():
                    asyncio.run_coroutine_threadsafe(bridge.send(message), loop).result()
        loop.call_soon_threadsafe(bridge.end_input)


async def _write_output(bridge: Bridge, unwritten: bytearray) -> None:
    """Write each message as one line. After a cancellation, `unwritten` has the bytes that were not written."""
    with open(os.dup(1), "wb", buffering=0) as stdout:  # noqa: ASYNC230  # SIGTERM may redirect the original
        while (data := await bridge.receive()) is not None:
            unwritten += data.replace(b"\n", b" ").replace(b"\r", b" ") + b"\n"
            await write_all(stdout.fileno(), unwritten)


async def write_all(descriptor: int, unwritten: bytearray) -> None:
    """Write in pieces that cannot block. A thread that waits for the reader would keep the program from exiting."""
    loop = asyncio.get_running_loop()
    writable = asyncio.Event()
    while unwritten:
        if select.select([], [descriptor], [], 0)[1]:
            del unwritten[: os.write(descriptor, unwritten[: select.PIPE_BUF])]
            continue
        writable.clear()
        loop.add_writer(descriptor, writable.set)
        try:
            await writable.wait()
        finally:
            loop.remove_writer(descriptor)
