"""Who is a member, and under which name. It follows from the statements alone, with no socket or clock."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable

from peercore.groups.errors import NotPermitted
from peercore.identity import Identity
from peercore.mesh.names import with_peer_id
from peercore.mesh.statements import Admission, Invitation, Removal, Statement, read_statement
from peercore.signed import fields, id_of

MAX_STATEMENTS = 100_000
"""Beyond so many no admission is taken. A removal always is."""
MAX_PROOF_LENGTH = 16


class Roster:
    """The statements that hold. Two rosters that have exchanged theirs agree, in whatever order they came.

    Attributes
    ----------
    mesh_id
        Empty until the node belongs to a mesh.
    statements
        By id, each after its basis.
    shared
        Those that every member stores: all but the admissions of members without a folder on which nothing rests.
    members, names
        The admission and the name of each member, by peer id.
    watchers
        They are called with the peer ids whose membership may have changed, and with whether a removal is the cause.
    """

    def __init__(self, mesh_id: bytes = b"") -> None:
        self.mesh_id = mesh_id
        self.watchers: list[Callable[[set[str], bool], None]] = []
        self._clear()

    def _clear(self) -> None:
        self.statements: dict[bytes, Statement] = {}
        self.shared: dict[bytes, Statement] = {}
        self.members: dict[str, Admission] = {}
        self.names: dict[str, str] = {}
        self._taken: set[str] = set()
        self._removals: dict[str | bytes, list[Removal]] = {}  # by the member or ticket that they end
        self._digest = b""

    # -- questions

    @property
    def founder(self) -> str:
        """The founder's peer id."""
        return self.statements[self.mesh_id].author

    @property
    def digest(self) -> bytes:
        """A hash of the shared statements."""
        self._digest = self._digest or hashlib.sha256(b"".join(sorted(self.shared))).digest()
        return self._digest

    def admissions(self) -> list[Admission]:
        """Return all that hold, also those of members that were removed later."""
        return [each for each in self.statements.values() if isinstance(each, Admission)]

    def is_removed(self, peer_id: str) -> bool:
        """Return whether a removal names the peer."""
        return peer_id in self._removals

    def is_revoked(self, invitation: Invitation) -> bool:
        """Return whether a ticket or its inviter has been ended."""
        return bool(self._removals_of([invitation.id, invitation.inviter], invitation.is_admin))

    def removal_against(self, proof: list[Admission]) -> Removal | None:
        """Return a removal that makes a proof worthless."""
        voiding = [removal for each in proof for removal in self._voiding(each)]
        return next(iter(self._removals.get(proof[-1].peer_id, voiding)), None)

    def proof_of(self, statement: Statement) -> list[bytes]:
        """Return the records by which anybody who knows the mesh's id can check a statement, which comes last."""
        chain: dict[bytes, Statement] = {}
        self._collect(statement, chain)
        return [each.record for each in chain.values()]

    def read(self, records: Iterable[bytes]) -> list[Statement]:
        """Return the statements in records; only new ones cost a check of their signatures. Raises ValueError."""
        return [self.statements.get(id_of(each)) or read_statement(each) for each in records]

    def read_proof(self, peer_id: str, records: object) -> list[Admission]:
        """Return the admissions in a peer's proof, which may not hold. Raises ValueError."""
        (listed,) = fields([records], [bytes])
        proof = [each for each in self.read(listed[:MAX_PROOF_LENGTH]) if isinstance(each, Admission)]
        if not proof or len(proof) != len(listed) or proof[-1].peer_id != peer_id:
            raise ValueError(f"a proof is 1 to {MAX_PROOF_LENGTH} admissions, of which the last is the peer's own")
        return proof

    def holds(self, statement: Statement) -> bool:
        """Return whether its author had the right to it, and no removal voids it."""
        if not statement.basis:
            return statement.id == self.mesh_id
        author, admin = self.statements.get(statement.basis[0]), self.statements.get(statement.basis[-1])
        if not isinstance(author, Admission) or not isinstance(admin, Admission):
            return False
        if author.peer_id != statement.author or not admin.is_admin or self._voiding(statement):
            return False
        by_founder = admin.id == self.mesh_id
        if isinstance(statement, Removal):
            target = self.members.get(statement.peer_id or "")
            return target is None or not target.is_admin or (by_founder and target is not admin)
        invitation = statement.invitation
        return (
            invitation is not None
            and (invitation.mesh_id, invitation.inviter) == (self.mesh_id, admin.peer_id)
            and (by_founder or not invitation.is_admin)
            and len(self.proof_of(statement)) <= MAX_PROOF_LENGTH
            and len(self.statements) < MAX_STATEMENTS
        )

    # -- an admin's acts

    def check_admin(self, peer_id: str, act: str, *, concerns_admin: bool = False) -> Admission:
        """Return the admission of a member that may do `act`. Raises NotPermitted."""
        if (own := self.members.get(peer_id)) is None:
            raise NotPermitted(f"this member was removed from the mesh, and may not {act}")
        if not own.is_admin or (concerns_admin and peer_id != self.founder):
            who = f"the founder, {self.names[self.founder]!r}," if concerns_admin else "an admin"
            raise NotPermitted(f"only {who} may {act}; this member is {self.names[peer_id]!r}")
        return own

    def sign_removal(self, identity: Identity, peer_id: str) -> Removal:
        """Return the removal of a member and of the ticket that it came with. Raises NotPermitted."""
        if peer_id == self.founder:
            raise NotPermitted(f"{self.names[peer_id]!r} is the mesh's founder, and cannot be removed")
        is_admin = self.members[peer_id].is_admin
        act = "remove an admin" if is_admin else "remove a member"
        own = self.check_admin(identity.peer_id, act, concerns_admin=is_admin)
        tickets = {each.invitation.id for each in self.admissions() if each.peer_id == peer_id and each.invitation}
        return self._sign_removal(identity, own, peer_id, tickets)

    def sign_revocation(self, identity: Identity, invitation: Invitation) -> Removal:
        """Return the removal of a ticket. Raises NotPermitted."""
        act = "revoke an admin's ticket" if invitation.is_admin else "revoke a ticket"
        own = self.check_admin(identity.peer_id, act, concerns_admin=invitation.is_admin)
        return self._sign_removal(identity, own, None, {invitation.id})

    def _sign_removal(self, identity: Identity, own: Admission, peer_id: str | None, tickets: set[bytes]) -> Removal:
        # A fleet is listed once, and not at each removal. Another admin's revocation may yet become void.
        reliable = own.peer_id, self.founder
        tickets = {one for one in tickets if not any(each.author in reliable for each in self._removals.get(one, ()))}
        ended = {peer_id, *tickets}
        kept = [each.id for each in self.statements.values() if not ended.isdisjoint(each.sources)]
        return Removal.sign(identity, own, peer_id, sorted(tickets), kept)

    # -- changes

    def add(self, statements: Iterable[Statement]) -> None:
        """Take in those that hold. An admission must come after its basis."""
        new = [each for each in statements if each.id not in self.statements]
        # These may void earlier statements, and the result must not depend on which came first.
        if any(isinstance(each, Removal) or each.is_admin for each in new):
            self._rebuild([*self.statements.values(), *new])
        elif taken := [each for each in new if self._take(each) and isinstance(each, Admission)]:
            changed = self._name(taken)
            self._check_names()
            self._tell(changed, is_removal=False)

    def forget(self, peer_ids: Collection[str]) -> None:
        """Drop the admissions of members without a folder that have gone, unless another one rests on them."""
        needed = dict(self.shared)
        for each in self.statements.values():
            if each.peer_id not in peer_ids:
                self._collect(each, needed)
        if len(needed) < len(self.statements):
            self._rebuild(needed.values())

    def _rebuild(self, statements: Iterable[Statement]) -> None:
        def authority(each: Statement) -> int:
            """No statement can void one that comes before it in this order."""
            if isinstance(each, Removal):
                return 1 if each.basis[0] == self.mesh_id else 3
            return 0 if not each.basis else 2 if each.is_admin else 4

        ordered, before, members, names = sorted(statements, key=authority), self.statements, self.members, self.names
        self._clear()
        for each in ordered:
            self._take(each)
        self._name_all()
        self._check_names()
        assert all(one in self.statements for one, each in before.items() if authority(each) == 1), (
            "nothing voids a removal by the founder"
        )
        if self.statements.keys() != before.keys():
            changed = {peer_id for peer_id, _ in names.items() ^ self.names.items()}
            changed |= {peer_id for peer_id, each in self.members.items() if members.get(peer_id) is not each}
            self._tell(
                changed, any(isinstance(self.statements[one], Removal) for one in self.statements.keys() - before)
            )

    def _take(self, statement: Statement) -> bool:
        if statement.id in self.statements or not self.holds(statement):
            return False
        self.statements[statement.id] = statement
        if isinstance(statement, Removal):
            # `_rebuild` takes a removal before the admissions that it may end, so nobody has to be taken out here.
            assert statement.peer_id not in self.members, "a removed peer is no member"
            for ended in filter(None, (statement.peer_id, *statement.tickets)):
                self._removals.setdefault(ended, []).append(statement)
        elif not self.is_removed(peer_id := statement.peer_id):
            both = statement, self.members.get(peer_id, statement)
            self.members[peer_id] = min(both, key=lambda each: (not each.is_admin, self._claim(each)))
        if isinstance(statement, Removal) or statement.is_lasting or statement.is_admin:
            self._collect(statement, self.shared)
            self._digest = b""
        return True

    def _name(self, admissions: list[Admission]) -> set[str]:
        """Name new members, and return whose names or admissions have changed."""
        changed = {each.peer_id for each in admissions}
        for each in admissions:
            if each.peer_id in self.names or each.name in self._taken:
                before = self.names
                self._name_all()
                return changed | {peer_id for peer_id, _ in before.items() ^ self.names.items()}
            if each.peer_id in self.members:
                self.names[each.peer_id] = each.name
                self._taken.add(each.name)
        return changed

    def _name_all(self) -> None:
        """Two admins that were apart may have given out one name. The weaker claim gets a suffix."""
        self.names, self._taken = {}, set()
        for each in sorted(self.members.values(), key=self._claim):
            choices = each.name, with_peer_id(each.name, each.peer_id), each.peer_id
            name = self.names[each.peer_id] = next(choice for choice in choices if choice not in self._taken)
            self._taken.add(name)

    def _check_names(self) -> None:
        assert len(self.members) == len(self.names) == len(self._taken), "each member has a name of its own"

    def _claim(self, admission: Admission) -> tuple[object, ...]:
        """Return a key by which the strongest claim to a name sorts first."""
        if (invitation := admission.invitation) is None:
            return ()
        is_fleet, is_own_choice = invitation.uses is None, invitation.name != admission.name
        is_by_other = admission.author != self.founder
        return is_fleet, not admission.is_lasting, is_by_other, is_own_choice, admission.serial, admission.id

    def _voiding(self, statement: Statement) -> list[Removal]:
        concerns_admin = isinstance(statement, Removal) or statement.is_admin
        return [each for each in self._removals_of(statement.sources, concerns_admin) if statement.id not in each.kept]

    def _removals_of(self, sources: Iterable[str | bytes], concerns_admin: bool) -> list[Removal]:
        removals = [each for source in sources for each in self._removals.get(source, ())]
        return [each for each in removals if each.basis[0] == self.mesh_id or not concerns_admin]

    def _collect(self, statement: Statement, into: dict[bytes, Statement]) -> None:
        if statement.id not in into:
            for each in statement.basis:
                self._collect(self.statements[each], into)
            into[statement.id] = statement

    def _tell(self, changed: set[str], is_removal: bool) -> None:
        for watcher in list(self.watchers):
            watcher(changed, is_removal)
