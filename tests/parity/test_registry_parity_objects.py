"""What callers do with entries and registries as Python objects: the same test on the baseline and on ours.

What differs on purpose is in registry_differences.py and nowhere else.
"""

from __future__ import annotations

import dataclasses
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from registry_sides import ENTRY_FIELDS, MOMENT, Recorder, Side, fields_of, ids, parameters, positional, register


def test_entry_is_a_mutable_dataclass(registry: Side) -> None:
    cls = registry.distributed.RegistryEntry
    assert tuple(field.name for field in dataclasses.fields(cls)) == cls.__match_args__ == ENTRY_FIELDS
    first, *rest = parameters(cls)[:12]
    assert [first, *(each if isinstance(each, str) else each[0] for each in rest)] == list(ENTRY_FIELDS)
    moment = datetime.fromisoformat(MOMENT)
    one = cls("x", "X", "http://x", ["cap"], moment, moment)
    assert [getattr(one, name) for name in ENTRY_FIELDS[6:]] == [
        1,
        "",
        None,
        registry.distributed.EntryStatus.ACTIVE,
        registry.distributed.VectorClock(),
        (0, 0),
    ]
    assert one.vector_clock is not cls("x", "X", "http://x", [], moment, moment).vector_clock
    assert one == cls("x", "X", "http://x", ["cap"], moment, moment)
    assert one != dataclasses.replace(one, version=2)


async def test_what_was_given_out_before_stays_as_it_was(registry: Side) -> None:
    made = registry.registry()
    first = await made.register_local("x", "X", "http://old", ["old"])
    before = fields_of(first)
    second = await made.register_local("x", "XX", "http://new", ["new"])
    assert fields_of(first) == before
    assert fields_of(made.get_entry("x")) == fields_of(second) != before
    assert (second.capabilities, second.vector_clock.clocks) == (["new"], {"here": 2})
    newer = registry.entry("x", hlc=(second.hlc[0], second.hlc[1] + 1), vector_clock=registry.clock(here=2, there=1))
    assert made.merge_entry(newer) is True
    assert second.endpoint == "http://new"
    assert made.get_entry("x") is newer


def test_known_nodes_is_a_mutable_set(registry: Side) -> None:
    made = registry.registry()
    made._known_nodes.add("there")
    made._known_nodes.update({"elsewhere"})
    assert sorted(made._known_nodes) == ["elsewhere", "there"]
    assert "there" in made._known_nodes
    assert made.get_stats()["known_nodes"] == len(made._known_nodes) == 2
    made._known_nodes.discard("there")
    assert set(made._known_nodes) == {"elsewhere"}


def test_get_distributed_registry(registry: Side, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    module = registry.distributed
    assert positional(module.get_distributed_registry) == ["node_id"]
    monkeypatch.setattr(module, "_registry_instances", {})
    one = module.get_distributed_registry("n1")
    assert one is module.get_distributed_registry(node_id="n1") is module._registry_instances["n1"]
    assert (one.node_id, one.local_registry) == ("n1", None)
    assert module.get_distributed_registry("n2") is not one
    assert list(tmp_path.iterdir()) == []
    local = module.get_distributed_registry("local")
    assert type(local.local_registry).__name__ == "ServiceRegistry"
    assert (tmp_path / "data" / "agents").is_dir()


async def test_overridden_parts_are_used(registry: Side) -> None:
    calls: list[str] = []

    class Derived(registry.distributed.DistributedRegistry):  # type: ignore[name-defined,misc]
        def get_digest(self) -> Any:
            calls.append("get_digest")
            return {"mine": 1}

        def merge_entry(self, entry: Any) -> bool:
            calls.append(f"merge_entry {entry.entity_id}")
            return bool(super().merge_entry(entry))

        def _request_updates(self, from_node: str, their_digest: Any) -> None:
            calls.append("_request_updates")
            super()._request_updates(from_node, their_digest)

        def get_entries_since(self, versions: Any) -> Any:
            calls.append("get_entries_since")
            return super().get_entries_since(versions)

        def _update_hlc(self) -> Any:
            calls.append("_update_hlc")
            return 333, 4

    made = Derived("here", **registry.compat)
    recorder = Recorder(made)
    assert (await register(made, "x"))[0].hlc == (333, 4)
    await made._do_gossip_round()
    assert recorder.sent[0][1]["digest"] == {"mine": 1}
    made.on_gossip("there", {"type": "gossip_entries", "entries": [registry.entry("y").to_dict()]})
    made.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    assert ids(made.get_all_entries()) == ["x", "y"]
    wanted = ["_update_hlc", "get_digest", "merge_entry y", "_request_updates", "get_entries_since"]
    assert [call for call in dict.fromkeys(calls) if call in wanted] == wanted
