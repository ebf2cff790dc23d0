"""Multi-hop routers connected in one process, on whatever loop and clock the test has."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from types import FrameType
from typing import Any
from unittest.mock import patch

import pytest

from peercore.multi_hop.options import HopOptions
from peercore.multi_hop.transport import responses_of
from peercore.services.multi_hop_router import MultiHopRouter


class Wire:
    """Stands in for a router's transport: hands messages to other routers, or says that they are not there."""

    def __init__(self, owner: str, nodes: dict[str, Any]) -> None:
        self.owner = owner
        self.nodes = nodes
        self.away: set[str] = set()
        self.together = 64
        self.native = True
        self.sent: list[tuple[str, dict[str, Any]]] = []
        self.times: list[float] = []
        self.delay = 0.0

    def max_batch_size(self, hop: str) -> int:
        return self.together

    async def send(self, hop: str, messages: list[bytes]) -> list[str]:
        read = [json.loads(message) for message in messages]
        self.sent += [(hop, message) for message in read]
        self.times.append(asyncio.get_running_loop().time())
        await asyncio.sleep(self.delay)
        if hop in self.away or hop not in self.nodes:
            return ["unreachable"] * len(read)
        return [await self._deliver(self.nodes[hop], message) for message in read]

    async def _deliver(self, node: Any, message: dict[str, Any]) -> str:
        if not isinstance(node, MultiHopRouter):
            return "accepted" if await node.handle_incoming_message(self.owner, message) else "refused"
        (result,) = await node._receiver(over_link=False).receive([message])
        return responses_of(node.entity_id, [result])[0]

    async def close(self) -> None:
        """Nothing is open."""


class Nodes:
    """Routers by name, each with a `Wire` to all others. Use as a context: they stop at its end."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self.routers: dict[str, Any] = {}
        self.wires: dict[str, Wire] = {}

    async def add(self, name: str, **options: Any) -> Any:
        """Make a router and start it on a wire."""
        router = MultiHopRouter(name, **{"clock": self._clock, **options})
        self.routers[name] = router
        self.wires[name] = Wire(name, self.routers)
        await router.start()
        router._sender.transport = self.wires[name]
        return router

    async def line(self, *names: str, **options: Any) -> list[Any]:
        """Make routers in a row; each knows the way to every other."""
        routers = [await self.add(name, **options) for name in names]
        for place, router in enumerate(routers):
            for other, destination in enumerate(names):
                if other != place:
                    hop = names[place + 1] if other > place else names[place - 1]
                    router.add_route(destination, hop, abs(other - place), list(names), hop == destination)
        return routers

    async def __aenter__(self) -> Nodes:
        return self

    async def __aexit__(self, *_: object) -> None:
        for router in self.routers.values():
            if isinstance(router, MultiHopRouter):
                await router.stop()


def collector(router: Any, kind: str = "default") -> list[Any]:
    """Have a router collect the payloads that come for it."""
    found: list[Any] = []

    async def take(payload: Any) -> None:
        found.append(payload)

    router.register_handler(kind, take)
    return found


def forwarded(message_id: Any = "m1", to: str = "d", **forward: Any) -> dict[str, Any]:
    """Return what "a" sends over a node to `to`."""
    return {
        "message_id": message_id,
        "forward": {
            "original_sender": "a",
            "final_destination": to,
            "path": ["a"],
            "hop_count": 0,
            "max_hops": 10,
            "ttl": 3600,
            **forward,
        },
        "payload": {"n": 1},
    }


# -- the native fast path, and the path through Python


def without_fast_path() -> Any:
    """Return a context in which new routers leave every message to Python, whatever their options are."""
    return patch.object(HopOptions, "needs_python", True)


@pytest.fixture(scope="module", params=[True, False], ids=["fast path on", "fast path off"])
def hop_fast_path(request: pytest.FixtureRequest) -> Iterator[bool]:
    """Runs the tests of a module on both paths. Use it for a whole module, since the choice lasts that long."""
    with nullcontext() if request.param else without_fast_path():
        yield request.param


@contextmanager
def python_calls() -> Iterator[set[str]]:
    """Collect the names of the Python functions that run in this context."""
    names: set[str] = set()

    def record(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            names.add(frame.f_code.co_name)

    before = sys.getprofile()
    sys.setprofile(record)
    try:
        yield names
    finally:
        sys.setprofile(before)
