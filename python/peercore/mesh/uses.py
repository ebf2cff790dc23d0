"""Counts the uses of this member's tickets, so that `Door` can enforce ``invite(uses=N)``.

A local counter would be reset by restoring a backup. The count is therefore derived from the replicated roster, which
the other members send back after a restore. A persistent member or an admin counts through its admission. Admissions of
other ephemeral members are not stored, so one `TicketNote` for each ticket counts those.

A restored member can still admit too many before it reaches the others. That is logged once it becomes known.
"""

from __future__ import annotations

from peercore.identity import Identity
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
from peercore.mesh.statements import RECENT_USERS, Admission, Invitation, TicketNote


class Uses:
    """Reads and updates the counts of the tickets that `identity` has issued."""

    def __init__(self, identity: Identity, roster: Roster, folder: Folder) -> None:
        self._identity = identity
        self._roster = roster
        self._folder = folder
        self._warned: dict[bytes, int] = {}  # ticket id -> the count in the last warning
        roster.watchers.append(self._on_roster)
        roster.on_note = self._on_note

    async def is_used_up(self, invitation: Invitation, joiner: str) -> bool:
        """Return whether others than `joiner` have taken all uses. Raises OSError."""
        users = {*await self._folder.users_of(invitation), *self._lasting_users(invitation.id)} - {joiner}
        note = self._note(invitation.id)
        ephemeral_users = note.count - note.has_user(joiner) if note else 0
        return len(users) + ephemeral_users >= (invitation.uses or 0)

    async def add(self, own: Admission, admission: Admission) -> None:
        """Save a use before anybody learns of the admission. `own` is this member's admission. Raises OSError."""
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
        """Return the names of the persistent members and admins that have used a ticket, by peer id."""
        admissions = (each for each in self._roster.shared.values() if ticket in each.sources)
        return {
            each.peer_id: each.name
            for each in admissions
            if isinstance(each, Admission) and (each.is_lasting or each.is_admin)
        }

    def _on_note(self, note: TicketNote) -> TicketNote:
        """Merge an arriving note on one of this member's tickets with the local one, and return the note to keep.

        Normally the higher count includes the lower. After a restore the two can diverge, and their users are added up.
        """
        if note.author != self._identity.peer_id or note.author not in self._roster.members:
            return note

        lower, higher = sorted((self._note(note.ticket) or note, note), key=lambda each: each.count)
        # A note lists only its latest users, so a divergence shows only if the counts are close.
        are_comparable = lower.count > higher.count - RECENT_USERS
        has_diverged = lower.users and are_comparable and lower.users[-1] not in higher.users
        if has_diverged:
            forgotten = [each for each in lower.users if each not in higher.users]
            higher = higher.with_users(self._identity, higher.limit, forgotten, None)
        self._warn_if_overused(higher.ticket, higher.limit, higher)
        return higher

    def _on_roster(self, changed: set[str], is_removal: bool) -> None:
        own_id = self._identity.peer_id
        if own_id in changed:  # the start loads the whole roster, about which an earlier run has warned
            return
        admissions = map(self._roster.members.get, changed)
        invitations = {each.invitation for each in admissions if each and each.author == own_id}
        for invitation in invitations:
            if invitation is not None:
                self._warn_if_overused(invitation.id, invitation.uses, self._note(invitation.id))

    def _warn_if_overused(self, ticket: bytes, limit: int | None, note: TicketNote | None) -> None:
        if limit is None:
            return
        names = list(self._lasting_users(ticket).values())
        count = len(names) + (note.count if note else 0)
        if count > self._warned.get(ticket, limit):
            self._warned[ticket] = count
            if note:
                names += [user.partition(" ")[0] for user in note.users]
            logger.warning(
                "A ticket with uses=%d has admitted %d members, because this state directory was restored from a "
                "backup: %s. Remove those that should not be members.",
                limit,
                count,
                ", ".join(sorted(names)),
            )
