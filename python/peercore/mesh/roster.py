"""Derives who is a member, and under which name, from the signed statements.

Admins add and remove members concurrently, and statements arrive in any order, yet all members must agree. The roster
is therefore a function of the set of statements alone, and uses no network and no clock.

A statement *holds*, or is valid, if its *basis* (the admissions of its author and inviter) is valid, its author had the
permission, and no removal voids it. A removed admin could backdate admissions, so a removal lists the statements of
that member or ticket that stay, and voids all others. Ordinary admissions are added incrementally. A removal or a new
admin can change the validity of earlier statements, so the roster is then rebuilt in order of authority.

`door.py`, `access.py` and `roster_sync.py` add statements. docs/internals/formats/mesh.md specifies the rules.
"""

from __future__ import annotations

import bisect
import hashlib
import itertools
from collections.abc import Callable, Collection, Iterable

from peercore.groups.errors import NotPermitted
from peercore.identity import Identity
from peercore.mesh.naming import Naming, old_rank_of
from peercore.mesh.statements import (
    Admission,
    Invitation,
    KnownTicket,
    NotedTicket,
    Removal,
    Statement,
    TicketNote,
    read_statement,
)
from peercore.signed import FromLaterRelease, fields, id_of

MAX_STATEMENTS = 100_000
"""Admissions are rejected once the roster has this many statements. Removals are always accepted."""
MAX_PROOF_LENGTH = 16
BUCKETS = 32  # ids are hashed in ranges, so that members exchange only the ranges that differ
BUCKET_HASH_BYTES = 8
_MAX_VOID = 10_000  # a limit is needed, since the owner of a revoked ticket can sign any number of void admissions

# The order in which a rebuild applies statements. No statement can void one that comes before it.
_FOUNDING, _REMOVAL_BY_FOUNDER, _ADMIN_ADMISSION, _OTHER_REMOVAL, _OTHER_ADMISSION = range(5)


def bucket_of(statement_id: bytes) -> int:
    """Return the bucket of a statement, which the leading bits of its id determine."""
    return statement_id[0] * BUCKETS >> 8


class Roster:
    """The statements that hold. Two rosters that have exchanged theirs agree, in whatever order they came.

    Attributes
    ----------
    mesh_id
        Empty until the node belongs to a mesh.
    statements
        All valid admissions and removals by id, each after its basis.
    shared
        The statements that every member stores. An ephemeral member's admission is among them only if that member is
        an admin, or another shared statement depends on it.
    notes
        The latest note on each ticket, by its author and the ticket's id. Every member stores these too.
    members
        The admission of each member, by peer id.
    without_folder
        The peer ids of those members that have no folder.
    on_note
        Gets each note that arrives, and returns the one to take.
    watchers
        They are called with the peer ids whose membership may have changed, and with whether a removal is the cause.
    """

    def __init__(self, mesh_id: bytes = b"") -> None:
        self.mesh_id = mesh_id
        self.watchers: list[Callable[[set[str], bool], None]] = []
        self.on_note: Callable[[TicketNote], TicketNote] = lambda note: note
        self._clear()

    def _clear(self) -> None:
        self.statements: dict[bytes, Statement] = {}
        self.shared: dict[bytes, Statement] = {}
        self.members: dict[str, Admission] = {}
        self.without_folder: set[str] = set()
        self.notes: dict[tuple[str, bytes], TicketNote] = {}
        self._notes_by_id: dict[bytes, TicketNote] = {}
        self.naming = Naming("")
        self._void: dict[bytes, Admission] = {}  # admissions that a removal has not listed
        self._void_peers: set[str] = set()
        self._removals: dict[str | bytes, list[Removal]] = {}  # by the member or ticket that they end
        self._digest: bytes | None = None  # the cache of `digest`

    # -- queries

    @property
    def founder(self) -> str:
        """The founder's peer id."""
        return self.statements[self.mesh_id].author

    @property
    def names(self) -> dict[str, str]:
        """The name of each member, by peer id."""
        return self.naming.names

    @property
    def digest(self) -> bytes:
        """The hashes of all that every member stores, one for each bucket."""
        if self._digest is None:
            self._digest = _bucket_hashes(sorted([*self.shared, *self._notes_by_id]))
        return self._digest

    def stored(self) -> dict[bytes, Statement | TicketNote]:
        """Return what every member stores, by id, and each after its basis."""
        return {**self.shared, **self._notes_by_id}

    def find_stored(self, statement_id: bytes) -> Statement | TicketNote | None:
        """Return the shared statement or the note with this id, if there is one."""
        return self.shared.get(statement_id) or self._notes_by_id.get(statement_id)

    def admissions(self) -> list[Admission]:
        """Return all valid admissions, including those of members that were removed later."""
        return [each for each in self.statements.values() if isinstance(each, Admission)]

    def is_removed(self, peer_id: str) -> bool:
        """Return whether the peer is out: a removal names it, or has made its admission void."""
        return peer_id in self._removals or (peer_id in self._void_peers and peer_id not in self.members)

    def is_banned(self, peer_id: str) -> bool:
        """Return whether a removal names the peer, which therefore cannot join again."""
        return peer_id in self._removals

    def guarded_names(self, joiner: str) -> set[str]:
        """Return the names that may carry permissions. A new member gets one only if its ticket has that name."""
        void = (each for each in self._void.values() if each.peer_id != joiner)
        return {each.name for each in (*self.stored().values(), *void) if each.name is not None}

    def is_revoked(self, invitation: KnownTicket) -> bool:
        """Return whether a ticket was revoked, or its inviter was removed."""
        return bool(self._removals_of([invitation.id, invitation.inviter], invitation.is_admin))

    def removal_against(self, proof: list[Admission]) -> Removal | None:
        """Return a removal that makes a proof worthless."""
        voiding = [removal for each in proof for removal in self._removals_voiding(each)]
        return next(iter(self._removals.get(proof[-1].peer_id, voiding)), None)

    def proof_of(self, statement: Statement) -> list[bytes]:
        """Return the records by which anybody who knows the mesh's id can check a statement, which comes last."""
        chain: dict[bytes, Statement] = {}
        self._collect_with_basis(statement, chain)
        return [each.record for each in chain.values()]

    def read(self, records: Iterable[bytes]) -> list[Statement | TicketNote]:
        """Return the statements in records, without those of later releases. Raises ValueError."""
        statements, errors = self.read_leniently(records)
        if errors:
            raise errors[0]
        return statements

    def read_leniently(self, records: Iterable[bytes]) -> tuple[list[Statement | TicketNote], list[ValueError]]:
        """Return the statements in records, and what is wrong with the others. Only new ones cost a check."""
        statements = []
        errors = []
        for record in records:
            try:
                known = self.statements.get(statement_id := id_of(record)) or self._notes_by_id.get(statement_id)
                statements.append(known or read_statement(record))
            except FromLaterRelease:
                continue
            except ValueError as error:
                errors.append(error)
        return statements, errors

    def read_proof(self, peer_id: str, records: object) -> list[Admission]:
        """Return the admissions in a peer's proof, which may not hold. Raises ValueError."""
        (listed,) = fields([records], [bytes])
        proof = [each for each in self.read(listed[:MAX_PROOF_LENGTH]) if isinstance(each, Admission)]
        if not proof or len(proof) != len(listed) or proof[-1].peer_id != peer_id:
            raise ValueError(
                f"a membership proof must have 1 to {MAX_PROOF_LENGTH} admissions, ending with the peer's own"
            )
        return proof

    def holds(self, statement: Statement | TicketNote) -> bool:
        """Return whether a statement is valid: its author had the permission, and no removal voids it."""
        if not statement.basis:  # only the founding statement has none
            return statement.id == self.mesh_id

        author = self.statements.get(statement.basis[0])
        admin = self.statements.get(statement.basis[-1])  # the inviter for an admission, and otherwise the author
        if not isinstance(author, Admission) or not isinstance(admin, Admission):
            return False
        if author.peer_id != statement.author or not admin.is_admin or self._removals_voiding(statement):
            return False

        by_founder = admin.id == self.mesh_id
        if isinstance(statement, TicketNote):
            return len(self.notes) < MAX_STATEMENTS or (statement.author, statement.ticket) in self.notes
        if isinstance(statement, Removal):
            target = self.members.get(statement.peer_id or "")
            # Only the founder removes admins, and nobody removes the founder.
            return target is None or not target.is_admin or (by_founder and target is not admin)

        invitation = statement.invitation
        if invitation is None or invitation.mesh_id != self.mesh_id or invitation.inviter != admin.peer_id:
            return False
        if invitation.is_admin and not by_founder:
            return False
        depends_only_on_founder = author.id == admin.id == self.mesh_id
        has_short_proof = depends_only_on_founder or len(self.proof_of(statement)) <= MAX_PROOF_LENGTH
        return has_short_proof and len(self.statements) < MAX_STATEMENTS

    # -- admin operations

    def check_admin(self, peer_id: str, act: str, *, concerns_admin: bool = False) -> Admission:
        """Return the admission of a member that may do `act`. Raises NotPermitted."""
        if (own := self.members.get(peer_id)) is None:
            raise NotPermitted(f"this member was removed from the mesh, and may not {act}")
        if not own.is_admin or (concerns_admin and peer_id != self.founder):
            who = f"the founder, {self.names[self.founder]!r}," if concerns_admin else "an admin"
            raise NotPermitted(f"only {who} may {act}; this member is {self.names[peer_id]!r}")
        return own

    def check_removal(self, author: str, peer_id: str) -> Admission:
        """Return the admission of a member that may remove another. Raises NotPermitted."""
        if peer_id == self.founder:
            raise NotPermitted(f"{self.names[peer_id]!r} is the mesh's founder, and cannot be removed")
        is_admin = self.members[peer_id].is_admin
        return self.check_admin(author, "remove an admin" if is_admin else "remove a member", concerns_admin=is_admin)

    def check_revocation(self, author: str, invitation: Invitation) -> Admission:
        """Return the admission of a member that may revoke a ticket. Raises NotPermitted."""
        act = "revoke an admin's ticket" if invitation.is_admin else "revoke a ticket"
        return self.check_admin(author, act, concerns_admin=invitation.is_admin)

    def tickets_of(self, peer_id: str) -> set[Invitation]:
        """Return the invitations with which a member has joined."""
        return {each.invitation for each in self.admissions() if each.peer_id == peer_id and each.invitation}

    def tickets_of_runs(self, name: str) -> list[NotedTicket]:
        """Return the tickets that have given this name to ephemeral members, unless they were revoked."""
        notes = (each for each in self.notes.values() if each.name == name and each.generation is not None)
        tickets = (NotedTicket(each.ticket, each.author, each.limit) for each in notes)
        return [each for each in tickets if not self.is_revoked(each)]

    def sign_removal(
        self, identity: Identity, peer_id: str, also_known: Iterable[Admission] = (), *, revoke: bool = True
    ) -> Removal:
        """Return the removal of a member, and with `revoke` of the ticket that it came with. Raises NotPermitted."""
        tickets = self.tickets_of(peer_id) if revoke else set()
        return self._sign_removal(identity, self.check_removal(identity.peer_id, peer_id), peer_id, tickets, also_known)

    def sign_revocation(
        self, identity: Identity, invitation: Invitation, also_known: Iterable[Admission] = ()
    ) -> Removal:
        """Return the removal of a ticket. Raises NotPermitted."""
        own = self.check_revocation(identity.peer_id, invitation)
        return self._sign_removal(identity, own, None, {invitation}, also_known)

    def sign_end_of_runs(
        self, identity: Identity, tickets: list[NotedTicket], also_known: list[Admission], removed: Collection[str]
    ) -> Removal:
        """Return a removal that revokes tickets and voids the ephemeral members that got their name from them.

        Other users of the tickets stay. The peers in `removed` are not voided, because each gets a removal of its own,
        which keeps the statements that it signed. Raises NotPermitted.
        """
        own = self.check_admin(identity.peer_id, "remove a member")
        ids = {each.id for each in tickets}
        runs = (each for each in (*self.admissions(), *also_known) if each.holder in ids)
        voided = {each.id for each in runs if each.peer_id not in removed and not self.is_banned(each.peer_id)}
        return self._sign_removal(identity, own, None, tickets, also_known, voided)

    def _sign_removal(
        self,
        identity: Identity,
        own: Admission,
        peer_id: str | None,
        tickets: Collection[KnownTicket],
        more: Iterable[Admission],
        voided: Collection[bytes] = (),
    ) -> Removal:
        """Sign a removal that keeps all known statements made through the peer or the tickets, except `voided`.

        `own` is the signer's admission, and `more` has admissions that are not in this roster.
        """
        # Skip tickets that are revoked already, or each removal would list the whole fleet again. Another admin's
        # revocation does not count, since it may yet become void.
        reliable = own.peer_id, self.founder
        ids = set()
        for ticket in tickets:
            if not any(removal.author in reliable for removal in self._removals.get(ticket.id, ())):
                ids.add(ticket.id)

        ended = {peer_id, *ids}
        known = (*self.statements.values(), *self.notes.values(), *more)
        kept = {each.id for each in known if not ended.isdisjoint(each.sources)}
        # An earlier end of a ticket, or of its inviter, has listed admissions that may be forgotten by now.
        earlier = [source for one in tickets if one.id in ids for source in (one.id, one.inviter)]
        kept.update(*(each.kept for each in self._removals_of(earlier, False)))
        name = self.names.get(peer_id or "")
        return Removal.sign(
            identity, own, peer_id, sorted(ids), sorted(kept.difference(voided)), name, len(self.shared)
        )

    # -- changes

    def add(self, statements: Iterable[Statement | TicketNote]) -> None:
        """Add the valid statements, ignore the others, and notify the watchers. A basis must precede its admission."""
        listed = list(statements)
        notes = [self.on_note(each) for each in listed if isinstance(each, TicketNote)]
        new = [each for each in listed if not isinstance(each, TicketNote) and each.id not in self.statements]
        # These may void earlier statements, and the result must not depend on which came first.
        if any(isinstance(each, Removal) or each.is_admin for each in new):
            return self._rebuild([*self.statements.values(), *self._void.values(), *new], notes)

        changed: set[str] = set()
        for each in new:
            if self._take(each) and each.peer_id and self.members.get(each.peer_id) is each:
                changed |= {each.peer_id, *self.naming.add_member(self.members[each.peer_id])}
        for note in notes:
            changed |= self._take_note(note)
        assert len(self.members) == len(self.names), "each member has a name"
        if changed:
            self._notify(changed, is_removal=False)

    def forget(self, peer_ids: Collection[str]) -> None:
        """Drop the admissions of ephemeral members that have ended, unless another statement depends on them."""
        needed = dict(self.shared)
        for each in self.statements.values():
            if each.peer_id not in peer_ids:
                self._collect_with_basis(each, needed)
        if len(needed) < len(self.statements):
            self._rebuild([*needed.values(), *self._void.values()], [])

    def _rebuild(self, statements: Iterable[Statement], new_notes: list[TicketNote]) -> None:
        """Recompute the roster from scratch, and notify the watchers of the difference."""

        def authority(each: Statement) -> int:
            if isinstance(each, Removal):
                return _REMOVAL_BY_FOUNDER if each.basis[0] == self.mesh_id else _OTHER_REMOVAL
            if not each.basis:
                return _FOUNDING
            return _ADMIN_ADMISSION if each.is_admin else _OTHER_ADMISSION

        ordered = sorted(statements, key=authority)
        before = self.statements
        members = self.members
        names = self.names
        notes = [*self.notes.values(), *new_notes]
        void = self._void_peers
        self._clear()
        for each in ordered:
            self._take(each)
        self._name_all()
        for note in notes:
            self._take_note(note)
        assert len(self.members) == len(self.names), "each member has a name"
        assert all(one in self.statements for one, each in before.items() if authority(each) == _REMOVAL_BY_FOUNDER), (
            "nothing voids a removal by the founder"
        )

        changed = {peer_id for peer_id, _ in names.items() ^ self.names.items()} | (self._void_peers - void)
        changed |= {peer_id for peer_id, each in self.members.items() if members.get(peer_id) is not each}
        if changed or self.statements.keys() != before.keys():
            added = self.statements.keys() - before
            has_new_removal = any(isinstance(self.statements[one], Removal) for one in added)
            self._notify(changed, has_new_removal)

    def _take(self, statement: Statement) -> bool:
        """Add one statement without assigning a name. Return whether it was new and valid."""
        if statement.id in self.statements:
            return False
        if not self.holds(statement):
            is_void = self._removals_voiding(statement) or not self._void.keys().isdisjoint(statement.basis)
            if is_void and isinstance(statement, Admission) and len(self._void) < _MAX_VOID:
                self._void[statement.id] = statement
                self._void_peers.add(statement.peer_id)
            return False

        self.statements[statement.id] = statement
        if isinstance(statement, Removal):
            # `_rebuild` takes a removal before the admissions that it may end, so nobody has to be taken out here.
            assert statement.peer_id not in self.members, "a removed peer is no member"
            for ended in filter(None, (statement.peer_id, *statement.tickets)):
                self._removals.setdefault(ended, []).append(statement)
        elif other := self.members.get(peer_id := statement.peer_id):
            # One key was admitted twice, for example by two hubs. All members must choose the same admission.
            both = statement, other
            self.members[peer_id] = min(both, key=lambda each: (not each.is_admin, old_rank_of(each, self.founder)))
        elif not self.is_banned(peer_id):
            self.members[peer_id] = statement

        if isinstance(statement, Admission) and self.members.get(statement.peer_id) is statement:
            if statement.is_lasting:
                self.without_folder.discard(statement.peer_id)
            else:
                self.without_folder.add(statement.peer_id)
        if isinstance(statement, Removal) or statement.is_lasting or statement.is_admin:
            self._collect_with_basis(statement, self.shared)
            self._digest = None
        return True

    def _take_note(self, note: TicketNote) -> set[str]:
        """Keep a note if it is valid and the latest on its ticket. Return the peers whose names have changed."""
        key = note.author, note.ticket
        known = self.notes.get(key)
        is_outdated = known and (known.count, known.id) >= (note.count, note.id)
        if is_outdated or not self.holds(note):
            return set()
        if known:
            del self._notes_by_id[known.id]
        self.notes[key] = self._notes_by_id[note.id] = note
        self._digest = None
        return self.naming.add_note(note)

    def _name_all(self) -> None:
        self.naming = Naming(self.founder if self.statements else "")
        for each in self.admissions() if self._removals else ():
            for removal in self._removals.get(each.peer_id, ()):
                if removal.name == each.name and each.id in self.shared:
                    self.naming.add_removed(each, removal.serial)
        for admission in self.members.values():
            self.naming.add_member(admission)

    def _removals_voiding(self, statement: Statement | TicketNote) -> list[Removal]:
        """Return the removals that end a statement's author, inviter or ticket, and do not keep the statement."""
        if not self._removals or self._removals.keys().isdisjoint(statement.sources):
            return []
        concerns_admin = not isinstance(statement, Admission) or statement.is_admin
        return [each for each in self._removals_of(statement.sources, concerns_admin) if statement.id not in each.kept]

    def _removals_of(self, sources: Iterable[str | bytes], concerns_admin: bool) -> list[Removal]:
        """Return the removals of these peers and tickets. With `concerns_admin`, only the founder's count."""
        removals = [each for source in sources for each in self._removals.get(source, ())]
        return [each for each in removals if each.basis[0] == self.mesh_id or not concerns_admin]

    def _collect_with_basis(self, statement: Statement, into: dict[bytes, Statement]) -> None:
        if statement.id not in into:
            for each in statement.basis:
                self._collect_with_basis(self.statements[each], into)
            into[statement.id] = statement

    def _notify(self, changed: set[str], is_removal: bool) -> None:
        for watcher in list(self.watchers):
            watcher(changed, is_removal)


def _bucket_hashes(sorted_ids: list[bytes]) -> bytes:
    starts = [bisect.bisect_left(sorted_ids, bytes([(number << 8) // BUCKETS])) for number in range(BUCKETS)]
    buckets = (b"".join(sorted_ids[start:end]) for start, end in itertools.pairwise([*starts, len(sorted_ids)]))
    return b"".join(hashlib.sha256(each).digest()[:BUCKET_HASH_BYTES] for each in buckets)
