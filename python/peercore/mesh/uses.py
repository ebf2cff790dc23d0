"""How often this member's counted tickets have been used, also by what a restored folder has forgotten."""

from __future__ import annotations

from peercore.identity import Identity
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
from peercore.mesh.statements import RECENT_USERS, Admission, Invitation, TicketNote


class Uses:
    """The roster has an admission for each joiner with a folder, and one note for all the others of a ticket."""

    def __init__(self, identity: Identity, roster: Roster, folder: Folder) -> None:
        self._identity = identity
        self._roster = roster
        self._folder = folder
        self._warned: dict[bytes, int] = {}  # by ticket: of how many uses
        roster.watchers.append(self._on_roster)
        roster.on_note = self._on_note

    async def is_used_up(self, invitation: Invitation, joiner: str) -> bool:
        """Return whether others than `joiner` have taken all uses. Raises OSError."""
        users = {*await self._folder.users_of(invitation), *self._lasting_users(invitation.id)} - {joiner}
        note = self._note(invitation.id)
        return len(users) + (note.count - note.has_user(joiner) if note else 0) >= (invitation.uses or 0)

    async def add(self, own: Admission, admission: Admission) -> None:
        """Count an admission on disk, before anybody hears of it. Raises OSError."""
        assert admission.invitation is not None
        if admission.is_lasting or admission.is_admin:
            return await self._folder.add_statements([admission])
        ticket = admission.invitation
        note = self._note(ticket.id) or TicketNote.sign(self._identity, own.id, ticket.id, ticket.name)
        if not note.has_user(admission.peer_id):
            claim = (admission.generation, admission.serial) if admission.is_on_ticket else None
            note = note.with_users(self._identity, ticket.uses, [TicketNote.user_of(admission)], claim)
            await self._folder.add_statements([note])
            self._roster.add([note])

    def _note(self, ticket: bytes) -> TicketNote | None:
        return self._roster.notes.get((self._identity.peer_id, ticket))

    def _lasting_users(self, ticket: bytes) -> dict[str, str]:
        admissions = (each for each in self._roster.shared.values() if ticket in each.sources)
        return {
            each.peer_id: each.name
            for each in admissions
            if isinstance(each, Admission) and (each.is_lasting or each.is_admin)
        }

    def _on_note(self, note: TicketNote) -> TicketNote:
        """Add up two counts of which neither continues the other. One of them is from before a restore."""
        if note.author != self._identity.peer_id or note.author not in self._roster.members:
            return note
        lower, higher = sorted((self._note(note.ticket) or note, note), key=lambda each: each.count)
        if lower.users and lower.count > higher.count - RECENT_USERS and lower.users[-1] not in higher.users:
            forgotten = [each for each in lower.users if each not in higher.users]
            higher = higher.with_users(self._identity, higher.limit, forgotten, None)
        self._check(higher.ticket, higher.limit, higher)
        return higher

    def _on_roster(self, changed: set[str], is_removal: bool) -> None:
        own = (
            each for each in map(self._roster.members.get, changed) if each and each.author == self._identity.peer_id
        )
        # The start loads the whole roster, about which an earlier run has warned.
        for invitation in {each.invitation for each in own} if self._identity.peer_id not in changed else ():
            if invitation is not None:
                self._check(invitation.id, invitation.uses, self._note(invitation.id))

    def _check(self, ticket: bytes, limit: int | None, note: TicketNote | None) -> None:
        names = list(self._lasting_users(ticket).values()) if limit is not None else []
        count = len(names) + (note.count if note else 0)
        if limit is not None and count > self._warned.get(ticket, limit):
            self._warned[ticket] = count
            names += [user.partition(" ")[0] for user in note.users] if note else []
            logger.warning(
                "A ticket with uses=%d has admitted %d members, because this folder was restored from a backup: %s. "
                "Remove those that should not be members.",
                limit,
                count,
                ", ".join(sorted(names)),
            )
