"""The service registry and its file are those of v1.2: the same test on the baseline and on ours.

What differs on purpose is in service_registry_differences.py and nowhere else.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from registry_sides import MOMENT, SIDES, Side, ago, ids, positional

FIELDS = (
    *("entity_id", "entity_name", "endpoint", "capabilities"),
    *("registered_at", "last_heartbeat", "solana_address"),
)
REGISTER = ["entity_id", "name", "endpoint", "capabilities", ("solana_address", None)]
SIGNATURES: dict[str, tuple[bool, list[Any]]] = {
    "register": (False, REGISTER),
    "register_async": (True, REGISTER),
    "unregister": (False, ["entity_id"]),
    "unregister_async": (True, ["entity_id"]),
    "heartbeat": (False, ["entity_id"]),
    "heartbeat_async": (True, ["entity_id"]),
    "update_solana_address": (False, ["entity_id", "solana_address"]),
    "update_solana_address_async": (True, ["entity_id", "solana_address"]),
    "find_by_id": (False, ["entity_id"]),
    "find_by_capability": (False, ["capability"]),
    "list_all": (False, []),
    "list_alive": (False, [("timeout_sec", 60)]),
    "cleanup_stale": (False, [("timeout_sec", 120)]),
    "force_save": (True, []),
    "force_save_sync": (False, []),
    "reload": (True, []),
    "get_stats": (False, []),
}


def document(made: Any) -> dict[str, Any]:
    """What is in the file."""
    loaded = json.loads(Path(made.get_stats()["data_file"]).read_text(encoding="utf-8"))
    assert isinstance(loaded, dict)
    return loaded


def info(registry: Side, **fields: Any) -> Any:
    values = {"entity_id": "x", "entity_name": "X", "endpoint": "http://x", "capabilities": ["cap"]}
    now = datetime.now(UTC)
    return registry.local.ServiceInfo(**{**values, "registered_at": now, "last_heartbeat": now, **fields})


# -- ServiceInfo


def test_service_info_is_a_mutable_dataclass(registry: Side) -> None:
    cls = registry.local.ServiceInfo
    assert tuple(field.name for field in dataclasses.fields(cls)) == cls.__match_args__ == FIELDS
    moment = datetime.fromisoformat(MOMENT)
    one = cls("x", "X", "http://x", ["a"], moment, moment)
    assert one.solana_address is None
    assert one == cls("x", "X", "http://x", ["a"], moment, moment, None) != dataclasses.replace(one, endpoint="e")
    one.endpoint, one.note = "moved", "the caller's own"
    assert dataclasses.asdict(one)["endpoint"] == "moved"
    assert inspect.isfunction(cls.is_alive)


def test_service_info_wire_form(registry: Side) -> None:
    moment = datetime.fromisoformat(MOMENT)
    one = registry.local.ServiceInfo("x", "X", "http://x", ["a", "b"], moment, moment, "address")
    made = one.to_dict()
    assert made == dict(zip(FIELDS, ("x", "X", "http://x", ["a", "b"], MOMENT, MOMENT, "address"), strict=True))
    assert list(made) == list(FIELDS)
    assert registry.local.ServiceInfo.from_dict(made) == one
    least = {key: made[key] for key in FIELDS if key not in ("capabilities", "solana_address")}
    read = registry.local.ServiceInfo.from_dict({**least, "color": "red"})
    assert (read.capabilities, read.solana_address, read.registered_at) == ([], None, moment)


@pytest.mark.parametrize("age_s", [0, 1, 30, 59, 61, 100, 3599, 86399])
def test_service_info_is_alive(registry: Side, age_s: int) -> None:
    made = registry.service_registry(auto_save=False)
    made.register("x", "X", "http://x", [])
    one = made.list_all()[0]
    one.last_heartbeat = ago(seconds=age_s)
    assert one.is_alive() is (age_s < 60)
    assert one.is_alive(30000) is one.is_alive(timeout_sec=30000) is (age_s < 30000)
    assert positional(one.is_alive) == [("timeout_sec", 60)]


def test_service_info_as_a_mock_specification(registry: Side) -> None:
    double = mock.Mock(spec=registry.local.ServiceInfo)
    double.is_alive.return_value = True
    assert double.is_alive() is True
    with pytest.raises(AttributeError):
        double.unknown  # noqa: B018


# -- construction


def test_constructor(registry: Side, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    cls = registry.local.ServiceRegistry
    assert positional(cls) == [("data_dir", None), ("auto_save", True)]
    made = cls()
    assert made
    assert not hasattr(type(made), "__len__")
    assert sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*")) == ["data", "data/agents"]
    assert made.get_stats()["data_file"] == str(Path("data/agents/registry.json"))
    made = cls(data_dir=str(tmp_path / "a" / "b"), auto_save=False)
    assert (tmp_path / "a" / "b").is_dir()
    assert made.list_all() == []


@pytest.mark.parametrize("name", SIGNATURES)
def test_methods(registry: Side, name: str) -> None:
    is_async, names = SIGNATURES[name]
    made = registry.service_registry()
    for method in (getattr(type(made), name), getattr(made, name)):
        assert inspect.iscoroutinefunction(method) is is_async
        assert positional(method) == names


# -- agents


def test_register_and_find(registry: Side) -> None:
    made, before = registry.service_registry(), datetime.now(UTC)
    assert made.register("x", "X", "http://x", ["a", "b"]) is True
    assert made.register(entity_id="y", name="Y", endpoint="e", capabilities=["b"], solana_address="s") is True
    one = made.find_by_id("x")
    assert type(one) is registry.local.ServiceInfo
    assert (one.entity_name, one.endpoint, one.capabilities, one.solana_address) == ("X", "http://x", ["a", "b"], None)
    assert before <= one.registered_at == one.last_heartbeat <= datetime.now(UTC)
    assert made.find_by_id(entity_id="y").solana_address == "s"
    assert made.find_by_id("nobody") is None
    assert ids(made.find_by_capability("b")) == ids(made.list_all()) == ["x", "y"]
    assert ids(made.find_by_capability(capability="a")) == ["x"]
    assert made.find_by_capability("nobody's") == []


def test_register_replaces_and_keeps_the_place(registry: Side) -> None:
    made = registry.service_registry()
    for name in ("x", "y"):
        made.register(name, name.upper(), f"http://{name}", ["old"], "address")
    made.register("x", "XX", "http://new", ["new"])
    assert ids(made.list_all()) == ["x", "y"]
    one = made.find_by_id("x")
    assert (one.entity_name, one.endpoint, one.capabilities, one.solana_address) == ("XX", "http://new", ["new"], None)
    assert made.find_by_capability("old") == [made.list_all()[1]]


def test_copies_and_live_objects(registry: Side) -> None:
    made = registry.service_registry()
    made.register("x", "X", "http://x", ["a"])
    made.find_by_id("x").endpoint = "a copy's"
    assert made.find_by_id("x").endpoint == "http://x"
    live = made.list_all()[0]
    live.endpoint = "moved"
    assert made.find_by_id("x").endpoint == "moved"
    assert live is made.list_alive()[0] is made.find_by_capability("a")[0]
    made.list_all().clear()
    assert ids(made.list_all()) == ["x"]


def test_unregister_heartbeat_address(registry: Side) -> None:
    made = registry.service_registry()
    assert [made.unregister("x"), made.heartbeat("x"), made.update_solana_address("x", "s")] == [False] * 3
    made.register("x", "X", "http://x", [])
    made.list_all()[0].last_heartbeat = ago(seconds=50)
    assert made.heartbeat(entity_id="x") is True
    assert made.find_by_id("x").last_heartbeat > ago(seconds=10)
    assert made.update_solana_address(entity_id="x", solana_address="s") is True
    assert made.find_by_id("x").solana_address == "s"
    assert made.unregister(entity_id="x") is True
    assert (made.find_by_id("x"), made.list_all()) == (None, [])


async def test_async_twins(registry: Side) -> None:
    made = registry.service_registry(auto_save=False)
    assert await made.register_async("x", "X", "http://x", ["a"]) is True
    assert await made.register_async(entity_id="y", name="Y", endpoint="e", capabilities=[], solana_address="s")
    made.list_all()[0].last_heartbeat = ago(seconds=50)
    assert await made.heartbeat_async("x") is True
    assert made.find_by_id("x").last_heartbeat > ago(seconds=10)
    assert await made.update_solana_address_async("x", "new") is True
    assert made.find_by_id("x").solana_address == "new"
    assert await made.unregister_async(entity_id="x") is True
    unknown = [
        await made.heartbeat_async("x"),
        await made.unregister_async("x"),
        await made.update_solana_address_async("x", "s"),
    ]
    assert unknown == [False] * 3
    assert ids(made.list_all()) == ["y"]


async def test_register_async_saves(registry: Side) -> None:
    made = registry.service_registry()
    assert await made.register_async("x", "X", "http://x", []) is True
    assert ids_in(made) == ["x"]


def ids_in(made: Any) -> list[str]:
    """The ids in the file."""
    return [service["entity_id"] for service in document(made)["services"]]


def test_stale_agents(registry: Side) -> None:
    made = registry.service_registry()
    for name, age_s in (("fresh", 1), ("quiet", 90), ("gone", 300)):
        made.register(name, name, "e", ["cap"])
        made.list_all()[-1].last_heartbeat = ago(seconds=age_s)
    assert ids(made.list_all()) == ["fresh", "quiet", "gone"]
    assert ids(made.list_alive()) == ids(made.find_by_capability("cap")) == ["fresh"]
    assert ids(made.list_alive(100)) == ids(made.list_alive(timeout_sec=100)) == ["fresh", "quiet"]
    assert made.find_by_id("gone").entity_id == "gone"
    stats = made.get_stats()
    assert [stats[key] for key in ("total_agents", "alive_agents", "stale_agents")] == [3, 1, 2]
    assert made.cleanup_stale() == 1
    assert ids(made.list_all()) == ids_in(made) == ["fresh", "quiet"]
    assert made.cleanup_stale(timeout_sec=60) == 1
    assert made.cleanup_stale(60) == 0
    assert ids(made.list_all()) == ["fresh"]


def test_get_stats(registry: Side) -> None:
    made = registry.service_registry()
    stats = made.get_stats()
    names = ["total_agents", "alive_agents", "stale_agents", "data_file", "data_file_exists"]
    assert list(stats)[:5] == names
    path = registry.folder / "agents" / "registry.json"
    assert [stats[name] for name in names] == [0, 0, 0, str(path), False]
    made.register("x", "X", "e", [])
    assert [made.get_stats()[name] for name in names] == [1, 1, 0, str(path), True]


# -- the file


def test_file(registry: Side) -> None:
    made = registry.service_registry()
    made.register("x", "Ägent \u2713", "http://x", ["a", "b"], "address")
    made.register("y", "Y", "http://y", [])
    path = registry.folder / "agents" / "registry.json"
    text = path.read_bytes().decode("utf-8")
    found = json.loads(text)
    assert list(found)[:3] == ["services", "saved_at", "count"]
    assert found["services"] == [each.to_dict() for each in made.list_all()]
    assert [list(each) for each in found["services"]] == [list(FIELDS)] * 2
    assert found["count"] == 2
    assert abs((datetime.now(UTC) - datetime.fromisoformat(found["saved_at"])).total_seconds()) < 60
    assert text.rstrip("\n") == json.dumps(found, indent=2, ensure_ascii=False)
    assert "Ägent ✓" in text


def test_file_is_read_at_construction(registry: Side) -> None:
    made = registry.service_registry()
    for name in ("y", "x"):
        made.register(name, name.upper(), f"http://{name}", [name], "address")
    again = registry.service_registry()
    assert again.list_all() == made.list_all()
    assert ids(again.list_all()) == ["y", "x"]


@pytest.mark.parametrize("writer", SIDES)
def test_every_side_reads_the_others_files(registry: Side, writer: str) -> None:
    theirs = Side(writer, registry.folder).service_registry()
    theirs.register("x", "Ägent", "http://x", ["a"], "address")
    assert [each.to_dict() for each in registry.service_registry().list_all()] == [
        each.to_dict() for each in theirs.list_all()
    ]


def test_what_saves_and_what_does_not(registry: Side) -> None:
    made = registry.service_registry()
    made.register("x", "X", "e", [])
    saved = document(made)
    made.list_all()[0].last_heartbeat = ago(seconds=20)
    assert document(made) == saved
    made.update_solana_address("x", "s")
    assert document(made)["services"][0]["solana_address"] == "s"
    made.unregister("x")
    assert (document(made)["services"], document(made)["count"]) == ([], 0)


async def test_without_auto_save(registry: Side) -> None:
    made = registry.service_registry(auto_save=False)
    made.register("x", "X", "e", [])
    made.update_solana_address("x", "s")
    await made.register_async("y", "Y", "e", [])
    assert made.get_stats()["data_file_exists"] is False
    assert made.force_save_sync() is True
    assert ids_in(made) == ["x", "y"]
    made.unregister("x")
    assert ids_in(made) == ["x", "y"]
    assert await made.force_save() is True
    assert ids_in(made) == ["y"]


async def test_reload(registry: Side) -> None:
    made, other = registry.service_registry(), registry.service_registry()
    other.register("x", "X", "e", [])
    assert await made.reload() is True
    assert ids(made.list_all()) == ["x"]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"services": null}', '{"services": 5}', "{}", "\x00"])
def test_an_unreadable_file_is_an_empty_registry(registry: Side, text: str) -> None:
    folder = registry.folder / "agents"
    folder.mkdir()
    (folder / "registry.json").write_text(text)
    made = registry.service_registry(auto_save=False)
    assert made.list_all() == []
    made.register("x", "X", "e", [])
    assert ids(made.list_all()) == ["x"]


def test_an_unreadable_entry_is_skipped(registry: Side, caplog: pytest.LogCaptureFixture) -> None:
    good = [info(registry, entity_id=name).to_dict() for name in ("x", "y")]
    bad = [{}, {**good[0], "last_heartbeat": "yesterday"}, 5, None, {**good[0], "registered_at": None}]
    folder = registry.folder / "agents"
    folder.mkdir()
    (folder / "registry.json").write_text(json.dumps({"services": [good[0], *bad, good[1]]}))
    made = registry.service_registry(auto_save=False)
    assert ids(made.list_all()) == ["x", "y"]
    assert caplog.records


# -- the singleton


def test_get_registry(registry: Side, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    module = registry.local
    monkeypatch.setattr(module, "_global_registry", None)
    one = module.get_registry()
    assert type(one) is module.ServiceRegistry
    assert one is module.get_registry() is module._global_registry
    assert module.reset_global_registry() is None
    assert module._global_registry is None
    assert module.get_registry() is not one
    stand_in = object()
    monkeypatch.setattr(module, "_global_registry", stand_in)
    assert module.get_registry() is stand_in
