"""The other process of the node benchmark: ``python -m peercore.bench.node_server MODULE FUNCTION HOST [CPU]``.

The function serves on HOST until standard input ends: it echoes requests and counts one-way messages. Its first line of
output is its address, as JSON. CPU: the only one that the process may run on.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import resource
import sys
from typing import Any

from peercore.base.open_files import raise_limit
from peercore.base.platform.machine import pin_to_cpu
from peercore.bench.serving import serve, stdin_closed, tcp_listener
from peercore.identity import Identity
from peercore.node.node import Node

# The message types: a request to echo, a one-way message, and a request for the number of one-way messages.
_MAX_LINKS = 1 << 20
ASK = "ask"
NOTE = "note"
COUNT = "count"
SINGLE = "single"
"""As NOTE, for a handler that is called for each message."""


def announce(**where: Any) -> None:
    """Print the address for the parent process."""
    print(json.dumps(where), flush=True)


class Counter:
    """Counts one-way messages."""

    def __init__(self) -> None:
        self.count = 0

    def note(self, *_: object) -> None:
        self.count += 1

    def note_all(self, messages: list[Any]) -> None:
        self.count += len(messages)

    def take(self) -> int:
        """Return the number and reset it."""
        count, self.count = self.count, 0
        return count


async def serve_node(host: str, **options: Any) -> None:
    """Serve with a `peercore.Node`."""
    raise_limit()
    max_files = min(resource.getrlimit(resource.RLIMIT_NOFILE)[0], _MAX_LINKS)  # the limit may be infinite
    counter = Counter()
    async with Node(Identity.create(), f"tcp://{host}:0", max_links_per_source=max_files, **options) as running:
        running.on(ASK, lambda message: message.payload)
        running.on(NOTE, counter.note_all, together=True)
        running.on(SINGLE, counter.note)
        running.on(COUNT, lambda message: counter.take())
        announce(address=running.addresses[0], peer_id=running.peer_id)
        await stdin_closed()


async def serve_v1_2(host: str) -> None:
    """A service as v1.2 stacks have them: FastAPI under uvicorn."""
    from fastapi import FastAPI

    app = FastAPI()
    counter = Counter()

    @app.post("/message")
    async def message(data: dict[str, Any]) -> Any:
        if data["type"] == COUNT:
            return {"reply": counter.take()}
        if data["type"] == NOTE:
            counter.note()
            return {"status": "received"}
        return {"reply": data["payload"]}

    with tcp_listener(host=host) as listener:
        announce(host=host, port=listener.getsockname()[1])
        await serve(app, listener)


if __name__ == "__main__":
    if len(sys.argv) > 4:
        pin_to_cpu(int(sys.argv[4]))
    asyncio.run(getattr(importlib.import_module(sys.argv[1]), sys.argv[2])(sys.argv[3]))
