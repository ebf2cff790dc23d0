"""The errors of a mesh."""

from peercore.node.errors import NodeError


class InvalidTicket(NodeError, ValueError):
    """A ticket is used up, expired, revoked, damaged, or of another mesh. The text says which."""


class EventsPruned(NodeError):
    """A consumer has missed events that are pruned. It is raised once, and the consumer can read on."""
