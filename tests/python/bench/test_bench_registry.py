"""The harness that measures registries: its agents, its rival, and what it takes for equal work."""

from __future__ import annotations

import gc
import json
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from peercore.bench import registry_reconcile, registry_sides, registry_signatures
from peercore.bench.baseline import find, load_file
from peercore.bench.registry_dict_index import DictIndex
from peercore.bench.registry_memory import probe
from peercore.bench.registry_sides import HITS, MESSAGE, NODE, PEER, Agents, RegistryBench, ids, same_state, skill
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import QUICK
from peercore.services.entry_validator import EntrySignatureValidator

ROOT = Path(__file__).parents[3]
FILE = find().file("distributed_registry")
BASELINE = load_file(FILE)
AGENTS = Agents(2000)


@pytest.fixture(autouse=True)
def _alive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Agents of this moment: those of the import have expired when the suite takes long to come here."""
    monkeypatch.setitem(globals(), "AGENTS", Agents(AGENTS.count))


@pytest.fixture(autouse=True, scope="module")
def _frozen_again() -> Iterator[None]:
    """A measurement thaws what tests/conftest.py froze, and each later collection would go through all tests again."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture
def bench() -> RegistryBench:
    """The baseline on both sides."""
    return RegistryBench(load_file(FILE), BASELINE, "baseline", replace(QUICK, rounds=1))


# -- the agents


def test_agents_have_three_capabilities_one_of_them_shared_by_as_many_whatever_their_number() -> None:
    for agents in (AGENTS, Agents(4000)):
        wire = [agents.wire(number) for number in range(agents.count)]
        assert len({one["entity_id"] for one in wire}) == agents.count
        assert {len(one["capabilities"]) for one in wire} == {3}
        assert sum(skill(0) in one["capabilities"] for one in wire) == HITS
        assert sum(skill(registry_sides.SKILLS - 1) in one["capabilities"] for one in wire) == HITS


def test_a_later_stamp_wins_and_nothing_is_expired() -> None:
    older, newer = (BASELINE.RegistryEntry.from_dict(AGENTS.wire(7, stamp)) for stamp in (1, 2))
    assert older.merge(newer) is newer
    assert newer.merge(older) is newer
    assert not older.is_expired()
    assert older.to_dict() == AGENTS.wire(7)


def test_messages_are_made_of_new_objects() -> None:
    first, second = (next(AGENTS.messages(range(5), 5)) for _ in range(2))
    assert first == second == {"type": "gossip_entries", "entries": [AGENTS.wire(number) for number in range(5)]}
    assert first["entries"][0]["entity_id"] is not second["entries"][0]["entity_id"]
    assert [len(json.loads(text)["entries"]) for text in AGENTS.texts(range(250), MESSAGE)] == [100, 100, 50]


# -- equal state


def change(registry: Any, how: str) -> None:
    entries = registry._entries
    match how:
        case "content":
            entries["agent-000003"].endpoint = "elsewhere"
        case "order":
            entries["agent-000000"] = entries.pop("agent-000000")
        case "missing":
            del entries["agent-000003"]
        case "expired":
            entries["agent-000003"].last_heartbeat -= timedelta(hours=1)
        case "owner":
            entries["agent-000003"].node_id = NODE


@pytest.mark.parametrize("how", ["content", "order", "missing", "expired", "owner"])
def test_different_states_are_found_out(bench: RegistryBench, how: str) -> None:
    ours, theirs = bench.pair(AGENTS)
    change(ours, how)
    with pytest.raises(ResultsDiffer):
        same_state(ours, theirs, AGENTS.count)


def test_a_side_that_answers_wrongly_is_found_out(bench: RegistryBench) -> None:
    registry = bench.filled(BASELINE, AGENTS)
    registry._entries["agent-000000"].capabilities = []
    with pytest.raises(ResultsDiffer, match="found 199 entries, not 200"):
        registry_sides.drive_find(registry, [skill(0)])
    with pytest.raises(ResultsDiffer, match="does not have 3"):
        registry_sides.drive_digest(registry, [3])
    with pytest.raises(ResultsDiffer, match="newer than the digest"):
        registry_sides.drive_since(registry, [{}])
    with pytest.raises(ResultsDiffer, match="did not remove 1"):
        registry_sides.drive_cleanup(registry, [1])
    with pytest.raises(ResultsDiffer, match="agent-000000 was not taken"):
        registry_sides.drive_merge((registry, BASELINE.RegistryEntry), AGENTS.texts(range(5), 5, stamp=0))


# -- the index by hand


def test_the_index_by_hand_answers_as_the_baseline_does() -> None:
    index, registry = DictIndex(), BASELINE.DistributedRegistry(NODE)
    wires = [
        {**AGENTS.wire(number % 10, number), "capabilities": [f"c{number % 4}", f"c{number % 3}"]}
        for number in range(40)
    ]
    wires[35]["status"] = "tombstone"
    for wire in wires[::2] + wires[1::2]:
        both = [BASELINE.RegistryEntry.from_dict(wire) for _ in range(2)]
        assert index.merge_entry(both[0]) is registry.merge_entry(both[1])
    for registry_or_index in (index, registry):
        registry_or_index._entries["agent-000002"].last_heartbeat -= timedelta(seconds=200)
    found = {name: ids(index.find_by_capability(name)) for name in ("c0", "c1", "c2", "c3", "none")}
    hidden = {"agent-000005"}  # the tombstone, which v1.2 shows (fault F14)
    there = {name: [one for one in ids(registry.find_by_capability(name)) if one not in hidden] for name in found}
    assert {name: sorted(found[name]) for name in found} == {name: sorted(there[name]) for name in there}
    assert found["c0"]
    assert not found["none"]


# -- rows


def test_bytes_are_counted_from_the_second_message_of_who_began() -> None:
    link = registry_reconcile.Link(BASELINE, Agents(100, nodes=1))
    link.sent = [
        ("left", "gossip_digest", 1),
        ("left", "gossip_digest", 2),
        ("right", "gossip_digest", 4),
        ("right", "gossip_entries", 8),
        ("left", "gossip_entries", 16),
        ("right", "gossip_entries", 32),
    ]
    assert link.bytes() == 63
    assert link.bytes("gossip_digest") == 7
    assert link.bytes_after_first_round_trip() == 48
    del link.sent[4:]
    assert link.bytes_after_first_round_trip() == 0


def test_what_goes_to_the_node_that_is_not_there_is_not_counted() -> None:
    link = registry_reconcile.Link(BASELINE, Agents(100, nodes=1))
    link._send("left", "right", PEER, {"type": "gossip_digest"})
    assert link.bytes() == 0


def test_two_that_never_agree_are_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BASELINE.DistributedRegistry, "get_entries_since", lambda *_: [])
    with pytest.raises(ResultsDiffer, match="do not agree"):
        registry_reconcile._reconciled(BASELINE, Agents(100, nodes=1))


def test_a_probe_that_fails_says_why() -> None:
    with pytest.raises(RuntimeError, match="No such file"):
        probe(str(ROOT / "no_such_file.py"), 10, False)


def test_what_is_not_verified_as_it_should_be_is_found_out() -> None:
    entries = [BASELINE.RegistryEntry.from_dict(AGENTS.wire(number)) for number in range(3)]
    for drive in (registry_signatures.drive_new, registry_signatures.drive_batch):
        with pytest.raises(ResultsDiffer, match="3 of 3 entries"):
            drive(EntrySignatureValidator, entries)
    signer = EntrySignatureValidator()
    signer.sign_entry(entries[0], bytes(32))
    with pytest.raises(ResultsDiffer, match="1 of 1 entries"):
        registry_signatures.drive_known(signer, entries[:1])
    assert registry_signatures.drive_known(signer, entries[:1]) > 0
    assert registry_signatures.drive_new(registry_signatures._forgetful, entries[:1] * 3) >= 0


def test_verifications_are_not_compared_where_openssl_is_missing(
    bench: RegistryBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry_signatures.shutil, "which", lambda name: None)
    verdicts = [row.verdict for row in registry_signatures.signature_rows(bench)]
    assert verdicts[:3] == ["not installed"] * 3
