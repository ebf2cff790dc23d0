"""Test data, drivers and consistency checks for the benchmark in `distributed_registry`.

Both registries are filled with the same synthetic agents through gossip messages, and `same_state` verifies that their
queries agree.
"""

from __future__ import annotations

import gc
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from time import thread_time_ns
from types import ModuleType
from typing import Any

from peercore.bench.harness import Bench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave, own_code

NODE = "measured"
PEER = "node-00"
HITS = 200
"""Agents that have a given skill, whatever the number of agents."""
SKILLS = 10
"""Skills that are asked for in turn."""
MESSAGE = 100
"""Entries in a gossip message."""
_NODES = 100
_REGIONS = 20
_LOAD = 1000  # entries per message when a registry is filled
_LEAD_S = 30
"""Heartbeats are this far ahead, so that nothing expires while it is measured. Others accept up to 60 s."""

Wire = dict[str, Any]


class Agents:
    """Generates `count` agents, spread over `nodes` nodes, as gossip entries with three capabilities each.

    `stamp` is an entry's version. A larger one is newer by both the hybrid logical clock and the vector clock.
    """

    def __init__(self, count: int, nodes: int = _NODES) -> None:
        self.count = count
        self._nodes = nodes
        self._skills = max(1, count // HITS)
        now = datetime.now(UTC)
        self._registered = (now - timedelta(hours=1)).isoformat()
        self._heartbeat = (now + timedelta(seconds=_LEAD_S)).isoformat()
        self._ms = int((now - timedelta(hours=1)).timestamp() * 1000)

    def wire(self, number: int, stamp: int = 1) -> Wire:
        """Return agent `number` as of `stamp`."""
        node = f"node-{number % self._nodes:02}"
        return {
            "entity_id": f"agent-{number:06}",
            "entity_name": f"Agent {number}",
            "endpoint": f"http://10.0.{number >> 8 & 255}.{number & 255}:8001",
            "capabilities": [skill(number % self._skills), f"region-{number % _REGIONS}", "chat"],
            "registered_at": self._registered,
            "last_heartbeat": self._heartbeat,
            "version": stamp,
            "node_id": node,
            "signature": None,
            "status": "active",
            "vector_clock": {node: stamp},
            "hlc": [self._ms + stamp, 0],
        }

    def texts(self, numbers: Sequence[int], size: int, stamp: int = 1) -> Iterator[str]:
        """Yield `gossip_entries` messages of `size` entries each, as a transport carries them."""
        for start in range(0, len(numbers), size):
            entries = [self.wire(number, stamp) for number in numbers[start : start + size]]
            yield json.dumps({"type": "gossip_entries", "entries": entries})

    def messages(self, numbers: Sequence[int], size: int, stamp: int = 1) -> Iterator[dict[str, Any]]:
        """Yield the messages of `texts` parsed: made of new objects."""
        return map(json.loads, self.texts(numbers, size, stamp))


def skill(number: int) -> str:
    """Return a capability that `HITS` agents have."""
    return f"skill-{number}"


class RegistryBench(Bench):
    """Makes registries and compares them."""

    SERVICE = "distributed_registry"

    def agents(self, many: bool = False) -> Agents:
        """Return the agents of a usual registry, or of a large one; a multiple of `HITS` * `SKILLS`."""
        return Agents(self.scale.pick(100_000, 4_000) if many else self.scale.pick(10_000, 2_000))

    def row(self, name: str, driver: Driver, targets: Iterable[Any], works: Iterable[Work]) -> Row:
        """Compare both sides at `driver`; `targets` and `works` have an item for each, ours first."""
        sides = [
            side(each, driver, target, work) for each, target, work in zip(self.modules, targets, works, strict=True)
        ]
        return compared(name, self.services.name, measured(sides, self.rounds), unit="µs")

    def filled(self, module: ModuleType, agents: Agents) -> Any:
        """Return a registry of `module` that has heard of all `agents` by gossip."""
        registry = module.DistributedRegistry(NODE)
        for message in agents.messages(range(agents.count), _LOAD):
            registry.on_gossip(PEER, message)
        return registry

    def pair(self, agents: Agents) -> tuple[Any, Any]:
        """Return a registry of each side with the same agents. Raises ResultsDiffer unless they hold the same."""
        ours = self.filled(self.native, agents)
        theirs = self.filled(self.opponent, agents)
        same_state(ours, theirs, agents.count)
        return ours, theirs


Driver = Callable[[Any, Sequence[Any]], float]
Work = Callable[[], Sequence[Any]]


def side(name: str, driver: Driver, target: Any, work: Work) -> Side:
    """Return a side that runs `driver` on `target`, in CPU nanoseconds per item. `work` builds the items, untimed."""
    own = own_code(driver)
    items: Sequence[Any] = ()

    def prepare() -> None:
        nonlocal items
        items = work()

    return Side(name, lambda: own(target, items) / len(items), prepare)


def always(items: Sequence[Any]) -> Work:
    """Return what gives a side the same work each time."""
    return lambda: items


def measured(sides: Sequence[Side], rounds: int) -> dict[str, list[float]]:
    """Interleave the sides; return microseconds by name.

    Existing objects are hidden from the cyclic collector: it runs before every sample and would spend
    more time on a million objects of the registries than the samples take.
    """
    gc.collect()
    gc.freeze()
    try:
        return divided(interleave(sides, rounds), 1000)
    finally:
        gc.unfreeze()


def drive_find(registry: Any, capabilities: Sequence[str]) -> int:
    """Return nanoseconds for one `find_by_capability` each; every result has to have `HITS` entries."""
    found = 0
    start = thread_time_ns()
    for capability in capabilities:
        found += len(registry.find_by_capability(capability))
    taken = thread_time_ns() - start
    if found != HITS * len(capabilities):
        raise ResultsDiffer(f"{type(registry).__name__} found {found} entries, not {HITS * len(capabilities)}")
    return taken


def drive_digest(registry: Any, sizes: Sequence[int]) -> int:
    """Return nanoseconds for one `get_digest` per item of `sizes`, which says how many entries it has to have."""
    start = thread_time_ns()
    for size in sizes:
        if len(registry.get_digest()) != size:
            raise ResultsDiffer(f"a digest does not have {size} entries")
    return thread_time_ns() - start


def drive_since(registry: Any, digests: Sequence[dict[str, int]]) -> int:
    """Return nanoseconds for one `get_entries_since` each; none has anything newer."""
    start = thread_time_ns()
    for digest in digests:
        if registry.get_entries_since(digest):
            raise ResultsDiffer("there are entries newer than the digest")
    return thread_time_ns() - start


def drive_cleanup(registry: Any, removed: Sequence[int]) -> int:
    """Return nanoseconds for one `cleanup_expired` per item, which says how many entries it removes."""
    start = thread_time_ns()
    for expected in removed:
        if registry.cleanup_expired() != expected:
            raise ResultsDiffer(f"cleanup_expired did not remove {expected} entries")
    return thread_time_ns() - start


def drive_gossip(registry: Any, texts: Sequence[str]) -> int:
    """Return nanoseconds for one `on_gossip` each, right after the message was parsed, which is not counted."""
    taken = 0
    for text in texts:
        message = json.loads(text)
        start = thread_time_ns()
        registry.on_gossip(PEER, message)
        taken += thread_time_ns() - start
    return taken


def drive_merge(target: tuple[Any, type[Any]], texts: Sequence[str]) -> float:
    """Return nanoseconds for one `merge_entry` of each entry of a message, all of which have to be taken.

    target: registry and class of the entries. They are made a message at a time, which is not counted.
    """
    registry, entry_class = target
    taken = 0
    for text in texts:
        entries = [entry_class.from_dict(wire) for wire in json.loads(text)["entries"]]
        start = thread_time_ns()
        for entry in entries:
            if not registry.merge_entry(entry):
                raise ResultsDiffer(f"the newer {entry.entity_id} was not taken")
        taken += thread_time_ns() - start
    return taken / MESSAGE


def same_state(ours: Any, theirs: Any, count: int) -> None:
    """Compare what two registries hold and return; raises ResultsDiffer at the first difference."""
    _same("get_all_entries", *([entry.to_dict() for entry in each.get_all_entries()] for each in (ours, theirs)))
    _same("get_digest", *(list(each.get_digest().items()) for each in (ours, theirs)))
    for name in ("total_entries", "local_entries", "expired_entries"):
        _same(name, *(each.get_stats()[name] for each in (ours, theirs)))
    capabilities = {name for entry in theirs.get_all_entries()[: HITS * 2] for name in entry.capabilities}
    for capability in sorted(capabilities):
        _same(capability, *(ids(each.find_by_capability(capability)) for each in (ours, theirs)))
    older = {entity_id: version - number % 2 for number, (entity_id, version) in enumerate(ours.get_digest().items())}
    _same("get_entries_since", *(ids(each.get_entries_since(older)) for each in (ours, theirs)))
    if len(ours.get_all_entries()) != count:
        raise ResultsDiffer(f"{len(ours.get_all_entries())} entries are held, not {count}")


def ids(entries: Sequence[Any]) -> list[str]:
    """Return the ids of entries."""
    return [entry.entity_id for entry in entries]


def _same(what: str, mine: Any, yours: Any) -> None:
    if mine == yours:
        return
    if isinstance(mine, list) and len(mine) == len(yours):
        mine, yours = next((a, b) for a, b in zip(mine, yours, strict=True) if a != b)
    raise ResultsDiffer(f"{what}: {_short(mine)} here, {_short(yours)} there")


def _short(value: Any) -> str:
    return f"{len(value)} items" if isinstance(value, list) else repr(value)
