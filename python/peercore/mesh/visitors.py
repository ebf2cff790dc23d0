"""The admissions of members without a folder that still matter, kept in this member's folder.

The roster has them only in memory, and only while their members are there. A revocation that does not list one makes it
void. So an admin keeps those that it knows over a restart, and a holder of mail its senders and receivers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from peercore.base import clock
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import MemberList
from peercore.mesh.roster import Roster
from peercore.mesh.statements import Admission
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import id_of

_SAVE_S = 1.0
_PRUNE_S = 10.0
_RETURN_S = 600.0
"""After a start, those of the last run get so long to show that they still run."""


async def stored_visitors(folder: Folder) -> dict[str, tuple[list[Admission], bool]]:
    """Return each one's proof, and whether it is a hub. Raises OSError."""
    found = {}
    for peer_id, (records, is_hub) in (await folder.visitors()).items():
        with suppress(TypeError, ValueError):  # they were verified before, and give nobody access here
            found[peer_id] = [Admission.read(each, id_of(each)) for each in records], is_hub
    return found


class Visitors(Protocol):
    """Keeps the folder up to date. `correspondents` returns those from or for whom this member holds mail."""

    def __init__(self, node: Node, roster: Roster, members: MemberList, folder: Folder) -> None:
        super().__init__(node)
        self.correspondents: Callable[[], Iterable[str] | None] = lambda: None  # None: that is changing just now
        self._roster = roster
        self._members = members
        self._folder = folder
        self._kept: dict[str, tuple[list[Admission], bool]] = {}
        self._awaited_until: dict[str, float] = {}
        roster.watchers.append(lambda changed, is_removal: self._find_void() if is_removal else None)

    async def start(self) -> None:
        """Read what the last run has kept. Raises OSError."""
        self._kept = await stored_visitors(self._folder)
        self._awaited_until = dict.fromkeys(self._kept, clock.monotonic() + _RETURN_S)
        self._find_void()
        self.attach()
        if self._folder.path is not None:
            self.every(_SAVE_S, self._save)
            self.every(_PRUNE_S, self._prune)

    async def stop(self) -> None:
        """Store the latest."""
        self.detach()
        await self._save()

    async def keep(self, peer_ids: Iterable[str]) -> None:
        """Store members' admissions, unless every member stores them anyway. Raises OSError."""
        roster = self._roster
        new = {}
        for peer_id in roster.without_folder.intersection(peer_ids):
            is_hub = (member := self._members.get(peer_id)) is not None and member.is_hub
            known = self._kept.get(peer_id)
            admission = roster.members[peer_id]
            if admission.id not in roster.shared and (known is None or (is_hub and not known[1])):
                new[peer_id] = roster.read_proof(peer_id, roster.proof_of(admission)), is_hub
        if new:
            rows = {key: ([each.record for each in proof], is_hub) for key, (proof, is_hub) in new.items()}
            await self._folder.set_visitors(rows)
            self._kept |= new

    def name_of(self, peer_id: str) -> str | None:
        """Return the name under which a member without a folder has joined, if it is there or kept."""
        admission = self._kept[peer_id][0][-1] if peer_id in self._kept else self._roster.members.get(peer_id)
        return admission.name if admission and not admission.is_lasting else None

    async def _save(self) -> None:
        if self._members.own.is_admin:
            with suppress(OSError):  # the next tick tries again
                await self.keep(self._roster.without_folder)

    async def _prune(self) -> None:
        now = clock.monotonic()
        present = self._roster.without_folder
        self._awaited_until = {key: end for key, end in self._awaited_until.items() if end > now and key not in present}
        gone = self._kept.keys() - present - self._awaited_until.keys()
        if gone and (needed := self.correspondents()) is not None and (gone := gone.difference(needed)):
            for peer_id in gone:
                del self._kept[peer_id]
            with suppress(OSError):  # the next run deletes them
                await self._folder.set_visitors(dict.fromkeys(gone))

    def _find_void(self) -> None:
        """Let the roster know which of them a removal has hit, so that their mail is dropped."""
        roster = self._roster
        admissions = (each for proof, _ in self._kept.values() for each in proof)
        if void := [each for each in admissions if not roster.holds(each) and not each.is_admin]:
            roster.add(void)
