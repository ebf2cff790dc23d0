"""The benchmark of the distributed registry: every row of its table, in one run."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Sequence

from peercore.bench.baseline import Opponent
from peercore.bench.registry_exchange import gossip_rows, merge_row, text_rows
from peercore.bench.registry_file import service_registry_rows
from peercore.bench.registry_memory import memory_rows
from peercore.bench.registry_queries import cleanup_row, digest_rows, entries_curve, find_rows
from peercore.bench.registry_reconcile import reconcile_rows
from peercore.bench.registry_sides import RegistryBench
from peercore.bench.registry_signatures import signature_rows
from peercore.bench.report import Result
from peercore.bench.rounds import nothing_logged
from peercore.bench.scale import Scale

COMPONENT = "distributed_registry"
Announce = Callable[[str], object]

Part = Callable[[RegistryBench, Opponent], Sequence[Result]]
PARTS: dict[str, Part] = {
    "find_by_capability": lambda bench, _: find_rows(bench),
    "more and more entries": lambda bench, _: [entries_curve(bench)],
    "gossip": lambda bench, _: gossip_rows(bench),
    "digests": lambda bench, _: digest_rows(bench),
    "wire form": lambda bench, _: text_rows(bench),
    "merge_entry": lambda bench, _: [merge_row(bench)],
    "cleanup_expired": lambda bench, _: [cleanup_row(bench)],
    "signatures": lambda bench, _: signature_rows(bench),
    "memory per entry": lambda bench, opponent: memory_rows(bench.scale, opponent.file(COMPONENT), opponent.name),
    "bytes to reconcile": lambda bench, _: reconcile_rows(bench),
    "service registry": service_registry_rows,
}


def measure(opponent: Opponent, scale: Scale, announce: Announce, done: Callable[[], object]) -> list[Result]:
    """Measure everything; `announce` hears the name of each part, `done` is called after it.

    Raises NoBaseline, and ResultsDiffer when the two sides do not do the same work."""
    native = importlib.import_module(f"peercore.services.{COMPONENT}")
    results: list[Result] = []
    with nothing_logged():
        bench = RegistryBench(native, opponent.load(COMPONENT), opponent.name, scale)
        for name, part in PARTS.items():
            announce(name)
            results += part(bench, opponent)
            done()
    return results
