"""`Mesh.groups`: groups whose members can be given by name, and which end with the member's removal."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

from peercore.agents.interruption import Interruption
from peercore.groups import Group, Groups, NotPermitted
from peercore.groups.invitation import Invitation
from peercore.mailbox.errors import NotAllowed
from peercore.mesh.member_list import REMOVED, Member, MemberList
from peercore.mesh.names import is_name
from peercore.node.node import Node


class MeshGroups(Groups):
    """Takes a member's name wherever `Groups` takes a peer id. `find` returns a member, or raises UnknownPeer."""

    def __init__(
        self, node: Node, directory: Path | None, members: MemberList, find: Callable[[str], Awaitable[Member]]
    ) -> None:
        super().__init__(node, directory)
        self._mesh_members = members
        self._find = find
        self._joins: set[Interruption] = set()
        members.watch(self._on_mesh_member)

    def on_start(self) -> None:
        super().on_start()
        self._on_mesh_member(self._mesh_members.own)

    def _on_mesh_member(self, member: Member) -> None:
        if member.peer_id == self.node.peer_id:
            is_removed = self._mesh_members.is_removed(member.peer_id)
            self._set_refusal(REMOVED if is_removed else "")
            for join in self._joins if is_removed else ():
                join.end_with(NotPermitted(REMOVED))

    def _may_return(self, peer_id: str) -> bool:
        # The record of a run without a folder would bring it back into the lists of those who have forgotten it.
        return (member := self._mesh_members.get(peer_id)) is not None and (member.is_lasting or member.is_living)

    async def _join(self, token: str, invitation: Invitation, timeout: float, end: float) -> Group:
        self._joins.add(interruption := Interruption())  # the request to the inviter would last until the timeout
        try:
            return await super()._join(token, invitation, timeout, end)
        except asyncio.CancelledError:
            interruption.check()
            raise
        finally:
            self._joins.remove(interruption)

    async def _peer_id_of(self, member: str, listed: Collection[str] = ()) -> str:
        if not is_name(member):
            return await super()._peer_id_of(member)
        current = self._mesh_members.get(member)
        if current is None or current.peer_id not in listed:
            # A group still lists a member that has gone from the mesh, and a newcomer may have its name.
            for peer_id in self._mesh_members.admitted_as(member):
                if peer_id in listed:
                    return peer_id
        try:
            return (await self._find(member)).peer_id
        except NotAllowed:
            raise NotPermitted(REMOVED) from None
