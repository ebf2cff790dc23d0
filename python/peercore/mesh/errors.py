"""The errors of a mesh."""

from peercore.node.errors import NodeError


class InvalidTicket(NodeError, ValueError):
    """A ticket is used up, expired, revoked, damaged, or of another mesh. The text says which."""
