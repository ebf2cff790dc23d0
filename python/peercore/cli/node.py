"""``python -m peercore node``: runs a node or a relay, pings a node, sends a message, or checks for a NAT.

The other network commands reuse its helpers, such as `run_async`, `termination` and `print_json`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import select
import signal
import stat
import sys
import time
from collections.abc import Coroutine, Iterator
from itertools import filterfalse
from pathlib import Path
from typing import Annotated, Any
lazy import statistics

import typer

from peercore import Node, Relay, _core
from peercore.base.json_form import as_json
from peercore.base.open_files import raise_limit
from peercore.base.platform.stdout import reader_watch
from peercore.base.url import without_credentials
from peercore.cli.commands import argument, exit_codes, new_app, option
from peercore.cli.failures import discard_output, reported
from peercore.cli.node_options import (
    ADDRESSES,
    LOOPBACK,
    PEER_IDS,
    KeyFile,
    Listen,
    NetworkKey,
    Relays,
    Stun,
    Turn,
    checked_by,
    dialling_node,
    identity_in,
    listening_node,
    stun_and_turn,
)
from peercore.cli.program import PROGRAM
from peercore.identity import check_peer_id
from peercore.node.errors import NodeError, RequestFailed
from peercore.node.nat import check as nat
from peercore.node.nat.relay_client import Observation, check_address
from peercore.node.nat.servers import StunServer, read_stun

_HELP = """\
Run a node or a relay, ping a node, send a message, or check for a NAT.

Without a subcommand, runs a node until Ctrl-C or SIGTERM. The first line of output is a JSON object with the node's
peer id and addresses. The node prints each incoming message as a line of JSON, and echoes the payload of each request.
"""
_EPILOG = f"""\
An address is tcp://HOST:PORT, tls://HOST:PORT, quic://HOST:PORT, ws://HOST:PORT, wss://HOST:PORT, unix:///PATH or
pipe://NAMESPACE/NAME. Port 0 selects a free port. A message broker address is redis://HOST/NAME,
nats://HOST/NAME or amqp://HOST/NAME. To connect through a relay, use relay://HOST:PORT with --peer-id.

--stun and --turn require a quic:// address in --listen.

{exit_codes("The other node was unreachable or rejected the request.")}

\b
Examples:
  {PROGRAM} node --listen tcp://127.0.0.1:7400 --identity node.pem
  {PROGRAM} node ping tcp://127.0.0.1:7400
  {PROGRAM} node send tcp://127.0.0.1:7400 note '{{"n": 1}}' --request
  {PROGRAM} node relay 5f1c…=tcp://10.0.0.2:7400 --listen tcp://0.0.0.0:7500
  {PROGRAM} node relay --allow 5f1c… --listen tcp://0.0.0.0:7500
  {PROGRAM} node check relay://192.0.2.1:7500 --identity node.pem
  {PROGRAM} node check stun:192.0.2.1:3478 stun:192.0.2.2:3478
"""

app = new_app(_HELP, _EPILOG)


def _check_text(word: str) -> None:
    if re.search("[\udc80-\udcff]", word):  # Python decodes invalid bytes in arguments as these surrogates
        raise ValueError(f"{os.fsencode(word)!r:.80} is not UTF-8; check the terminal's encoding")


def _check_known_peer(word: str) -> None:
    peer_id, is_there, address = word.partition("=")
    if not is_there:
        raise ValueError(f"{without_credentials(word)!r} is not PEER_ID=ADDRESS")
    check_peer_id(peer_id)
    _core.Node.check_address(address)


def _is_stun(word: str) -> bool:
    return word.strip().lower().startswith("stun")


Address = Annotated[str, argument("The address of the other node, such as tcp://127.0.0.1:7400.", ADDRESSES)]
MessageType = Annotated[
    str,
    argument("The message type, which selects the receiver's handler.", checked_by(_check_text), metavar="TYPE"),
]
PeerId = Annotated[
    str | None,
    option("ID", "The expected peer id of the remote node. Default: accept any node at the address.", PEER_IDS),
]


@app.callback(invoke_without_command=True)
def node(
    context: typer.Context,
    listen: Listen = None,
    identity: KeyFile = None,
    status_for: Annotated[
        list[str] | None,
        option(
            "ID",
            "The peer id of a client that may read this node's health with `peercore status`. Can be repeated. "
            "Default: nobody.",
            PEER_IDS,
        ),
    ] = None,
    network_key: NetworkKey = None,
    relays: Relays = None,
    stun: Stun = None,
    turn: Turn = None,
) -> None:
    """Run a node if no command is given."""
    if runs_alone(context, listen, identity, status_for, network_key, relays, stun, turn):
        servers = stun_and_turn(stun, turn, listen or [])
        run_async(_serve(listening_node(identity, network_key, listen, relays, **servers), status_for or []))


@app.command()
def ping(
    address: Address,
    peer_id: PeerId = None,
    count: Annotated[int, typer.Option(min=1, metavar="N", help="How many pings to send.")] = 5,
    identity: KeyFile = None,
    network_key: NetworkKey = None,
) -> None:
    """Measure the round-trip time to a node."""
    run_async(_ping(dialling_node(identity, network_key), address, peer_id, count))


@app.command()
def send(
    address: Address,
    message_type: MessageType,
    payload: Annotated[str, typer.Argument(help="The payload, as JSON.")] = "null",
    peer_id: PeerId = None,
    request: Annotated[bool, typer.Option("--request", help="Wait for the response and print it as JSON.")] = False,
    identity: KeyFile = None,
    network_key: NetworkKey = None,
) -> None:
    """Send one message to a node.

    Put -- before a payload that starts with a minus sign.
    """
    value = payload_in(payload)  # validated first, so that a usage error creates no key file
    run_async(_send(dialling_node(identity, network_key), address, peer_id, message_type, value, request))


@app.command()
def relay(
    peers: Annotated[
        list[str] | None,
        argument(
            "The peer ids and addresses of nodes that the relay connects to directly.",
            checked_by(_check_known_peer),
            metavar="[PEER_ID=ADDRESS]...",
        ),
    ] = None,
    listen: Annotated[
        list[str] | None,
        option(
            "ADDRESS",
            "An address to listen on, as tcp://HOST:PORT or unix:///PATH. Can be repeated. Default: a free port on "
            "127.0.0.1 (local connections only).",
            ADDRESSES,
        ),
    ] = None,
    allow: Annotated[
        list[str] | None,
        option(
            "ID",
            "The peer id of a node that is allowed to make a reservation. That node connects to the relay with "
            "--relay, so it needs no inbound connections. Can be repeated.",
            PEER_IDS,
        ),
    ] = None,
) -> None:
    """Run a relay for nodes that are not directly reachable.

    The first line of output is a JSON object with the relay's addresses. Other nodes connect to these instead of the
    target node's address. Runs until Ctrl-C or SIGTERM.
    """
    if not peers and not allow:
        raise typer.BadParameter("specify a peer, as PEER_ID=ADDRESS or with --allow PEER_ID")
    known: dict[str, str] = {}
    for peer_id, _, address in (each.partition("=") for each in peers or []):
        if known.setdefault(peer_id, address) != address:
            raise typer.BadParameter(f"{peer_id} is given two addresses; keep one", param_hint="PEERS")
    run_async(_relay(listen or [LOOPBACK], known, allow or []))


@app.command()
def check(
    servers: Annotated[
        list[str],
        argument(
            "The servers to query, as relay://HOST:PORT or stun:HOST:PORT. One relay is enough, but two give a more "
            "reliable result. STUN requires two servers to detect the NAT type.",
            checked_by(lambda word: read_stun(word) if _is_stun(word) else check_address(word)),
            metavar="SERVER...",
        ),
    ],
    identity: Annotated[
        Path | None,
        option(
            "FILE",
            "Also check that each relay grants a reservation to this private key. The file is created if it does not "
            "exist.",
        ),
    ] = None,
) -> None:
    """Check whether this machine is behind a NAT.

    Prints the public address seen by the relays or STUN servers, and whether direct connections are likely to work.
    """
    stun = [read_stun(each) for each in servers if _is_stun(each)]
    relays = list(filterfalse(_is_stun, servers))
    if identity is not None and not relays:
        raise typer.BadParameter("checking a reservation requires a relay:// address", param_hint="--identity")
    if stun:
        run_async(_check_by_stun(stun))
    if relays:
        run_async(_check(relays, identity))


def runs_alone(context: typer.Context, *options: Any) -> bool:
    """Whether a group is called without one of its commands. Raises typer.BadParameter for options before a command."""
    if context.invoked_subcommand is not None and any(options):
        raise typer.BadParameter(f"options must come after the {context.invoked_subcommand!r} subcommand")
    return context.invoked_subcommand is None


def run_async(work: Coroutine[Any, Any, None]) -> None:
    """Run a command's coroutine, and turn expected errors into a message and an exit code."""
    with reported("", NodeError, ValueError, TimeoutError):
        asyncio.run(work)


def payload_in(text: str, name: str = "PAYLOAD") -> Any:
    """Return the payload that a command was given as JSON. `name` is what its usage calls it."""
    try:
        _check_text(text)
        return json.loads(text)
    except ValueError as error:
        hint = (
            ". A string needs double quotes, protected from the shell, as in '\"hello\"'" if text[:1].isalpha() else ""
        )
        raise typer.BadParameter(f"not JSON: {error}{hint}", param_hint=name) from None
    except RecursionError:
        raise typer.BadParameter("nested too deeply", param_hint=name) from None


def termination(*, is_server: bool = False) -> asyncio.Event:
    """Return an event that is set on SIGTERM, or when the reader of stdout exits.

    With `is_server`, the reader counts only if stdout is a pipe, as with ``| head``. A server survives the loss of its
    terminal or of journald's socket. Its limit on open files is also raised.
    """
    if is_server:
        raise_limit()
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    watch = reader_watch()

    def free_loop(*_: Any) -> None:
        if not select.select([], [sys.stdout], [], 0)[1]:
            discard_output()  # unblocks a print that waits for a paused reader, such as `less`

    def on_reader_gone() -> None:
        loop.remove_reader(watch)
        if is_server and not stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode):
            discard_output(with_stderr=True)
        else:
            stopping.set()

    loop.add_signal_handler(signal.SIGTERM, stopping.set)
    # The loop is still woken by the signal. This handler runs too, even while a print blocks the loop.
    signal.signal(signal.SIGTERM, free_loop)
    loop.add_reader(watch, on_reader_gone)
    return stopping


class MessagePrinter:
    """Prints the messages of a command that runs until `termination`, or until one cannot be printed."""

    def __init__(self) -> None:
        self._end = termination()
        self._error: OSError | None = None

    def print(self, line: Any) -> None:
        """Print a line of JSON. An error is left to `until_end`, because a node would only log it."""
        try:
            print_json(line)
        except OSError as error:  # a full disk, or a reader that has gone as with `| head`
            self._error = error
            self._end.set()

    async def until_end(self) -> None:
        """Wait for the end. Raises the OSError that caused it."""
        await self._end.wait()
        if self._error is not None:
            raise self._error


async def _serve(running: Node, status_for: list[str]) -> None:
    def show(message: Any) -> Any:
        printer.print({"sender": message.sender, "type": message.type, "payload": message.payload})
        return message.payload

    from peercore.metrics import Monitor

    raise_limit()
    printer = MessagePrinter()
    async with running:
        running.on("*", show)
        running.on("ping", lambda message: message.payload)
        running.on("status", Monitor(node=running).answer_to(*status_for))
        print_json({"peer_id": running.peer_id, "addresses": running.addresses})
        await printer.until_end()


async def _ping(own: Node, address: str, peer_id: str | None, count: int) -> None:
    async with own:
        begun = time.perf_counter()
        peer = await own.dial(address, peer_id)
        typer.echo(f"{peer}: linked in {1000 * (time.perf_counter() - begun):.2f} ms")
        times = []
        for number in range(count):
            begun = time.perf_counter()
            with contextlib.suppress(RequestFailed):  # an error response is a round trip too
                await own.request(peer, "ping", number)
            times.append(1000 * (time.perf_counter() - begun))
        typer.echo(f"{count} responses: fastest {min(times):.2f} ms, median {statistics.median(times):.2f} ms")


async def _send(own: Node, address: str, peer_id: str | None, kind: str, payload: Any, request: bool) -> None:
    async with own:
        peer = await own.dial(address, peer_id)
        if request:
            print_json(await own.request(peer, kind, payload))
        else:
            await own.send(peer, kind, payload)


async def _relay(listen: list[str], peers: dict[str, str], allow: list[str]) -> None:
    end = termination(is_server=True)
    with Relay(listen, peers, allow=allow) as running:
        print_json({"addresses": running.addresses})
        await end.wait()


async def _check_by_stun(servers: list[StunServer]) -> None:
    seen = await nat.observe_by_stun(servers)
    typer.echo(f"outside address for UDP: {seen[0].outside}\n{nat.meaning(seen)}")


async def _check(relays: list[str], key_file: Path | None) -> None:
    addresses = [check_address(address) for address in relays]
    identity = identity_in(key_file) if key_file is not None else None
    seen: list[Observation] = []
    for address in addresses:
        with _about_relay(address):
            seen += await nat.observe(address, seen[0].local if seen else None)
    typer.echo(f"outside address: {seen[0].outside}\n{nat.meaning(seen)}")
    if identity is not None:
        for address in addresses:
            with _about_relay(address):
                await nat.try_reservation(address, identity)
            typer.echo(f"{address} grants this identity a reservation")


@contextlib.contextmanager
def _about_relay(address: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        reason = "connection refused" if isinstance(error, ConnectionRefusedError) else str(error) or "no response"
        raise ConnectionError(f"{address}: {reason}") from None


def print_json(value: Any) -> None:
    """Print a message's payload, or a map with one, as a line."""
    print(json.dumps(as_json(value)), flush=True)
