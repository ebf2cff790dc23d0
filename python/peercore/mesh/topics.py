"""`Mesh.topics`: topics that end with the member's removal."""

from __future__ import annotations

from peercore.mesh.member_list import MemberList
from peercore.node.node import Node
from peercore.topics import Topics


class MeshTopics(Topics):
    """Refuses to publish and to subscribe while this member is removed."""

    def __init__(self, node: Node, members: MemberList) -> None:
        super().__init__(node)
        self._mesh_members = members
