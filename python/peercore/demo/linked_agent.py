"""An agent of the act `links`: ``python -m peercore.demo.linked_agent TASK``, a process; TASK is JSON: `Task`.

It has a node that accepts links and HTTP, a registry that gossips over that node, and one capability. The agent with
work to distribute finds workers in its registry and files their results.
"""

from __future__ import annotations

import asyncio
import json
import socket
import sys
import time
from dataclasses import asdict, dataclass

from peercore.bench.serving import serve
from peercore.demo.old_agent import CHECK, REPORT
from peercore.demo.process import reporting
from peercore.demo.stage import Figures
from peercore.identity import Identity
from peercore.node.node import Node
from peercore.services.distributed_registry import DistributedRegistry

WRITE = "write"
STEPS = (WRITE, CHECK)
"""What each piece of work goes through: capabilities, and types of messages."""
OLD = "archive"
"""The peer name of the v1.2 service, which speaks only HTTP and stores the results."""
_GOSSIP_S = 0.1
_POLL_S = 0.005


@dataclass(frozen=True)
class Task:
    """The configuration of one agent.

    `key` is the path of its identity. It accepts links at `address`, and HTTP on the socket `fd`. `peers` maps peer ids
    to addresses. `pieces` is the number of work items to distribute, and is 0 for a worker.
    """

    name: str
    capability: str
    key: str
    address: str
    fd: int
    peers: dict[str, str]
    pieces: int


@dataclass(frozen=True)
class Outcome:
    """The result of distributing the work.

    `filed` counts the items that the v1.2 service accepted. `ways` says whether each peer was reached by "link" or by
    "HTTP". `met_s` is the time until the registry knew all workers, and `seconds` is the duration of the work.
    """

    filed: int
    ways: dict[str, str]
    met_s: float
    seconds: float


async def run(task: Task) -> None:
    """Serve requests, and distribute work if there is any, until standard input ends."""
    async with Node(Identity.load(task.key), task.address) as node, reporting(lambda: traffic_of(node)):
        node.on(task.capability, lambda message: {"n": message.payload["n"], "by": task.name})
        for peer_id, address in task.peers.items():
            node.add_peer(peer_id, address)
        registry = DistributedRegistry(
            node.peer_id,
            gossip_interval=_GOSSIP_S,  # type: ignore[arg-type]  # v1.2's annotation; a fraction will do
            transport=node,
        )
        await registry.register_local(node.peer_id, task.name, task.address, [task.capability])
        await registry.start()
        serving = asyncio.create_task(serve(node.asgi_app(), socket.socket(fileno=task.fd)))
        if task.pieces:
            print(json.dumps(asdict(await distribute(node, registry, task.pieces))), flush=True)
        await serving
        await registry.stop()


def traffic_of(node: Node) -> Figures:
    """Return how many messages a node has sent and received, over links and by HTTP, including responses."""
    stats = node.get_stats()
    return {"sent": stats["messages_sent"] + stats["http_sent"], "received": stats["messages_received"]}


async def distribute(node: Node, registry: DistributedRegistry, pieces: int) -> Outcome:
    """Pass all work items concurrently through `STEPS`, and send each result to the v1.2 service."""
    begun = time.perf_counter()
    while not all(registry.find_by_capability(step) for step in STEPS):  # noqa: ASYNC110  # it has no event
        await asyncio.sleep(_POLL_S)
    helpers = {step: registry.find_by_capability(step)[0] for step in STEPS}
    met = time.perf_counter()

    async def one(number: int) -> bool:
        done = [(await node.request(helper.entity_id, step, {"n": number}))["by"] for step, helper in helpers.items()]
        return await node.send(OLD, REPORT, {"n": number, "by": done})

    filed = sum(await asyncio.gather(*map(one, range(pieces))))
    reached = {helper.entity_name: helper.entity_id for helper in helpers.values()} | {OLD: OLD}
    ways = {name: "link" if node.speaks_links(peer_id) else "HTTP" for name, peer_id in reached.items()}
    return Outcome(filed, ways, met - begun, time.perf_counter() - met)


if __name__ == "__main__":
    asyncio.run(run(Task(**json.loads(sys.argv[1]))))
