"""A mailbox keeps encrypted messages on disk for nodes that are offline or cannot be dialled.

`Mailbox` is the server, and `MailboxClient` sends and receives through it. The server can neither read nor forge
messages. One message takes this path:

1. The sender's `client` fetches the recipient's public key from the server. `envelope` signs the message, which is
   called a *letter*, and *seals* (encrypts) it for that key.
2. `server` checks that both peers are allowed. The recipient's `box` enforces the quota, and stores the envelope in a
   `PersistentOfflineQueue`. A rejection reaches the sender as one of the `errors`.
3. While the recipient is registered, the server delivers one message at a time. `backlog` chooses which.
4. The recipient's `client` opens the envelope, drops duplicates with `replays`, and calls the node's handler.
5. The client responds with ``ok`` (delete the message), ``later`` (the handler failed), ``skip`` (there is no handler)
   or ``refused`` (make it a dead letter). After ``later`` and ``skip``, the message is redelivered.

`peercore.mesh.mail` reuses `backlog`, `replays`, `errors` and `MailMessage`.

See docs/advanced/mailbox.md for usage, and docs/internals/formats/mailbox.md for the formats.
"""

from peercore.mailbox.client import MailboxClient
from peercore.mailbox.envelope import MailMessage
from peercore.mailbox.errors import MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.mailbox.server import Mailbox

__all__ = ["MailMessage", "Mailbox", "MailboxClient", "MailboxError", "MailboxFull", "NotAllowed", "UnknownRecipient"]
