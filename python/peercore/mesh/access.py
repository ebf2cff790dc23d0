"""Decides who may open a link: members, and delegates that act for a member.

A valid member can be missing from the local roster, because it has just joined, or is ephemeral and was forgotten.
Peers therefore present credentials, in a knock (`door.py`) or in their record (`guard.py`). `take` verifies and
remembers them. The node then calls `admits` for each new link.
"""

from __future__ import annotations

from collections.abc import Collection

from peercore.agents.access import principal_of
from peercore.mesh.roster import Roster
from peercore.mesh.statements import Admission
from peercore.signed import fields

_MAX_DELEGATES = 10_000


class Access:
    """The access rule. Credentials are ``[proof, delegation]``, where only a delegate has a delegation."""

    def __init__(self, roster: Roster) -> None:
        self.roster = roster
        self.delegates: dict[str, str] = {}  # a delegate's peer id -> that of its member

    def member_behind(self, peer_id: str) -> str:
        """Return the peer id of the member for which a delegate acts. Any other peer id is returned unchanged."""
        return peer_id if peer_id in self.roster.members else self.delegates.get(peer_id, peer_id)

    def admits(self, peer_id: str) -> bool:
        """Return whether a peer may have a link."""
        return self.member_behind(peer_id) in self.roster.members and not self.roster.is_removed(peer_id)

    def take(self, peer_id: str, credentials: object) -> list[Admission]:
        """Remember the valid parts of a peer's credentials, and return its proof, whether that is valid or not.

        Raises ValueError if the credentials are malformed or forged.
        """
        records, delegation = fields(credentials, list, (list, type(None)))
        member = principal_of(peer_id, delegation)
        proof = self.roster.read_proof(member, records)
        for admission in proof:
            self._learn(admission)
        is_delegate = member != peer_id
        if is_delegate and member in self.roster.members and len(self.delegates) < _MAX_DELEGATES:
            self.delegates[peer_id] = member
        return proof

    def name_in(self, peer_id: str, records: object) -> str | None:
        """Return the name that a proof establishes, or None if the peer is no member. Raises ValueError.

        An ephemeral member that was forgotten, such as the author of old mail, is not added to the roster again.
        """
        *basis, own = self.roster.read_proof(peer_id, records)
        for admission in basis:
            self._learn(admission)
        if own.is_lasting or own.is_admin:
            self._learn(own)

        if peer_id in self.roster.members or self.roster.is_removed(peer_id) or not self.roster.holds(own):
            return self.roster.names.get(peer_id)
        return self.roster.naming.name_of_absent(own)

    def _learn(self, admission: Admission) -> None:
        if admission.id not in self.roster.statements and self.roster.holds(admission):
            self.roster.add([admission])

    def visitors(self) -> set[str]:
        """Return the peers that are remembered only while they run: delegates and ephemeral members."""
        return {*self.delegates, *self.roster.without_folder}

    def forget(self, visitors: Collection[str]) -> None:
        """Forget visitors that have gone. One that was only cut off shows its credentials again."""
        for peer_id in visitors:
            self.delegates.pop(peer_id, None)
        self.roster.forget(visitors)
