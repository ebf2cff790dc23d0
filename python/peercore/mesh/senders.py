"""The admissions of the members without a folder whose mail this hub holds.

The roster forgets such a member soon after it has gone. A later revocation of its ticket would then not list its
admission, and the receiver would refuse its mail.
"""

from __future__ import annotations

from collections.abc import Iterable

from peercore.mesh.folder import Folder
from peercore.mesh.roster import Roster


class Senders:
    """Keeps them in the folder, where `Survey` finds them. Calls raise OSError."""

    def __init__(self, roster: Roster, folder: Folder) -> None:
        self._roster, self._folder = roster, folder
        self._kept: set[str] = set()

    async def load(self) -> None:
        """Read which are kept."""
        self._kept = set(await self._folder.senders())

    async def keep(self, peer_id: str) -> None:
        """Store a member's admission, unless every member stores it anyway."""
        admission = self._roster.members.get(peer_id)
        if admission and admission.id not in self._roster.shared and peer_id not in self._kept:
            await self._folder.set_senders({peer_id: self._roster.proof_of(admission)})
            self._kept.add(peer_id)

    async def keep_only(self, peer_ids: Iterable[str]) -> None:
        """Delete all others. `peer_ids` is read only if any are kept."""
        if self._kept and (gone := self._kept.difference(peer_ids)):
            self._kept -= gone
            await self._folder.set_senders(dict.fromkeys(gone))
