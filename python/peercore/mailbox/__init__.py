"""A mailbox keeps encrypted messages on disk for nodes that are absent or cannot be dialled.

`Mailbox` is the server, and `MailboxClient` sends and receives through it. docs/advanced/mailbox.md shows how to use
them.
"""

from peercore.mailbox.client import MailboxClient
from peercore.mailbox.envelope import MailMessage
from peercore.mailbox.errors import MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.mailbox.server import Mailbox

__all__ = ["MailMessage", "Mailbox", "MailboxClient", "MailboxError", "MailboxFull", "NotAllowed", "UnknownRecipient"]
