"""``python -m peercore agent``: put a stdio MCP server on the mesh, and reach it from anywhere."""

from __future__ import annotations

import asyncio
import json
import logging
import re
import shutil
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, Optional

import typer

from peercore import Identity
from peercore.agents import P2PNode, Peer, RpcError, rpc
from peercore.agents.access import delegate
from peercore.agents.addresses import is_local
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.logs import printable
from peercore.cli import PROGRAM
from peercore.cli.commands import new_app
from peercore.cli.failures import complain, reported
from peercore.cli.node import KeyFile, identity_in, payload_in, print_json, run_async, termination

_EPILOG = f"""\b
A seed is the address of any node of the mesh, or PEER_ID=ADDRESS.
Exit codes: 0 done, 1 the call failed or the session was lost, 2 wrong usage, 130 interrupted.

\b
Examples:
  {PROGRAM} agent id --identity laptop.pem
  {PROGRAM} agent serve time --listen tcp://0.0.0.0:7400 --allow 91c0… -- mcp-server-time
  {PROGRAM} agent ls --bootstrap tcp://10.0.0.2:7400
  {PROGRAM} agent call 5f1c…:time tools/list --bootstrap tcp://10.0.0.2:7400 --identity laptop.pem
  {PROGRAM} agent connect 5f1c…:time --bootstrap tcp://10.0.0.2:7400 --identity laptop.pem
"""
_LAST_RESPONSES_S = 10.0
"""How long `connect` waits for responses once its input has ended."""
_Guest = AbstractAsyncContextManager[P2PNode]

app = new_app("Put a stdio MCP server on the mesh, and reach it from anywhere.", _EPILOG)


def _several(text: str) -> Any:
    return typer.Option(help=f"{text}; may be given several times.", show_default=False)


# Optional[...]: where an old typer meets Python 3.10, it does not know `list[str] | None`.
Seeds = Annotated[Optional[list[str]], _several("A seed")]  # noqa: UP045
Listen = Annotated[Optional[list[str]], _several("Where to listen, by default on loopback")]  # noqa: UP045
Allowed = Annotated[Optional[list[str]], _several("Peer id that may call, by default this user here")]  # noqa: UP045
NetworkKey = Annotated[Optional[Path], typer.Option(help="File with a private mesh's key, in hex.")]  # noqa: UP045
PassRoots = Annotated[
    Optional[bool],  # noqa: UP045
    typer.Option(
        "--roots/--no-roots",
        help="Whether a caller's roots reach the server. A file server serves them in place of the folders in its "
        "command. By default they do, with a warning.",
        show_default=False,
    ),
]
Target = Annotated[str, typer.Argument(metavar="NODE:NAME", help="The agent, as `ls` shows it.", show_default=False)]


@app.command()
def serve(
    name: Annotated[str, typer.Argument(help="The agent's name.", show_default=False)],
    command: Annotated[list[str], typer.Argument(metavar="-- COMMAND...", help="The server.", show_default=False)],
    listen: Listen = None,
    allow: Allowed = None,
    identity: KeyFile = None,
    bootstrap: Seeds = None,
    network_key: NetworkKey = None,
    roots: PassRoots = None,
) -> None:
    """Put a stdio MCP server on the mesh.

    The first line has the node's id and addresses. Ctrl-C or SIGTERM ends it.
    """
    if shutil.which(command[0]) is None:
        raise typer.BadParameter(f"no such program: {command[0]!r}", param_hint="COMMAND")
    if not allow and network_key is None and not all(map(is_local, listen or ())):
        complain("agent serve", "other hosts could reach this node: say who may call with --allow PEER_ID (allow=)")
        raise typer.Exit(2)
    logging.basicConfig(format=f"{PROGRAM} agent serve: %(message)s")

    async def run() -> None:
        end, addresses, key = termination(), listen or ["tcp://127.0.0.1:0"], _network_key(network_key)
        node = P2PNode(identity_in(identity), addresses, _seeds(bootstrap), allow=allow or None, network_key=key)
        node.register_agent(name, command, roots=roots)
        async with node:
            await node.find_agents(name)  # which waits for the server's tools
            addresses = node.peer_registry.advertised_addresses()
            print_json({"peer_id": node.node_id, "addresses": addresses, "agent": f"{node.node_id}:{name}"})
            await end.wait()

    run_async(run())


@app.command()
def connect(target: Target, identity: KeyFile = None, bootstrap: Seeds = None, network_key: NetworkKey = None) -> None:
    """Be the agent's MCP server on stdin and stdout, for an MCP host's configuration file."""
    run_async(_connect(_guest(identity, bootstrap, network_key), target))


@app.command()
def ls(identity: KeyFile = None, bootstrap: Seeds = None, network_key: NetworkKey = None) -> None:
    """List the agents of the mesh, with their capabilities."""
    run_async(_list(_guest(identity, bootstrap, network_key)))


@app.command()
def call(
    target: Target,
    method: Annotated[str, typer.Argument(help="Such as tools/list or tools/call.", show_default=False)],
    params: Annotated[str, typer.Argument(metavar="JSON", help="The params.")] = "{}",
    identity: KeyFile = None,
    bootstrap: Seeds = None,
    network_key: NetworkKey = None,
) -> None:
    """Call an agent and print the result as JSON; or the error, with exit code 1."""
    run_async(_call(_guest(identity, bootstrap, network_key), target, method, payload_in(params)))


@app.command("id")
def show_id(identity: Annotated[Path, typer.Option(help="File of the key, made if there is none.")]) -> None:
    """Print a key's peer id, for --allow."""
    with reported("agent id"):
        typer.echo(identity_in(identity).peer_id)


def _network_key(path: Path | None) -> bytes | None:
    if path is None:
        return None
    try:
        with path.open(encoding="utf-8-sig", errors="replace") as file:
            digits = file.read(1024).strip()
    except OSError as error:
        raise typer.BadParameter(str(error), param_hint="--network-key") from None
    if not re.fullmatch("[0-9a-fA-F]{64}", digits):
        text = f"{path} must hold 64 hex digits, as from `openssl rand -hex 32`"
        raise typer.BadParameter(text, param_hint="--network-key")
    return bytes.fromhex(digits)


def _seeds(given: list[str] | None) -> list[str | Peer]:
    return [Peer(*seed.partition("=")[::2], {}) if "=" in seed.partition("://")[0] else seed for seed in given or ()]


@asynccontextmanager
async def _guest(path: Path | None, seeds: list[str] | None, network_key: Path | None) -> AsyncIterator[P2PNode]:
    """Yield a node that calls in the name of a key, which any number of commands may do at once."""
    if not seeds:
        raise typer.BadParameter("give the address of a node of the mesh", param_hint="--bootstrap")
    node = P2PNode(Identity.create(), None, _seeds(seeds), allow=(), network_key=_network_key(network_key))
    if path is not None:
        node._client.delegation = delegate(identity_in(path), node.node_id)
    async with node:
        if not node.peer_registry.list_peers():
            raise ConnectionError("no seed responds: check --bootstrap and --network-key")
        yield node


async def _list(guest: _Guest) -> None:
    async with guest as node:
        for peer in sorted(node.peer_registry.list_peers(), key=lambda peer: peer.node_id):
            for name, capabilities in sorted(peer.agents.items()):
                typer.echo(printable(f"{peer.node_id}:{name}  {' '.join(capabilities)}".rstrip()))


async def _call(guest: _Guest, target: str, method: str, params: Any) -> None:
    async with guest as node:
        response = await node.call_agent(target, method, params)
    if "error" in response:
        typer.echo(json.dumps(response["error"]), err=True)
        raise typer.Exit(1)
    typer.echo(json.dumps(response["result"]))


async def _connect(guest: _Guest, target: str) -> None:
    end = termination()
    async with guest as node:
        try:
            bridge = _Bridge(await node._open_session(target), end)
        except RpcError as error:
            raise ConnectionError(error.message) from None
        threading.Thread(target=bridge.read_input, daemon=True).start()
        output, ended = asyncio.create_task(bridge.write_output()), asyncio.create_task(end.wait())
        await asyncio.wait([output, ended], return_when=asyncio.FIRST_COMPLETED)
        if not end.is_set():
            output.result()
        output.cancel()


class _Bridge:
    """Copies lines between stdio and a session. Threads do the I/O, since stdin and stdout may be files."""

    def __init__(self, stream: Stream, end: asyncio.Event) -> None:
        self._stream, self._end, self._loop = stream, end, asyncio.get_running_loop()
        self._pending: set[Any] = set()
        self._input_has_ended = False

    def read_input(self) -> None:
        # Not sys.stdin, whose lock the interpreter needs when it exits.
        with suppress(OSError, RuntimeError, CancelledError), open(0, "rb", closefd=False) as lines:
            for line in lines:
                if line.strip():
                    asyncio.run_coroutine_threadsafe(self._send(line.strip()), self._loop).result()
            self._loop.call_soon_threadsafe(self._on_end_of_input)

    async def write_output(self) -> None:
        while True:
            data = await self._stream.receive()
            await asyncio.to_thread(_write_line, data)
            with suppress(ValueError, TypeError, KeyError):
                if "method" not in (message := rpc.decode(data)):
                    self._pending.discard(message["id"])
            if self._input_has_ended and not self._pending:
                self._end.set()

    async def _send(self, line: bytes) -> None:
        request_id: Any = None
        with suppress(ValueError, RecursionError):
            match json.loads(line):
                case {"method": _, "id": int() | str() as request_id}:
                    self._pending.add(request_id)
                case {"method": "notifications/cancelled", "params": {"requestId": int() | str() as cancelled}}:
                    self._pending.discard(cancelled)
        try:
            await self._stream.send(line)
        except ValueError as error:
            self._pending.discard(request_id)
            _write_line(rpc.encode(rpc.error_response(request_id, rpc.Refused(rpc.INVALID_REQUEST, str(error)))))
        except StreamClosed:
            pass  # `write_output` reports it

    def _on_end_of_input(self) -> None:
        self._input_has_ended = True
        self._loop.call_later(_LAST_RESPONSES_S if self._pending else 0, self._end.set)


def _write_line(data: bytes) -> None:
    sys.stdout.buffer.write(data.replace(b"\n", b" ").replace(b"\r", b" ") + b"\n")
    sys.stdout.buffer.flush()
