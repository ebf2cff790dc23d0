"""Messages per second through a router: to one peer, to all, and to those whom the registry names."""

from __future__ import annotations

import importlib
import tempfile
from collections.abc import Callable
from types import ModuleType
from typing import Any

from peercore.bench.report import Goal, Row, compared
from peercore.bench.rounds import ResultsDiffer, interleave, middle
from peercore.bench.router_sides import (
    EVERYBODY,
    MATCHES,
    PEER,
    SKILL,
    Driver,
    Messages,
    RouterBench,
    drive_above_stub,
    drive_anycast,
    drive_broadcast,
    drive_direct,
    drive_direct_bound,
    drive_multicast,
)

OURS = "peercore"
_REMEMBERED = 100_000
_FEWER = 50
"""Messages to many peers, or through a large registry, take that much longer."""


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


def direct_rows(bench: RouterBench) -> list[Row]:
    """DIRECT through the same stub: with new routers, and with ones that remember 100,000 messages."""
    same_results(bench)
    return [
        _direct(bench, "`route_message` to a peer", 5, drive_direct, lambda module: bench.router(module, [PEER])),
        _direct(
            bench,
            "the same, the strategy in a variable",
            6,
            drive_direct_bound,
            lambda module: bench.router(module, [PEER]),
        ),
        _direct(bench, "the same, 100,000 messages remembered", 4.5, drive_direct_bound, _experienced(bench)),
    ]


def _direct(bench: RouterBench, name: str, goal: float, driver: Driver, make: Callable[[ModuleType], Any]) -> Row:
    sides = [
        bench.side(OURS, driver, lambda: make(bench.native), bench.native, bench.messages),
        bench.side(bench.opponent_name, driver, lambda: make(bench.opponent), bench.opponent, bench.messages),
    ]
    return compared(name, Goal("ratio", goal), bench.opponent_name, interleave(sides, bench.scale.rounds))


def _experienced(bench: RouterBench) -> Callable[[ModuleType], Any]:
    """Return what gives the same router each time, one that has sent many messages."""
    routers = {}
    earlier = [{**message, "msg_id": f"earlier-{message['msg_id']}"} for message in Messages().take(_REMEMBERED)]
    for module in (bench.native, bench.opponent):
        routers[module] = bench.router(module, [PEER])
        bench.loop.run_until_complete(drive_direct(routers[module], module, earlier))
    return routers.__getitem__


def broadcast_rows(bench: RouterBench) -> list[Row]:
    """BROADCAST to 100 peers, and what it takes above the peer service's own work."""
    peers = [f"agent-{number}" for number in range(EVERYBODY)]
    count = bench.messages // _FEWER
    sides = [
        bench.side(OURS, drive_broadcast, lambda: bench.router(bench.native, peers), bench.native, count),
        bench.side("above", drive_above_stub, lambda: bench.router(bench.native, peers), bench.native, count),
        bench.side(
            bench.opponent_name, drive_broadcast, lambda: bench.router(bench.opponent, peers), bench.opponent, count
        ),
    ]
    samples = interleave(sides, bench.scale.rounds)
    extra = Row("the same, per recipient above the peer service's own work", "ns", Goal("value", 10))
    extra.ours = middle(samples["above"]) / EVERYBODY
    return [compared(f"BROADCAST to {EVERYBODY} peers", Goal("ratio", 2.2), bench.opponent_name, samples), extra]


def registry_rows(bench: RouterBench) -> list[Row]:
    """MULTICAST and ANYCAST by capability, with a large service registry on each side."""
    agents = bench.scale.registry_entries
    peers = [f"agent-{number}" for number in range(agents)]
    with tempfile.TemporaryDirectory() as folder:
        registries = {
            bench.native: _filled(importlib.import_module("peercore.services.registry"), f"{folder}/ours", agents),
            bench.opponent: _filled(_registry_of(bench.opponent), f"{folder}/theirs", agents),
        }

        def row(name: str, goal: float, driver: Driver) -> Row:
            def make(module: ModuleType) -> Callable[[], Any]:
                return lambda: bench.router(module, peers, _alive(registries[module], agents))

            sides = [
                bench.side(OURS, driver, make(bench.native), bench.native, bench.scale.keys // 5),
                bench.side(bench.opponent_name, driver, make(bench.opponent), bench.opponent, 20),
            ]
            return compared(name, Goal("ratio", goal), bench.opponent_name, interleave(sides, bench.scale.rounds))

        return [
            row(f"MULTICAST: {agents:,} agents, {MATCHES} match", 50, drive_multicast),
            row("ANYCAST by capability, the same agents", 20, drive_anycast),
        ]


def _registry_of(opponent: ModuleType) -> Any:
    """The module that the other side's router has its registry from."""
    return importlib.import_module(opponent.get_registry.__module__)


def _filled(module: Any, folder: str, agents: int) -> Any:
    registry = module.ServiceRegistry(folder, auto_save=False)
    every = agents // MATCHES
    for number in range(agents):
        skills = ["chat", SKILL if number % every == 0 else f"skill-{number % 50}", f"region-{number % 20}"]
        registry.register(f"agent-{number}", f"Agent {number}", f"http://10.0.0.1:{number}", skills)
    return registry


def _alive(registry: Any, agents: int) -> Any:
    """Let those that match be heard again: after a minute they count as gone."""
    for number in range(0, agents, agents // MATCHES):
        registry.heartbeat(f"agent-{number}")
    return registry
