"""The signed statements that decide who is a member (docs/internals/formats/mesh.md).

Any member must be able to verify a membership without asking a server. So an admin signs an `Invitation`, the new
member embeds that in its `Application`, and the admitting member embeds that in an `Admission`. A `Removal` ends a
member or a ticket, and a `TicketNote` counts a ticket's uses. In each class, `record` is the signed bytes, `id` is
their hash, and `author` is the signer's peer id.

Each `read` checks all that needs no other statement, and raises ValueError. `roster.py` checks the rest. With
`was_checked` or a `checked_id`, the same bytes have been read before, and their signatures are not verified again.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from peercore.base import randomness
from peercore.identity import Identity
from peercore.mesh.names import check_name, with_peer_id
from peercore.signed import Format, FromLaterRelease, id_of

MAX_WORK = 32
RECENT_USERS = 16  # how many of a ticket's latest users a note lists
_MAX_ADMISSION_BYTES = 4096
_MAX_NOTE_BYTES = 8192
_USER_DIGITS = 16  # how much of each user's peer id it lists
_NONE = type(None)

# Each format has a name, a version and the types of its fields. Older records lack the last `appended` fields.
_FOUNDING = Format("mesh founding", 1, (bytes, str))
_INVITATION = Format("mesh invitation", 1, (bytes, bytes, bytes, (str, _NONE), bool, (int, _NONE), int, int))
_APPLICATION = Format("mesh application", 1, (bytes, bytes, str, bool, int))
_ADMISSION = Format("mesh admission", 1, (bytes, bytes, str, int, int), appended=1)
_REMOVAL = Format("mesh removal", 1, (bytes, (str, _NONE), [bytes], [bytes], (str, _NONE), int), appended=2)
_NOTE = Format("mesh ticket note", 1, (bytes, bytes, (str, _NONE), (int, _NONE), int, [str], (int, _NONE), int))

# The first byte of a stored or transmitted statement.
_FOUNDING_TAG = b"F"
_ADMISSION_TAG = b"A"
_REMOVAL_TAG = b"R"
_NOTE_TAG = b"N"


class Invitation(NamedTuple):
    """The public half of a ticket: an admin's terms for whoever has the secret of `ticket_key`."""

    id: bytes
    record: bytes
    inviter: str
    mesh_id: bytes
    inviter_admission: bytes
    ticket_key: bytes
    name: str | None
    is_admin: bool
    uses: int | None
    expires_ms: int
    work: int  # the bits of proof of work that a new member must compute

    @classmethod
    def sign(cls, identity: Identity, *terms: object) -> Invitation:
        """Sign an invitation. `terms` are the fields from `mesh_id` on."""
        return cls.read(_INVITATION.sign(identity, *terms))

    @classmethod
    @lru_cache(16)  # all admissions with one reusable ticket have the same one
    def read(cls, record: bytes, was_checked: bool = False) -> Invitation:
        """Return the invitation in a record."""
        inviter, _, terms = _INVITATION.open(record, was_checked)
        invitation = cls(id_of(record), record, inviter, *terms)
        if was_checked:
            return invitation
        if invitation.name is not None:
            check_name(invitation.name)
        if invitation.work > MAX_WORK:
            raise ValueError(f"work must be at most {MAX_WORK} bits, got {invitation.work}")
        if invitation.is_admin and invitation.uses is None:
            raise ValueError(
                "an admin ticket must have a limited number of uses, because only the founder may add an admin"
            )
        return invitation

    def find_work(self, public_key: bytes, nonces: Iterable[int]) -> int | None:
        """Return the first of the nonces that is a proof of work for a joiner's key."""
        prefix = b"peercore mesh work\0" + self.mesh_id + public_key
        highest = ((1 << 256 - self.work) - 1).to_bytes(32, "big")
        hashed = hashlib.sha256
        return next((each for each in nonces if hashed(prefix + each.to_bytes(8, "big")).digest() <= highest), None)

    def claim_for(self, public_key: bytes) -> bytes:
        """Return what a joiner signs with the ticket's secret. The signature is of no use with any other key."""
        return b"peercore mesh ticket\0" + self.id + public_key


class Application(NamedTuple):
    """A request to join. It proves that its signer has the ticket's secret and has done the proof of work."""

    record: bytes
    peer_id: str
    public_key: bytes
    invitation: Invitation
    name: str  # the ticket's, or else the joiner's wish
    is_lasting: bool  # it has a folder

    @classmethod
    def sign(
        cls, identity: Identity, invitation: Invitation, secret: Identity, name: str, is_lasting: bool, nonce: int
    ) -> Application:
        """Sign a request to join. `secret` is the ticket's key, and `nonce` comes from `Invitation.find_work`."""
        claim = secret.sign(invitation.claim_for(identity.public_key))
        return cls.read(_APPLICATION.sign(identity, invitation.record, claim, name, is_lasting, nonce))

    @classmethod
    def read(cls, record: bytes, was_checked: bool = False) -> Application:
        """Return the application in a record."""
        peer_id, public_key, (terms, claim, name, is_lasting, nonce) = _APPLICATION.open(record, was_checked)
        invitation = Invitation.read(terms, was_checked)
        if not (was_checked or Identity.verify(invitation.ticket_key, invitation.claim_for(public_key), claim)):
            raise ValueError("the new member does not have the ticket's secret")
        if not was_checked and invitation.find_work(public_key, [nonce]) is None:
            raise ValueError(f"the new member's proof of work has fewer than {invitation.work} bits")
        return cls(record, peer_id, public_key, invitation, invitation.name or check_name(name), is_lasting)


class Admission(NamedTuple):
    """States that a key is a member under a name. The founder's has no invitation, and its id is the mesh's id."""

    id: bytes
    record: bytes
    author: str
    basis: tuple[bytes, ...]  # the admissions of its author and of the inviter
    peer_id: str
    public_key: bytes
    name: str
    invitation: Invitation | None = None
    is_lasting: bool = True
    serial: int = 0  # how many statements its author knew, by which the earlier claim to a name wins
    generation: int | None = None  # how often the name has been handed on; None if 0.7.0 has signed it

    @property
    def is_admin(self) -> bool:
        """Whether the member may invite and remove."""
        return self.invitation is None or self.invitation.is_admin

    @property
    def is_on_ticket(self) -> bool:
        """Whether an admin has chosen the name."""
        return self.invitation is not None and self.invitation.name == self.name

    @property
    def holder(self) -> str | bytes:
        """The owner of the name: the member's peer id, or the ticket's id if its ephemeral members share the name."""
        return self.invitation.id if self.invitation and self.is_on_ticket and not self.is_lasting else self.peer_id

    @property
    def sources(self) -> tuple[str | bytes, ...]:
        """The author, the inviter and the ticket. A removal of any of them can void this admission."""
        return (self.author, self.invitation.inviter, self.invitation.id) if self.invitation else ()

    @classmethod
    def found(cls, identity: Identity, name: str) -> Admission:
        """Return the first admission of a new mesh."""
        return cls.read(_FOUNDING_TAG + _FOUNDING.sign(identity, randomness.token(16), name))

    @classmethod
    def sign(
        cls, identity: Identity, own: Admission, application: Application, name: str, serial: int, generation: int = 0
    ) -> Admission:
        """Admit an applicant under `name`. `own` is the signer's admission."""
        content = own.id, application.record, name, serial, generation
        return cls.read(_ADMISSION_TAG + _ADMISSION.sign(identity, *content))

    @classmethod
    def read(cls, record: bytes, checked_id: bytes = b"") -> Admission:
        """Return the admission in a record."""
        was_checked = bool(checked_id)
        if len(record) > _MAX_ADMISSION_BYTES or record[:1] not in (_FOUNDING_TAG, _ADMISSION_TAG):
            raise ValueError(f"expected an admission of at most {_MAX_ADMISSION_BYTES} bytes")
        if record[:1] == _FOUNDING_TAG:
            founder, public_key, (_, name) = _FOUNDING.open(record[1:], was_checked)
            return cls(id_of(record), record, founder, (), founder, public_key, check_name(name))

        author, _, (own, applied, name, serial, generation) = _ADMISSION.open(record[1:], was_checked)
        joiner = Application.read(applied, was_checked)
        invitation = joiner.invitation
        if invitation.uses is not None and author != invitation.inviter:
            raise ValueError("a ticket with limited uses can be redeemed only at its inviter")
        if invitation.uses is None and name != with_peer_id(joiner.name, joiner.peer_id):
            raise ValueError(
                "the name of a member that joins with a reusable ticket must end in a prefix of its peer id"
            )
        if not was_checked:
            check_name(name)
        about = joiner.peer_id, joiner.public_key, name, invitation, joiner.is_lasting, serial, generation
        return cls(checked_id or id_of(record), record, author, (own, invitation.inviter_admission), *about)


class Removal(NamedTuple):
    """Ends a member, tickets, or both. Of the statements that came about through them, only those in `kept` stay."""

    id: bytes
    record: bytes
    author: str
    basis: tuple[bytes, ...]  # the admission of its author
    peer_id: str | None
    tickets: tuple[bytes, ...]
    kept: frozenset[bytes]
    name: str | None  # the removed member's name; None for a revocation, or if 0.7.0 signed it
    serial: int  # as `Admission.serial`

    @property
    def sources(self) -> tuple[str | bytes, ...]:
        """As `Admission.sources`."""
        return (self.author,)

    @classmethod
    def sign(
        cls,
        identity: Identity,
        own: Admission,
        peer_id: str | None,
        tickets: list[bytes],
        kept: list[bytes],
        name: str | None = None,
        serial: int = 0,
    ) -> Removal:
        """Sign a removal. `own` is the signer's admission."""
        return cls.read(_REMOVAL_TAG + _REMOVAL.sign(identity, own.id, peer_id, tickets, kept, name, serial))

    @classmethod
    def read(cls, record: bytes, checked_id: bytes = b"") -> Removal:
        """Return the removal in a record."""
        author, _, (own, peer_id, tickets, kept, name, serial) = _REMOVAL.open(record[1:], bool(checked_id))
        about = peer_id, tuple(tickets), frozenset(kept), name, serial or 0
        return cls(checked_id or id_of(record), record, author, (own,), *about)


@dataclass(slots=True)  # a frozen one takes several times as long to make, and a start reads thousands
class TicketNote:
    """An inviter's summary of one ticket. A note with a higher count replaces it.

    It reserves the ticket's name, and counts the ephemeral users, whose admissions are not stored.
    """

    id: bytes
    record: bytes
    author: str
    basis: tuple[bytes, ...]  # the admission of its author
    ticket: bytes
    name: str | None
    limit: int | None  # the ticket's uses, once it has users here
    count: int  # how many ephemeral members have used the ticket
    users: list[str]  # the last of them, as `user_of` gives them
    generation: int | None  # this and `serial` come from the last admission with the ticket's name, if any
    serial: int

    @property
    def sources(self) -> tuple[str | bytes, ...]:
        """As `Admission.sources`."""
        return (self.author,)

    @staticmethod
    def user_of(admission: Admission) -> str:
        """Return how a note lists a joiner."""
        return f"{admission.name} {admission.peer_id[:_USER_DIGITS]}"

    def has_user(self, peer_id: str) -> bool:
        """Return whether a peer is one of the last joiners."""
        return any(each.endswith(f" {peer_id[:_USER_DIGITS]}") for each in self.users)

    def with_users(
        self, identity: Identity, limit: int | None, users: list[str], claim: tuple[int | None, int] | None
    ) -> TicketNote:
        """Sign the next note, which also counts `users`. `claim` replaces the generation and the serial."""
        count = self.count + len(users)
        recent_users = [*self.users, *users][-RECENT_USERS:]
        generation, serial = claim or (self.generation, self.serial)
        content = self.basis[0], self.ticket, self.name, limit, count, recent_users, generation, serial
        return self.read(_NOTE_TAG + _NOTE.sign(identity, *content))

    @classmethod
    def sign(cls, identity: Identity, own: bytes, ticket: bytes, name: str | None) -> TicketNote:
        """Return the first note on a ticket. `own` is the id of the author's admission."""
        return cls.read(_NOTE_TAG + _NOTE.sign(identity, own, ticket, name, None, 0, [], None, 0))

    @classmethod
    def read(cls, record: bytes, checked_id: bytes = b"") -> TicketNote:
        """Return the note in a record."""
        if len(record) > _MAX_NOTE_BYTES:
            raise ValueError(f"a note on a ticket has at most {_MAX_NOTE_BYTES} bytes")
        author, _, (own, *content) = _NOTE.open(record[1:], bool(checked_id))
        return cls(checked_id or id_of(record), record, author, (own,), *content)


class NotedTicket(NamedTuple):
    """What a note tells of a ticket. That is enough to end it when no admission with its `Invitation` is left."""

    id: bytes
    inviter: str
    uses: int | None
    is_admin: bool = False  # notes count no admins


KnownTicket = Invitation | NotedTicket
Statement = Admission | Removal
"""The statements that change who is a member. Notes do not."""
_READERS: dict[bytes, type[Statement | TicketNote]] = {
    _FOUNDING_TAG: Admission,
    _ADMISSION_TAG: Admission,
    _REMOVAL_TAG: Removal,
    _NOTE_TAG: TicketNote,
}


def read_statement(record: bytes, checked_id: bytes = b"") -> Statement | TicketNote:
    """Return what a record says. Raises `FromLaterRelease` for an unknown kind or version."""
    if (reader := _READERS.get(record[:1])) is None:
        raise FromLaterRelease(f"a statement of the unknown kind {record[:1]!r}")
    return reader.read(record, checked_id)
