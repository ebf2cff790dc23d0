"""Who is there, where, and with what: the membership under all protocols of a node (docs/concepts/membership.md)."""

from peercore.members.members import Members
from peercore.members.records import Entry

__all__ = ["Entry", "Members"]
