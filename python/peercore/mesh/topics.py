"""Adapts `peercore.topics` to a mesh, as `Mesh.topics`.

A removed member has no links, so its messages would silently reach nobody. This subclass overrides hooks of `Topics` to
raise `NotPermitted` instead.

`Topics.publish` collects messages in a batch. A *step* is a callback on the event loop that passes the batch to the
`Overlay`, the state machine that spreads messages among the nodes, and then calls `_admit` to begin the next batch.
Messages that were batched before a removal still go to the overlay. Only the calls that still wait get the error.
"""

from __future__ import annotations

from peercore.groups.errors import NotPermitted
from peercore.mesh.member_list import REMOVED, Member, MemberList
from peercore.node.node import Node
from peercore.topics import Topics
from peercore.topics.overlay import Overlay


class MeshTopics(Topics):
    """Rejects publishing and subscribing while this member is removed.

    Existing subscriptions are kept, because a removal can itself become void. That happens when the founder removes the
    admin who signed it, without keeping that statement (see `roster.py`).
    """

    def __init__(self, node: Node, members: MemberList, grace: float | None) -> None:
        super().__init__(node)
        if grace is not None:
            self._handover_s = grace
            self._handover_stall_s = grace
        self._mesh_members = members
        members.watch(self._on_mesh_member)

    def _on_mesh_member(self, member: Member) -> None:
        is_own_removal = member.is_removed and member.peer_id == self.node.peer_id
        if is_own_removal and self._overlay is not None:  # there is no overlay while topics are stopped
            self._pause_publishers()
            self._schedule_step()

    def _running(self) -> Overlay:
        """Return the overlay, or raise. `subscribe` and the slow path of `publish` call this as their check."""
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
