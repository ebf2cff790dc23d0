"""What a gateway uses of its member."""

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
    """`owner` is the member as a whole. The ASGI lifespan starts and stops it, and the metrics describe it."""

    node: Node
    members: MemberList
    agents: MeshAgents
    topics: Topics
    overview: Overview
    call: Callable[..., Awaitable[Any]]  # as `Mesh.call`
    is_running: Callable[[], bool]
    is_removed: Callable[[], bool]
    owner: AbstractAsyncContextManager[object]
