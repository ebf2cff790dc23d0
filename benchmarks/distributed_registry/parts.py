"""The registry beside an index written by hand; signatures, memory, and bytes on the wire."""

from __future__ import annotations

from functools import partial
from types import ModuleType

from benchmarks.curves import curve_rounds, scaling
from benchmarks.distributed_registry import gossip
from benchmarks.distributed_registry.dict_index import DictIndex
from benchmarks.distributed_registry.reconcile import reconcile_rows
from benchmarks.distributed_registry.saves import save_rows
from benchmarks.distributed_registry.signatures import signature_rows
from benchmarks.memory import memory_row, probed, resident_bytes
from peercore.bench import distributed_registry as shipped
from peercore.bench.distributed_registry import QUERIES, REPEATS
from peercore.bench.harness import PEERCORE, Parts
from peercore.bench.registry_sides import (
    HITS,
    MESSAGE,
    NODE,
    PEER,
    Agents,
    RegistryBench,
    always,
    drive_find,
    ids,
    measured,
    side,
)
from peercore.bench.report import Curve, Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples

INDEX = "dict index in Python"
_WARM_UP = 1000


def _find_samples(bench: RegistryBench, agents: Agents, rounds: int) -> Samples:
    """Measure `find_by_capability` of both registries and of the index. Raises ResultsDiffer."""
    ours, theirs = bench.pair(agents)
    index = DictIndex()
    for number in range(agents.count):
        index.merge_entry(bench.opponent.RegistryEntry.from_dict(agents.wire(number)))
    for query in QUERIES:
        if ids(index.find_by_capability(query)) != ids(theirs.find_by_capability(query)):
            raise ResultsDiffer(f"the index by hand and {bench.services.name} find different agents for {query}")
    sides = [
        side(PEERCORE, drive_find, ours, always(QUERIES * REPEATS)),
        side(bench.services.name, drive_find, theirs, always(QUERIES[:2])),
        side(INDEX, drive_find, index, always(QUERIES * REPEATS)),
    ]
    return measured(sides, rounds)


def index_rows(bench: RegistryBench) -> list[Row]:
    """`find_by_capability` beside the index."""
    agents = bench.agents()
    name = f"find_by_capability, {agents.count:,} entries, {HITS} hits"
    return [compared(name, INDEX, _find_samples(bench, agents, bench.rounds), unit="µs")]


def entries_curve(bench: RegistryBench) -> Curve:
    """`find_by_capability` among more and more agents, always with `HITS` hits."""
    counts = bench.scale.pick([2_000, 10_000, 30_000, 100_000], [2_000, 4_000])
    samples = {count: _find_samples(bench, Agents(count), curve_rounds(bench)) for count in counts}
    return scaling(f"find_by_capability, {HITS} hits", "entries", "µs", samples)


def memory_rows(bench: RegistryBench) -> list[Row]:
    """Bytes per entry: as it came by gossip, and after Python code has had an object for each."""
    counts = bench.scale.pick(range(40_000, 80_001, 10_000), range(4_000, 4_001))
    return [
        memory_row(
            f"memory per entry, 3 capabilities, {when}",
            bench.services.name,
            probed(bench, partial(_bytes_per_entry, hand_out=hand_out), counts),
        )
        for hand_out, when in ((False, "none handed out"), (True, "after all were handed out"))
    ]


def _bytes_per_entry(module: ModuleType, count: int, hand_out: bool) -> float:
    registry, agents = module.DistributedRegistry(NODE), Agents(_WARM_UP + count)

    def resident_after(numbers: range) -> int:
        for message in agents.messages(numbers, MESSAGE):
            registry.on_gossip(PEER, message)
        if hand_out:
            registry.get_all_entries()
        return resident_bytes()

    before = resident_after(range(_WARM_UP))
    grown = resident_after(range(_WARM_UP, agents.count)) - before
    if registry.get_stats()["total_entries"] != agents.count:
        raise ResultsDiffer(f"{registry.get_stats()} are held, not {agents.count}")
    return grown / count


BENCH = shipped.BENCH
PARTS: Parts = {
    **shipped.PARTS,
    "index by hand": index_rows,
    "more and more entries": lambda bench: [entries_curve(bench)],
    "signatures": signature_rows,
    "memory per entry": memory_rows,
    "bytes to reconcile": reconcile_rows,
    "gossip with heartbeats": lambda bench: gossip.measure(bench.scale, bench.loop),
    "saves of a ServiceRegistry": save_rows,
}
