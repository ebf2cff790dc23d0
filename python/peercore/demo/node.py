"""A node of the third act: ``python -m peercore.demo.node TASK``, a process of its own; TASK is JSON, see `Task`.

It keeps a distributed registry, gossips over HTTP on loopback, and says which agents have a capability. It ends when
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

from peercore.bench.serving import stdin_closed
from peercore.demo.process import telling
from peercore.demo.stage import Figures
from peercore.services.distributed_registry import DistributedRegistry

READY = "ready"
SPEED = 40.0
"""How much faster than real ones the clocks of the act run: 120 s after its last heartbeat an agent is gone, 3 s here.
"""
GOSSIP_S, HEARTBEAT_S, CLEANUP_S = 0.2, 0.4, 0.5
"""Real seconds between two rounds, heartbeats, cleanups."""
_SEND_S = 1.0


@dataclass(frozen=True)
class Task:
    """What a node is to do. fd: the socket it listens on. began: seconds since the epoch at which all clocks of the act
    agreed with the real one. agents: id -> capabilities of its own. ports: of the other nodes, by name."""

    name: str
    fd: int
    began: float
    agents: dict[str, list[str]]
    ports: dict[str, int]

    def clock(self) -> float:
        """Seconds since the epoch, as the act has it."""
        return self.began + (time.time() - self.began) * SPEED


class Node:
    """The registry and what carries its gossip."""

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

    async def live(self) -> None:
        """Register the agents and keep them alive until standard input ends."""
        for entity_id, capabilities in self._task.agents.items():
            await self._registry.register_local(entity_id, entity_id, f"http://{self._task.name}", capabilities)
        stop = asyncio.create_task(stdin_closed())
        server = await asyncio.start_server(self._serve, sock=socket.socket(fileno=self._task.fd))
        await self._registry.start()
        print(READY, flush=True)
        async with telling(self._figures):
            while not stop.done():
                await asyncio.wait([stop], timeout=HEARTBEAT_S)
                for entity_id in self._task.agents:
                    self._registry.update_heartbeat(entity_id)
        await self._registry.stop()
        server.close()

    def _figures(self) -> Figures:
        """Return how many messages of gossip there were, and the agents that are known here."""
        known = sorted(entry.entity_id for entry in self._registry.get_all_entries())
        return {"sent": self._sent, "received": self._received, "knows": ", ".join(known)}

    async def _send(self, to: str, message: dict[str, Any]) -> None:
        """Carry a message of the registry's to another node; one that is gone does not get it."""
        body = json.dumps({"from": self._task.name, "message": message}).encode()
        head = f"POST /gossip HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        if to in self._task.ports:
            with contextlib.suppress(OSError, asyncio.TimeoutError):
                await asyncio.wait_for(_exchange(self._task.ports[to], head.encode() + body), _SEND_S)
                self._sent += 1

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one request: `POST /gossip`, or `GET /agents/CAPABILITY` with the ids as a JSON list."""
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
            path = head.split(" ", 2)[1]
            sizes = [line.split(":")[1] for line in head.split("\r\n") if line.lower().startswith("content-length:")]
            body = await reader.readexactly(int(sizes[0])) if sizes else b""
            answer = self._answer(path, body)
            writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(answer)}\r\nConnection: close\r\n\r\n".encode())
            writer.write(answer)
            await writer.drain()
        except (OSError, EOFError):
            pass  # the client is gone
        finally:
            writer.close()

    def _answer(self, path: str, body: bytes) -> bytes:
        if path == "/gossip":
            envelope = json.loads(body)
            self._received += 1
            self._registry.on_gossip(envelope["from"], envelope["message"])
            return b""
        found = self._registry.find_by_capability(path.rpartition("/")[2])
        return json.dumps([entry.entity_id for entry in found]).encode()


async def _exchange(port: int, request: bytes) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(request)
        await reader.read()
    finally:
        writer.close()


if __name__ == "__main__":
    asyncio.run(Node(Task(**json.loads(sys.argv[1]))).live())
