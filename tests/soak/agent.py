"""An agent under load, as a process of its own: ``python -m tests.soak.agent TASK``; TASK is JSON, see `Task`.

It has one of every service, on one loop: a node, over whose links a registry gossips and a multi-hop router forwards,
an offline queue with its worker, a connection pool, and an application under uvicorn behind the rate limiter. The
same node is a `Member` of the mesh. Orders come as lines of JSON on its standard input. It ends by SIGTERM, and with
its parent.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import faulthandler
import json
import logging
import os
import random
import signal
import socket
import sqlite3
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import uvicorn
from fastapi import FastAPI

from peercore import Identity
from peercore.agents import P2PNode
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig, RateLimitMiddleware, TokenBucketRateLimiter
from tests.soak.journal import ANSWER, ARRIVED, WRONG, obey, tell
from tests.soak.member import Member
from tests.soak.traffic import TALK, Traffic, padding

HTTP_PORT, LINK_PORT = 8000, 7400
_NETWORK_KEY = bytes(range(32))
LIMIT = (300, 20)
"""Requests per minute and burst that an agent takes over HTTP from all others together: they ask for more."""
HELPERS = 4
"""Further entries in the registry, which come and go."""
_UPKEEP_S = 2.0
_true_time_ns = time.time_ns
_KEPT_DAYS = 120 / 86_400
"""Longer than the clock is ever set back, shorter than the disk takes to fill."""


@dataclass(frozen=True)
class Task:
    """Who an agent is. life: how often it was started before. folder: for its key; disk: for its queues. host: loopback
    address of its own. peers: name -> (peer id, host) of all others; neighbours: those that multi-hop messages go to
    first. ways: that messages take, see `ledger.PROMISES`. pace: messages a second."""

    name: str
    life: int
    seed: int
    folder: str
    disk: str
    host: str
    peers: dict[str, tuple[str, str]]
    neighbours: list[str]
    ways: list[str]
    pace: float


class Agent:
    """The services of one process, and what the others hear of them."""

    def __init__(self, task: Task) -> None:
        self.task = task
        self._dice = random.Random(f"{task.seed} {task.name} {task.life} cuts")
        self._step = 0.0
        self._steps = 0
        self._begun = time.monotonic()
        self._admitted = 0
        disk = Path(task.disk)
        self.calls = P2PNode(
            Identity.load(Path(task.folder) / f"{task.name}.pem"),
            f"tcp://{task.host}:{LINK_PORT}",
            [f"tcp://{task.peers[name][1]}:{LINK_PORT}" for name in task.neighbours],
            allow=[peer_id for peer_id, _ in task.peers.values()],
            network_key=_NETWORK_KEY,
            onion_relay=True,
            keep_alive_interval=2.0,
            answer_timeout=3.0,
        )
        self.node = self.calls.node
        own_id = self.node.peer_id
        self.queue = PersistentOfflineQueue(str(disk / "queue.db"), clock=self.clock)
        self.worker = DeliveryWorker(self.queue, self._deliver, lease_seconds=5.0)
        self.hop_queue = PersistentOfflineQueue(str(disk / "hops.db"), clock=self.clock)
        self.router = MultiHopRouter(
            own_id,
            transport=self.node,
            queue=self.hop_queue,
            learn_routes=2.0,
            neighbours=lambda: [self.id_of(name) for name in task.neighbours],
            clock=self.clock,
            confirm_timeout=5.0,
        )
        self.registry = DistributedRegistry(
            own_id, transport=self.node, gossip_interval=1, cleanup_interval=5, clock=self.clock
        )
        self.pool = PooledConnectionManager()
        self.limiter = TokenBucketRateLimiter(RateLimitConfig(*LIMIT), clock=self.clock)
        for name, (peer_id, host) in task.peers.items():
            self.node.add_peer(peer_id, f"tcp://{host}:{LINK_PORT}")
            self.pool.register_peer(name, f"http://{host}:{HTTP_PORT}", total_timeout=10.0, recovery_timeout=2.0)
        self.node.on(TALK, lambda message: self.hear(message.payload))
        self.router.register_handler(TALK, self.hear)
        self.member = Member(self)
        self._stirring: asyncio.Task[None] | None = None
        self.traffic = Traffic(self, f"{task.seed} {task.name} {task.life}")

    def id_of(self, name: str) -> str:
        """Peer id of another agent."""
        return self.task.peers[name][0]

    def clock(self) -> float:
        """Seconds since the epoch, as far as this agent knows."""
        return self.clock_ns() / 1e9

    def clock_ns(self) -> int:
        """The same in nanoseconds."""
        return _true_time_ns() + int(self._step * 1e9)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Everything but the traffic and what else `do_stir` begins."""
        async with self.queue, self.hop_queue, self.calls, self.worker, self.member.running():
            await self.registry.register_local(self.node.peer_id, self.task.name, self.task.host, ["agent"])
            await self.node.onion.join(self.registry)
            await self.registry.start()
            await self.router.start()
            try:
                yield
            finally:
                await self.do_rest()
                await self.router.stop()
                await self.registry.stop()
                await self.pool.stop()

    # -- what arrives

    def application(self) -> Any:
        """The web application, behind the limiter."""
        app = FastAPI()

        @app.post(f"/{TALK}")
        async def talk(message: dict[str, Any]) -> str:
            self._admitted += 1
            rate, burst = LIMIT
            # A step of the clock fills the bucket at the most.
            if self._admitted > burst * (1 + self._steps) + rate / 60 * (time.monotonic() - self._begun) + 1:
                tell(WRONG, "http", message["id"], f"is the {self._admitted}th request, more than the limit admits")
            return self.hear(message)

        app.add_middleware(RateLimitMiddleware, rate_limiter=self.limiter)
        return app

    def hear(self, message: dict[str, Any], copy: str = "") -> str:
        """Note that a message has arrived, and return its id. copy: which of a message's copies this is."""
        message_id, text = str(message["id"]), message["text"]
        tell(ARRIVED, message["way"], message_id + copy)
        if text != padding(message_id, len(text)):
            tell(WRONG, message["way"], message_id, "arrived with another text")
        return message_id

    async def _deliver(self, message: Any) -> bool:
        # Asked, not sent: the answer says that the handler has run.
        return bool(await self.node.request(self.id_of(message.recipient_id), TALK, message.payload))

    # -- what it does besides

    async def do_meet(self) -> None:
        """Return when the others can reach this agent in every way."""
        await self.member.meet()

    def do_stir(self) -> None:
        """Begin to talk, to let helpers come and go, and to throw old messages away."""
        self._stirring = asyncio.create_task(self._stir())

    async def do_rest(self) -> None:
        """End what `do_stir` has begun."""
        if self._stirring is not None:
            self._stirring.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._stirring

    async def _stir(self) -> None:
        talking = asyncio.create_task(self.traffic.run())
        try:
            await self._keep_up()
        finally:
            talking.cancel()
            await asyncio.wait([talking])

    async def _keep_up(self) -> None:
        for beat in range(10**9):
            await self.member.keep_up()
            await asyncio.sleep(_UPKEEP_S)
            helper = f"{self.task.name}/{beat % HELPERS}"
            if not self.registry.unregister_local(helper):
                await self.registry.register_local(helper, helper, self.task.host, [f"skill {beat % HELPERS}"])
            for queue in (self.queue, self.hop_queue):
                with contextlib.suppress(sqlite3.OperationalError):  # its disk is full
                    await queue.cleanup_expired(_KEPT_DAYS)  # type: ignore[arg-type]  # v1.2's annotation

    def do_step(self, seconds: float) -> None:
        """Set the clock to so much ahead of the real one."""
        self._step = seconds
        self._steps += 1

    def do_cut(self, share: float) -> int:
        """End a share of the TCP connections, as the network would: without a word to whom they belong."""
        cut = 0
        for name in os.listdir("/proc/self/fd"):
            with contextlib.suppress(OSError):  # it is no connection, or closed meanwhile
                if not os.readlink(f"/proc/self/fd/{name}").startswith("socket:"):
                    continue
                with socket.socket(fileno=os.dup(int(name))) as connection:
                    is_tcp = connection.family == socket.AF_INET
                    if is_tcp and connection.getpeername() and self._dice.random() < share:  # a listening one has none
                        _cut(connection)
                        cut += 1
        return cut

    async def do_look(self) -> dict[str, Any]:
        """What this agent knows of the others, and what it has to do."""
        entries = {entry.entity_id: entry.endpoint for entry in self.registry.get_all_entries()}
        return {"entries": entries, "tasks": len(asyncio.all_tasks()), **await self.member.look()}


def _cut(connection: socket.socket) -> None:
    """End a TCP connection. The pool's are reset, and all others are shut down."""
    if connection.getpeername()[1] != HTTP_PORT:
        connection.shutdown(socket.SHUT_RDWR)
        return
    # A local shutdown looks like a FIN from a server that never received the request, so the pool would resend a POST.
    # No network can cause that. Connecting to AF_UNSPEC, an address of zeros, resets a connection on Linux.
    address = bytes(16)
    if ctypes.CDLL(None, use_errno=True).connect(connection.fileno(), address, len(address)):
        raise OSError(ctypes.get_errno(), "cannot reset the connection")


async def live(task: Task) -> None:
    """Be there until SIGTERM comes."""
    asyncio.get_running_loop().set_exception_handler(lambda _, context: tell(WRONG, "loop", "-", context))
    agent = Agent(task)
    time.time, time.time_ns = agent.clock, agent.clock_ns  # for all that takes no clock as an argument
    config = uvicorn.Config(
        agent.application(), task.host, HTTP_PORT, log_level="warning", access_log=False, lifespan="off"
    )
    server = uvicorn.Server(config)
    async with agent.running():
        obeying = asyncio.create_task(obey(agent))
        obeying.add_done_callback(lambda _: setattr(server, "should_exit", True))
        await server.serve()
        obeying.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await obeying
    await asyncio.sleep(0)
    for left in asyncio.all_tasks() - {asyncio.current_task()}:
        tell(WRONG, "end", "-", f"a task is left: {left!r}")


if __name__ == "__main__":
    faulthandler.register(signal.SIGUSR1)
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    sys.unraisablehook = lambda what: tell(WRONG, "unraisable", "-", f"{what.exc_value!r} in {what.object!r}")
    signal.signal(signal.SIGTERM, lambda *_: None)  # uvicorn hands it on to here once it has drained
    asyncio.run(live(Task(**json.loads(sys.argv[1]))))
    tell(ANSWER, json.dumps("ended"))
