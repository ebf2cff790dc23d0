"""A node of the act `gossip`: ``python -m peercore.demo.node TASK``, a process of its own; TASK is JSON, see `Task`.

It keeps a distributed registry, gossips over HTTP on loopback, and lists which agents have a capability. It ends when
its standard input does; or at any moment, by SIGKILL.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import sys
import time
from dataclasses import dataclass
from typing import Any

from peercore.bench.serving import serve
from peercore.demo.process import reporting
from peercore.demo.stage import Figures
from peercore.pool.errors import ClientError
from peercore.services.connection_pool import ConnectionPoolError, PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry

READY = "ready"
SPEED = 40.0
"""How many times as fast as real time the act's clocks run. An agent expires after 3 s instead of 120 s."""

# These intervals are in real seconds.
GOSSIP_S = 0.2
HEARTBEAT_S = 0.4
CLEANUP_S = 0.5


@dataclass(frozen=True)
class Task:
    """The configuration of one node.

    `fd` is its listening socket. `began` is the Unix time at which the fast clocks equalled the real one. `agents` maps
    its agents' ids to their capabilities, and `ports` maps the other nodes' names to their ports.
    """

    name: str
    fd: int
    began: float
    agents: dict[str, list[str]]
    ports: dict[str, int]

    def clock(self) -> float:
        """Seconds since the epoch, on the act's fast clock."""
        return self.began + (time.time() - self.began) * SPEED


class Node:
    """The registry and its gossip transport."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._sent = self._received = 0
        self._registry = DistributedRegistry(
            task.name,
            gossip_interval=GOSSIP_S,  # type: ignore[arg-type]  # v1.2's annotation; a fraction will do
            cleanup_interval=CLEANUP_S,  # type: ignore[arg-type]
            bootstrap=task.ports,
            clock=task.clock,
        )
        self._registry.add_gossip_callback(self._send)
        self._pool = PooledConnectionManager()
        for name, port in task.ports.items():
            self._pool.register_peer(name, f"http://127.0.0.1:{port}", max_retries=1)

    async def run(self) -> None:
        """Register the agents and keep them alive until standard input ends."""
        stop = asyncio.create_task(serve(self._application(), socket.socket(fileno=self._task.fd)))
        for entity_id, capabilities in self._task.agents.items():
            await self._registry.register_local(entity_id, entity_id, f"http://{self._task.name}", capabilities)
        await self._registry.start()
        print(READY, flush=True)
        async with reporting(self._figures):
            while not stop.done():
                await asyncio.wait([stop], timeout=HEARTBEAT_S)
                for entity_id in self._task.agents:
                    self._registry.update_heartbeat(entity_id)
        await self._registry.stop()
        await self._pool.stop()

    def _figures(self) -> Figures:
        """Return the gossip message counts and the known agents."""
        known = sorted(entry.entity_id for entry in self._registry.get_all_entries())
        return {"sent": self._sent, "received": self._received, "known agents": ", ".join(known)}

    async def _send(self, to: str, message: dict[str, Any]) -> None:
        """Send a gossip message; failures are ignored, because the node may have been killed."""
        with contextlib.suppress(ClientError, ConnectionPoolError, TimeoutError):
            await self._pool.post(to, f"/gossip/{self._task.name}", json=message)
            self._sent += 1

    def _application(self) -> Any:
        from fastapi import FastAPI

        app = FastAPI()

        @app.post("/gossip/{sender}")
        async def gossip(sender: str, message: dict[str, Any]) -> None:
            self._received += 1
            self._registry.on_gossip(sender, message)

        @app.get("/agents/{capability}")
        async def agents(capability: str) -> list[str]:
            return [entry.entity_id for entry in self._registry.find_by_capability(capability)]

        return app


if __name__ == "__main__":
    asyncio.run(Node(Task(**json.loads(sys.argv[1]))).run())
