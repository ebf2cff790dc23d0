"""Sealed messages that wait on disk for agents that sleep or cannot be dialled."""

from peercore.mailbox.client import MailboxClient
from peercore.mailbox.envelope import MailMessage
from peercore.mailbox.errors import MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.mailbox.server import Mailbox

__all__ = ["MailMessage", "Mailbox", "MailboxClient", "MailboxError", "MailboxFull", "NotAllowed", "UnknownRecipient"]
