"""Wire forms of entries and their JSON text: equal to Python's own, and of the entry as it is now."""

import json

import pytest
from registry_nodes import NOW_MS, entry, gossip, make, wire

from peercore import _core


@pytest.fixture
def registry():
    return make()


def stored(registry, entity_id="x"):
    return registry.get_entry(entity_id)


def test_a_second_form_is_equal_and_shares_nothing_that_can_change(registry):
    gossip(registry, wire(vector_clock={"there": 2}, hlc=[NOW_MS, 1]))
    first, second = stored(registry).to_dict(), stored(registry).to_dict()
    assert first == second == wire(vector_clock={"there": 2}, hlc=[NOW_MS, 1])
    assert list(second) == list(wire())
    first["entity_name"] = "changed"
    first["vector_clock"]["there"] = 9
    first["hlc"].append(3)
    first["more"] = 1
    assert stored(registry).to_dict() == second


def test_the_capabilities_are_the_entrys_own_list(registry):
    gossip(registry, wire())
    for _ in range(2):
        assert stored(registry).to_dict()["capabilities"] is stored(registry).capabilities
    stored(registry).to_dict()["capabilities"].append("more")
    assert registry.find_by_capability("more") == [stored(registry)]


@pytest.mark.parametrize(
    "change",
    [
        {"entity_name": "Y"},
        {"capabilities": ["other"]},
        {"version": 2},
        {"signature": "c2ln", "public_key": "a2V5"},
        {"status": "tombstone"},
        {"vector_clock": {"there": 1}},
        {"hlc": [NOW_MS, 2]},
    ],
)
def test_a_form_follows_every_change(registry, change):
    gossip(registry, wire(hlc=[NOW_MS, 1]))
    held = registry._entries["x"]
    assert held.to_dict() == wire(hlc=[NOW_MS, 1])
    changed = {"hlc": [NOW_MS, 1], **change}
    for name in change:
        setattr(held, name, getattr(entry(**changed), name))
    assert held.to_dict() == wire(**changed)


def test_a_form_follows_what_is_merged_and_heard(registry):
    for step in range(3):
        gossip(registry, wire(hlc=[NOW_MS, step], version=step))
        assert stored(registry).to_dict() == wire(hlc=[NOW_MS, step], version=step)
    registry._entries["own"] = entry("own", node_id="here")
    assert stored(registry, "own").to_dict()["version"] == 1
    registry._clock.advance(1)
    assert registry.update_heartbeat("own")
    form = stored(registry, "own").to_dict()
    assert (form["version"], form["last_heartbeat"]) == (2, "2027-01-15T08:00:01+00:00")


def test_a_key_can_be_left_out(registry):
    gossip(registry, wire(signature="c2ln", public_key="a2V5"))
    assert list(stored(registry).to_dict()) == [*wire(), "public_key"]
    assert list(stored(registry).to_dict(public_key=False)) == list(wire())
    assert list(stored(registry).to_dict()) == [*wire(), "public_key"]


@pytest.mark.parametrize(
    "character", ["x", '"', "\\", "\n", "\x00", "\x1f", " ", "~", "\x7f", "\x80", "é", "\u20ac", "😀"]
)
def test_json_text_of_every_length_and_place(character):
    for length in (*range(1, 35), 47, 48, 49, 63, 64, 65, 80):
        for place in range(length):
            text = "a" * place + character + "b" * (length - place - 1)
            value = {text: [text, length, None, True, 0.5], "": []}
            assert _core.wire_json(value) == json.dumps(value)


def test_json_text_wherever_the_room_ends():
    for length in range(1200):
        value = ["x" * length, {"k" * 60: "v" * 63, "n": [[[["y" * 63]]]], "m": {}}, {7: -(1 << 62)}, "é" * 3]
        assert _core.wire_json(value) == json.dumps(value)


def test_json_text_of_keys_that_change_their_places():
    names = [str(number) * length for number in range(3) for length in (1, 20, 40)]
    dicts = [{name: {names[0]: step} for name in names[step:] + names[:step]} for step in range(len(names))]
    assert _core.wire_json(dicts * 2) == json.dumps(dicts * 2)


def test_json_text_of_long_and_deep_values():
    nested = []
    for _ in range(90):
        nested = [nested]
    for value in (
        nested,
        ["x" * 10_000, 'a"' * 10_000, "é😀" * 10_000],
        [{}] * 1000,
        [-(1 << 63), (1 << 63) - 1],
        {},
        [],
    ):
        assert _core.wire_json(value) == json.dumps(value)
    assert _core.wire_json([1 << 63]) is None
