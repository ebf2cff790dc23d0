"""Where the members were last seen, kept in the folder for the next start."""

from __future__ import annotations

from contextlib import suppress

from peercore.base.log_throttle import LogThrottle
from peercore.members import Entry, Members
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
from peercore.mesh.ticket import Contacts
from peercore.node.node import Node
from peercore.node.protocol import Protocol

_SAVE_S = 0.5


class AddressBook(Protocol):
    """Stores the records of the members that have a folder. This one's is among them, so commands find it."""

    def __init__(self, node: Node, roster: Roster, folder: Folder) -> None:
        super().__init__(node)
        self._roster, self._folder, self._members = roster, folder, Members.of(node)
        self._saved: dict[str, bytes | None] = {}
        self._unsaved: dict[str, bytes | None] = {}
        self._throttle = LogThrottle(1, 60.0)
        self._members.keep(self._lasts)
        self._members.watch(self._note)

    async def __aenter__(self) -> AddressBook:
        for peer_id, record in await self._folder.records():
            self._saved[peer_id] = record
            if peer_id != self.node.peer_id and self._lasts(peer_id):
                with suppress(TypeError, ValueError):  # a damaged one comes again from its member
                    self._members.remember(record)
        self.attach()
        self.every(_SAVE_S, self.save)
        return self

    async def __aexit__(self, *exception: object) -> None:
        await super().__aexit__(*exception)
        await self.save()

    def contacts(self, first: str, hints: Contacts) -> Contacts:
        """Return the known addresses of the others, with those in `hints`: of the peer `first`, then of the hubs."""
        entries = sorted(self._members.all(), key=lambda each: (each.peer_id != first, "hub" not in each.sections))
        known = {each.peer_id: each.addresses for each in entries}
        others = [each for each in known | hints if each != self.node.peer_id and each in self._roster.members]
        return {each: list(dict.fromkeys([*known.get(each, ()), *hints.get(each, ())])) for each in others}

    async def save(self) -> None:
        """Write the records that have changed. A failure is logged, and the next call tries again."""
        if self._members.running:
            self._note(self._members.own)
        if not (unsaved := dict(self._unsaved)):
            return
        try:
            await self._folder.set_records(unsaved)
        except OSError as error:
            if self._throttle.admit() is not None:
                logger.error("The members' addresses are not saved, because %s", error)
        else:
            self._saved |= unsaved
            self._unsaved = dict(self._unsaved.items() - unsaved.items())

    def _lasts(self, peer_id: str) -> bool:
        return peer_id in self._roster.members and self._roster.members[peer_id].is_lasting

    def _note(self, entry: Entry) -> None:
        record = entry.signed if self._lasts(entry.peer_id) else None
        if record != self._saved.get(entry.peer_id) and (record is None or entry.is_living):
            self._unsaved[entry.peer_id] = record
