"""The one access rule: a peer gets a link if it is a member, or acts for one."""

from __future__ import annotations

from collections.abc import Collection

from peercore.agents.access import principal_of
from peercore.mesh.roster import Roster
from peercore.mesh.statements import Admission
from peercore.signed import fields

_MAX_DELEGATES = 10_000


class Access:
    """Takes the credentials that peers show: ``[proof, delegation]``, of which the second is None for a member."""

    def __init__(self, roster: Roster) -> None:
        self.roster = roster
        self.delegates: dict[str, str] = {}  # for whom each acts

    def member_behind(self, peer_id: str) -> str:
        """Return the peer id of the member for which a peer acts; else its own."""
        return peer_id if peer_id in self.roster.members else self.delegates.get(peer_id, peer_id)

    def admits(self, peer_id: str) -> bool:
        """Return whether a peer may have a link."""
        return self.member_behind(peer_id) in self.roster.members and not self.roster.is_removed(peer_id)

    def take(self, peer_id: str, credentials: object) -> list[Admission]:
        """Learn what holds of a peer's credentials, and return its proof. Raises ValueError."""
        records, delegation = fields(credentials, list, (list, type(None)))
        member = principal_of(peer_id, delegation)
        proof = self.roster.read_proof(member, records)
        for admission in proof:
            self._learn(admission)
        if member != peer_id and member in self.roster.members and len(self.delegates) < _MAX_DELEGATES:
            self.delegates[peer_id] = member
        return proof

    def name_in(self, peer_id: str, records: object) -> str | None:
        """Return the name of a member that may have been forgotten, and leave it forgotten. Raises ValueError."""
        *basis, own = self.roster.read_proof(peer_id, records)
        for admission in [*basis, own] if own.is_lasting or own.is_admin else basis:
            self._learn(admission)
        if peer_id in self.roster.members or self.roster.is_removed(peer_id) or not self.roster.holds(own):
            return self.roster.names.get(peer_id)
        return self.roster.naming.name_of_absent(own)

    def _learn(self, admission: Admission) -> None:
        if admission.id not in self.roster.statements and self.roster.holds(admission):
            self.roster.add([admission])

    def visitors(self) -> set[str]:
        """Return the delegates and the members without a folder."""
        return {*self.delegates, *self.roster.without_folder}

    def forget(self, visitors: Collection[str]) -> None:
        """Forget visitors that have gone. One that was only cut off shows its credentials again."""
        for peer_id in visitors:
            self.delegates.pop(peer_id, None)
        self.roster.forget(visitors)
