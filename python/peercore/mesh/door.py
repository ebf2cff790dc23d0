"""What a member does for strangers: it takes a request to join, or credentials. Both come as knocks, without a link."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from peercore import cbor
from peercore.base import clock
from peercore.members import Members
from peercore.mesh.access import Access
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.folder import Folder
from peercore.mesh.knocking import ADMITTED, INVALID, JOIN, MAX_BYTES, PROVE, REMOVED, UNAVAILABLE, VERSION
from peercore.mesh.member_list import logger
from peercore.mesh.names import first_free, with_peer_id
from peercore.mesh.roster_sync import RosterSync
from peercore.mesh.statements import Admission, Application
from peercore.mesh.ticket import check_unexpired
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields


class Door(Protocol):
    """Redeems this member's own tickets, and on a hub those of fleets."""

    def __init__(self, node: Node, access: Access, folder: Folder, sync: RosterSync, is_hub: bool) -> None:
        super().__init__(node)
        self._access, self._roster, self._folder, self._sync, self._is_hub = access, access.roster, folder, sync, is_hub
        self._counts = Counter(admitted=0, refused=0)

    def on_start(self) -> None:
        """Begin to answer."""
        self._admitting = asyncio.Lock()  # or two joiners could get the last use of a ticket, or one name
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
            async with self._admitting:
                return [ADMITTED, self._roster.proof_of(await self._admit(application))]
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

    async def _admit(self, application: Application) -> Admission:
        roster, invitation = self._roster, application.invitation
        if invitation.mesh_id != roster.mesh_id:
            raise InvalidTicket("the ticket is of another mesh")
        await self._sync.load()  # a command may just have revoked it
        if known := roster.members.get(application.peer_id):  # the response was lost, or several commands join
            return known
        await self._check_ticket(application)
        name, own = await self._name_for(application), roster.members.get(self.node.peer_id)
        if own is None or not (self._is_hub or own.peer_id == invitation.inviter):
            raise ValueError("it is no hub of the mesh any more")
        admission = Admission.sign(self.node.identity, own, application, name, len(roster.shared))
        if roster.holds(admission) and invitation.uses is not None:
            await self._folder.add_use(invitation, admission)
        roster.add([admission])
        if admission.id not in roster.statements:
            raise ValueError("it does not know the inviter as an admin, or the mesh has reached a limit")
        self._counts["admitted"] += 1
        logger.info("%s has joined the mesh", name, extra={"peer_id": admission.peer_id})
        return admission

    async def _check_ticket(self, application: Application) -> None:
        invitation = application.invitation
        if self._roster.is_removed(application.peer_id):
            raise InvalidTicket("this key was removed from the mesh: join with a new folder")
        if self._roster.is_revoked(invitation):
            raise InvalidTicket("the ticket was revoked, or its inviter or one who came with it was removed")
        check_unexpired(invitation)
        if invitation.uses is not None:
            users = set(await self._folder.users_of(invitation))
            # The roster also knows those that a folder from a backup lacks.
            users |= {each.peer_id for each in self._roster.admissions() if invitation.id in each.sources}
            if len(users - {application.peer_id}) >= invitation.uses:
                raise InvalidTicket(f"the ticket is used up (uses={invitation.uses}): ask for a new one")

    async def _name_for(self, application: Application) -> str:
        if application.invitation.uses is None:
            return with_peer_id(application.name, application.peer_id)
        members = Members.of(self.node)
        gone = [each for each in self._access.visitors() if (entry := members.get(each)) and entry.is_gone]
        self._access.forget([each for each in gone if self._roster.names.get(each) == application.name])
        taken = set(self._roster.names.values())
        if application.invitation.name is None:
            # Rights are given by name, so only an admin passes on the name of a removed member or an open ticket.
            taken.update(each.name for each in self._roster.admissions())
            taken.update(await self._folder.promised_names(clock.wall() * 1000))
        return first_free(application.name, taken)
