"""The two message routers that are compared, and the peer service that both send through."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from time import thread_time_ns
from types import ModuleType, SimpleNamespace
from typing import Any

from peercore.bench.rounds import ResultsDiffer, Side, own_code
from peercore.bench.scale import Scale

PEER = "agent-7"
EVERYBODY = 100
"""Peers of a broadcast."""
MATCHES = 10
"""Agents of the registry that a multicast goes to."""
SKILL = "translate"
_WARM = 500
"""Messages made at a time."""
_TURN = 50
"""Broadcasts in a row, where two ways to send them take turns."""

Message = dict[str, Any]


class PeerStub:
    """The peer service of both sides: it has sent what it is given, at once."""

    def __init__(self, peers: Sequence[str]) -> None:
        self.peers = {peer: f"http://{peer}" for peer in peers}
        self.sent = 0

    async def send_message(self, target_id: str, message_type: str, payload: Message) -> bool:
        """Send to one."""
        self.sent += 1
        return True

    async def broadcast_message(self, message_type: str, payload: Message) -> dict[str, bool]:
        """Send to all."""
        return {peer: True for peer in self.peers}  # noqa: C420  # what a service does, one after the other


class Messages:
    """Makes messages of 200 B with ids that never come again."""

    def __init__(self) -> None:
        self._made = 0

    def take(self, count: int) -> list[Message]:
        """Return the next `count`."""
        start, self._made = self._made, self._made + count
        return [
            {"msg_id": f"{number:08x}-0000-4000-8000-000000000000", "msg_type": "note", "text": "x" * 96}
            for number in range(start, start + count)
        ]


Driver = Callable[[Any, Any, Sequence[Message]], Coroutine[Any, Any, int]]


@dataclass
class RouterBench:
    """What the rows of one run share."""

    native: ModuleType
    opponent: ModuleType
    opponent_name: str
    scale: Scale
    loop: asyncio.AbstractEventLoop

    @property
    def messages(self) -> int:
        """Messages in a sample."""
        return self.scale.keys * self.scale.passes

    def router(self, module: ModuleType, peers: Sequence[str], registry: Any = None) -> Any:
        """Make a router of `module` over a stub of its own."""
        router = module.MessageRouter(PeerStub(peers))
        router.registry = registry or SimpleNamespace(find_by_capability=lambda _: [])
        return router

    def side(self, name: str, driver: Driver, make: Callable[[], Any], module: ModuleType, count: int) -> Side:
        """Make a side that sends `count` new messages per sample through what `make` gives; nanoseconds for each.

        They are made a few at a time, untimed, so that each is as warm in the processor's caches as one that a caller
        has just made.
        """
        own, messages = own_code(driver), Messages()
        router: Any = None

        def prepare() -> None:
            nonlocal router
            router = make()

        def sample() -> float:
            at_a_time = min(count, _WARM)
            batches = count // at_a_time
            taken = 0
            for _ in range(batches):
                taken += self.loop.run_until_complete(own(router, module, messages.take(at_a_time)))
            return taken / (batches * at_a_time)

        return Side(name, sample, prepare)


async def drive_direct(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for one message to a peer each; the strategy as callers write it."""
    before = router.peer_service.sent
    start = thread_time_ns()
    for message in messages:
        result = await router.route_message(message, module.RoutingStrategy.DIRECT, PEER)
        if not result.success:
            raise ResultsDiffer(f"a message was not sent: {result}")
    taken = thread_time_ns() - start
    _as_many(router.peer_service.sent - before, len(messages))
    return taken


async def drive_direct_bound(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Like `drive_direct`, with the strategy in a variable."""
    before, direct = router.peer_service.sent, module.RoutingStrategy.DIRECT
    start = thread_time_ns()
    for message in messages:
        result = await router.route_message(message, direct, PEER)
        if not result.success:
            raise ResultsDiffer(f"a message was not sent: {result}")
    taken = thread_time_ns() - start
    _as_many(router.peer_service.sent - before, len(messages))
    return taken


async def drive_broadcast(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for one message to everybody each."""
    reached, broadcast = 0, module.RoutingStrategy.BROADCAST
    start = thread_time_ns()
    for message in messages:
        reached += len((await router.route_message(message, broadcast)).recipients)
    taken = thread_time_ns() - start
    _as_many(reached, len(messages) * EVERYBODY)
    return taken


async def drive_above_stub(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds that messages to everybody take beyond the stub's own work.

    That is a twentieth of either time, and less than a machine drifts from one sample to the next: so the two take
    turns within a sample, and in being the one that finds the messages in no cache.
    """
    above = 0
    for turn, start in enumerate(range(0, len(messages), _TURN)):
        some = messages[start : start + _TURN]
        if turn % 2:
            above += await drive_broadcast(router, module, some) - await _drive_stub(router, some)
        else:
            above += -await _drive_stub(router, some) + await drive_broadcast(router, module, some)
    return above


async def _drive_stub(router: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for what the stub itself takes for a broadcast."""
    reached, service = 0, router.peer_service
    start = thread_time_ns()
    for message in messages:
        reached += len(await service.broadcast_message(message["msg_type"], message))
    taken = thread_time_ns() - start
    _as_many(reached, len(messages) * EVERYBODY)
    return taken


async def drive_multicast(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for one message to the agents with a skill each."""
    reached, multicast = 0, module.RoutingStrategy.MULTICAST
    start = thread_time_ns()
    for message in messages:
        reached += len((await router.route_message(message, multicast, capability=SKILL)).recipients)
    taken = thread_time_ns() - start
    _as_many(reached, len(messages) * MATCHES)
    return taken


async def drive_anycast(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for one message to one of the agents with a skill each."""
    reached, anycast = 0, module.RoutingStrategy.ANYCAST
    start = thread_time_ns()
    for message in messages:
        reached += len((await router.route_message(message, anycast, capability=SKILL)).recipients)
    taken = thread_time_ns() - start
    _as_many(reached, len(messages))
    return taken


def _as_many(reached: int, expected: int) -> None:
    if reached != expected:
        raise ResultsDiffer(f"{reached} recipients, not {expected}")
