"""Adapts `peercore.groups` to a mesh, as `Mesh.groups`.

Groups on their own know only peer ids, and nothing of removals. This subclass overrides their hooks to accept member
names, and to raise `NotPermitted` while this member is removed from the mesh.
"""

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
        self._joins: set[Interruption] = set()  # one for each join in progress, so that a removal can fail it
        members.watch(self._on_mesh_member)

    def on_start(self) -> None:
        super().on_start()
        self._on_mesh_member(self._mesh_members.own)

    def _on_mesh_member(self, member: Member) -> None:
        if member.peer_id == self.node.peer_id:
            is_removed = self._mesh_members.is_removed(member.peer_id)
            self._set_refusal(REMOVED if is_removed else "")
            if is_removed:
                for join in self._joins:
                    join.end_with(NotPermitted(REMOVED))

    def _may_return(self, peer_id: str) -> bool:
        # The record of an ended ephemeral member would bring it back into the lists of those who have forgotten it.
        member = self._mesh_members.get(peer_id)
        return member is not None and (member.is_lasting or member.is_living)

    async def _join(self, token: str, invitation: Invitation, timeout: float, end: float) -> Group:
        interruption = Interruption()  # without it, a removed member would wait for the inviter until the timeout
        self._joins.add(interruption)
        try:
            return await super()._join(token, invitation, timeout, end)
        except asyncio.CancelledError:
            interruption.check()  # raises NotPermitted if the removal caused the cancellation
            raise
        finally:
            self._joins.remove(interruption)

    async def _peer_id_of(self, member: str, listed: Collection[str] = ()) -> str:
        """Resolve a name or peer id. If several peers have had the name, prefer one that the group has `listed`."""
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
