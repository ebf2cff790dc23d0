"""An agent of the seventh act: ``python -m peercore.demo.private_agent``, a process of its own.

It says who it is, as JSON, and is told whom it can write to. One of them is told to ask another one something.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import Counter
from dataclasses import asdict, dataclass, field
from typing import Any

from peercore.demo.linked_agent import traffic_of
from peercore.demo.process import telling
from peercore.demo.stage import Figures
from peercore.identity import Identity
from peercore.node.node import Node

QUESTION = "question"
BUSY = "busy"
"""Written by the one who asks once some of its questions are answered."""
_AT_ONCE = 20


@dataclass
class Outcome:
    """What an agent tells at the end. answered: questions of its own. heard: number -> how often that question came.
    senders: whom they came from, as far as they said so. peers: ids of the nodes that it had to do with."""

    answered: int = 0
    heard: dict[int, int] = field(default_factory=dict)
    senders: list[str] = field(default_factory=list)
    peers: list[str] = field(default_factory=list)


async def live() -> None:
    """Take part until standard input ends."""
    heard: Counter[int] = Counter()
    senders = set()
    async with Node(Identity.create(), onion_relay=True) as node:

        @node.on(QUESTION)
        def answer(message: Any) -> int:
            heard[message.payload] += 1
            senders.add(message.sender)
            return -int(message.payload)

        print(json.dumps({"peer_id": node.peer_id, "card": node.onion.card}), flush=True)
        told = json.loads(await asyncio.to_thread(sys.stdin.readline))
        for card in told["cards"]:
            node.onion.learn(card)
        answers: list[bool] = []

        def figures() -> Figures:
            missing = told["questions"] - len(answers)
            return {**traffic_of(node), "waits for": f"{missing} answers" if missing else ""}

        async with telling(figures):
            await ask(node, told["ask"], told["questions"], answers)
            await asyncio.to_thread(sys.stdin.read)
        print(json.dumps(asdict(Outcome(sum(answers), dict(heard), sorted(senders), sorted(node.peers)))), flush=True)


async def ask(node: Node, target: str, questions: int, answers: list[bool]) -> None:
    """Ask so many questions, some at a time; put into `answers` whether each answer was right."""
    numbers = iter(range(1, questions + 1))

    async def some() -> None:
        for number in numbers:
            answers.append(await node.onion.request(target, QUESTION, number) == -number)
            if len(answers) == questions // 4:
                print(BUSY, flush=True)

    await asyncio.gather(*(some() for _ in range(_AT_ONCE)))
    if questions:
        print("done", flush=True)


if __name__ == "__main__":
    asyncio.run(live())
