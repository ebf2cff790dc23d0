"""The options of every command that runs a node, and the node that they describe."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import typer

from peercore import Identity, Node
from peercore.base.logs import printable
from peercore.base.paths import user_path
from peercore.base.text_files import read_text
from peercore.base.url import scheme_of
from peercore.base.variables import unquoted
from peercore.cli.commands import option, wrong_usage
from peercore.identity import check_peer_id
from peercore.node.arguments import check_ported
from peercore.node.nat.relay_client import check_address
from peercore.node.nat.servers import read_all, read_stun, read_turn
from peercore.transports.host import Host
from peercore.transports.schemes import Transports

LOOPBACK = "tcp://127.0.0.1:0"
_MAX_KEY_FILE_BYTES = 1024


def checked_by(check: Callable[[str], object]) -> Callable[[Any], Any]:
    """Return a typer callback that runs `check` on each value, and reports a ValueError as a usage error."""

    def callback(given: Any) -> Any:
        try:
            for word in [given] if isinstance(given, str) else given or ():
                check(word)
        except ValueError as error:
            raise typer.BadParameter(printable(str(error))) from None
        return given

    return callback


def check_node_address(address: str) -> None:
    """Raise ValueError unless a node can listen on the address or dial it, and ImportError for a missing extra."""
    Transports(Host("", 0, "")).check(address.strip())


ADDRESSES = checked_by(check_node_address)
PEER_IDS = checked_by(check_peer_id)

KeyFile = Annotated[
    Path | None,
    option(
        "FILE",
        "The private key file, which determines this node's peer id. Created if it does not exist. Default: a new "
        "key for each run.",
    ),
]
Listen = Annotated[
    list[str] | None,
    option(
        "ADDRESS",
        "An address to listen on, such as tcp://0.0.0.0:7400. Can be repeated. Default: a free port on 127.0.0.1 "
        "(local connections only).",
        ADDRESSES,
    ),
]
NetworkKey = Annotated[
    Path | None,
    option(
        "FILE",
        "A file containing the pre-shared network key, as 64 hex digits. Only nodes with the same key can connect to "
        "each other. Default: no key.",
    ),
]
Relays = Annotated[
    list[str] | None,
    typer.Option(
        "--relay",
        metavar="ADDRESS",
        help="A relay to accept connections through, as relay://HOST:PORT. Requires --identity. Can be repeated.",
        show_default=False,
        callback=checked_by(check_address),
    ),
]
Stun = Annotated[
    list[str] | None,
    option(
        "SERVER",
        "A STUN server for discovering this node's public QUIC address, as stun:HOST:PORT. Can be repeated.",
        checked_by(read_stun),
    ),
]
Turn = Annotated[
    list[str] | None,
    option(
        "SERVER",
        "A TURN server that relays QUIC traffic when a direct connection fails, as turn:USER:PASSWORD@HOST:PORT. Can "
        "be repeated. Default: the PEERCORE_TURN environment variable, which keeps the password off the command line.",
        checked_by(read_turn),
    ),
]


def stun_and_turn(stun: list[str] | None, turn: list[str] | None, listen: list[str] | None) -> dict[str, Any]:
    """Return the `stun` and `turn` keyword arguments for a Node or Mesh. Raises typer.BadParameter.

    Both need a QUIC address in `listen`. Pass None for a mesh, which adds a QUIC listener itself.
    """
    check_ported((), stun, turn)  # first, or the advice below would lead to another error
    # The variable is removed, so that child processes do not inherit the password.
    inherited = unquoted(os.environ.pop("PEERCORE_TURN", "")).split()
    if listen is not None and not any(scheme_of(each.strip()) == "quic" for each in listen):
        if stun or turn:
            hint = "--stun" if stun else "--turn"
            raise typer.BadParameter(
                "this option requires a QUIC listener: add --listen quic://0.0.0.0:0", param_hint=hint
            )
        return {}
    with wrong_usage("PEERCORE_TURN"):
        read_all(turn or inherited, read_turn)
    return {"stun": stun, "turn": turn or inherited}


def node_arguments(identity: Path | None, network_key: Path | None, relays: list[str] | None = None) -> dict[str, Any]:
    """Return the keywords of a Node or P2PNode. Raises typer.BadParameter, and makes no key file then."""
    if relays and identity is None:
        raise typer.BadParameter("using a relay requires a fixed peer id: add --identity", param_hint="--relay")
    return {"network_key": network_key_in(network_key), "identity": identity_in(identity), "relays": relays or None}


def dialling_node(identity: Path | None, network_key: Path | None, **options: Any) -> Node:
    """Return a node that others cannot dial."""
    return Node(listen=None, **node_arguments(identity, network_key), **options)


def listening_node(
    identity: Path | None, network_key: Path | None, listen: list[str] | None, relays: list[str] | None, **options: Any
) -> Node:
    """Return a node that others can dial, by default from this machine alone."""
    return Node(listen=listen or LOOPBACK, **node_arguments(identity, network_key, relays), **options)


def identity_in(path: Path | None) -> Identity:
    """Return the identity in a file, which is made if there is none; without a path a new one.

    The library announces a new file with a warning, which `logging` prints on stderr.
    """
    with wrong_usage("--identity"):
        return Identity.create() if path is None else Identity.load_or_create(path)


def network_key_in(path: Path | None) -> bytes | None:
    """Return the key in a file; None without a path. Raises typer.BadParameter."""
    if path is None:
        return None
    try:
        digits = read_text(user_path("the key file", path), _MAX_KEY_FILE_BYTES).strip()
        if not re.fullmatch("[0-9a-fA-F]{64}", digits):
            raise ValueError("it is not in that format")
    except OSError as error:
        raise typer.BadParameter(str(error), param_hint="--network-key") from None
    except ValueError as error:
        text = f"expected a file with 64 hex digits, as from `openssl rand -hex 32`: {path}: {error}"
        raise typer.BadParameter(text, param_hint="--network-key") from None
    return bytes.fromhex(digits)
