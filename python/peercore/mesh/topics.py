"""`Mesh.topics`: topics that end with the member's removal."""

from __future__ import annotations

from peercore.groups.errors import NotPermitted
from peercore.mesh.member_list import REMOVED, Member, MemberList
from peercore.node.node import Node
from peercore.topics import Topics
from peercore.topics.overlay import Overlay


class MeshTopics(Topics):
    """Refuses to publish and to subscribe while this member is removed. Its subscriptions stay, since that may end."""

    def __init__(self, node: Node, members: MemberList) -> None:
        super().__init__(node)
        self._mesh_members = members
        members.watch(self._on_mesh_member)

    def _on_mesh_member(self, member: Member) -> None:
        if member.is_removed and member.peer_id == self.node.peer_id and self._overlay is not None:
            self._room = -1  # `publish` checks nothing while the batch has room
            self._schedule_step()

    def _running(self) -> Overlay:
        overlay = super()._running()
        if self._mesh_members.is_removed(self.node.peer_id):
            raise NotPermitted(REMOVED)
        return overlay

    def _admit(self, overlay: Overlay, now: float) -> None:
        if self._mesh_members.is_removed(self.node.peer_id):
            self._fail_waits(lambda: NotPermitted(REMOVED))
        else:
            super()._admit(overlay, now)
