"""What a member does for strangers: it takes a request to join, or credentials. Both come as knocks, without a link."""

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

_INFORMED_S = 4.0
"""A joiner waits so long for the lists, which tell a restored member what it has forgotten."""
_ARRIVAL_S = 20.0
"""A joiner counts as living for so long before its record arrives."""


class Door(Protocol):
    """Redeems this member's own tickets, and on a hub those of fleets. Set `has_searched` after the first search."""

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
        self._arriving: dict[str, float] = {}  # joiners without a folder, and until when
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
            response = await self._respond(peer_id, *fields(cbor.decode(request), int, str, (bytes, list)))
        except InvalidTicket as error:
            response = [INVALID, str(error)]
        except ValueError as error:
            response = [UNAVAILABLE, str(error)]
        except OSError as error:
            logger.error("Nobody can join, because %s", error)
            response = [UNAVAILABLE, "it cannot write to its folder"]
        self._counts["refused"] += response[0] != ADMITTED
        return cbor.encode(response)

    async def _respond(self, peer_id: str, version: int, kind: str, content: Any) -> list[Any]:
        if version != VERSION:
            raise ValueError(f"it speaks version {VERSION} of the mesh protocol, and this node version {version}")
        if kind == JOIN and isinstance(content, bytes):
            application = Application.read(content)
            if application.invitation.uses is not None:
                await self._wait_for_news(application.name)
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
        if len(cbor.encode(response := [REMOVED, self._roster.proof_of(removal)])) > MAX_BYTES:
            raise ValueError("it says that this member was removed")
        return response

    def _identify(self, shown: bytes) -> list[Any]:
        """Prove this node's membership to one that knows the mesh's id, or has one of its tickets."""
        invitation = None if shown == self._roster.mesh_id else Invitation.read(shown)
        if invitation is not None and invitation.mesh_id != self._roster.mesh_id:
            raise ValueError("it is a member of another mesh")
        is_open = invitation and not self._roster.is_revoked(invitation) and clock.wall() * 1000 < invitation.expires_ms
        contacts = {}
        if invitation and is_open:
            hubs = self._members.values() if invitation.uses is None else ()
            contacts = contacts_for(Members.of(self.node), invitation.inviter, hubs)
        return [self._members.proof, list(contacts.items())]

    async def _wait_for_news(self, name: str) -> None:
        end = clock.monotonic() + _INFORMED_S
        await is_set_within(self.has_searched, _INFORMED_S)
        if not self._sync.has_been_in_step:
            await self._sync.settle(end - clock.monotonic())
        # A run that has just crashed is suspect for a moment, and its successor should get its name.
        if (run := self._members.get(name)) and not run.is_lasting:
            await poll_until(lambda: run.status != "suspect", end - clock.monotonic())

    async def _admit(self, application: Application) -> Admission:
        roster = self._roster
        invitation = application.invitation
        if invitation.mesh_id != roster.mesh_id:
            raise InvalidTicket("the ticket is of another mesh")
        await self._sync.load()  # a command may just have revoked it
        if known := roster.members.get(application.peer_id):  # the response was lost, or several commands join
            return known
        await self._check_ticket(application)
        name = self._name_for(application)
        own = roster.members.get(self.node.peer_id)
        if own is None or not (self._is_hub or own.peer_id == invitation.inviter):
            raise ValueError("it is no hub of the mesh any more")
        is_run = name == invitation.name and not application.is_lasting
        generation = roster.naming.next_generation(name, invitation.id if is_run else application.peer_id)
        admission = Admission.sign(self.node.identity, own, application, name, len(roster.shared), generation)
        if roster.holds(admission) and invitation.uses is not None:
            await self._uses.add(own, admission)
            now = clock.monotonic()
            self._arriving = {peer_id: until for peer_id, until in self._arriving.items() if until > now}
            self._arriving[admission.peer_id] = now + _ARRIVAL_S
        roster.add([admission])
        if admission.id not in roster.statements:
            raise ValueError("it does not know the inviter as an admin, or the mesh has reached a limit")
        self._counts["admitted"] += 1
        logger.info("%s has joined the mesh", name, extra={"peer_id": admission.peer_id})
        return admission

    async def _check_ticket(self, application: Application) -> None:
        invitation = application.invitation
        if self._roster.is_banned(application.peer_id):
            raise InvalidTicket("this key was removed from the mesh: join with a new folder")
        if self._roster.is_revoked(invitation):
            raise InvalidTicket("the ticket was revoked, or its inviter or one who came with it was removed")
        try:
            check_unexpired(invitation)
        except InvalidTicket as error:  # this clock may be wrong, and a fleet's joiner has others to ask
            raise error if invitation.uses else ValueError(str(error)) from None
        if invitation.uses is not None and await self._uses.is_used_up(invitation, application.peer_id):
            raise InvalidTicket(f"the ticket is used up (uses={invitation.uses}): ask for a new one")

    def _name_for(self, application: Application) -> str:
        roster = self._roster
        invitation = application.invitation
        if invitation.uses is None:
            return with_peer_id(application.name, application.peer_id)
        # Rights are given by name, so only an admin passes on a name that may have some.
        handed_on = (invitation.name or "").casefold()
        guarded = {name for name in roster.guarded_names(application.peer_id) if name.casefold() != handed_on}
        held = {name for peer_id, name in roster.names.items() if self._holds_name(roster.members[peer_id], invitation)}
        return first_free(application.name, guarded | held)

    def _holds_name(self, member: Admission, ticket: Invitation) -> bool:
        """A member without a folder gives its name up when it ends. An admin does so only to its own next run."""
        if member.is_lasting or member.peer_id == self.node.peer_id or (member.is_admin and member.holder != ticket.id):
            return True
        if entry := Members.of(self.node).get(member.peer_id):
            return entry.is_living
        return clock.monotonic() < self._arriving.get(member.peer_id, 0.0)
