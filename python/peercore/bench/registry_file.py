"""A `ServiceRegistry` with many agents: loading its file, and listing them."""

from __future__ import annotations

import importlib
import tempfile
from collections.abc import Sequence
from time import thread_time_ns
from typing import Any

from peercore.bench.baseline import Opponent
from peercore.bench.registry_sides import RegistryBench, always, measured, side
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer

AGENTS = 1000


def service_registry_rows(bench: RegistryBench, opponent: Opponent) -> list[Row]:
    """Both sides read one file, which the other side wrote, with default arguments."""
    classes = {
        "peercore": importlib.import_module("peercore.services.registry").ServiceRegistry,
        opponent.name: opponent.load("registry").ServiceRegistry,
    }
    with tempfile.TemporaryDirectory() as folder:
        writer = classes[opponent.name](folder, auto_save=False)
        for number in range(AGENTS):
            writer.register(f"agent-{number}", f"Agent {number}", f"http://10.0.0.1:{number}", ["chat", "sum", "plan"])
        writer.force_save_sync()
        loaded = {name: cls(folder) for name, cls in classes.items()}
        ours, theirs = ([agent.to_dict() for agent in registry.list_all()] for registry in loaded.values())
        if ours != theirs or len(ours) != AGENTS:
            raise ResultsDiffer(f"the agents that peercore and {opponent.name} load differ")
        work = {
            "load": [side(name, drive_load, cls, always([folder] * 3)) for name, cls in classes.items()],
            "list_all": [side(name, drive_list, each, always(range(1000))) for name, each in loaded.items()],
        }
        return [
            compared(
                f"ServiceRegistry, {AGENTS:,} agents: {what}",
                None,
                opponent.name,
                measured(sides, bench.scale.rounds),
                unit="µs",
            )
            for what, sides in work.items()
        ]


def drive_load(cls: Any, folders: Sequence[str]) -> int:
    """Return nanoseconds for opening a registry on each folder."""
    start = thread_time_ns()
    for folder in folders:
        cls(folder)
    return thread_time_ns() - start


def drive_list(registry: Any, calls: Sequence[int]) -> int:
    """Return nanoseconds for one `list_all` each."""
    start = thread_time_ns()
    for _ in calls:
        registry.list_all()
    return thread_time_ns() - start
