"""Nodes with topics. Run as a program it is one in a process of its own: `topic_nodes.py ADDRESS`.

That one joins at the address, subscribes to everything, has the will "gone", and prints its peer id.
"""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

from peercore import Identity, Node
from peercore.topics import TopicMessage, Topics


@contextlib.asynccontextmanager
async def member(seed: Topics | None = None, will: Any = None, **options: Any) -> AsyncIterator[Topics]:
    """Topics on a new node that knows only `seed`."""
    async with Node(options.pop("identity", None) or Identity.create(), **options) as node:
        if seed is not None:
            node.add_peer(seed.node.peer_id, seed.node.addresses[0])
        async with Topics(node, will) as topics:
            yield topics


async def collect(topics: Topics, filter: str = "#") -> list[TopicMessage]:
    """The list to which a new subscription adds."""
    messages: list[TopicMessage] = []
    await topics.subscribe(filter, messages.append)
    return messages


@contextlib.asynccontextmanager
async def member_process(seed: Topics) -> AsyncIterator[tuple[subprocess.Popen[str], str]]:
    """Such a process, and its peer id."""
    command = [sys.executable, __file__, seed.node.addresses[0]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:  # noqa: ASYNC220
        try:
            yield child, (await asyncio.to_thread(child.stdout.readline)).strip()
        finally:
            child.kill()


async def _main(address: str) -> None:
    async with Node(Identity.create()) as node:
        await node.dial(address)
        async with Topics(node, will=("gone", "for good")) as topics:
            await topics.subscribe("#", lambda _: None)
            print(node.peer_id, flush=True)
            await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_main(sys.argv[1]))
