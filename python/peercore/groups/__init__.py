"""Groups of nodes with roles and end-to-end encryption: `Groups` is the protocol, and `Group` is one group.

There is no server, and any member may be offline. Each member therefore keeps a replica of the member list, and each
sender stores its messages until every recipient has handled them. One message takes this path:

1. `group` encodes the payload. `session`, which drives one group, waits for room in the backlog.
2. `sending` numbers the message and encrypts it as part of a *batch*. `saving` writes the batch to the `store`.
3. `delivery` schedules an *exchange* (one request and its response) with each recipient, and retries failures.
   `replica` builds the request, `records` defines its format, and `channel` transports it.
4. At the recipient, `protocol` finds the session, `receiving` decrypts the batch, and `handling` calls the handler.
   `copies` keeps the batch for offline members, in case the sender is offline when they return.
5. The response acknowledges the message. The sender frees the batch when no recipient needs it.

The same exchanges synchronize the member list, which is a graph of signed *changes*, much like commits in Git
(`history`, `changes`, `checkpoint`). `gossip` spreads changes, `cross_check` guards against back-dated ones,
`invitation` makes join tokens, and `presence` tracks which members are online.

Terms:

- A *run* is a node's lifetime from start to stop. A *stream* is what one author sends to a group in one run, and
  `streams` defines its id.
- A *piece* is up to 1 MiB of an encrypted batch. An *epoch* is one version of the member list, with its own keys.
- A *cursor* is the message number up to which the sender owes a recipient nothing. A *position* is the number of the
  last message that the recipient has handled.
- The graph's *root* is the first change or the latest checkpoint, and its *generation* identifies that root. *Heads*
  are changes without children. A change's *depth* is one more than that of its deepest parent.
- The *membership* is `peercore.members`, the node's failure detector. It is separate from a group's member list.

See docs/advanced/groups.md for usage, and docs/internals/formats/groups.md for the protocol.
"""

# `changes`, `checkpoint`, `history`, `sending`, `receiving`, `copies` and `replica` use no socket, clock or file.
# Imports point one way: an object is given the collaborators and callbacks that it uses, never its owner.

from functools import partial

from peercore.base import submodules
from peercore.groups.errors import BacklogFull, GroupError, InvalidToken, NotAMember, NotPermitted
lazy from peercore.groups.group import Group, GroupMessage
lazy from peercore.groups.protocol import Groups
lazy from peercore.groups.sending import Receipt

__all__ = [
    "BacklogFull",
    "Group",
    "GroupError",
    "GroupMessage",
    "Groups",
    "InvalidToken",
    "NotAMember",
    "NotPermitted",
    "Receipt",
]
__dir__ = partial(submodules.names, __name__)
__getattr__ = partial(submodules.load, __name__)
