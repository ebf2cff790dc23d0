"""Random operations on a registry end as in v1.2, step by step: the baseline and ours do the same.

With v1.2's merging the stamps are arbitrary. Otherwise they are such as a cluster makes, where the hybrid clocks and
the vector clocks agree: there the winner rules have to.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from registry_sides import BASELINE, NATIVE, NATIVE_V1_2, Recorder, Side, ago, ids, settle

_IDS = "uvwxyz"
_CAPABILITIES = "abc"
_STEPS = 120
_STATS = ("total_entries", "local_entries", "remote_entries", "expired_entries", "gossip_round")

Stamps = Callable[[Side, random.Random, int], dict[str, Any]]


def _arbitrary(side: Side, chance: random.Random, number: int) -> dict[str, Any]:
    clocks = {node: chance.randint(0, 3) for node in chance.sample("pqr", 2)}
    return {
        "vector_clock": side.clock(**clocks),
        "hlc": (chance.randint(0, 3), chance.randint(0, 2)),
        "node_id": chance.choice("pqr"),
        "version": chance.randint(1, 9),
    }


def _of_a_cluster(side: Side, chance: random.Random, number: int) -> dict[str, Any]:
    """Later entries are later by both clocks; now and then an older one comes late. No stamp is there twice."""
    count = number if chance.random() < 0.8 else chance.randint(1, number)
    clock = side.clock(p=count, q=count)
    return {"vector_clock": clock, "hlc": (count, number), "node_id": f"p{count}", "version": count}


class Trace:
    """One side's registry under the operations of a seed, and what it answered."""

    def __init__(self, side: Side, seed: int, stamps: Stamps) -> None:
        self.side, self.chance, self.stamps = side, random.Random(seed), stamps
        self.registry = side.registry()
        self.recorder = Recorder(self.registry)
        self.seen: list[Any] = []
        self.made = 0

    async def run(self) -> list[Any]:
        actions = [self._register, self._merge, self._merge, self._gossip, self._inject]
        actions += [self._backdate, self._delete, self._digest, self._cleanup]
        if self.stamps is _arbitrary:  # how ours counts on after heartbeats differs, see registry_differences.py
            actions.append(self._heartbeat)
        for step in range(_STEPS):
            action = self.chance.choice(actions)
            self.seen.append((action.__name__, await action(step), self._state()))
        return self.seen

    def _entry(self, step: int, **fields: Any) -> Any:
        chance = self.chance
        self.made += 1
        values = {
            "capabilities": chance.sample(_CAPABILITIES, chance.randint(0, 3)),
            "endpoint": f"http://{step}",
            **self.stamps(self.side, chance, self.made),
            **fields,
        }
        return self.side.entry(chance.choice(_IDS), **values)

    def _state(self) -> Any:
        registry = self.registry
        return (
            [(each.entity_id, each.endpoint, each.version, each.node_id) for each in registry.get_all_entries()],
            registry.get_digest(),
            [ids(registry.find_by_capability(capability)) for capability in _CAPABILITIES],
            ids(registry.get_entries_since(dict.fromkeys(_IDS[:4], 4))),
            [registry.get_entry(each) is not None for each in _IDS],
            list(registry._entries),
            [registry.get_stats()[name] for name in _STATS],
        )

    async def _register(self, step: int) -> Any:
        capabilities = self.chance.sample(_CAPABILITIES, 2)
        entry = await self.registry.register_local(self.chance.choice(_IDS), "E", f"http://own{step}", capabilities)
        return entry.entity_id, entry.version, entry.node_id, entry.vector_clock.clocks.get("here")

    async def _merge(self, step: int) -> Any:
        return self.registry.merge_entry(self._entry(step))

    async def _gossip(self, step: int) -> None:
        entries = [self._entry(step).to_dict() for _ in range(self.chance.randint(0, 3))]
        self.registry.on_gossip("there", {"type": "gossip_entries", "entries": entries})

    async def _inject(self, step: int) -> None:
        entry = self._entry(step)
        self.registry._entries[entry.entity_id] = entry

    async def _heartbeat(self, step: int) -> Any:
        own = [each.entity_id for each in self.registry.get_all_entries() if each.node_id == "here"]
        return self.registry.update_heartbeat(self.chance.choice(own)) if own else None

    async def _backdate(self, step: int) -> None:
        foreign = [each for each in self.registry.get_all_entries() if each.node_id != "here"]
        if foreign:
            self.chance.choice(foreign).last_heartbeat = ago(seconds=self.chance.choice([30, 100, 150, 100_000]))

    async def _delete(self, step: int) -> None:
        name = self.chance.choice(_IDS)
        if name in self.registry._entries:
            del self.registry._entries[name]

    async def _digest(self, step: int) -> Any:
        self.recorder.sent.clear()
        # No larger versions than here: those ours answers too, see registry_differences.py.
        digest = {each: self.chance.randint(0, self._version(each)) for each in self.chance.sample(_IDS, 3)}
        self.registry.on_gossip("there", {"type": "gossip_digest", "digest": digest, "round": step})
        await settle()
        answers = [message for _, message in self.recorder.sent if message["type"] == "gossip_entries"]
        return [[entry["entity_id"] for entry in message["entries"]] for message in answers]

    def _version(self, entity_id: str) -> int:
        entry = self.registry._entries.get(entity_id)
        return entry.version if entry is not None else 5

    async def _cleanup(self, step: int) -> int:
        return int(self.registry.cleanup_expired())


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize(("name", "stamps"), [(NATIVE, _of_a_cluster), (NATIVE_V1_2, _arbitrary)])
async def test_random_traces_are_those_of_v1_2(name: str, stamps: Stamps, seed: int, tmp_path: Path) -> None:
    expected = await Trace(Side(BASELINE, tmp_path), seed, stamps).run()
    found = await Trace(Side(name, tmp_path), seed, stamps).run()
    for number, (ours, theirs) in enumerate(zip(found, expected, strict=True)):
        assert ours == theirs, f"step {number}"
