"""The exceptions that a mesh raises for tickets, a space's events and jobs."""

from peercore.node.errors import NodeError


class InvalidTicket(NodeError, ValueError):
    """A ticket is used up, expired, revoked or damaged, or belongs to another mesh. The message says which."""


class EventsPruned(NodeError):
    """Events were pruned before a consumer read them.

    For a space, the error is raised once, and the consumer can then read on. For a job, use its result instead.
    """


class TaskFailed(NodeError):
    """A job has failed, and will not be tried again.

    Attributes
    ----------
    type, text, traceback
        The class name, the message and the traceback of the job's last exception, as strings.
    """

    def __init__(self, type: str = "", text: str = "", traceback: str = "") -> None:
        super().__init__(f"{type}: {text}" if text else type)
        self.type = type
        self.text = text
        self.traceback = traceback


class TaskCancelled(TaskFailed):
    """A job was cancelled."""
