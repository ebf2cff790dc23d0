"""Enforces the access rule of `access.py` beyond the moment at which a link opens.

Records also arrive by gossip through third members, and a member can be removed while it is linked. `Guard` therefore
filters the membership's records, and disconnects removed members. It also forgets ephemeral members and delegates that
have ended, which would otherwise accumulate. Each `Participant` has one.
"""

from __future__ import annotations

from typing import Any

from peercore.members import Members
from peercore.mesh.access import Access
from peercore.mesh.member_list import SECTION, logger
from peercore.node.node import Node
from peercore.node.protocol import Protocol

_SWEEP_S = 7.0


class Guard(Protocol):
    """Watches the roster and the membership. `own_id` is the member's peer id, even on a delegate's node."""

    def __init__(self, node: Node, access: Access, own_id: str) -> None:
        super().__init__(node)
        self._access = access
        self._own_id = own_id
        self._members = Members.of(node)
        self._absent: set[str] = set()  # the visitors that the last sweep found missing for the first time
        self._members.accepts = self._accepts
        access.roster.watchers.append(self._on_roster)

    def on_start(self) -> None:
        """Begin to look for visitors that have gone."""
        self.every(_SWEEP_S, self._sweep)
        self._on_roster({self._own_id}, is_removal=True)  # the stored roster may have this member's removal

    def _accepts(self, peer_id: str, sections: dict[str, Any]) -> bool:
        """Return whether the membership may keep a record. An unknown peer's must contain valid credentials."""
        if self._access.admits(peer_id):
            return True
        match sections.get(SECTION):
            case {"credentials": credentials}:
                try:
                    self._access.take(peer_id, credentials)
                except ValueError:
                    return False
        return self._access.admits(peer_id)

    def _on_roster(self, changed: set[str], is_removal: bool) -> None:
        """Disconnect the changed peers that are no longer members, and their delegates."""
        if not self.running or not (ended := changed - self._access.roster.members.keys()):
            return
        if self._own_id in ended:
            if self._access.roster.is_banned(self._own_id):
                logger.error("This member was removed from the mesh. It needs a new ticket and a new state directory.")
            else:
                logger.error(
                    "This member was removed from the mesh, along with the ticket or member that it joined "
                    "through. It can join again with a new ticket, and keep its state directory."
                )

        ended |= {peer_id for peer_id, member in self._access.delegates.items() if member in ended}
        for peer_id in ended - {self.node.peer_id}:
            self.node.remove_peer(peer_id)
            self._members.expel(peer_id)

    def _sweep(self) -> None:
        """Forget visitors that had no record and no link at two sweeps in a row. One sweep could hit a newcomer."""
        unlinked = self._access.visitors() - {self._own_id, *self.node.links}
        absent = {peer_id for peer_id in unlinked if self._members.get(peer_id) is None}
        if gone := absent & self._absent:
            self._access.forget(gone)
        self._absent = absent - gone
