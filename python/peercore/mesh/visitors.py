"""Saves the admissions of ephemeral members (*visitors*) for as long as they are needed.

The roster has these admissions only in memory, and only while their members run. But revoking a ticket voids every
admission that the revocation does not list. A restarted admin would thus expel running members that it has forgotten,
and stored mail from an ended member would be dropped.

So an admin saves the proofs of all running visitors, and any member saves those of the visitors whose mail it holds,
for which the mail calls `keep`. `survey.py` reads them before a revocation.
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
"""How long after a start the saved visitors are kept while they have not been seen running."""


async def stored_visitors(folder: Folder) -> dict[str, tuple[list[Admission], bool]]:
    """Return each saved visitor's proof and whether it is a hub, by peer id. Raises OSError."""
    found = {}
    for peer_id, (records, is_hub) in (await folder.visitors()).items():
        with suppress(TypeError, ValueError):  # they were verified before, and give nobody access here
            found[peer_id] = [Admission.read(each, id_of(each)) for each in records], is_hub
    return found


class Visitors(Protocol):
    """Saves and prunes the visitors in the state directory.

    The owner sets `correspondents` to a function that returns the senders and receivers of the mail held here. While
    that mail is changing, the function returns None, and nothing is pruned.
    """

    def __init__(self, node: Node, roster: Roster, members: MemberList, folder: Folder) -> None:
        super().__init__(node)
        self.correspondents: Callable[[], Iterable[str] | None] = lambda: None
        self._roster = roster
        self._members = members
        self._folder = folder
        self._kept: dict[str, tuple[list[Admission], bool]] = {}  # what is on disk, as `stored_visitors` returns it
        self._awaited_until: dict[str, float] = {}  # the last run's visitors that have not reappeared yet
        roster.watchers.append(lambda changed, is_removal: self._report_void() if is_removal else None)

    async def start(self) -> None:
        """Read what the last run has kept. Raises OSError."""
        self._kept = await stored_visitors(self._folder)
        self._awaited_until = dict.fromkeys(self._kept, clock.monotonic() + _RETURN_S)
        self._report_void()
        self.attach()
        if self._folder.path is not None:
            self.every(_SAVE_S, self._save)
            self.every(_PRUNE_S, self._prune)

    async def stop(self) -> None:
        """Stop the timers, and save once more."""
        self.detach()
        await self._save()

    async def keep(self, peer_ids: Iterable[str]) -> None:
        """Store members' admissions, unless every member stores them anyway. Raises OSError."""
        roster = self._roster
        new = {}
        for peer_id in roster.without_folder.intersection(peer_ids):
            is_hub = (member := self._members.get(peer_id)) is not None and member.is_hub
            _, was_hub = self._kept.get(peer_id, (None, False))
            is_unsaved = peer_id not in self._kept or (is_hub and not was_hub)
            admission = roster.members[peer_id]
            if is_unsaved and admission.id not in roster.shared:
                new[peer_id] = roster.read_proof(peer_id, roster.proof_of(admission)), is_hub
        if new:
            rows = {key: ([each.record for each in proof], is_hub) for key, (proof, is_hub) in new.items()}
            await self._folder.set_visitors(rows)
            self._kept |= new

    def name_of(self, peer_id: str) -> str | None:
        """Return the name under which a running or saved visitor has joined, or None for any other peer."""
        admission = self._roster.members.get(peer_id)
        if peer_id in self._kept:
            proof, _ = self._kept[peer_id]
            admission = proof[-1]
        return admission.name if admission and not admission.is_lasting else None

    async def _save(self) -> None:
        if self._members.own.is_admin:
            with suppress(OSError):  # the next tick tries again
                await self.keep(self._roster.without_folder)

    async def _prune(self) -> None:
        """Delete the visitors that are not running, are not expected back, and have no mail here."""
        now = clock.monotonic()
        present = self._roster.without_folder
        self._awaited_until = {key: end for key, end in self._awaited_until.items() if end > now and key not in present}
        gone = self._kept.keys() - present - self._awaited_until.keys()
        if not gone or (needed := self.correspondents()) is None:
            return

        gone = gone.difference(needed)
        if gone:
            for peer_id in gone:
                del self._kept[peer_id]
            with suppress(OSError):  # the next run deletes them
                await self._folder.set_visitors(dict.fromkeys(gone))

    def _report_void(self) -> None:
        """Pass the voided admissions to the roster. It then reports those peers as removed, which drops their mail."""
        roster = self._roster
        admissions = (each for proof, _ in self._kept.values() for each in proof)
        if void := [each for each in admissions if not roster.holds(each) and not each.is_admin]:
            roster.add(void)
