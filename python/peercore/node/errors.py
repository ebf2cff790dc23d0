"""The errors of a node."""

from __future__ import annotations


class NodeError(Exception):
    """The base class of the errors that a node raises about its links, peers and messages."""


class HandshakeError(NodeError, ConnectionError):
    """The other side speaks another protocol, or could not prove its identity."""


class ProtocolViolation(NodeError, ConnectionError):
    """The peer has sent data that the wire format does not allow. The node has closed the link."""


class LinkLost(NodeError, ConnectionError):
    """The peer stayed unreachable, and has not acknowledged the message. The message may still have arrived."""


class WrongPeerError(HandshakeError, LinkLost):
    """The node that responds at the peer's address has another peer id."""

    @property
    def answered(self) -> str:
        """The peer id of the node that responded. The error's text begins with this id."""
        return str(self).partition(" ")[0]


class MessageTooLarge(NodeError, ValueError):
    """A message is larger than the limit of the sender or the receiver. It was not sent."""


class SendQueueFull(NodeError):
    """The peer's send queue is full. The message was not queued."""


class UnknownPeer(NodeError, LookupError):
    """The node knows no address of the peer, and has no link to it.

    A mesh also raises this error for a name that no member has. Onion routing raises it for a peer without a valid
    card.
    """


class NodeClosed(NodeError, RuntimeError):
    """The node was not started yet, has been stopped, or belongs to the parent of this process."""


class RequestFailed(NodeError):
    """The peer's handler has raised an exception, or the peer has no handler for the type. The text says which."""


class VersionMismatch(NodeError):
    """Two nodes speak different versions of a protocol on top of their link. The text names both versions."""


def version_mismatch(protocol: str, older_peer_id: str, old: int, new: int) -> VersionMismatch:
    """Return the error for a peer that speaks version `old`. Its text is true on both nodes, so it may be sent."""
    return VersionMismatch(
        f"node {older_peer_id} speaks version {old} of the {protocol} protocol, and its peer version {new}:"
        " upgrade peercore on that node"
    )


class MessageTypeInUse(NodeError, ValueError):
    """A handler cannot be set for a message type, because a protocol needs that type for itself.

    Either a protocol has already claimed the type, or a protocol tries to claim a type that already has a handler.
    """


class TooFewRelays(NodeError, LookupError):
    """Fewer relays are known than an onion path needs."""


class Unconfirmed(NodeError, ConnectionError):
    """No confirmation came back over the onion relays in time. The message may still have arrived."""
