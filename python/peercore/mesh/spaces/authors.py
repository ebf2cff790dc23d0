"""Maps the public keys that sign changes to member names, and decides who may write to a space.

Data outlives its author's membership, but the `Roster` forgets some former members. A new replica must still be able to
verify what they wrote. `Authors` therefore stores each author's *proof*: the chain of signed admissions that ends with
its own. Replicas fetch missing proofs from each other during a pull.

Removals do not affect the right to write here. Otherwise replicas that learn of one at different times would diverge.
"""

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
    name: str  # the name to show once the roster no longer has one

    def admission_for(self, space: Definition) -> str | None:
        """Return the first of the author's admitted names that may write to a space, or None."""
        # The right to write follows from the admission alone, so that all copies decide alike and for good.
        for name in self.admitted_as:
            if space.is_open_to(name) or space.is_open_to(with_peer_id(name, self.peer_id)):
                return name
        return None


class Authors:
    """The authors of all of a member's spaces, by public key. Their names are in memory, and their proofs on disk."""

    def __init__(self, roster: Roster, store: Store) -> None:
        self._roster = roster
        self._store = store
        self._known: dict[bytes, _Author] = {}

    async def load(self) -> None:
        """Read the stored authors, and update the names that have changed since."""
        read = self._store.database.read
        rows = await read("SELECT key, admitted_as, name FROM authors")
        known = {key: _Author(peer_id_of(key), [admitted_as], name) for key, admitted_as, name in rows}
        # This table exists only once some author has been admitted under a second name.
        if await read("SELECT 1 FROM sqlite_master WHERE name = 'further_admissions'"):
            query = "SELECT key, further.admitted_as FROM further_admissions AS further JOIN authors USING (key)"
            for key, admitted_as in await read(query):
                known[key].admitted_as.append(admitted_as)
        self._known = known
        for key in known:
            self.follow_name(key)

    def name_of(self, key: bytes, space: Definition) -> str | None:
        """Return an author's name, or None if the key is unproven or may not write to the space."""
        if (author := self._known.get(key)) is None or not author.admission_for(space):
            author = self._from_roster(key)
            if author is None or not author.admission_for(space):
                return None
        return self._roster.names.get(author.peer_id, author.name)

    def follow_name(self, key: bytes) -> bool:
        """Store an author's current name, and return whether it has changed.

        If two members have joined under one name, one of them is renamed. Unless that is stored, its writes would be
        attributed to the other member once it has left.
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
        """Verify and store an author's proof. This does not make the author a member. Raises ValueError."""
        (records,) = fields([cbor.decode(proof)], [bytes])
        admissions = self._read_proof(key, records)
        # An empty roster accepts every admission that was ever valid.
        without_removals = Roster(self._roster.mesh_id)
        admission = admissions[-1]
        without_removals.add(admissions)
        if admission.id not in without_removals.statements:
            raise ValueError(f"the membership proof of the author {admission.name!r} is invalid")
        self._add(
            admission,
            self._roster.names.get(admission.peer_id) or self._name_of_former(admissions),
            proof,
        )

    def _read_proof(self, key: bytes, records: list[bytes]) -> list[Admission]:
        """Parse a proof. Raises FromLaterRelease if it has records of an unknown format, and else ValueError."""
        try:
            return self._roster.read_proof(peer_id_of(key), records)
        except ValueError:
            checked = records[:MAX_PROOF_LENGTH]
            has_unknown_records = len(self._roster.read(checked)) < len(checked)
            if has_unknown_records:
                raise FromLaterRelease(
                    "an author's membership proof is from a later release: upgrade peercore"
                ) from None
            raise

    def _name_of_former(self, admissions: list[Admission]) -> str:
        """Return the name to show for a former member. Its peer id is appended if it could be mistaken for another."""
        roster = self._roster
        admission = admissions[-1]
        if (removal := roster.removal_against(admissions)) is None:
            return roster.naming.name_of_absent(admission)
        if admission.id in roster.statements:
            is_clash = removal.peer_id == admission.peer_id and removal.name not in (None, admission.name)
        else:  # a removed admin can still sign admissions
            is_clash = any(
                each.name == admission.name and each.peer_id != admission.peer_id for each in roster.admissions()
            )
        return with_peer_id(admission.name, admission.peer_id) if is_clash else admission.name

    def _from_roster(self, key: bytes) -> _Author | None:
        """Store a current member's admission, and return the author with this key, if any."""
        if len(key) == _KEY_BYTES and (admission := self._roster.members.get(peer_id := peer_id_of(key))):
            self._add(admission, self._roster.names[peer_id], cbor.encode(self._roster.proof_of(admission)))
        return self._known.get(key)

    def _add(self, admission: Admission, name: str, proof: bytes) -> None:
        """Store a new author, or a further admission of a known one."""
        key = admission.public_key
        admitted_as = admission.name
        if (author := self._known.get(key)) is None:
            self._known[key] = _Author(admission.peer_id, [admitted_as], name)
            self._store.put("authors", key, admitted_as, name, proof)
        elif admitted_as not in author.admitted_as:
            author.admitted_as.append(admitted_as)
            self._store.put("further_admissions", key + admitted_as.encode(), key, admitted_as, proof)
