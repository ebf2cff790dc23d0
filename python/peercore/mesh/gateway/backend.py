"""The parts of a member that the gateway uses.

`Mesh` imports the gateway, so the gateway cannot import `Mesh` without a cycle. `Mesh` passes it a `Backend` instead.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple

from peercore.mesh.agents import MeshAgents
from peercore.mesh.gateway.overview import Overview
from peercore.mesh.member_list import MemberList
from peercore.node.node import Node
from peercore.topics import Topics


class Backend(NamedTuple):
    """References to the components of the member that runs the gateway."""

    node: Node
    members: MemberList
    agents: MeshAgents
    topics: Topics
    overview: Overview
    call: Callable[..., Awaitable[Any]]  # as `Mesh.call`
    is_running: Callable[[], bool]
    is_removed: Callable[[], bool]  # whether this member has been removed from the mesh
    # The `Mesh`, which the ASGI lifespan starts and stops, and which the metrics describe.
    owner: AbstractAsyncContextManager[object]
