"""``python -m benchmarks.distributed_registry.gossip [--quick]``: what gossip costs while agents send heartbeats.

Ten registries share a process and a virtual clock. Each owns a tenth of the agents, whose heartbeats are spread evenly
over 30 s. They gossip with the default intervals and two seeds, as JSON text. A sample is one minute of that, divided
by the number of agents. Its CPU time includes the JSON and the signature checks, but not `update_heartbeat`.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from benchmarks.floors import run_with_floors
from peercore import Identity
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.bench.scale import Scale
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

_NODES = 10
_STEP_S = 30 / _NODES
"""In each step, a tenth of the agents send a heartbeat, and one node has its round."""
_FEW, _MANY, _SIGNED = "1,000 agents", "10,000 agents", "signed"

_MANY_BYTES = "Gossip among ten nodes, 10,000 agents: bytes for each agent"
_MANY_CPU = "Gossip among ten nodes, 10,000 agents: CPU for each agent"
_SIGNED_BYTES = "Signed gossip among ten nodes, 1,000 agents: bytes for each agent"
_SIGNED_CPU = "Signed gossip among ten nodes, 1,000 agents: CPU for each agent"
FLOORS = {_MANY_BYTES: 0.8, _MANY_CPU: 0.4, _SIGNED_BYTES: 0.7, _SIGNED_CPU: 0.55}
AIMS = {_MANY_BYTES: 1.1, _MANY_CPU: 0.7, _SIGNED_BYTES: 0.85, _SIGNED_CPU: 0.85}
GUARDED = (_SIGNED_CPU,)


class Cluster:
    """Ten registries and the wire between them. `bytes_per_agent` gets an item with each sample."""

    def __init__(self, agents: int, signed: bool) -> None:
        self.bytes_per_agent: list[float] = []
        self._agents = agents
        self._now = time.time()
        self._bytes = 0
        self._wire: deque[tuple[str, str, str]] = deque()
        self._nodes = {f"node-{number}": self._registry(f"node-{number}", signed) for number in range(_NODES)}
        self._owners = list(self._nodes.values())

    def _registry(self, name: str, signed: bool) -> DistributedRegistry:
        signing: dict[str, Any] = {}
        if signed:
            signing = {"identity": Identity.create(), "validator": EntrySignatureValidator(clock=self._clock)}
        registry = DistributedRegistry(name, bootstrap=["node-0", "node-1"], clock=self._clock, **signing)
        registry.add_gossip_callback(partial(self._send, name))
        return registry

    def _clock(self) -> float:
        return self._now

    def _send(self, sender: str, receiver: str, message: dict[str, Any]) -> None:
        text = json.dumps(message)
        self._bytes += len(text)
        self._wire.append((sender, receiver, text))

    async def settle(self) -> None:
        """Register the agents, and gossip until all nodes know each other."""
        for number in range(self._agents):
            fields = f"agent-{number}", f"Agent {number}", f"http://10.0.0.1:{8000 + number}", ["sum", "chat"]
            await self._owners[number % _NODES].register_local(*fields)
        await self.sample()

    async def sample(self) -> float:
        """Let a minute pass, and return its nanoseconds of CPU time for each agent."""
        self._bytes = taken = 0
        for step in range(2 * _NODES):
            self._now += _STEP_S
            for number in range(self._agents):
                if number // _NODES % _NODES == step % _NODES:
                    self._owners[number % _NODES].update_heartbeat(f"agent-{number}")
            start = time.process_time_ns()
            await self._owners[step % _NODES]._do_gossip_round()
            await self._deliver()
            if step % 2 == 1:
                await self._owners[step // 2]._do_anti_entropy()
                await self._deliver()
            taken += time.process_time_ns() - start
        self.bytes_per_agent.append(self._bytes / self._agents)
        return taken / self._agents

    async def _deliver(self) -> None:
        """Deliver messages until there are none, and wait for the signature checks of each."""
        others = asyncio.all_tasks()
        while self._wire:
            sender, receiver, text = self._wire.popleft()
            self._nodes[receiver].on_gossip(sender, json.loads(text))
            await asyncio.gather(*asyncio.all_tasks() - others)

    def verify(self) -> None:
        """Raise ResultsDiffer unless every node has all agents, which expire unless their heartbeats arrive."""
        for name, registry in self._nodes.items():
            stats = registry.get_stats()
            if stats["total_entries"] - stats["expired_entries"] != self._agents or stats["rejected"]:
                raise ResultsDiffer(f"{name} lacks some of the {self._agents} agents: {stats}")


def _side(name: str, cluster: Cluster, loop: asyncio.AbstractEventLoop) -> Side:
    loop.run_until_complete(cluster.settle())
    return Side(name, lambda: loop.run_until_complete(cluster.sample()), verify=cluster.verify)


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Yield peercore's side of each row in `GUARDED`."""
    yield {_SIGNED_CPU: _side(_SIGNED_CPU, Cluster(scale.pick(1000, 100), signed=True), loop)}


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows."""
    few, rounds = scale.pick(1000, 100), scale.pick(5, 1)
    clusters = {_FEW: Cluster(few, False), _MANY: Cluster(10 * few, False), _SIGNED: Cluster(few, True)}
    cpu = divided(interleave([_side(name, each, loop) for name, each in clusters.items()], rounds), 1000)
    sent = {name: each.bytes_per_agent[-rounds:] for name, each in clusters.items()}
    return [
        compared(name, _FEW, samples, ours, unit, note=f"in a minute; the aim is {AIMS[name]}")
        for name, samples, ours, unit in (
            (_MANY_BYTES, sent, _MANY, "B"),
            (_MANY_CPU, cpu, _MANY, "µs"),
            (_SIGNED_BYTES, sent, _SIGNED, "B"),
            (_SIGNED_CPU, cpu, _SIGNED, "µs"),
        )
    ]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.distributed_registry.gossip", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
