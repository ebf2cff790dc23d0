"""The errors of a mesh."""

from peercore.node.errors import NodeError


class InvalidTicket(NodeError, ValueError):
    """A ticket is used up, expired, revoked, damaged, or of another mesh. The text says which."""


class EventsPruned(NodeError):
    """A consumer has missed events that are pruned. It is raised once, and the consumer can read on."""


class TaskFailed(NodeError):
    """A job has failed for good. `type`, `text` and `traceback` are those of its last exception, as texts."""

    def __init__(self, type: str = "", text: str = "", traceback: str = "") -> None:
        super().__init__(f"{type}: {text}" if text else type)
        self.type, self.text, self.traceback = type, text, traceback


class TaskCancelled(TaskFailed):
    """A job was cancelled."""
