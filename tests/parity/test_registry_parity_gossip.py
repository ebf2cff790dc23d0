"""The native registry's messages are those of v1.2: the same test on the baseline and on ours.

What differs on purpose is in registry_differences.py and nowhere else.
"""

from __future__ import annotations

from typing import Any

import pytest
from registry_sides import (
    ENTRY_FIELDS,
    NATIVE,
    SIDES,
    Recorder,
    Side,
    ago,
    connect,
    fields_of,
    ids,
    now_ms,
    over_the_wire,
    register,
    settle,
)


def shape(message: dict[str, Any]) -> dict[str, Any]:
    """A message without what a newer version adds: the keys of v1.2, and of its entries."""
    known = {key: message[key] for key in ("type", "digest", "round", "entries") if key in message}
    if "entries" in known:
        known["entries"] = [{name: entry[name] for name in ENTRY_FIELDS} for entry in known["entries"]]
    return known


# -- what is sent


async def test_a_round_gives_the_digest_to_every_callback(registry: Side) -> None:
    made = registry.registry()
    first, second = Recorder(made), Recorder(made)
    await register(made, "x", "y")
    made._entries["old"] = registry.entry("old", last_heartbeat=ago(seconds=200))
    assert await made._do_gossip_round() is None
    await made._do_gossip_round()
    for recorder in (first, second):
        assert [(node_id, shape(message)) for node_id, message in recorder.sent] == [
            ("here", {"type": "gossip_digest", "digest": {"x": 1, "y": 2}, "round": number}) for number in (1, 2)
        ]
        assert list(recorder.sent[0][1])[:3] == ["type", "digest", "round"]
        assert over_the_wire(recorder.sent[0][1]) == recorder.sent[0][1]
    assert made._gossip_round == made.get_stats()["gossip_round"] == 2


async def test_a_round_of_an_empty_registry(registry: Side) -> None:
    made = registry.registry()
    await made._do_gossip_round()
    recorder = Recorder(made)
    await made._do_gossip_round()
    assert [shape(message) for _, message in recorder.sent] == [{"type": "gossip_digest", "digest": {}, "round": 2}]


async def test_a_digest_is_answered_with_what_is_newer(registry: Side) -> None:
    made = registry.registry()
    recorder = Recorder(made)
    await register(made, "x", "y", "z")
    made.on_gossip("there", {"type": "gossip_digest", "digest": {"x": 1, "y": 1, "other": 5}, "round": 1})
    await settle()
    answers = [(node_id, shape(message)) for node_id, message in recorder.sent if message["type"] == "gossip_entries"]
    entries = [made.get_entry(name).to_dict() for name in ("y", "z")]
    assert answers == [("there", {"type": "gossip_entries", "entries": entries})]
    (sent,) = (message for _, message in recorder.sent if message["type"] == "gossip_entries")
    assert list(sent["entries"][0])[:12] == list(ENTRY_FIELDS)
    assert over_the_wire(sent) == sent


async def test_a_digest_that_has_everything_is_not_answered(registry: Side) -> None:
    made = registry.registry()
    recorder = Recorder(made)
    await register(made, "x")
    made.on_gossip("there", {"type": "gossip_digest", "digest": {"x": 1}, "round": 1})
    await settle()
    assert "gossip_entries" not in recorder.types


async def test_request_updates(registry: Side) -> None:
    made = registry.registry()
    recorder = Recorder(made)
    await register(made, "x", "y")
    assert made._request_updates("there", {"x": 1}) is None
    await settle()
    assert [(node_id, ids_of(message)) for node_id, message in recorder.sent] == [("there", ["y"])]
    made._request_updates(from_node="there", their_digest={"x": 1, "y": 2})
    await settle()
    assert len(recorder.sent) == 1


def ids_of(message: dict[str, Any]) -> list[str]:
    return [entry["entity_id"] for entry in message["entries"]]


async def test_without_a_callback_nothing_happens(registry: Side) -> None:
    made = registry.registry()
    await register(made, "x")
    assert made.on_gossip("there", {"type": "gossip_digest", "digest": {}}) is None
    await made._do_gossip_round()


async def test_a_callback_that_fails_stops_nobody(registry: Side) -> None:
    made = registry.registry()

    def fail(node_id: str, message: dict[str, Any]) -> None:
        raise KeyError("broken")

    made.add_gossip_callback(callback=fail)
    recorder = Recorder(made)
    await register(made, "x")
    await made._do_gossip_round()
    made.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    await settle()
    assert {"gossip_digest", "gossip_entries"} <= set(recorder.types)


# -- what is received


def test_entries_are_merged(registry: Side) -> None:
    made = registry.registry()
    sent = [registry.entry(name, hlc=(1000, 0), vector_clock=registry.clock(there=1)) for name in ("x", "y")]
    message = {"type": "gossip_entries", "entries": [entry.to_dict() for entry in sent]}
    assert made.on_gossip(from_node="there", message=over_the_wire(message)) is None
    assert [fields_of(made.get_entry(entry.entity_id)) for entry in sent] == [fields_of(entry) for entry in sent]
    newer = registry.entry("x", hlc=(2000, 0), vector_clock=registry.clock(there=2), endpoint="moved")
    older = registry.entry("y", hlc=(500, 0), endpoint="moved")
    made.on_gossip("there", {"type": "gossip_entries", "entries": [newer.to_dict(), older.to_dict()]})
    assert [made.get_entry(name).endpoint for name in ("x", "y")] == ["moved", "http://y"]


def test_one_bad_entry_stops_no_other(registry: Side, caplog: pytest.LogCaptureFixture) -> None:
    made = registry.registry()
    good = [registry.entry(name).to_dict() for name in ("x", "y")]
    bad = [{}, {**good[0], "entity_id": "b", "status": "gone"}, {**good[0], "registered_at": "yesterday"}]
    made.on_gossip("there", {"type": "gossip_entries", "entries": [good[0], *bad, good[1]]})
    assert ids(made.get_all_entries()) == ["x", "y"]
    assert caplog.records


@pytest.mark.parametrize(
    "message",
    [{}, {"type": "unknown"}, {"type": None}, {"gossip_type": "gossip_entries", "entries": [1]}, {"entries": None}],
)
async def test_other_messages_are_ignored(registry: Side, message: dict[str, Any]) -> None:
    made = registry.registry()
    recorder = Recorder(made)
    await register(made, "x")
    assert made.on_gossip("there", message) is None
    assert (recorder.sent, ids(made.get_all_entries())) == ([], ["x"])


@pytest.mark.parametrize("kind", ["gossip_digest", "gossip_entries"])
def test_messages_without_their_content(registry: Side, kind: str) -> None:
    made = registry.registry()
    assert made.on_gossip("there", {"type": kind}) is None
    assert made.get_all_entries() == []


def test_unknown_keys_are_ignored(registry: Side) -> None:
    made = registry.registry()
    entry = {**registry.entry().to_dict(), "color": "red", "load": {"cpu": [1, 2]}}
    made.on_gossip("there", {"type": "gossip_entries", "entries": [entry], "hops": 3})
    assert ids(made.get_all_entries()) == ["x"]


def test_registry_sync_of_a_peer_service(registry: Side) -> None:
    made = registry.registry()
    for data in [registry.entry("x").to_dict(), registry.entry("y").to_dict()]:
        assert made.merge_entry(registry.distributed.RegistryEntry.from_dict(data)) is True
    assert ids(made.get_entries_since({})) == ["x", "y"]


# -- through self: an override is honoured


# -- clusters of both


@pytest.mark.parametrize("theirs", SIDES)
async def test_two_registries_exchange_what_they_have(registry: Side, theirs: str) -> None:
    one, other = registry.registry("one"), Side(theirs, registry.folder).registry("other")
    connect(one, other)
    await register(one, "x", "y")
    await register(other, "z")
    for _ in range(2):
        await one._do_gossip_round()
        await settle()
        await other._do_gossip_round()
        await settle()
    assert sorted(one.get_digest()) == sorted(other.get_digest()) == ["x", "y", "z"]
    for name in ("x", "y", "z"):
        assert fields_of(one.get_entry(name)) == fields_of(other.get_entry(name))


@pytest.mark.parametrize("theirs", SIDES)
async def test_a_newer_entry_gets_to_the_other_side(registry: Side, theirs: str) -> None:
    one, other = registry.registry("one"), Side(theirs, registry.folder).registry("other")
    connect(one, other)
    for endpoint in ("http://old", "http://new"):
        await one.register_local("x", "X", endpoint, [])
        await other._do_gossip_round()
        await settle()
        assert other.get_entry("x").endpoint == endpoint
    stamp = other.get_entry("x").hlc
    assert stamp == one.get_entry("x").hlc
    assert abs(stamp[0] - now_ms()) < 60_000


def test_each_side_reads_the_others_entries() -> None:
    """Wire dicts are equal, whoever writes them and whoever reads them."""
    baseline, native = (Side(name, None) for name in (SIDES[0], NATIVE))  # type: ignore[arg-type]
    data = baseline.entry(signature="s", vector_clock=baseline.clock(a=1), hlc=(5, 6), version=3).to_dict()
    for side in (baseline, native):
        assert side.distributed.RegistryEntry.from_dict(over_the_wire(data)).to_dict() == data
