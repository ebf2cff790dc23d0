"""The exceptions that `Groups` and `Group` raise. They can be imported without loading the protocol."""

from peercore.node.errors import NodeError


class GroupError(NodeError):
    """The base class of the errors of groups.

    It is also raised directly, when a limit is reached or the directory of the groups cannot be used.
    """


class NotPermitted(GroupError, PermissionError):
    """The member's role in the group or the mesh does not allow the action, or the member was removed from the mesh."""


class NotAMember(NotPermitted, LookupError):
    """This node has left the group or was removed from it, or the peer that is to be removed is not in the group."""


class InvalidToken(GroupError, ValueError):
    """An invitation is damaged, has expired, was revoked, or is refused by the inviter."""


class BacklogFull(GroupError):
    """The undelivered messages fill ``max_backlog_bytes``, and no member takes any. The new message was not sent."""
