"""``python -m peercore topic``: publishes a message, or prints the messages that match a topic filter.

There is no broker. Each command starts its own node, which reaches the others through the addresses in ``--join``.
"""

from __future__ import annotations

from typing import Annotated, Any

import typer

from peercore import Node
from peercore.base.url import scheme_of
from peercore.cli.commands import argument, exit_codes, new_app, option, require_command, wrong_usage
from peercore.cli.failures import complain
from peercore.cli.node import payload_in, print_json, run_async, termination
from peercore.cli.node_options import (
    KeyFile,
    Listen,
    NetworkKey,
    Relays,
    Stun,
    Turn,
    check_node_address,
    checked_by,
    dialling_node,
    listening_node,
    stun_and_turn,
)
from peercore.cli.program import PROGRAM
from peercore.node.errors import Unconfirmed
from peercore.topics import TopicMessage, Topics
from peercore.topics.names import check_filter, check_name
from peercore.transports.addresses import RELAY_SCHEMES, public_form

_EPILOG = f"""\
--join takes the address of any one node that uses topics. Omit it for the first subscriber.

{exit_codes("No node that uses topics was reachable.")}

\b
Examples:
  {PROGRAM} topic sub 'sensors/#' --listen tcp://127.0.0.1:7400
  {PROGRAM} topic pub sensors/door '{{"open": true}}' --join tcp://127.0.0.1:7400 --retain
"""
_JOIN_HELP = "The address of a node that uses topics, such as a running `topic sub`. Can be repeated."

app = new_app("Publish to a topic, or subscribe to topics.", _EPILOG)
app.callback(invoke_without_command=True)(require_command)

Qos = Annotated[
    int,
    typer.Option(
        min=0,
        max=1,
        metavar="0|1",
        help="The MQTT quality of service (QoS) level. Both levels are delivered the same way.",
    ),
]


def _check_joinable(address: str) -> None:
    check_node_address(address)
    if scheme_of(address.strip()) in RELAY_SCHEMES:
        raise ValueError("a relay address cannot be used without a peer id: use an address that the node listens on")


@app.command()
def pub(
    topic: Annotated[str, argument("The name of the topic, such as sensors/door.")],
    join: Annotated[list[str], option("ADDRESS", _JOIN_HELP, checked_by(_check_joinable))],
    payload: Annotated[str, argument("The payload, as JSON. Default: empty.")] = "",
    qos: Qos = 0,
    retain: Annotated[
        bool,
        typer.Option(
            "--retain",
            help="Retain the message for future subscribers, replacing the topic's previous retained message. "
            "Without a payload, delete the retained message.",
        ),
    ] = False,
    identity: KeyFile = None,
    network_key: NetworkKey = None,
) -> None:
    """Publish one message.

    Exits with 0 once another node acknowledges the message.
    """
    with wrong_usage("TOPIC"):
        check_name(topic)
    value = payload_in(payload) if payload else b""
    run_async(_publish(dialling_node(identity, network_key), join, (topic, value, qos, retain)))


@app.command()
def sub(
    filter: Annotated[
        str,
        argument(
            "The topics to subscribe to, such as sensors/+/door or sensors/#. The + wildcard matches one level, and "
            "a trailing # matches any number of levels."
        ),
    ],
    join: Annotated[list[str] | None, option("ADDRESS", _JOIN_HELP, checked_by(_check_joinable))] = None,
    listen: Listen = None,
    qos: Qos = 0,
    count: Annotated[
        int, typer.Option(min=0, metavar="N", help="Exit after this many messages. 0 means no limit.")
    ] = 0,
    identity: KeyFile = None,
    network_key: NetworkKey = None,
    relays: Relays = None,
    stun: Stun = None,
    turn: Turn = None,
) -> None:
    """Subscribe to topics and print their messages.

    The first line of output is a JSON object with the node's peer id and addresses. Each message follows as a line of
    JSON. Runs until Ctrl-C or SIGTERM.
    """
    with wrong_usage("FILTER"):
        check_filter(filter)
    node = listening_node(identity, network_key, listen, relays, **stun_and_turn(stun, turn, listen or []))
    run_async(_subscribe(node, join or [], filter, qos, count))


async def _dial_any(node: Node, addresses: list[str]) -> None:
    """Dial all; name each that fails, and raise if none works."""
    errors: list[tuple[str, OSError]] = []
    for address in addresses:
        try:
            await node.dial(address)
        except OSError as error:
            errors.append((address, error))
    last = errors.pop()[1] if errors and len(errors) == len(addresses) else None
    for address, failure in errors:
        complain("topic", f"cannot join through {public_form(address)}: {failure}")
    if last is not None:
        raise last


async def _publish(node: Node, others: list[str], message: tuple[str, Any, int, bool]) -> None:
    async with node, Topics(node) as topics:
        await _dial_any(node, others)
        await topics.publish(*message)
    if topics.get_stats()["unconfirmed"]:
        raise _nobody_at(others)


def _nobody_at(addresses: list[str]) -> Unconfirmed:
    return Unconfirmed(f"no node with topics responded at {', '.join(map(public_form, addresses))}")


async def _subscribe(node: Node, others: list[str], filter: str, qos: int, count: int) -> None:
    def show(message: TopicMessage) -> None:
        nonlocal count
        if end.is_set():
            return
        try:
            print_json({name: getattr(message, name) for name in ("topic", "payload", "sender", "retained")})
        except BrokenPipeError:  # the reader has gone, as with `| head`
            end.set()
        # A count of 0 means no limit. It goes negative, and never matches.
        if (count := count - 1) == 0:
            end.set()

    end = termination()
    async with node, Topics(node) as topics:
        await _dial_any(node, others)
        await topics.subscribe(filter, show, qos)
        if others and not topics.neighbours:
            raise _nobody_at(others)
        print_json({"peer_id": node.peer_id, "addresses": node.addresses})
        await end.wait()
