"""Saves the members' addresses, so that a restarted member can find the mesh again.

The membership keeps records only in memory, and gossips only those of live members. `AddressBook` writes them to the
state directory through a `members.archive.Archive`, and fetches those of offline members from a neighbour. At the
start, `Participant` knocks at the addresses that `contacts` returns.
"""

from __future__ import annotations

import itertools
from contextlib import suppress

from peercore.base import randomness
from peercore.base.log_throttle import LogThrottle
from peercore.members import Entry, Members
from peercore.members.archive import Archive, Sighting
from peercore.mesh.checked import CheckedRows
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
from peercore.mesh.ticket import MAX_ATTEMPTS, Contacts
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

_ABSENT = "peercore.mesh.1.absent"
_MAX_ASKED = 256
_MAX_RESPONSE_BYTES = 4 << 20
_ASK_S = 5.0
_SAVE_S = 0.5
_MAX_FLEET_SAVED = 8
_FLEET_RETURN_S = 60.0  # how long the saved addresses of ephemeral members are kept if none of them appears


class AddressBook(Protocol):
    """Stores the records of the members that have a folder. This one's is among them, so commands find it.

    It also stores the addresses of a few ephemeral members, the *fleet*. If only ephemeral members are running, a
    restarted member would otherwise see an empty mesh until one of them dials it.
    """

    def __init__(self, node: Node, roster: Roster, folder: Folder) -> None:
        super().__init__(node)
        self._roster = roster
        self._folder = folder
        self._members = Members.of(node)
        self._archive = Archive(self._members, self._sighting_of, self._is_persistent)
        self._checked = CheckedRows(folder, "checked_records")
        self._verified: dict[str, bytes] = {}  # the verified records by peer id; the archive also keeps damaged rows
        self._fleet: Contacts = {}  # the direct addresses of the live ephemeral members
        # What this run has written. It starts empty, so that an empty `_fleet` does not overwrite the addresses from
        # the last run. None forces the next write.
        self._saved_fleet: Contacts | None = {}
        self._throttle = LogThrottle(1, 60.0)
        self.claim(_ABSENT, self._on_absent)

    async def __aenter__(self) -> AddressBook:
        self._fleet = {}
        self._saved_fleet = {}
        await self._checked.load()
        rows = await self._folder.records()
        self._archive.load({peer_id: Sighting(record, has_left=bool(has_left)) for peer_id, record, has_left in rows})
        self._archive.start(self._checked.has)

        self.attach()
        self.every(_SAVE_S, self.save)
        self.call_later(_FLEET_RETURN_S, self.expire_saved_fleet)
        self.spawn(self._save_checked())
        return self

    async def __aexit__(self, *exception: object) -> None:
        await super().__aexit__(*exception)
        self._archive.stop()
        await self.save()
        await self._save_checked()

    async def _save_checked(self) -> None:
        await self._checked.save(self._verified.values())

    def contacts(self, first: str, hints: Contacts) -> Contacts:
        """Return the addresses to try when looking for the mesh, including those in `hints`.

        A search tries a limited number, so the order matters: the peer `first`, then hubs, then the other members.
        Within each group, members that have left come last.
        """
        entries = self._members.all()
        entries.sort(key=lambda each: (each.peer_id != first, "hub" not in each.sections, each.status == "left"))
        listening = (each for each in entries if each.addresses)
        known = {each.peer_id: each.addresses for each in itertools.islice(listening, MAX_ATTEMPTS)}

        # A hint is kept even if its member is unknown or removed, since another may listen at that address.
        others = [each for each in known | hints if each in hints or each in self._roster.members]
        others = [each for each in others if each != self.node.peer_id]
        return {each: list(dict.fromkeys([*known.get(each, ()), *hints.get(each, ())])) for each in others}

    @property
    def sees_fleet(self) -> bool:
        """Whether any live ephemeral member with an address is listed."""
        return bool(self._fleet)

    async def save(self) -> None:
        """Write the records that have changed. A failure is logged, and the next call tries again."""
        self._archive.note(self._members.own)
        try:
            await self._archive.save(self._write)
            await self._save_fleet()
        except OSError as error:
            if self._throttle.admit() is not None:
                logger.error("Cannot save the members' addresses, because %s", error)

    async def _save_fleet(self) -> None:
        fleet = dict(itertools.islice(self._fleet.items(), _MAX_FLEET_SAVED))
        # This is false for an ephemeral member, and for a command, which shares its member's state directory.
        owns_state_directory = self._is_persistent(self.node.peer_id)
        if owns_state_directory and fleet != self._saved_fleet:
            await self._folder.set(fleet=fleet)
            self._saved_fleet = fleet

    def expire_saved_fleet(self) -> None:
        """Have the next save replace an earlier run's fleet, or every start would wait for one that is gone."""
        self._saved_fleet = None

    async def ask_for_absent(self) -> None:
        """Fetch the last records of offline members from a neighbour, since gossip carries only those of live ones.

        Without them, a newcomer and a member that was away could not find each other.
        """
        absent = self._archive.absent(filter(self._is_persistent, self._roster.members))
        if absent and self._members.neighbours:
            asked = randomness.source.sample(absent, min(len(absent), _MAX_ASKED))
            with suppress(NodeError, OSError, ValueError):
                response = await self.node.request(min(self._members.neighbours), _ABSENT, asked, timeout=_ASK_S)
                known = {(entry.signed, entry.status == "left") for entry in map(self._members.get, asked) if entry}
                for sighting in fields([response], list)[0][:_MAX_ASKED]:
                    if (seen := tuple(fields(sighting, bytes, bool))) not in known:
                        self._archive.remember(*seen)

    def _on_absent(self, message: Message) -> list[tuple[bytes, bool]]:
        """Respond to `ask_for_absent` with ``(record, has_left)`` for as many of the members as fit."""
        (asked,) = fields([message.payload], [str])
        entries = list(filter(None, map(self._members.get, asked[:_MAX_ASKED])))
        sizes = itertools.accumulate(len(each.signed) for each in entries)
        fitting = (each for each, size in zip(entries, sizes, strict=True) if size <= _MAX_RESPONSE_BYTES)
        return [(each.signed, each.status == "left") for each in fitting]

    def _is_persistent(self, peer_id: str) -> bool:
        return (admission := self._roster.members.get(peer_id)) is not None and admission.is_lasting

    def _sighting_of(self, entry: Entry) -> Sighting | None:
        """Return what the archive should store for a changed entry. Ephemeral members go to `_fleet` instead."""
        if not self._is_persistent(entry.peer_id):
            self._verified.pop(entry.peer_id, None)
            self._track_fleet(entry)
            return None
        self._verified[entry.peer_id] = entry.signed
        return Sighting(entry.signed, has_left=entry.status == "left")

    def _track_fleet(self, entry: Entry) -> None:
        direct = [each for each in entry.addresses if not each.startswith("relay")]
        if direct and entry.is_living and entry.peer_id in self._roster.members:
            self._fleet[entry.peer_id] = direct
        else:
            self._fleet.pop(entry.peer_id, None)

    async def _write(self, changed: dict[str, Sighting | None]) -> None:
        await self._folder.set_records({key: seen and (seen.record, seen.has_left) for key, seen in changed.items()})
        self._checked.count_new(len(changed))
