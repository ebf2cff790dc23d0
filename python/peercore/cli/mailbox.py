"""``python -m peercore mailbox``: keep messages for agents that sleep."""

from __future__ import annotations

import math
import sqlite3
from typing import Annotated, Any

import typer

from peercore import Node
from peercore.cli import PROGRAM
from peercore.cli.commands import new_app, require_command
from peercore.cli.failures import reported
from peercore.cli.node import print_json, run_async, termination
from peercore.cli.node_options import (
    PEER_IDS,
    KeyFile,
    Listen,
    NetworkKey,
    Relays,
    Stun,
    Turn,
    listening_node,
    stun_and_turn,
)
from peercore.mailbox.server import DEFAULT_MAX_BYTES, DEFAULT_MAX_MESSAGES, DEFAULT_TTL_S, Mailbox
from peercore.node.errors import NodeError
from peercore.queue.offline_queue import PersistentOfflineQueue

_EPILOG = f"""\b
Messages are sealed for one mailbox's id: give it an --identity, or what waits is of no use after a restart.
Exit codes: 0 done, 1 it could not listen or open its queue, 2 wrong usage, 130 interrupted.

\b
Example:
  {PROGRAM} mailbox serve mail.db --identity mailbox.pem --listen tcp://0.0.0.0:7600 --allow 5f1c… --allow 91c0…
"""

app = new_app("Keep sealed messages for agents that sleep or cannot be dialled.", _EPILOG)
app.callback(invoke_without_command=True)(require_command)


@app.command(epilog=_EPILOG)
def serve(
    allow: Annotated[
        list[str],
        typer.Option(
            help="Peer id that may send and receive; may be given several times.", show_default=False, callback=PEER_IDS
        ),
    ],
    queue: Annotated[str, typer.Argument(help="The queue's file, or its postgresql:// URL.")] = "data/mailbox.db",
    listen: Listen = None,
    identity: KeyFile = None,
    max_messages: Annotated[int, typer.Option(min=1, help="For each recipient.")] = DEFAULT_MAX_MESSAGES,
    max_bytes: Annotated[int, typer.Option(min=1, help="For each recipient.")] = DEFAULT_MAX_BYTES,
    ttl: Annotated[float, typer.Option(min=0.001, help="Seconds for which a message is kept.")] = DEFAULT_TTL_S,
    network_key: NetworkKey = None,
    relays: Relays = None,
    stun: Stun = None,
    turn: Turn = None,
) -> None:
    """Run a mailbox. The first line has its peer id and its addresses. Ctrl-C or SIGTERM ends it."""
    if not ttl < math.inf:
        raise typer.BadParameter(f"{ttl} is not a number of seconds", param_hint="--ttl")
    servers = stun_and_turn(stun, turn, listen or [])
    with reported("mailbox", sqlite3.Error, NodeError):
        try:
            store = PersistentOfflineQueue(queue)
        except ValueError as error:
            raise typer.BadParameter(str(error), param_hint="QUEUE") from None
        node = listening_node(identity, network_key, listen, relays, **servers)
        run_async(
            _serve(node, store, identity is None, allow=allow, max_messages=max_messages, max_bytes=max_bytes, ttl=ttl)
        )


async def _serve(node: Node, queue: PersistentOfflineQueue, is_temporary: bool, **options: Any) -> None:
    end = termination()
    async with node, queue, Mailbox(node, queue, **options):
        if is_temporary:
            warning = "without --identity the mailbox's id changes at each start, and the mail that waits is lost"
            typer.echo(f"Warning: {warning}", err=True)
        print_json({"peer_id": node.peer_id, "addresses": node.addresses})
        await end.wait()
