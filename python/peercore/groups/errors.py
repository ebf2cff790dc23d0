"""The errors of groups."""

from peercore.node.errors import NodeError


class GroupError(NodeError):
    """Base of the errors below; by itself, a limit that is reached or a directory that cannot be used."""


class NotPermitted(GroupError, PermissionError):
    """The member's role does not allow this."""


class NotAMember(NotPermitted, LookupError):
    """This node has left the group or was removed, or the peer to remove is not in it."""


class InvalidToken(GroupError, ValueError):
    """An invitation is damaged, has expired, was revoked, or is refused by the inviter."""


class BacklogFull(GroupError):
    """Undelivered messages take `max_backlog_bytes`, and no member takes any. The message was not sent."""
