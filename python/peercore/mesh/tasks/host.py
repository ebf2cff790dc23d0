"""What tasks use of the member on which they run."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peercore.mesh.member_list import MemberList
from peercore.node.node import Node


class Host(NamedTuple):
    """`task_mesh` is only handed to the user's code, as ``Task.mesh``."""

    node: Node
    members: MemberList
    is_running: Callable[[], bool]  # true once all parts of the member have started
    is_removed: Callable[[], bool]
    task_mesh: object
