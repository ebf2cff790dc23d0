"""Onion relays for tests."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable

from node_pairs import identity

from benchmarks.servers import reusable_address
from peercore import Node


@contextlib.asynccontextmanager
async def network(count: int) -> AsyncIterator[list[Node]]:
    """Nodes that are relays and know each other's cards. Each can restart at its address."""
    async with contextlib.AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(Node(identity(number), reusable_address(), onion_relay=True))
            for number in range(1, count + 1)
        ]
        introduce(nodes)
        yield nodes


def introduce(nodes: Iterable[Node]) -> None:
    """Let all of these know the cards of all others."""
    nodes = list(nodes)
    for card in [node.onion.card for node in nodes]:
        for node in nodes:
            node.onion.learn(card)
