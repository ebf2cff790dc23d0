"""The membership protocol, which tracks which nodes are alive, where they are, and what they offer.

All protocols of a node share one membership. docs/advanced/membership.md explains how it works.
"""

from peercore.members.members import Members
from peercore.members.records import Entry

__all__ = ["Entry", "Members"]
