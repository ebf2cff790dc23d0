"""Adapts `peercore.topics` to a mesh, as `Mesh.topics`.

A removed member has no links, so its messages would silently reach nobody. This subclass overrides hooks of `Topics` to
raise `NotPermitted` instead.
"""

from __future__ import annotations

from peercore.groups.errors import NotPermitted
from peercore.mesh.member_list import REMOVED, Member, MemberList
from peercore.node.node import Node
from peercore.topics import Topics
from peercore.topics.overlay import Overlay


class MeshTopics(Topics):
    """Rejects publishing and subscribing while this member is removed.

    Existing subscriptions are kept, because a removal can itself become void.
    """

    def __init__(self, node: Node, members: MemberList) -> None:
        super().__init__(node)
        self._mesh_members = members
        members.watch(self._on_mesh_member)

    def _on_mesh_member(self, member: Member) -> None:
        if member.is_removed and member.peer_id == self.node.peer_id and self._overlay is not None:
            # `publish` skips its checks while the current batch has room, so force it onto the slow path.
            self._room = -1
            self._schedule_step()

    def _running(self) -> Overlay:
        overlay = super()._running()
        if self._mesh_members.is_removed(self.node.peer_id):
            raise NotPermitted(REMOVED)
        return overlay

    def _admit(self, overlay: Overlay, now: float) -> None:
        """Let the publishers that wait under backpressure continue, or fail them if this member is removed."""
        if self._mesh_members.is_removed(self.node.peer_id):
            self._fail_waits(lambda: NotPermitted(REMOVED))
        else:
            super()._admit(overlay, now)
