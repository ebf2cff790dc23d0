"""An agent of the act `privacy`: ``python -m peercore.demo.private_agent``, a process of its own.

It prints its id and card as JSON, then reads the other agents' cards and how many requests to send to whom.

A *card* is what other nodes need to send onion packets to a node. Every agent is also an onion relay.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import Counter
from dataclasses import asdict, dataclass, field
from typing import Any

from peercore.demo.linked_agent import traffic_of
from peercore.demo.process import reporting
from peercore.demo.stage import Figures
from peercore.identity import Identity
from peercore.node.node import Node

REQUEST = "request"
BUSY = "busy"
"""Printed by the client once it has a quarter of its responses."""
_CONCURRENCY = 20


@dataclass
class Outcome:
    """An agent's result. answered: its requests with a correct response. heard: number -> how often it was received.
    senders: of the received requests; "" if anonymous. peers: ids of its direct peers."""

    answered: int = 0
    heard: dict[int, int] = field(default_factory=dict)
    senders: list[str] = field(default_factory=list)
    peers: list[str] = field(default_factory=list)


async def run() -> None:
    """Take part until standard input ends."""
    heard: Counter[int] = Counter()
    senders = set()
    async with Node(Identity.create(), onion_relay=True) as node:

        @node.on(REQUEST)
        def respond(message: Any) -> int:
            heard[message.payload] += 1
            senders.add(message.sender)
            return -int(message.payload)

        print(json.dumps({"peer_id": node.peer_id, "card": node.onion.card}), flush=True)
        task = json.loads(await asyncio.to_thread(sys.stdin.readline))
        for card in task["cards"]:
            node.onion.learn(card)
        correct: list[bool] = []

        def figures() -> Figures:
            missing = task["requests"] - len(correct)
            return {**traffic_of(node), "waiting for": f"{missing} responses" if missing else ""}

        async with reporting(figures):
            await send_requests(node, task["target"], task["requests"], correct)
            await asyncio.to_thread(sys.stdin.read)
        print(json.dumps(asdict(Outcome(sum(correct), dict(heard), sorted(senders), sorted(node.peers)))), flush=True)


async def send_requests(node: Node, target: str, requests: int, correct: list[bool]) -> None:
    """Send `requests` requests, several at a time; append to `correct` whether each response was right."""
    numbers = iter(range(1, requests + 1))

    async def keep_sending() -> None:
        for number in numbers:
            correct.append(await node.onion.request(target, REQUEST, number) == -number)
            if len(correct) == requests // 4:
                print(BUSY, flush=True)

    await asyncio.gather(*(keep_sending() for _ in range(_CONCURRENCY)))
    if requests:
        print("done", flush=True)


if __name__ == "__main__":
    asyncio.run(run())
