"""The parts of a `Mesh` that this package needs. `Mesh` passes them in, which avoids a circular import."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peercore.mesh.member_list import MemberList
from peercore.node.node import Node


class Host(NamedTuple):
    """The member on which a submitter or a worker runs."""

    node: Node
    members: MemberList
    is_running: Callable[[], bool]  # true once all parts of the member have started
    is_removed: Callable[[], bool]  # true while this member is removed from the mesh
    task_mesh: object  # the `Mesh` itself, which is only passed on to user code as `Task.mesh`
