"""The refusals of a mailbox."""

from __future__ import annotations

from peercore.node.errors import MessageTooLarge, NodeError


class MailboxError(NodeError):
    """The peer is no working mailbox, or has responded with what cannot be true."""


class NotAllowed(MailboxError, PermissionError):
    """The mailbox does not serve this node, or the recipient."""


class UnknownRecipient(MailboxError, LookupError):
    """The recipient has never registered, so there is no key to seal a message with."""


class MailboxFull(MailboxError):
    """The recipient's quota is used up, or the mailbox's queue or disk is full. Nothing was stored."""


REFUSALS: dict[str, type[NodeError]] = {
    "not_allowed": NotAllowed,
    "unknown_recipient": UnknownRecipient,
    "full": MailboxFull,
    "too_large": MessageTooLarge,
    "invalid": MailboxError,
}
"""By the word in a response."""
