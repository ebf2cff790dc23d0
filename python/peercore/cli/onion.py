"""``python -m peercore onion``: runs an onion relay, or sends a message through a chain of them.

Relays find each other through a `DistributedRegistry`. ``send`` starts with an empty one, so it retries until gossip
has brought it the recipient and enough relays.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from typing import Annotated, Any

import typer

from peercore import Node
from peercore.base.open_files import raise_limit
from peercore.cli.commands import argument, exit_codes, new_app, option
from peercore.cli.node import MessagePrinter, MessageType, payload_in, print_json, run_async, runs_alone
from peercore.cli.node_options import (
    ADDRESSES,
    PEER_IDS,
    KeyFile,
    Listen,
    NetworkKey,
    dialling_node,
    listening_node,
)
from peercore.cli.program import PROGRAM
from peercore.node.errors import TooFewRelays, UnknownPeer
from peercore.services.distributed_registry import DistributedRegistry

_HELP = """\
Run an onion relay, or send a message through onion relays.

Onion routing sends a message through a chain of relays. With two or more relays in the chain, no single relay learns
both the sender and the recipient.

Without a subcommand, runs a relay until Ctrl-C or SIGTERM. The first line of output is a JSON object with the node's
peer id and addresses. The relay forwards other nodes' packets. It prints messages addressed to it as lines of JSON, and
echoes the payload of each request.
"""
_EPILOG = f"""\
Relays discover each other by gossip, so --join needs the address of only one relay. A relay advertises its first listen
address, replacing 0.0.0.0 with the machine's IP address. That address must be reachable from the other relays.

{exit_codes("The message was not acknowledged, or too few relays were found.")}

\b
Examples:
  {PROGRAM} onion --listen tcp://127.0.0.1:7500
  {PROGRAM} onion --join tcp://127.0.0.1:7500
  {PROGRAM} onion send 5f1c… note '{{"n": 1}}' --join tcp://127.0.0.1:7500 --hops 2 --request
"""
_GOSSIP_S = 1.0
_FAST_GOSSIP_S = 0.1
"""The gossip interval of ``send``, which needs the list of relays at once."""

app = new_app(_HELP, _EPILOG)


@app.callback(invoke_without_command=True)
def onion(
    context: typer.Context,
    listen: Listen = None,
    join: Annotated[
        list[str] | None,
        option(
            "ADDRESS", "The address of another onion relay. Omit it for the first relay. Can be repeated.", ADDRESSES
        ),
    ] = None,
    identity: KeyFile = None,
    network_key: NetworkKey = None,
) -> None:
    """Run a relay if no command is given."""
    if runs_alone(context, listen, join, identity, network_key):
        run_async(_serve(listening_node(identity, network_key, listen, None, onion_relay=True), join or []))


@app.command()
def send(
    peer_id: Annotated[str, argument("The peer id of the recipient.", PEER_IDS)],
    message_type: MessageType,
    join: Annotated[
        list[str],
        option(
            "ADDRESS",
            "The address of an onion relay, used to discover the others. Can be repeated.",
            ADDRESSES,
        ),
    ],
    payload: Annotated[str, typer.Argument(help="The payload, as JSON.")] = "null",
    hops: Annotated[
        int, typer.Option(min=1, max=5, metavar="N", help="How many relays the message passes through.")
    ] = 3,
    request: Annotated[bool, typer.Option("--request", help="Wait for the response and print it as JSON.")] = False,
    timeout: Annotated[
        float,
        typer.Option(
            min=0.1,
            metavar="SECONDS",
            help="The timeout, in seconds, for finding enough relays and receiving the acknowledgment or response.",
        ),
    ] = 30.0,
    network_key: NetworkKey = None,
) -> None:
    """Send one message through onion relays.

    Exits with 0 once the recipient acknowledges the message.
    """
    message = peer_id, message_type, payload_in(payload)
    run_async(_send(dialling_node(None, network_key), join, message, hops, request, timeout))


@contextlib.asynccontextmanager
async def _member(node: Node, others: list[str], gossip_interval: float) -> AsyncIterator[DistributedRegistry]:
    """Run the node with a registry that gossips with the nodes at `others`."""
    async with node:
        interval: Any = gossip_interval  # an int in v1.2
        registry = DistributedRegistry(node.peer_id, gossip_interval=interval, transport=node)
        for address in others:
            await node.dial(address)
        await registry.start()
        try:
            yield registry
        finally:
            await registry.stop()


async def _serve(node: Node, others: list[str]) -> None:
    raise_limit()
    printer = MessagePrinter()
    async with _member(node, others, _GOSSIP_S) as registry:

        def show(message: Any) -> Any:
            printer.print({"anonymous": message.anonymous, "type": message.type, "payload": message.payload})
            return message.payload

        node.on("*", show)
        await node.onion.join(registry)
        print_json({"peer_id": node.peer_id, "addresses": node.addresses})
        await printer.until_end()


async def _send(
    node: Node, others: list[str], message: tuple[str, str, Any], hops: int, request: bool, timeout: float
) -> None:
    async with _member(node, others, _FAST_GOSSIP_S) as registry:
        await node.onion.join(registry, announce=False)
        end = time.monotonic() + timeout
        while True:
            left = end - time.monotonic()
            try:
                if request:
                    print_json(await node.onion.request(*message, hops=hops, timeout=left))
                else:
                    await node.onion.send(*message, hops=hops, timeout=left)
                return
            except (UnknownPeer, TooFewRelays) as error:  # the registry may not have heard of them yet
                if left < 2 * _FAST_GOSSIP_S:
                    if isinstance(error, UnknownPeer):
                        raise UnknownPeer(f"the relays could not find peer {message[0]}") from None
                    raise
                await asyncio.sleep(_FAST_GOSSIP_S)
