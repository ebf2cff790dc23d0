"""The membership protocol, which tracks which nodes are alive, where they are, and what they offer.

Linking every node to every other does not scale. Each node therefore probes only a few *neighbours*, and gossips
changes through them. All protocols of a node share one membership. docs/advanced/membership.md explains its behaviour.

A new node becomes known like this:

1. A protocol calls ``set_section`` (``members.py``). The membership starts, and signs the node's *record*, which holds
   its addresses and each protocol's *section* of data (``records.py``).
2. ``joiner.py`` picks a peer to *greet*, that is, to ask to become a neighbour. ``links.py`` dials it.
3. The two exchange frames. ``driver.py`` feeds these to the *decider*, a state machine in C++ that does no I/O, and
   performs its *effects*: frames to send, peers to dial, and changes to report.
4. The record spreads by gossip. Each node shows it to its protocols as an `Entry`.

``dial_back.py`` reaches nodes that cannot be dialled, ``twins.py`` handles two processes with one key, and
``archive.py`` saves records across restarts. ``view.py`` is the state that the driver shares with its helpers.

Terms:

- A *run* is the lifetime of a node from one start to its end.
- A *living* member is alive or suspect. An *absent* one is dead or has left.
- A member is *gone* if its process is known to have ended. A dead one may only be partitioned.
- An absent member is *forgotten* after a while, unless a protocol *keeps* it.
- A *seed* is an address that the application has given for joining.
"""

from peercore.members.members import Members
from peercore.members.records import Entry

__all__ = ["Entry", "Members"]
