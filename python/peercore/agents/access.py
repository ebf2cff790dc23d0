"""Who is calling, and the proofs of it beyond the link's handshake."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar

from peercore.base.logs import get_logger
from peercore.identity import Identity, peer_id_of

logger = get_logger("peercore.agents")

current_caller: ContextVar[str | None] = ContextVar("peercore.agents.caller", default=None)

_CREDENTIALS = struct.Struct("iII")  # pid, uid, gid
_DELEGATION = b"peercore agents delegation 1"


def caller() -> str | None:
    """Return the authenticated peer id of the current call's caller, or None outside a call.

    In a mesh, ``mesh.members[caller()]`` is the calling member.
    """
    return current_caller.get()


def permits(allow: Callable[[str], bool] | None, peer_id: str) -> bool:
    """Return whether `allow` is absent or admits the peer; not if it fails."""
    try:
        allowed: object = allow is None or allow(peer_id)
        if allowed is True:
            return True
        if hasattr(allowed, "__await__"):
            raise TypeError("allow must return True or False, not an awaitable")
        return bool(allowed)
    except Exception:
        logger.exception("`allow` failed, so the peer %s is refused", peer_id, extra={"peer_id": peer_id})
        return False


@contextmanager
def proving_user(own_id: str, nonce: bytes) -> Iterator[None]:
    """Let nodes on this host ask the kernel which user runs the node `own_id`.

    A loopback address proves nothing: proxies and other users have one too. An abstract Unix socket exists only in its
    network namespace, and a process names only its own peer id, so nobody can borrow the proof.
    """
    with socket.socket(socket.AF_UNIX) as listener:
        with suppress(OSError):  # only nodes without `allow` need the proof
            listener.bind(_socket_name(own_id, nonce))
            listener.listen()
        yield


def is_same_user(peer_id: str, nonce: bytes) -> bool:
    """Return whether a process of this user on this host is `proving_user` for the peer."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        probe.connect(_socket_name(peer_id, nonce))
        credentials = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        return bool(_CREDENTIALS.unpack(credentials)[1] == os.geteuid())
    return False


def _socket_name(peer_id: str, nonce: bytes) -> str:
    return f"\0peercore-{peer_id}-{nonce.hex()}"


def delegate(identity: Identity, node_id: str) -> list[bytes]:
    """Return the statement that a node calls in the name of `identity`.

    A peer id has one link to a node at a time, so processes that share a key each link with an ephemeral one.
    """
    return [identity.public_key, identity.sign(_DELEGATION + node_id.encode())]


def principal_of(node_id: str, delegation: object) -> str:
    """Return the peer id in whose name a node calls: its own, unless the delegation is valid."""
    match delegation:
        case [bytes(key), bytes(signature), *_] if Identity.verify(key, _DELEGATION + node_id.encode(), signature):
            return peer_id_of(key)
    return node_id
