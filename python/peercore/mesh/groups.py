"""`Mesh.groups`: groups whose members can be given by name."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

from peercore.groups import Groups
from peercore.mesh.member_list import Member, MemberList
from peercore.mesh.names import is_name
from peercore.node.node import Node


class MeshGroups(Groups):
    """Takes a member's name wherever `Groups` takes a peer id. `find` returns a member, or raises UnknownPeer."""

    def __init__(
        self, node: Node, directory: Path | None, members: MemberList, find: Callable[[str], Awaitable[Member]]
    ) -> None:
        super().__init__(node, directory)
        self._mesh_members, self._find = members, find

    async def _peer_id_of(self, member: str, listed: Collection[str] = ()) -> str:
        if not is_name(member):
            return await super()._peer_id_of(member)
        current = self._mesh_members.get(member)
        if current is None or current.peer_id not in listed:
            # A group still lists a member that has gone from the mesh, and a newcomer may have its name.
            for peer_id in self._mesh_members.admitted_as(member):
                if peer_id in listed:
                    return peer_id
        return (await self._find(member)).peer_id
