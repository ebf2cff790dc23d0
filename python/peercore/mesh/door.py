"""The server side of joining: responds to the knocks of peers that may not open a link yet.

`knocking.py` is the client side. A knock is one of three requests:

- `JOIN` redeems a ticket. The door chooses a name, signs an admission, and returns the new member's proof.
- `PROVE` presents the credentials of a member or delegate that this node does not know yet.
- `IDENTIFY` asks for this node's own proof, before the sender trusts it with anything.

The type of an error matters here. `InvalidTicket` is final for the sender. Any other ValueError becomes `UNAVAILABLE`,
and the sender tries another member. The messages call this node "it", because the sender displays them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from peercore import cbor
from peercore.base import clock
from peercore.base.waiting import is_set_within, poll_until
from peercore.members import Members
from peercore.mesh.access import Access
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.folder import Folder
from peercore.mesh.knocking import ADMITTED, IDENTIFY, INVALID, JOIN, MAX_BYTES, PROVE, REMOVED, UNAVAILABLE, VERSION
from peercore.mesh.member_list import MemberList, logger
from peercore.mesh.names import first_free, with_peer_id
from peercore.mesh.roster_sync import RosterSync
from peercore.mesh.statements import Admission, Application, Invitation
from peercore.mesh.ticket import check_unexpired, contacts_for
from peercore.mesh.uses import Uses
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

_ROSTER_WAIT_S = 4.0  # how long a join may be delayed while this member brings its roster up to date
_ARRIVAL_S = 20.0  # how long a new member counts as live while its first record has not arrived


class Door(Protocol):
    """Redeems this member's own tickets and, on a hub, all reusable tickets.

    The owner must set the event `has_searched` when its first search for other members has ended.
    """

    def __init__(
        self, node: Node, access: Access, members: MemberList, folder: Folder, sync: RosterSync, is_hub: bool
    ) -> None:
        super().__init__(node)
        self._access = access
        self._roster = access.roster
        self._members = members
        self._sync = sync
        self._uses = Uses(node.identity, access.roster, folder)
        self._is_hub = is_hub
        self._arriving: dict[str, float] = {}  # peer id -> until when a new member keeps its name without a record
        self._counts = Counter(admitted=0, refused=0)

    def on_start(self) -> None:
        """Begin to answer."""
        self._admitting = asyncio.Lock()  # or two joiners could get the last use of a ticket, or one name
        self.has_searched = asyncio.Event()
        self.answer_knocks(self._on_knock)

    def get_stats(self) -> dict[str, int]:
        """Return how many joiners were `admitted`, and how many knocks `refused`."""
        return dict(self._counts)

    async def _on_knock(self, peer_id: str, request: bytes) -> bytes:
        try:
            version, kind, content = fields(cbor.decode(request), int, str, (bytes, list))
            response = await self._respond(peer_id, version, kind, content)
        except InvalidTicket as error:
            response = [INVALID, str(error)]
        except ValueError as error:
            response = [UNAVAILABLE, str(error)]
        except OSError as error:
            logger.error("No new member can join, because %s", error)
            response = [UNAVAILABLE, "it cannot write to its state directory"]
        self._counts["refused"] += response[0] != ADMITTED
        return cbor.encode(response)

    async def _respond(self, peer_id: str, version: int, kind: str, content: Any) -> list[Any]:
        if version != VERSION:
            raise ValueError(f"it speaks version {VERSION} of the mesh protocol, and this node version {version}")

        if kind == JOIN and isinstance(content, bytes):
            application = Application.read(content)
            if application.invitation.uses is not None:
                await self._wait_for_current_roster(application.name)
            async with self._admitting:
                return [ADMITTED, self._roster.proof_of(await self._admit(application))]

        if kind == IDENTIFY and isinstance(content, bytes):
            return [ADMITTED, self._identify(content)]

        if kind != PROVE:
            raise ValueError("it does not know this request")
        proof = self._access.take(peer_id, content)
        if self._access.admits(peer_id):
            return [ADMITTED, []]
        if (removal := self._roster.removal_against(proof)) is None:
            raise ValueError("it does not accept this node's proof of membership")
        response = [REMOVED, self._roster.proof_of(removal)]
        if len(cbor.encode(response)) > MAX_BYTES:
            raise ValueError("it says that this member was removed")
        return response

    def _identify(self, shown: bytes) -> list[Any]:
        """Return this node's proof, and for a valid ticket the members that can redeem it.

        `shown` must be the mesh's id or one of its invitations, so that outsiders learn nothing.
        """
        invitation = None if shown == self._roster.mesh_id else Invitation.read(shown)
        if invitation is not None and invitation.mesh_id != self._roster.mesh_id:
            raise ValueError("it is a member of another mesh")
        is_open = invitation and not self._roster.is_revoked(invitation) and clock.wall() * 1000 < invitation.expires_ms
        contacts = {}
        if invitation and is_open:
            hubs = self._members.values() if invitation.uses is None else ()
            contacts = contacts_for(Members.of(self.node), invitation.inviter, hubs)
        return [self._members.proof, list(contacts.items())]

    async def _wait_for_current_roster(self, name: str) -> None:
        """Wait briefly for other members' statements. After a restore, only they know all uses of a ticket."""
        end = clock.monotonic() + _ROSTER_WAIT_S
        await is_set_within(self.has_searched, _ROSTER_WAIT_S)
        if not self._sync.has_been_in_step:
            await self._sync.settle(end - clock.monotonic())
        # A run that has just crashed is suspect for a moment, and its successor should get its name.
        if (run := self._members.get(name)) and not run.is_lasting:
            await poll_until(lambda: run.status != "suspect", end - clock.monotonic())

    async def _admit(self, application: Application) -> Admission:
        """Return the applicant's admission, signing one if needed. The caller holds `_admitting`."""
        roster = self._roster
        invitation = application.invitation
        if invitation.mesh_id != roster.mesh_id:
            raise InvalidTicket("the ticket belongs to another mesh")
        await self._sync.load()  # a command may just have revoked it
        if known := roster.members.get(application.peer_id):  # the response was lost, or several commands join
            return known

        await self._check_ticket(application)
        name = self._name_for(application)
        own = roster.members.get(self.node.peer_id)
        if own is None or not (self._is_hub or own.peer_id == invitation.inviter):
            raise ValueError("it is no longer a hub of the mesh")

        shares_ticket_name = name == invitation.name and not application.is_lasting
        name_holder = invitation.id if shares_ticket_name else application.peer_id
        generation = roster.naming.next_generation(name, name_holder)
        admission = Admission.sign(self.node.identity, own, application, name, len(roster.shared), generation)
        if roster.holds(admission) and invitation.uses is not None:
            # The use is saved before anybody learns of the admission, so that a crash cannot lose it.
            await self._uses.add(own, admission)
            now = clock.monotonic()
            self._arriving = {peer_id: until for peer_id, until in self._arriving.items() if until > now}
            self._arriving[admission.peer_id] = now + _ARRIVAL_S

        roster.add([admission])
        if admission.id not in roster.statements:
            raise ValueError("it does not recognize the inviter as an admin, or the mesh has reached a limit")
        self._counts["admitted"] += 1
        logger.info("%s has joined the mesh", name, extra={"peer_id": admission.peer_id})
        return admission

    async def _check_ticket(self, application: Application) -> None:
        invitation = application.invitation
        if self._roster.is_banned(application.peer_id):
            raise InvalidTicket("this key was removed from the mesh: join with a new state directory")
        if self._roster.is_revoked(invitation):
            raise InvalidTicket("the ticket was revoked, or its inviter or a member that joined with it was removed")
        try:
            check_unexpired(invitation)
        except InvalidTicket as error:
            if invitation.uses:
                raise error from None
            # This host's clock may be wrong, and other members can redeem a reusable ticket too.
            raise ValueError(str(error)) from None
        if invitation.uses is not None and await self._uses.is_used_up(invitation, application.peer_id):
            raise InvalidTicket(f"the ticket is used up (uses={invitation.uses}): ask for a new one")

    def _name_for(self, application: Application) -> str:
        """Return the requested name, with a suffix if it is taken or the ticket is a reusable ticket."""
        roster = self._roster
        invitation = application.invitation
        if invitation.uses is None:
            return with_peer_id(application.name, application.peer_id)

        # Permissions are granted by name. A name that may have some is reused only if an admin put it on the ticket.
        ticket_name = (invitation.name or "").casefold()
        guarded = {name for name in roster.guarded_names(application.peer_id) if name.casefold() != ticket_name}
        held = {name for peer_id, name in roster.names.items() if self._holds_name(roster.members[peer_id], invitation)}
        return first_free(application.name, guarded | held)

    def _holds_name(self, member: Admission, ticket: Invitation) -> bool:
        """Return whether a member's name is unavailable to somebody who joins with `ticket`.

        An ephemeral member releases its name when it ends. An ephemeral admin releases it only to its own next run.
        """
        is_other_admin = member.is_admin and member.holder != ticket.id
        if member.is_lasting or member.peer_id == self.node.peer_id or is_other_admin:
            return True
        if entry := Members.of(self.node).get(member.peer_id):
            return entry.is_living
        return clock.monotonic() < self._arriving.get(member.peer_id, 0.0)
