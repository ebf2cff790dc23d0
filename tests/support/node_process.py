"""A node in a process of its own.

Run as a program it is that process: `node_process.py NUMBER ADDRESS`. It prints its address, answers "echo" with the
payload and "pid" with its process id, dies of "die", and prints the payload of every other message as a line of JSON.
Asked to "tell", it sends numbers to all peers that the payload names, and says when they have them; "heard" gives what
others told it.
It is an onion relay: "card" gives its card, "learn" tells it those of others, "stats" gives its counters.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from typing import Any

from node_pairs import identity

from peercore import Node


class NodeProcess:
    """The other end of such a process."""

    def __init__(self, number: int, address: str = "tcp://127.0.0.1:0") -> None:
        self.number = number
        self.peer_id = identity(number).peer_id
        self.start(address)

    def start(self, address: str) -> None:
        command = [sys.executable, "-W", "error", __file__, str(self.number), address]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
        self.address = self.read()

    def read(self) -> Any:
        """The next line that it prints."""
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, "the process ended"
        return json.loads(line)

    def kill(self, number: int = signal.SIGKILL) -> None:
        """End it and wait for that."""
        self.process.send_signal(number)
        self.process.wait()
        if self.process.stdout is not None:
            self.process.stdout.close()

    def __enter__(self) -> NodeProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


async def serve(number: int, address: str) -> None:
    """Be a node for good."""
    async with Node(identity(number), address, onion_relay=True) as node:
        node.on("echo", lambda message: message.payload)
        node.on("pid", lambda _: os.getpid())
        node.on("die", lambda _: os.kill(os.getpid(), signal.SIGKILL))
        heard: dict[str, list[int]] = {}
        node.on("number", lambda message: heard.setdefault(message.sender, []).append(message.payload))
        node.on("heard", lambda _: heard)
        node.on("card", lambda _: node.onion.card)
        node.on("learn", lambda message: [node.onion.learn(card) for card in message.payload])
        node.on("stats", lambda _: node.get_stats())

        @node.on("tell")
        async def tell(message: Any) -> bool:
            peers, count = message.payload["peers"], message.payload["count"]
            for peer_id, address in peers.items():
                node.add_peer(peer_id, address)
            sending = [node.send(peer_id, "number", number) for number in range(count) for peer_id in peers]
            return all(await asyncio.gather(*sending))

        node.on("*", lambda message: print(json.dumps(message.payload), flush=True))
        print(json.dumps(node.addresses[0]), flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1]), sys.argv[2]))
