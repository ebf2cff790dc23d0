"""The benchmark of the message router: to one peer, to all, and to those that the registry names."""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from tempfile import TemporaryDirectory
from time import thread_time_ns
from types import ModuleType, SimpleNamespace
from typing import Any

from peercore.bench.baseline import ALONE
from peercore.bench.harness import Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code

PEER = "agent-7"
BROADCAST_PEERS = 100
"""Peers of a broadcast."""
MATCHES = 10
"""Agents of the registry that a multicast goes to."""
SKILL = "translate"
_WARM = 500
"""Messages made at a time."""

_REMEMBERED = 100_000
FEWER = 50
"""Messages to many peers, or through a large registry, take that much longer."""

Message = dict[str, Any]
Driver = Callable[[Any, Any, Sequence[Message]], Coroutine[Any, Any, int]]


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


class RouterBench(Bench):
    """Makes routers and the sides that send through them."""

    SERVICE = "message_router"

    @property
    def messages(self) -> int:
        """Messages in a sample."""
        return self.scale.pick(50_000, 1_000)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Work in an empty folder: v1.2's router creates a registry's folder in the working folder."""
        before = os.getcwd()
        with TemporaryDirectory(prefix="peercore-bench-") as folder:
            os.chdir(folder)
            try:
                yield
            finally:
                os.chdir(before)

    def row(self, name: str, driver: Driver, make: Callable[[ModuleType], Any], ours: int, theirs: int) -> Row:
        """Compare the routers that `make` returns for each module, at so many messages per sample."""
        sides = [
            self.side(side, driver, partial(make, module), module, count)
            for (side, module), count in zip(self.modules.items(), (ours, theirs), strict=True)
        ]
        return compared(name, self.services.name, interleave(sides, self.rounds))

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
        own = own_code(driver)
        messages = Messages()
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
    expect_recipients(router.peer_service.sent - before, len(messages))
    return taken


async def drive_direct_bound(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Like `drive_direct`, with the strategy in a variable."""
    before = router.peer_service.sent
    direct = module.RoutingStrategy.DIRECT
    start = thread_time_ns()
    for message in messages:
        result = await router.route_message(message, direct, PEER)
        if not result.success:
            raise ResultsDiffer(f"a message was not sent: {result}")
    taken = thread_time_ns() - start
    expect_recipients(router.peer_service.sent - before, len(messages))
    return taken


async def drive_broadcast(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for one message to all peers each."""
    reached = 0
    broadcast = module.RoutingStrategy.BROADCAST
    start = thread_time_ns()
    for message in messages:
        reached += len((await router.route_message(message, broadcast)).recipients)
    taken = thread_time_ns() - start
    expect_recipients(reached, len(messages) * BROADCAST_PEERS)
    return taken


def by_capability(strategy_name: str, recipients: int) -> Driver:
    """Return the driver that sends each message to `recipients` agents with a skill."""

    async def drive(router: Any, module: Any, messages: Sequence[Message]) -> int:
        reached = 0
        strategy = module.RoutingStrategy[strategy_name]
        start = thread_time_ns()
        for message in messages:
            reached += len((await router.route_message(message, strategy, capability=SKILL)).recipients)
        taken = thread_time_ns() - start
        expect_recipients(reached, len(messages) * recipients)
        return taken

    return drive


def expect_recipients(reached: int, expected: int) -> None:
    """Raise ResultsDiffer unless the numbers are equal."""
    if reached != expected:
        raise ResultsDiffer(f"{reached} recipients, not {expected}")


def same_results(bench: RouterBench) -> None:
    """Raise ResultsDiffer unless both sides make the same of the same messages."""
    outcomes = []
    for module in (bench.native, bench.opponent):
        router = bench.router(module, [PEER, "other"])
        results = []
        for strategy in ("DIRECT", "BROADCAST", "MULTICAST", "ANYCAST"):
            message = {"msg_id": strategy}
            call = router.route_message(message, module.RoutingStrategy[strategy], PEER, SKILL)
            result = bench.loop.run_until_complete(call)
            results.append((result.success, result.message_id, result.recipients, result.failed_recipients))
        outcomes.append(results)
    if outcomes[0] != outcomes[1]:
        raise ResultsDiffer(f"results differ: {outcomes[0]} and {outcomes[1]}")


def direct_rows(bench: RouterBench, name: str, driver: Driver, remembered: int = 0) -> list[Row]:
    """DIRECT: through a new router for each sample, or through one that has sent `remembered` messages before."""
    same_results(bench)
    make: Callable[[ModuleType], Any] = partial(bench.router, peers=[PEER])
    if remembered:
        make = cache(make)
        earlier = [{**message, "msg_id": f"earlier-{message['msg_id']}"} for message in Messages().take(remembered)]
        for module in bench.modules.values():
            bench.loop.run_until_complete(drive_direct(make(module), module, earlier))
    return [bench.row(name, driver, make, bench.messages, bench.messages)]


def broadcast_rows(bench: RouterBench) -> list[Row]:
    """BROADCAST to 100 peers."""
    make = partial(bench.router, peers=[f"agent-{number}" for number in range(BROADCAST_PEERS)])
    count = bench.messages // FEWER
    return [bench.row(f"BROADCAST to {BROADCAST_PEERS} peers", drive_broadcast, make, count, count)]


def registry_rows(bench: RouterBench) -> list[Row]:
    """MULTICAST and ANYCAST by capability, with a large service registry on each side."""
    return _capability_rows(bench, bench.scale.pick(10_000, 2_000), MATCHES, their_messages=20)


def small_registry_rows(bench: RouterBench) -> list[Row]:
    """MULTICAST and ANYCAST among ten agents, where an index saves nothing."""
    return [row for matches in (2, 10) for row in _capability_rows(bench, 10, matches)]


def _capability_rows(bench: RouterBench, agents: int, matches: int, their_messages: int | None = None) -> list[Row]:
    """Compare both strategies. `their_messages` shortens the other side's samples where it is much slower."""
    peers = [f"agent-{number}" for number in range(agents)]
    ours = "peercore.services.registry"
    theirs = ours if bench.services == ALONE else bench.opponent.get_registry.__module__
    with TemporaryDirectory() as folder:
        registries = {
            bench.native: _filled(importlib.import_module(ours), f"{folder}/ours", agents, matches),
            bench.opponent: _filled(importlib.import_module(theirs), f"{folder}/theirs", agents, matches),
        }

        def make(module: ModuleType) -> Any:
            for peer in peers[:: agents // matches]:  # without a heartbeat they expire after a minute
                registries[module].heartbeat(peer)
            return bench.router(module, peers, registries[module])

        count = bench.scale.pick(2_000, 100)
        rows = []
        for strategy, recipients in (("MULTICAST", matches), ("ANYCAST", 1)):
            name = f"{strategy}: {agents:,} agents, {matches} match"
            rows.append(bench.row(name, by_capability(strategy, recipients), make, count, their_messages or count))
        return rows


def _filled(module: Any, folder: str, agents: int, matches: int) -> Any:
    registry = module.ServiceRegistry(folder, auto_save=False)
    every = agents // matches
    for number in range(agents):
        skills = ["chat", SKILL if number % every == 0 else f"skill-{number % 50}", f"region-{number % 20}"]
        registry.register(f"agent-{number}", f"Agent {number}", f"http://10.0.0.1:{number}", skills)
    return registry


_DIRECT: tuple[tuple[str, Driver, int], ...] = (
    ("route_message to a peer", drive_direct, 0),
    ("route_message, the strategy in a variable", drive_direct_bound, 0),
    (f"route_message, {_REMEMBERED:,} messages remembered", drive_direct_bound, _REMEMBERED),
)
BENCH = RouterBench
PARTS: Parts = {
    name: partial(direct_rows, name=name, driver=driver, remembered=count) for name, driver, count in _DIRECT
}
PARTS |= {"all peers": broadcast_rows, "by capability": registry_rows, "ten agents": small_registry_rows}
