"""The proven names of those who have written to a member's spaces, whether or not they are members still."""

from __future__ import annotations

from dataclasses import dataclass

from peercore import cbor
from peercore.identity import peer_id_of
from peercore.mesh.names import with_peer_id
from peercore.mesh.roster import MAX_PROOF_LENGTH, Roster
from peercore.mesh.spaces.definition import Definition
from peercore.mesh.spaces.store import Store
from peercore.mesh.statements import Admission
from peercore.signed import FromLaterRelease, fields

_KEY_BYTES = 32


@dataclass(slots=True)
class _Author:
    peer_id: str
    admitted_as: list[str]  # one that has joined again, after its admission became void, may have several names
    name: str

    def admission_for(self, space: Definition) -> str | None:
        """Return the name in an admission that lets it write to a space."""
        # The right to write follows from the admission alone, so that all copies decide alike and for good.
        for name in self.admitted_as:
            if space.is_open_to(name) or space.is_open_to(with_peer_id(name, self.peer_id)):
                return name
        return None


class Authors:
    """Keeps each author's admissions, because the roster forgets some, and passes them on with what it wrote."""

    def __init__(self, roster: Roster, store: Store) -> None:
        self._roster = roster
        self._store = store
        self._known: dict[bytes, _Author] = {}

    async def load(self) -> None:
        """Read those on disk."""
        read = self._store.database.read
        rows = await read("SELECT key, admitted_as, name FROM authors")
        known = {key: _Author(peer_id_of(key), [admitted_as], name) for key, admitted_as, name in rows}
        if await read("SELECT 1 FROM sqlite_master WHERE name = 'further_admissions'"):
            query = "SELECT key, further.admitted_as FROM further_admissions AS further JOIN authors USING (key)"
            for key, admitted_as in await read(query):
                known[key].admitted_as.append(admitted_as)
        self._known = known
        for key in known:
            self.follow_name(key)

    def name_of(self, key: bytes, space: Definition) -> str | None:
        """As `Frame.name_of`."""
        if (author := self._known.get(key)) is None or not author.admission_for(space):
            author = self._from_roster(key)
            if author is None or not author.admission_for(space):
                return None
        return self._roster.names.get(author.peer_id, author.name)

    def follow_name(self, key: bytes) -> bool:
        """Keep a member's new name, and return whether it has one.

        Otherwise what the loser of a clash has written would pass for the winner's once the loser has gone.
        """
        if (author := self._known.get(key)) is None or self._roster.names.get(author.peer_id) in (None, author.name):
            return False
        author.name = self._roster.names[author.peer_id]
        self._store.put("names", key, author.name)
        return True

    async def proof_of(self, key: bytes, space: Definition) -> bytes:
        """Return what `learn` needs on another holder of a space. Raises ValueError for an unknown key."""
        if (author := self._known.get(key)) is None:
            raise ValueError("the proof of an unknown author was requested")
        table = "authors"
        column = "key"
        value = key
        if (name := author.admission_for(space)) and name != author.admitted_as[0]:
            table = "further_admissions"
            column = "id"
            value = key + name.encode()
        if (row := self._store.unsaved.get((table, value))) is None:
            (row,) = await self._store.database.read(f"SELECT proof FROM {table} WHERE {column} = ?", value)
        return bytes(row[-1])

    def learn(self, key: bytes, proof: bytes) -> None:
        """Take an author that was admitted once. This gives it no access. Raises ValueError."""
        (records,) = fields([cbor.decode(proof)], [bytes])
        admissions = self._read_proof(key, records)
        without_removals = Roster(self._roster.mesh_id)
        own = admissions[-1]
        without_removals.add(admissions)
        if own.id not in without_removals.statements:
            raise ValueError(f"the proof of the author {own.name!r} does not hold")
        self._add(own, self._roster.names.get(own.peer_id) or self._name_of_former(admissions), proof)

    def _read_proof(self, key: bytes, records: list[bytes]) -> list[Admission]:
        try:
            return self._roster.read_proof(peer_id_of(key), records)
        except ValueError:
            if len(self._roster.read(some := records[:MAX_PROOF_LENGTH])) < len(some):
                raise FromLaterRelease("the proof of an author is of a later release: upgrade peercore") from None
            raise

    def _name_of_former(self, admissions: list[Admission]) -> str:
        """Return the name of an author that is no member here. It must not pass for another member."""
        roster = self._roster
        own = admissions[-1]
        if (removal := roster.removal_against(admissions)) is None:
            return roster.naming.name_of_absent(own)
        if own.id in roster.statements:
            is_clash = removal.peer_id == own.peer_id and removal.name not in (None, own.name)
        else:  # a removed admin can still sign admissions
            is_clash = any(each.name == own.name and each.peer_id != own.peer_id for each in roster.admissions())
        return with_peer_id(own.name, own.peer_id) if is_clash else own.name

    def _from_roster(self, key: bytes) -> _Author | None:
        if len(key) == _KEY_BYTES and (admission := self._roster.members.get(peer_id := peer_id_of(key))):
            self._add(admission, self._roster.names[peer_id], cbor.encode(self._roster.proof_of(admission)))
        return self._known.get(key)

    def _add(self, admission: Admission, name: str, proof: bytes) -> None:
        key = admission.public_key
        admitted_as = admission.name
        if (author := self._known.get(key)) is None:
            self._known[key] = _Author(admission.peer_id, [admitted_as], name)
            self._store.put("authors", key, admitted_as, name, proof)
        elif admitted_as not in author.admitted_as:
            author.admitted_as.append(admitted_as)
            self._store.put("further_admissions", key + admitted_as.encode(), key, admitted_as, proof)
