"""``python -m peercore mailbox``: runs a `Mailbox`, which stores encrypted messages for offline nodes."""

from __future__ import annotations

import math
import sqlite3
from pathlib import Path
from typing import Annotated, Any

import typer

from peercore import Node
from peercore.cli.commands import exit_codes, new_app, option, require_command, wrong_usage
from peercore.cli.failures import reported
from peercore.cli.node import print_json, run_async, termination
from peercore.cli.node_options import (
    PEER_IDS,
    Listen,
    NetworkKey,
    Relays,
    Stun,
    Turn,
    listening_node,
    stun_and_turn,
)
from peercore.cli.program import PROGRAM
from peercore.mailbox.server import DEFAULT_MAX_BYTES, DEFAULT_MAX_MESSAGES, Mailbox
from peercore.node.errors import NodeError
from peercore.queue.offline_queue import PersistentOfflineQueue

_EPILOG = f"""\
{exit_codes("The mailbox could not listen or could not open its queue.")}

\b
Example:
  {PROGRAM} mailbox serve mail.db --identity mailbox.pem --listen tcp://0.0.0.0:7600 --allow 5f1c… --allow 91c0…
"""

app = new_app("Store encrypted messages for nodes that are offline or not directly reachable.", _EPILOG)
app.callback(invoke_without_command=True)(require_command)


@app.command(epilog=_EPILOG)
def serve(
    allow: Annotated[
        list[str],
        option(
            "ID",
            "The peer id of a node that may send and receive messages through this mailbox. Can be repeated.",
            PEER_IDS,
        ),
    ],
    identity: Annotated[
        Path,
        option(
            "FILE",
            "The private key file, which determines the mailbox's peer id. Created if it does not exist. Keep it, "
            "because stored messages are bound to that id.",
        ),
    ],
    queue: Annotated[
        str, typer.Argument(help="The file or postgresql:// URL to store messages in.")
    ] = "data/mailbox.db",
    listen: Listen = None,
    max_messages: Annotated[
        int, typer.Option(min=1, metavar="N", help="The maximum number of messages stored per recipient.")
    ] = DEFAULT_MAX_MESSAGES,
    max_bytes: Annotated[
        int, typer.Option(min=1, metavar="N", help="The maximum number of bytes stored per recipient.")
    ] = DEFAULT_MAX_BYTES,
    ttl: Annotated[
        float | None,
        typer.Option(
            min=0.001,
            metavar="SECONDS",
            help="The time to live of an undelivered message, in seconds. Default: no limit, but a recipient's full "
            "box deletes messages that are over 30 days old to make room.",
        ),
    ] = None,
    network_key: NetworkKey = None,
    relays: Relays = None,
    stun: Stun = None,
    turn: Turn = None,
) -> None:
    """Run a mailbox.

    The mailbox stores messages until their recipients fetch them, and cannot decrypt them. The first line of output is
    a JSON object with the node's peer id and addresses. Runs until Ctrl-C or SIGTERM.
    """
    if ttl is not None and not ttl < math.inf:
        raise typer.BadParameter(f"{ttl} is not a number of seconds", param_hint="--ttl")
    servers = stun_and_turn(stun, turn, listen or [])
    with reported("mailbox", sqlite3.Error, NodeError):
        with wrong_usage("QUEUE"):
            store = PersistentOfflineQueue(queue)
        node = listening_node(identity, network_key, listen, relays, **servers)
        run_async(_serve(node, store, allow=allow, max_messages=max_messages, max_bytes=max_bytes, ttl=ttl))


async def _serve(node: Node, queue: PersistentOfflineQueue, **options: Any) -> None:
    end = termination(is_server=True)
    async with node, queue, Mailbox(node, queue, **options):
        print_json({"peer_id": node.peer_id, "addresses": node.addresses})
        await end.wait()
