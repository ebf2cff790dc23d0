"""The errors of a node."""

from __future__ import annotations


class NodeError(Exception):
    """Base of all errors of this module."""


class HandshakeError(NodeError, ConnectionError):
    """The other side speaks another protocol, or could not prove its identity."""


class ProtocolViolation(NodeError, ConnectionError):
    """The peer sent what the wire format does not allow; its link has been ended."""


class LinkLost(NodeError, ConnectionError):
    """The peer could not be reached, or not again, before it had acknowledged the message."""


class WrongPeerError(HandshakeError, LinkLost):
    """Another node than the expected peer responds at its address."""

    @property
    def answered(self) -> str:
        """Peer id of the node that responded; the error's text begins with it."""
        return str(self).partition(" ")[0]


class MessageTooLarge(NodeError, ValueError):
    """A message larger than the limit of either side. It was not sent."""


class SendQueueFull(NodeError):
    """The peer's send queue is full. The message was not queued."""


class UnknownPeer(NodeError, LookupError):
    """No address of this peer is known, and it has no link to this node."""


class NodeClosed(NodeError, RuntimeError):
    """The node was not started yet, has been stopped, or belongs to the parent of this process."""


class RequestFailed(NodeError):
    """The peer's handler raised an exception, or has none for this type of message. The text says which."""


class VersionMismatch(NodeError):
    """Two nodes speak different versions of a protocol on top of their link. The text names both."""


def version_mismatch(protocol: str, older_peer_id: str, old: int, new: int) -> VersionMismatch:
    """Return the error for a peer that speaks version `old`. Its text is true on both nodes, so it may be sent."""
    return VersionMismatch(
        f"node {older_peer_id} speaks version {old} of the {protocol} protocol, and its peer version {new}:"
        " upgrade peercore on that node"
    )


class MessageTypeInUse(NodeError, ValueError):
    """A message type that a protocol claims has another handler on the node, or the other way round."""


class TooFewRelays(NodeError, LookupError):
    """Fewer relays are known than an onion path needs."""


class Unconfirmed(NodeError, ConnectionError):
    """No confirmation came back over the relays. The message may still have arrived."""
