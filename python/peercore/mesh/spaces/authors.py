"""The proven names of those who have written to a member's spaces, whether or not they are members still."""

from __future__ import annotations

from typing import NamedTuple

from peercore import cbor
from peercore.identity import peer_id_of
from peercore.mesh.names import with_peer_id
from peercore.mesh.roster import Roster
from peercore.mesh.spaces.definition import Definition
from peercore.mesh.spaces.store import Store

_KEY_BYTES = 32


class _Author(NamedTuple):
    peer_id: str
    admitted_as: str
    name: str


class Authors:
    """Keeps each author's admission, because the roster forgets some, and passes it on with what the author wrote."""

    def __init__(self, roster: Roster, store: Store) -> None:
        self._roster, self._store = roster, store
        self._known: dict[bytes, _Author] = {}

    async def load(self) -> None:
        """Read those on disk."""
        rows = await self._store.database.read("SELECT key, admitted_as, name FROM authors")
        self._known = {key: _Author(peer_id_of(key), *names) for key, *names in rows}

    def name_of(self, key: bytes, space: Definition) -> str | None:
        """As `Frame.name_of`."""
        if (author := self._known.get(key) or self._from_roster(key)) is None:
            return None
        # The right to write follows from the admission alone, so that all copies decide alike and for good.
        if space.is_open_to(author.admitted_as) or space.is_open_to(with_peer_id(author.admitted_as, author.peer_id)):
            return self._roster.names.get(author.peer_id, author.name)
        return None

    async def proof_of(self, key: bytes) -> bytes:
        """Return what `learn` needs on another member. Raises ValueError for an unknown key."""
        if key not in self._known:
            raise ValueError("the proof of an unknown author was requested")
        if (row := self._store.unsaved.get(("authors", key))) is None:
            (row,) = await self._store.database.read("SELECT proof FROM authors WHERE key = ?", key)
        return bytes(row[-1])

    def learn(self, key: bytes, proof: bytes) -> None:
        """Take an author that was admitted once. This gives it no access. Raises ValueError."""
        if key in self._known:
            return
        admissions = self._roster.read_proof(peer_id_of(key), cbor.decode(proof))
        without_removals, own = Roster(self._roster.mesh_id), admissions[-1]
        without_removals.add(admissions)
        if own.id not in without_removals.statements:
            raise ValueError(f"the proof of the author {own.name!r} does not hold")
        # A removed admin can still sign admissions. They must not pass for those of other members.
        is_void = own.id not in self._roster.statements and self._roster.removal_against(admissions)
        is_clash = is_void and any(each.name == own.name for each in self._roster.admissions())
        name = with_peer_id(own.name, own.peer_id) if is_clash else own.name
        self._add(key, _Author(own.peer_id, own.name, name), proof)

    def _from_roster(self, key: bytes) -> _Author | None:
        if len(key) == _KEY_BYTES and (admission := self._roster.members.get(peer_id := peer_id_of(key))):
            proof = cbor.encode(self._roster.proof_of(admission))
            self._add(key, _Author(peer_id, admission.name, self._roster.names[peer_id]), proof)
        return self._known.get(key)

    def _add(self, key: bytes, author: _Author, proof: bytes) -> None:
        self._known[key] = author
        self._store.put("authors", key, author.admitted_as, author.name, proof)
