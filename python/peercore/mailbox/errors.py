"""The exceptions of mailboxes and of `Mesh.send`, and the codes that represent them in a server's response."""

from __future__ import annotations

from peercore.node.errors import MessageTooLarge, NodeError


class MailboxError(NodeError):
    """The base class of the errors of mailboxes and of `Mesh.send`.

    It is also raised directly, when the peer runs no working mailbox, its response is invalid, or the storage fails.
    """


class NotAllowed(MailboxError, PermissionError):
    """The mailbox does not serve this node or the recipient. In a mesh, the cause may be that a member was removed."""


class UnknownRecipient(MailboxError, LookupError):
    """The recipient has never registered at the mailbox, so there is no key with which to encrypt the message."""


class MailboxFull(MailboxError):
    """The recipient's quota is used up, or the mailbox's queue or disk is full. Nothing was stored."""


REFUSALS: dict[str, type[NodeError]] = {
    "not_allowed": NotAllowed,
    "unknown_recipient": UnknownRecipient,
    "full": MailboxFull,
    "too_large": MessageTooLarge,
    "invalid": MailboxError,
}
"""The exception for each rejection code on the wire."""
