"""Identifies and authorizes the caller of an agent.

A link's handshake proves only the other node's peer id, which `permits` checks against an ``allow`` rule. Two cases
need more. A node without any rule accepts only processes of its own user (`proving_user`, `is_same_user`), and a CLI
command calls on behalf of another key (`delegate`, `principal_of`). `Client` provides these proofs with its hello,
and `Server` verifies them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from contextvars import ContextVar

from peercore.base.logs import get_logger
from peercore.base.platform import same_user
from peercore.identity import Identity, peer_id_of

logger = get_logger("peercore.agents")

current_caller: ContextVar[str | None] = ContextVar("peercore.agents.caller", default=None)

_DELEGATION = b"peercore agents delegation 1"  # prefixes the signed bytes, so the signature has no other use


def caller() -> str | None:
    """Return the authenticated peer id of the current call's caller, or None outside a call.

    In a mesh, ``mesh.members[caller()]`` is the calling member.
    """
    return current_caller.get()


def permits(allow: Callable[[str], bool] | None, peer_id: str) -> bool:
    """Return whether a peer may call. None allows every peer, and a function that raises rejects the peer."""
    try:
        allowed: object = allow is None or allow(peer_id)
        if allowed is True:
            return True
        if hasattr(allowed, "__await__"):  # an awaitable is truthy, so an async function would allow everybody
            raise TypeError("allow must return True or False, not an awaitable")
        return bool(allowed)
    except Exception:
        logger.exception("`allow` failed, so the peer %s is refused", peer_id, extra={"peer_id": peer_id})
        return False


def proving_user(own_id: str, nonce: bytes) -> AbstractContextManager[None]:
    """Let nodes on this host ask the kernel which user runs the node `own_id`.

    A loopback address proves nothing: proxies and other users have one too. The proof is visible only on this host, and
    a process names only its own peer id, so nobody can borrow it. Only nodes without `allow` need it.
    """
    return same_user.proving(_proof_name(own_id, nonce))


def is_same_user(peer_id: str, nonce: bytes) -> bool:
    """Return whether a process of this user on this host is `proving_user` for the peer."""
    return same_user.is_proven(_proof_name(peer_id, nonce))


def _proof_name(peer_id: str, nonce: bytes) -> str:
    return f"peercore-{peer_id}-{nonce.hex()}"


def delegate(identity: Identity, node_id: str) -> list[bytes]:
    """Return a delegation: a public key and a signature that let the node `node_id` call on behalf of `identity`.

    A peer id can have only one link to a node at a time. Processes that share a key therefore each connect with an
    ephemeral key, and present a delegation.
    """
    return [identity.public_key, identity.sign(_DELEGATION + node_id.encode())]


def principal_of(node_id: str, delegation: object) -> str:
    """Return the peer id that counts as the caller: the signer of a valid delegation, or else the node itself."""
    match delegation:
        case [bytes(key), bytes(signature), *_] if Identity.verify(key, _DELEGATION + node_id.encode(), signature):
            return peer_id_of(key)
    return node_id
