"""The first phase of a graceful shutdown: letting the application's code finish.

Running tasks, calls and handlers may use any part of the mesh, so they must end before the parts stop. `Mesh.stop` runs
a `Shutdown`, which takes the node's gate (`node/gate.py`) through its last stages. Each part describes its running
handlers and their default grace period as a `HandlerKind`.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from peercore.agents.host import Host
from peercore.base import clock
from peercore.base.task_group import TaskGroup
from peercore.groups import Groups
from peercore.mesh.gateway.gateways import Gateways
from peercore.mesh.mail import Mail
from peercore.mesh.servers.servers import Servers
from peercore.mesh.spaces.space import Spaces
from peercore.mesh.tasks.tasks import Tasks
from peercore.node.gate import Gate, HandlerKind, Stage
from peercore.topics import Topics

_CALLBACKS_S = 1.0  # the default grace period of `on_member` callbacks
_CLEAN_UP_S = 1.0  # how long a cancelled handler may take to clean up


@dataclass
class Shutdown:
    """Drains the parts of a member that run application code. `grace` is the option of `Mesh`."""

    gate: Gate
    grace: float | None
    agents: Host
    gateways: Gateways
    groups: Groups
    mail: Mail
    member_callbacks: TaskGroup
    servers: Servers
    spaces: Spaces
    tasks: Tasks
    topics: Topics

    async def run(self) -> None:
        """Give the running code its grace period, then cancel what is left."""
        kinds = [
            self.tasks._handlers(),
            self.mail._handlers(),
            self.groups._handlers(),
            self.topics._handlers(),
            self.agents.handlers(),
            *self.spaces.begin_stop(self.grace),
            HandlerKind("callbacks of on_member", _CALLBACKS_S, self.member_callbacks.others),
        ]
        try:
            await self._let_finish(kinds)
        finally:
            cancelled = self.gate.close(kinds)
        await self.agents.close()
        if cancelled:
            await asyncio.wait(cancelled, timeout=_CLEAN_UP_S)

    async def _let_finish(self, kinds: list[HandlerKind]) -> None:
        """Wait for running jobs first, and then for all other handlers.

        Without `grace`, agents accept calls until the jobs have ended. With it, they start to drain at once.
        """
        await self.tasks.begin_stop()
        self.gate.enter(Stage.DRAINING)
        deadline = None
        if self.grace is not None:  # it overlaps with the tasks' own grace periods
            deadline = clock.monotonic() + self.grace
            self.agents.drain()
        await self.servers.stop()
        await self.gateways.stop()
        await self.tasks._stop_worker()
        self.agents.drain()
        await self.gate.finish(kinds, deadline)
