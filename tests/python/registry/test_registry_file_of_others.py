"""What v1.2 loads from `registry.json` is loaded, and what a save does not write back is kept in a copy."""

import json
from unittest import mock

import pytest
from agents import MOMENT, Clock, add, at, ids, made, names, record, stored, stored_ids, write

from peercore.cli import registry_source


def put(folder, **document):
    (folder / "registry.json").write_text(json.dumps(document))


def left_out(folder):
    return [json.loads(line) for line in (folder / "registry.json.left-out").read_text().splitlines()]


def test_listings_become_agents_and_are_saved_as_services(tmp_path):
    listings = {
        "a": {"provider_id": "acme", "name": "Sums", "endpoint": "http://sums", "capabilities": ["sum"], "price": 3},
        "dated": {"created_at": "2026-01-02T03:04:04.500000Z"},
        "undated": {"created_at": "yesterday", "endpoint": None},
        "none": 7,
    }
    put(tmp_path, services=[record("a"), record("b")], listings=listings)
    assert [agent.name for agent in registry_source.read(tmp_path / "registry.json").agents][:2] == ["acme/Sums", "B"]
    registry = made(tmp_path, "c", clock=Clock())
    assert stored(tmp_path)["services"][:4] == [
        record("a", entity_name="acme/Sums", endpoint="http://sums", capabilities=["sum"]),
        record("b"),
        record("dated", entity_name="unknown/dated", endpoint="", registered_at=at(-1).isoformat()),
        record("undated", entity_name="unknown/undated", endpoint=None),
    ]
    assert ids(registry.find_by_capability("sum")) == ["a"]
    registry.unregister("dated")
    assert ids(made(tmp_path).list_all()) == ["a", "b", "undated", "c"]
    parts = [{"listings": {name: listing}} for name, listing in listings.items()]
    assert left_out(tmp_path) == [parts[0], {"services": [record("a")]}, *parts[1:]]


def test_listings_that_come_while_the_registry_runs_are_taken_over(tmp_path):
    registry = made(tmp_path, "a")
    put(tmp_path, listings={"new": {}})
    assert [agent.entity_id for agent in registry_source.read(tmp_path / "registry.json").agents] == ["new"]
    add(registry, "b")
    assert (set(stored_ids(tmp_path)), left_out(tmp_path)) == ({"a", "b", "new"}, [{"listings": {"new": {}}}])


@pytest.mark.parametrize(
    ("document", "kept"),
    [
        ({"agents": [record("a")]}, {"agents": [record("a")]}),
        ({"services": [record("a")], "version": 2}, {"version": 2}),
        ({"services": [record("a")], "listings": ["a list"]}, {"listings": ["a list"]}),
        ({"services": [record("a", colour="red")]}, {"services": [{"entity_id": "a", "colour": "red"}]}),
        ({"services": [record("a", endpoint="first"), record("a")]}, {"services": [record("a", endpoint="first")]}),
        ({"services": [record("new", registered_at="?")]}, {"services": [record("new", registered_at="?")]}),
    ],
    ids=["neither key", "key", "listings", "field", "repeated id", "unreadable and registered again"],
)
def test_what_a_save_leaves_out_is_kept_once(tmp_path, document, kept, caplog):
    put(tmp_path, **document)
    registry = made(tmp_path, "new", "more")
    assert f"they are kept in {tmp_path}/registry.json.left-out" in caplog.text
    put(tmp_path, **document, turn=2)  # as its writer may do again and again
    add(registry, "last")
    assert left_out(tmp_path) == [kept, {"turn": 2}]


def test_unsaved_changes_of_listed_agents_outlive_their_worker(tmp_path):
    put(tmp_path, listings={"a": {}, "b": {}})
    ended = made(tmp_path)
    with mock.patch.object(ended, "_changed"):
        ended.unregister("a")
        add(ended, "b", "sum")
    ended._table.close()
    assert [(each.entity_id, each.capabilities) for each in made(tmp_path).list_all()] == [("b", ["sum"])]


@pytest.mark.parametrize(
    "fields",
    [
        {"endpoint": None},
        {"endpoint": {"host": "a"}},
        {"entity_name": None},
        {"entity_id": 7},
        {"solana_address": 0},
        {"capabilities": ["sum", {"name": "chat"}]},
        {"capabilities": "sum, chat"},
        {"capabilities": {"sum": 1}},
    ],
    ids=str,
)
def test_a_field_of_any_type_is_loaded_found_and_saved_as_it_is(tmp_path, fields):
    entry = {**record("a", capabilities=["sum"]), **fields}
    write(tmp_path, entry)
    registry, other = made(tmp_path, clock=Clock()), made(tmp_path, "b", clock=Clock())
    assert [agent.to_dict() for agent in registry.find_by_capability("sum")] == [entry]
    assert registry.find_by_id(entry["entity_id"]).to_dict() == entry
    assert registry.heartbeat(entry["entity_id"])
    assert registry.flush()
    assert stored(tmp_path)["services"][0] == {**entry, "last_heartbeat": MOMENT}
    assert len(registry_source.read(tmp_path / "registry.json").agents) == 2
    assert other.unregister(entry["entity_id"])
    add(registry, "c")
    assert (stored_ids(tmp_path), names(tmp_path)) == (["b", "c"], ["registry.json"])


def test_none_is_an_endpoint_and_clears_an_address_in_every_worker(tmp_path, caplog):
    one, other = made(tmp_path), made(tmp_path)
    one.register("poller", "Poller", None, ["sum"], "address")
    assert other.find_endpoints("sum") == {"poller": None}
    assert other.update_solana_address("poller", None)
    assert one.find_by_id("poller").solana_address is None
    assert made(tmp_path).list_all() == one.list_all()
    assert caplog.text == ""


async def test_the_private_names_of_v1_2_work(tmp_path):
    registry = made(tmp_path)
    assert (registry._data_dir, registry._data_file, registry._auto_save) == (tmp_path, registry.data_file, True)
    registry._auto_save = False
    add(registry, "a")
    assert (registry.flush(), names(tmp_path)) == (True, [])
    assert await registry._save_to_disk()
    add(registry, "b")
    assert registry._save_to_disk_sync()
    add(registry, "unsaved")
    registry._load_from_disk()
    assert ids(registry.list_all()) == ["a", "b"]
