"""Where the members were last seen, kept in the folder for the next start."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress

from peercore.base import randomness
from peercore.base.log_throttle import LogThrottle
from peercore.members import Entry, Members
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
from peercore.mesh.ticket import Contacts
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

_Sighting = tuple[bytes, bool]
"""A member's last record, and whether it has left in good order."""

_ABSENT = "peercore.mesh.1.absent"
_MAX_ASKED, _MAX_RESPONSE_BYTES = 256, 4 << 20
_ASK_S = 5.0
_SAVE_S = 0.5


class AddressBook(Protocol):
    """Stores the records of the members that have a folder. This one's is among them, so commands find it."""

    def __init__(self, node: Node, roster: Roster, folder: Folder) -> None:
        super().__init__(node)
        self._roster, self._folder, self._members = roster, folder, Members.of(node)
        self._saved: dict[str, _Sighting | None] = {}
        self._unsaved: dict[str, _Sighting | None] = {}
        self._throttle = LogThrottle(1, 60.0)
        self._members.keep(self._lasts)
        self._members.watch(self._note)
        self.claim(_ABSENT, self._on_absent)

    async def __aenter__(self) -> AddressBook:
        for peer_id, record, has_left in await self._folder.records():
            self._saved[peer_id] = record, has_left
            if peer_id != self.node.peer_id and self._lasts(peer_id):
                with suppress(TypeError, ValueError):  # a damaged one comes again from its member
                    self._members.remember(record, bool(has_left))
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

    async def ask_for_absent(self) -> None:
        """Get the last records of the absent members from a neighbour, since only those of the living travel.

        Without them, a newcomer and a member that was away could not find each other.
        """
        others = [each for each in self._roster.members if self._lasts(each) and each != self.node.peer_id]
        absent = [each for each in others if not ((entry := self._members.get(each)) and entry.is_living)]
        if absent and self._members.neighbours:
            asked = randomness.source.sample(absent, min(len(absent), _MAX_ASKED))
            with suppress(NodeError, OSError, ValueError, asyncio.TimeoutError):
                response = await self.node.request(min(self._members.neighbours), _ABSENT, asked, timeout=_ASK_S)
                for sighting in fields([response], list)[0][:_MAX_ASKED]:
                    self._members.remember(*fields(sighting, bytes, bool))

    def _on_absent(self, message: Message) -> list[_Sighting]:
        entries = list(filter(None, map(self._members.get, fields([message.payload], [str])[0][:_MAX_ASKED])))
        sizes = itertools.accumulate(len(each.signed) for each in entries)
        return [_sighting_of(each) for each, size in zip(entries, sizes, strict=True) if size <= _MAX_RESPONSE_BYTES]

    def _lasts(self, peer_id: str) -> bool:
        return peer_id in self._roster.members and self._roster.members[peer_id].is_lasting

    def _note(self, entry: Entry) -> None:
        sighting = _sighting_of(entry) if self._lasts(entry.peer_id) else None
        if sighting != self._unsaved.get(entry.peer_id, self._saved.get(entry.peer_id)):
            self._unsaved[entry.peer_id] = sighting


def _sighting_of(entry: Entry) -> _Sighting:
    return entry.signed, entry.status == "left"
