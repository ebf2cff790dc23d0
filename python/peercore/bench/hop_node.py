"""One multi-hop router as a child process of `hop_line`: ``python -m peercore.bench.hop_node FD NAME FILE STORAGE``.

FD is a listening socket. FILE is the opponent's module, or empty for peercore. STORAGE is the queue's file, or empty.
The process serves `POST /message` to other nodes and `POST /control` to its parent, until stdin is closed.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import sys
import time
from pathlib import Path
from typing import Any

from peercore.bench.baseline import load_file
from peercore.bench.serving import serve

MANY = 10**9  # a queue size that is never reached


class Node:
    """A router that records the numbers and latencies of the messages that it receives."""

    def __init__(self, name: str, file: str, storage: str) -> None:
        self.peers: dict[str, str] = {}
        self.received: list[int] = []
        self.latencies: list[float] = []
        self.router = self._native(name, storage) if not file else self._other(load_file(Path(file)), name, storage)
        self.router.register_handler("timed", self._take)

    def _native(self, name: str, storage: str) -> Any:
        from peercore.services.multi_hop_router import MultiHopRouter

        return MultiHopRouter(
            name, storage or None, MANY, resolver=self.peers.get, confirm_timeout=2, max_retries=100, save_delay=0.05
        )

    def _other(self, module: Any, name: str, storage: str) -> Any:
        router = module.MultiHopRouter(name, storage or None, MANY)
        router._url_of = lambda peer_id: f"{self.peers[peer_id]}/message"  # v1.2 has one fixed URL for all peers
        return router

    async def _take(self, payload: Any) -> None:
        self.latencies.append(time.monotonic() - payload["at"])
        self.received.append(payload["n"])

    async def control(self, command: dict[str, Any]) -> Any:
        """Run the commands, one for each key."""
        if "peers" in command:
            self.peers.update(command["peers"])
        for destination in command.get("forget", ()):
            self.router.remove_route(destination)
        for route in command.get("routes", ()):
            self.router.add_route(*route)
        if "send" in command:
            return await self._send(
                command["to"], command["send"], command.get("text", ""), command.get("confirm", False)
            )
        if command.get("clear"):
            self.received.clear()
            self.latencies.clear()
        return {"received": self.received, "latencies": self.latencies, "stats": self.router.get_stats()}

    async def _send(self, to: str, numbers: list[int], text: str, confirm: bool) -> list[int]:
        """Send numbered messages, and return the numbers that were accepted or, with `confirm`, delivered."""
        payloads = [
            (number, {"type": "timed", "n": number, "at": time.monotonic(), "text": text}) for number in numbers
        ]
        if not confirm:
            return [number for number, payload in payloads if await self.router.send_message(to, payload)]
        outcomes = [await self.router.send_message_ex(to, payload) for _, payload in payloads]
        delivered = await asyncio.gather(*(outcome.confirmation for outcome in outcomes))
        return [number for number, sure in zip(numbers, delivered, strict=True) if sure]


def application(node: Node, is_native: bool) -> Any:
    """Return the ASGI application.

    peercore's router serves /message itself, and the opponent gets a minimal handler.
    """

    async def control(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            while (await receive())["type"] != "lifespan.shutdown":
                await node.router.start()
                await send({"type": "lifespan.startup.complete"})
            await node.router.stop()
            await send({"type": "lifespan.shutdown.complete"})
            return
        data = json.loads(await _body(receive))
        if scope["path"] == "/control":
            response = await node.control(data)
        else:
            path = data["forward"]["path"]
            response = {"status": await node.router.handle_incoming_message(path[-1], data)}
        body = json.dumps(response).encode()
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    return node.router.asgi_app(control) if is_native else control


async def _body(receive: Any) -> bytes:
    parts = []
    while True:
        event = await receive()
        parts.append(event.get("body", b""))
        if not event.get("more_body"):
            return b"".join(parts)


if __name__ == "__main__":
    logging.getLogger("services.multi_hop_router").setLevel(logging.ERROR)  # hops are killed here on purpose
    _app = application(Node(*sys.argv[2:5]), is_native=not sys.argv[3])
    asyncio.run(serve(_app, socket.socket(fileno=int(sys.argv[1])), lifespan="on"))
