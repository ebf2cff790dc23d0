"""What the saves of a large `ServiceRegistry` cost in CPU time, beside one `json.dumps` of its agents."""

from __future__ import annotations

import asyncio
import gc
import json
import time
import uuid
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.methods.subjects import large_registry
from peercore.bench.harness import PEERCORE, Bench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.services import registry as service
from peercore.services.registry import ServiceRegistry

DUMPS = "one json.dumps of the agents"


def _register(registry: ServiceRegistry) -> None:
    registry.register(uuid.uuid4().hex, "Agent", "http://10.0.0.1:8000", ["chat"])


async def _longest_stall(registry: ServiceRegistry) -> float:
    _register(registry)
    saving, longest = asyncio.create_task(registry.force_save()), 0
    while not saving.done():
        start = time.process_time_ns()
        await asyncio.sleep(0.001)
        longest = max(longest, time.process_time_ns() - start)
    return longest


async def _longest_stall_after_heartbeats(registry: ServiceRegistry) -> float:
    for agent in registry.list_all():
        registry.heartbeat(agent.entity_id)
    return await _longest_stall(registry)


async def _registration(registry: ServiceRegistry, count: int) -> float:
    start = time.process_time_ns()
    for _ in range(count):
        _register(registry)
        await asyncio.sleep(0.1)
    registry.flush()
    return (time.process_time_ns() - start) / count


def _row(bench: Bench, name: str, agents: int, work: Callable[[ServiceRegistry], Coroutine[Any, Any, float]]) -> Row:
    def ours() -> float:
        gc.enable()  # a collection that a save causes is part of its cost
        try:
            return bench.loop.run_until_complete(work(registry))
        finally:
            gc.disable()

    def verify() -> None:
        if json.loads(registry.data_file.read_bytes())["services"] != [each.to_dict() for each in registry.list_all()]:
            raise ResultsDiffer("the file does not hold the registry's agents")

    def dumps() -> float:
        start = time.process_time_ns()
        json.dumps(entries)
        return time.process_time_ns() - start

    with TemporaryDirectory() as folder:
        registry = large_registry(service, Path(folder), agents)
        registry.auto_save = True
        entries = [each.to_dict() for each in registry.list_all()]
        samples = interleave([Side(PEERCORE, ours, verify=verify), Side(DUMPS, dumps)], bench.scale.pick(5, 1))
    return compared(f"ServiceRegistry, {agents:,} agents: {name}", DUMPS, divided(samples, 1e6), unit="ms")


def save_rows(bench: Bench) -> list[Row]:
    """The loop's longest stall during a save, and a registration with its share of the saves."""
    pick = bench.scale.pick
    return [
        _row(bench, "longest stall of the loop during a save", pick(50_000, 2_000), _longest_stall),
        _row(bench, "the same after a heartbeat of each", pick(50_000, 2_000), _longest_stall_after_heartbeats),
        _row(bench, "a registration, at ten a second", pick(10_000, 2_000), partial(_registration, count=pick(30, 2))),
    ]
