"""The benchmark of the registries: queries, gossip, JSON text, and a `ServiceRegistry`'s file."""

from __future__ import annotations

import importlib
import json
import random
import tempfile
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from time import thread_time_ns
from typing import Any

from peercore.bench.harness import Parts
from peercore.bench.registry_sides import (
    HITS,
    MESSAGE,
    SKILLS,
    Agents,
    Driver,
    RegistryBench,
    always,
    drive_cleanup,
    drive_digest,
    drive_find,
    drive_gossip,
    drive_merge,
    drive_since,
    same_state,
    skill,
)
from peercore.bench.report import Row
from peercore.bench.rounds import ResultsDiffer

REPEATS = 20
"""Times a sample of ours does what the other side does once: it has to take long enough to be measured."""

_MESSAGES = 50
_TEXTS = 50

_FILE_AGENTS = 1000
QUERIES = [skill(number) for number in range(SKILLS)]


def find_rows(bench: RegistryBench, many: bool) -> list[Row]:
    """`find_by_capability`, with `HITS` hits whatever the number of agents."""
    agents = bench.agents(many)
    works = always(QUERIES * REPEATS), always(QUERIES[:2] if many else QUERIES)
    return [
        bench.row(f"find_by_capability, {agents.count:,} entries, {HITS} hits", drive_find, bench.pair(agents), works)
    ]


def small_find_rows(bench: RegistryBench) -> list[Row]:
    """`find_by_capability` among ten agents, for a capability that one has and for one that all have."""
    pair = bench.pair(Agents(10))  # which also compares the results of these searches
    rows = []
    for capability, hits in (("region-0", "1 hit"), ("chat", "10 hits")):
        searches = [partial(registry.find_by_capability, capability) for registry in pair]
        rows.append(_calls_row(bench, f"find_by_capability, 10 entries, {hits}", searches, 1000))
    return rows


def digest_rows(bench: RegistryBench) -> list[Row]:
    """`get_digest`, and `get_entries_since` for a peer that has everything, whose digest came as JSON."""
    agents = bench.agents()
    pair = bench.pair(agents)
    digest = json.loads(json.dumps(pair[1].get_digest()))
    cases: list[tuple[str, Driver, Any]] = [
        (f"get_digest of {agents.count:,}", drive_digest, agents.count),
        (f"get_entries_since, nothing new among {agents.count:,}", drive_since, digest),
    ]
    return [bench.row(name, driver, pair, (always([item] * REPEATS), always([item]))) for name, driver, item in cases]


def cleanup_rows(bench: RegistryBench) -> list[Row]:
    """`cleanup_expired` where nothing has expired."""
    agents = bench.agents(many=True)
    name = f"cleanup_expired, nothing expired among {agents.count:,}"
    return [bench.row(name, drive_cleanup, bench.pair(agents), (always([0] * REPEATS**2), always([0])))]


class Newer:
    """Makes messages whose entries are newer each time, the same for every side that asks as often."""

    def __init__(self, agents: Agents) -> None:
        self._agents = agents
        number = min(agents.count, MESSAGE * _MESSAGES)
        self._numbers = random.Random(agents.count).sample(range(agents.count), number)
        self._stamp = 1

    def texts(self) -> list[str]:
        """Return messages with a new state of some agents, in random order."""
        self._stamp += 1
        return self.again()

    def again(self) -> list[str]:
        """Return the last messages once more."""
        return list(self._agents.texts(self._numbers, MESSAGE, self._stamp))


def gossip_rows(bench: RegistryBench) -> list[Row]:
    """`on_gossip` with 100 entries that are all newer, and with 100 that are known."""
    agents = bench.agents()
    pair = bench.pair(agents)
    newer = (Newer(agents), Newer(agents))
    rows = []
    for kind, texts in (("newer", Newer.texts), ("known", Newer.again)):
        works = [partial(texts, each) for each in newer]
        rows.append(bench.row(f"on_gossip, {MESSAGE} {kind} entries", drive_gossip, pair, works))
        same_state(*pair, agents.count)
    return rows


def merge_rows(bench: RegistryBench) -> list[Row]:
    """`merge_entry` of a newer entry, each a new object."""
    agents = bench.agents()
    pair = bench.pair(agents)
    targets = zip(pair, (module.RegistryEntry for module in bench.modules.values()), strict=True)
    row = bench.row("merge_entry of a newer entry", drive_merge, targets, [Newer(agents).texts for _ in pair])
    same_state(*pair, agents.count)
    return [row]


def drive_calls(function: Callable[[], object], times: Sequence[Any]) -> int:
    """Return nanoseconds for one call per item."""
    start = thread_time_ns()
    for _ in times:
        function()
    return thread_time_ns() - start


def _calls_row(bench: RegistryBench, name: str, functions: Iterable[Callable[[], object]], times: int) -> Row:
    return bench.row(name, drive_calls, functions, [always(range(times))] * 2)


def text_rows(bench: RegistryBench) -> list[Row]:
    """100 entries as JSON text: entry by entry, and by `export_json`, which v1.2 lacks."""
    ours, theirs = bench.pair(Agents(MESSAGE))

    def text(entries: Sequence[Any]) -> str:
        return json.dumps([entry.to_dict() for entry in entries])

    def export() -> str:
        return json.dumps({"entries": [entry.to_dict() for entry in theirs.get_all_entries()]})

    if json.loads(ours.export_json()) != json.loads(export()):
        raise ResultsDiffer("export_json differs from the other side's entries")
    texts = [partial(text, registry.get_all_entries()) for registry in (ours, theirs)]
    return [
        _calls_row(bench, f"to_dict and json.dumps of {MESSAGE} entries", texts, _TEXTS),
        _calls_row(bench, f"export_json of {MESSAGE} entries", (ours.export_json, export), _TEXTS),
    ]


def file_rows(bench: RegistryBench) -> list[Row]:
    """Both sides' `ServiceRegistry` load one file, which the other side wrote, and list its agents."""
    modules = importlib.import_module("peercore.services.registry"), bench.services.load("registry")
    with tempfile.TemporaryDirectory() as folder:
        writer = modules[1].ServiceRegistry(folder, auto_save=False)
        for number in range(_FILE_AGENTS):
            writer.register(f"agent-{number}", f"Agent {number}", f"http://10.0.0.1:{number}", ["chat", "sum", "plan"])
        writer.force_save_sync()
        loads = [partial(module.ServiceRegistry, folder) for module in modules]
        lists = [load().list_all for load in loads]
        ours, theirs = ([agent.to_dict() for agent in list_all()] for list_all in lists)
        if ours != theirs or len(ours) != _FILE_AGENTS:
            raise ResultsDiffer(f"peercore and {bench.services.name} load different agents")
        name = f"ServiceRegistry, {_FILE_AGENTS:,} agents"
        return [_calls_row(bench, f"{name}: load", loads, 3), _calls_row(bench, f"{name}: list_all", lists, 1000)]


BENCH = RegistryBench
PARTS: Parts = {
    "find_by_capability": partial(find_rows, many=False),
    "find_by_capability, large": partial(find_rows, many=True),
    "ten agents": small_find_rows,
    "on_gossip": gossip_rows,
    "merge_entry": merge_rows,
    "digests": digest_rows,
    "JSON text": text_rows,
    "cleanup_expired": cleanup_rows,
    "ServiceRegistry": file_rows,
}
