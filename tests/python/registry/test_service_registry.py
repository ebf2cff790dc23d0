"""`ServiceInfo` and `ServiceRegistry`: what they do."""

import asyncio
import dataclasses
import inspect
import pickle
import weakref
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest
from agents import MOMENT, NOW, Clock, add, ago, at, ids, made, names, on_a_loop, record, stored, stored_ids, write
from waiting import until

from peercore.registry import background_saves
from peercore.services import registry as module
from peercore.services.registry import ServiceInfo, ServiceRegistry, get_registry, reset_global_registry

FIELDS = ["entity_id", "entity_name", "endpoint", "capabilities", "registered_at", "last_heartbeat", "solana_address"]


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def registry(tmp_path, clock):
    return made(tmp_path / "agents", clock=clock)


# -- ServiceInfo


def test_an_agent_is_a_dataclass_of_seven_fields():
    assert [field.name for field in dataclasses.fields(ServiceInfo)] == FIELDS
    info = ServiceInfo("a", "A", "http://a", ["x"], at(0), at(1))
    assert info.solana_address is None
    assert info.to_dict() == {
        **record("a", capabilities=["x"]),
        "last_heartbeat": at(1).isoformat(),
    }
    assert list(info.to_dict()) == FIELDS
    assert ServiceInfo.from_dict(info.to_dict()) == info
    assert pickle.loads(pickle.dumps(info)) == info
    assert ServiceInfo.__module__ == "peercore.services.registry"


def test_decision_service_info_timestamps_default_to_now():
    info = ServiceInfo(entity_id="a", entity_name="A", endpoint="http://a", capabilities=[])
    assert timedelta() <= datetime.now(UTC) - info.registered_at < timedelta(seconds=30)
    assert info.is_alive()


def test_from_dict_needs_five_keys_and_ignores_strange_ones():
    short = record("a")
    del short["capabilities"], short["solana_address"]
    info = ServiceInfo.from_dict({**short, "colour": "red"})
    assert (info.capabilities, info.solana_address) == ([], None)
    for name in FIELDS[:3] + FIELDS[4:6]:
        with pytest.raises(KeyError, match=name):
            ServiceInfo.from_dict({key: value for key, value in short.items() if key != name})


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("entity_id", 5),
        ("entity_id", None),
        ("entity_name", []),
        ("endpoint", b"http://a"),
        ("capabilities", None),
        ("capabilities", "code"),
        ("capabilities", {"code": 1}),
        ("capabilities", ["code", 7]),
        ("registered_at", 1767323045),
        ("registered_at", "yesterday"),
        ("last_heartbeat", ""),
        ("last_heartbeat", "1701101012345"),
        ("last_heartbeat", "2026-01-02+01:00"),
        ("last_heartbeat", "01/02/2026 03:04"),
        ("last_heartbeat", "2026-13-01T00:00:00"),
        ("solana_address", 3),
    ],
)
def test_from_dict_names_the_field_that_is_wrong(field, value):
    with pytest.raises((TypeError, ValueError), match=field):
        ServiceInfo.from_dict(record("a", **{field: value}))


@pytest.mark.parametrize(
    "written", ["2026-01-02T03:04:05.500000Z", "2026-01-02T03:04:05.500", " 2026-01-02 03:04:05.500 UTC", MOMENT]
)
def test_times_are_read_with_z_and_without_an_offset(written):
    assert ServiceInfo.from_dict(record("a", last_heartbeat=written)).last_heartbeat == at(0)


def test_is_alive_is_seen_on_the_class_and_has_v1_2s_arguments():
    parameters = list(inspect.signature(ServiceInfo.is_alive).parameters.values())
    assert [(each.name, each.default) for each in parameters[:2]] == [("self", inspect._empty), ("timeout_sec", 60)]
    assert {each.kind for each in parameters[2:]} == {inspect.Parameter.KEYWORD_ONLY}
    double = mock.Mock(spec=ServiceInfo)
    double.is_alive.return_value = True
    assert double.is_alive()


@pytest.mark.parametrize(
    ("age", "alive", "alive_in_v1_2"),
    [
        (timedelta(seconds=59), True, True),
        (timedelta(seconds=61), False, False),
        (timedelta(days=1, seconds=3), False, True),
        (timedelta(days=-1, seconds=3), False, True),
        (timedelta(seconds=-50), True, False),
        (timedelta(seconds=-70), False, False),
    ],
    ids=str,
)
def test_decision_is_alive_on_both_sides(age, alive, alive_in_v1_2):
    info = ServiceInfo("a", "A", "http://a", [], ago(seconds=0), datetime.now(UTC) - age)
    assert info.is_alive() is alive
    assert info.is_alive(compat="v1.2") is alive_in_v1_2


def test_decision_is_alive_with_another_skew(tmp_path):
    info = ServiceInfo("a", "A", "http://a", [], ago(seconds=0), ago(seconds=-90))
    assert not info.is_alive()
    assert info.is_alive(max_clock_skew=100)
    assert not info.is_alive(60, max_clock_skew=0)
    with pytest.raises(ValueError, match="compat"):
        info.is_alive(compat="v1.1")
    for skew, expected in ((60, []), (100, ["a"])):
        registry = made(tmp_path, max_clock_skew=skew)
        registry._services["a"] = info
        assert ids(registry.list_alive()) == expected


@pytest.mark.parametrize("skew", [float("nan"), -1e300])
def test_a_skew_that_was_set_to_nonsense_leaves_nobody_alive(registry, skew):
    add(registry, "a")
    registry.max_clock_skew = skew
    assert registry.list_alive() == []


# -- changes and queries


def test_register_replaces_and_stamps_both_times(registry, clock):
    assert add(registry, "a", "code") is True
    clock.now += 5
    assert registry.register("a", "Other", "http://other", ["review"], "addr") is True
    assert registry.list_all() == [ServiceInfo("a", "Other", "http://other", ["review"], at(5), at(5), "addr")]


def test_calls_by_keyword(registry):
    assert registry.register(entity_id="a", name="A", endpoint="e", capabilities=["x"], solana_address="addr")
    assert registry.find_by_id(entity_id="a").solana_address == "addr"
    assert ids(registry.find_by_capability(capability="x")) == ["a"]
    assert registry.update_solana_address(entity_id="a", solana_address="other")
    assert ids(registry.list_alive(timeout_sec=1)) == ["a"]
    assert registry.cleanup_stale(timeout_sec=1) == 0


@pytest.mark.parametrize(
    "arguments",
    [
        (1, "A", "e", []),
        ("a", None, "e", []),
        ("a", "A", 8, []),
        ("a", "A", "e", "x"),
        ("a", "A", "e", None),
        ("a", "A", "e", [1]),
        ("a", "A", "e", [], 7),
    ],
    ids=str,
)
def test_what_the_file_could_not_hold_is_refused(registry, arguments):
    with pytest.raises(TypeError, match="must be"):
        registry.register(*arguments)
    assert registry.list_all() == []


def test_unknown_ids(registry):
    assert registry.unregister("a") is False
    assert registry.heartbeat("a") is False
    assert registry.update_solana_address("a", "addr") is False
    assert registry.find_by_id("a") is None
    assert names(registry.data_dir) == []


async def test_async_twins(registry, clock):
    assert await registry.register_async("a", "A", "http://a", ["x"], "addr") is True
    assert stored_ids(registry.data_dir) == ["a"]
    clock.now += 5
    assert await registry.heartbeat_async("a") is True
    assert await registry.heartbeat_async("b") is False
    assert registry.find_by_id("a").last_heartbeat == at(5)
    assert await registry.update_solana_address_async("a", "other") is True
    assert await registry.update_solana_address_async("b", "other") is False
    assert stored(registry.data_dir)["services"][0]["solana_address"] == "other"
    assert await registry.unregister_async("a") is True
    assert await registry.unregister_async("a") is False
    assert stored_ids(registry.data_dir) == []
    assert await registry.force_save() is True
    assert await registry.reload() is True


def test_queries_keep_the_order_of_arrival(registry, clock):
    for name in "cab":
        add(registry, name, "x", name)
    add(registry, "c", "x")
    assert ids(registry.list_all()) == ids(registry.find_by_capability("x")) == ["c", "a", "b"]
    assert ids(registry.find_by_capability("a")) == ["a"]
    assert registry.find_by_capability("x ") == []
    clock.now += 61
    registry.heartbeat("a")
    assert ids(registry.list_alive()) == ids(registry.find_by_capability("x")) == ["a"]
    assert ids(registry.list_alive(62)) == ids(registry.list_all()) == ["c", "a", "b"]
    assert registry.find_by_id("b").entity_id == "b"


def test_cleanup_takes_the_stale_ones_out(registry, clock):
    for name in "abc":
        add(registry, name)
    clock.now += 121
    registry.heartbeat("b")
    assert registry.cleanup_stale(500) == 0
    assert registry.cleanup_stale() == 2
    assert stored_ids(registry.data_dir) == ids(registry.list_all()) == ["b"]


def test_agents_from_queries_are_live_and_that_of_find_by_id_is_a_copy(registry, clock):
    add(registry, "a", "x")
    registry.list_all()[0].last_heartbeat = at(-100)
    assert registry.find_by_capability("x") == []
    copy = registry.find_by_id("a")
    copy.endpoint = "elsewhere"
    copy.capabilities.append("y")
    assert registry.find_by_id("a").endpoint == "http://a"
    assert registry.find_by_id("a").capabilities == ["x"]


def test_copy_on_read(tmp_path):
    registry = made(tmp_path, copy_on_read=True)
    add(registry, "a", "x")
    for agents in (registry.list_all(), registry.list_alive(), registry.find_by_capability("x")):
        agents[0].last_heartbeat = at(-1000)
        agents[0].capabilities.clear()
    assert ids(registry.find_by_capability("x")) == ["a"]


def test_an_override_of_is_alive_is_asked(registry):
    class Odd(ServiceInfo):
        def is_alive(self, timeout_sec=60):
            return timeout_sec == 7

    registry._services["odd"] = Odd("odd", "Odd", "http://odd", ["x"])
    add(registry, "a", "x")
    assert ids(registry.list_alive(7)) == ["odd", "a"]
    assert ids(registry.list_alive()) == ["a"]
    with mock.patch.object(ServiceInfo, "is_alive", return_value=False):
        assert registry.find_by_capability("x") == []
    registry.list_all()[1].is_alive = lambda timeout_sec=60: False
    assert registry.find_by_capability("x") == []


def test_stats(registry, clock):
    add(registry, "a")
    clock.now += 100
    add(registry, "b")
    assert registry.get_stats() == {
        "total_agents": 2,
        "alive_agents": 1,
        "stale_agents": 1,
        "data_file": str(registry.data_dir / "registry.json"),
        "data_file_exists": True,
        "save_error": None,
    }


def test_an_empty_registry_is_true_and_can_be_dropped(tmp_path):
    registry = made(tmp_path)
    assert registry
    reference = weakref.ref(registry)
    del registry
    assert reference() is None


# -- the file


def test_decision_registry_file_has_v1_2s_layout(registry):
    registry.register("grün", "Grün", "http://g", ["x"])
    text = registry.data_file.read_text(encoding="utf-8")
    assert list(stored(registry.data_dir)) == ["services", "saved_at", "count"]
    assert stored(registry.data_dir) == {
        "services": [record("grün", entity_name="Grün", endpoint="http://g", capabilities=["x"])],
        "saved_at": MOMENT,
        "count": 1,
    }
    assert text.startswith('{\n  "services": [\n    {\n      "entity_id": "grün",\n')


def test_decision_registry_file_is_where_v1_2s_is(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    registry = ServiceRegistry()
    assert registry.data_file.absolute() == tmp_path / "data" / "agents" / "registry.json"
    assert names("data/agents") == []
    assert registry.get_stats()["data_file_exists"] is False
    write("data/agents", record("b"), record("a"))
    assert ids(ServiceRegistry().list_all()) == ["b", "a"]
    assert ServiceRegistry("data/agents").find_by_id("a") == ServiceInfo.from_dict(record("a"))


def test_a_folder_that_is_moved_away_from_is_still_the_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    registry = ServiceRegistry("agents")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    add(registry, "a")
    assert stored_ids(tmp_path / "agents") == ["a"]


def test_decision_registry_file_gets_heartbeats_with_few_writes(registry, clock, monkeypatch):
    def saved():
        return stored(registry.data_dir)["services"][0]["last_heartbeat"]

    monkeypatch.setattr(background_saves, "HEARTBEAT_SAVE_INTERVAL_S", 3600)
    add(registry, "a")
    for _ in range(3):
        clock.now += 5
        registry.heartbeat("a")
    assert saved() == at(0).isoformat()
    assert registry.flush()
    assert saved() == at(15).isoformat()


async def test_the_last_heartbeat_reaches_the_file_unasked(registry, clock, monkeypatch):
    monkeypatch.setattr(background_saves, "HEARTBEAT_SAVE_INTERVAL_S", 0.05)
    await registry.register_async("a", "A", "http://a", [])
    for seconds in (1, 2):
        clock.now += 1
        registry.heartbeat("a")
        wanted = at(seconds).isoformat()
        await until(lambda wanted=wanted: stored(registry.data_dir)["services"][0]["last_heartbeat"] == wanted)


def test_what_list_all_returned_is_the_callers_and_changes_to_its_agents_count(registry):
    add(registry, "a", "x")
    registry.list_all().clear()
    assert ids(registry.find_by_capability("x")) == ["a"]
    for capability in "yz":
        registry.list_all()
        registry.list_all()[0].capabilities.append(capability)
        assert ids(registry.find_by_capability(capability)) == ["a"]
    registry.list_all()
    registry._services.clear()
    assert registry.list_all() == []


async def test_without_auto_save_only_a_forced_one_writes(tmp_path):
    registry = made(tmp_path, "a", auto_save=False)
    assert await registry.register_async("b", "B", "http://b", []) is True
    assert await registry.update_solana_address_async("b", "addr")
    assert await registry.unregister_async("a")
    assert registry.cleanup_stale(-1) == 1
    add(registry, "c")
    assert names(tmp_path) == []
    assert await registry.force_save() is True
    assert stored_ids(tmp_path) == ["c"]
    add(registry, "d")
    assert registry.force_save_sync() is True
    assert stored_ids(tmp_path) == ["c", "d"]


async def test_reload_forgets_what_is_not_in_the_file(tmp_path):
    registry = made(tmp_path, "a", auto_save=False)
    write(tmp_path, record("b"))
    assert await registry.reload() is True
    assert ids(registry.list_all()) == ["b"]
    (tmp_path / "registry.json").unlink()
    assert await registry.reload() is True
    assert registry.list_all() == []


async def test_reload_waits_for_what_is_being_saved(tmp_path):
    registry, other = made(tmp_path), made(tmp_path)
    for number in range(50):
        add(registry, f"a{number}")
    assert await other.reload() is True
    assert len(other.list_all()) == 50
    assert await registry.reload() is True
    assert len(registry.list_all()) == 50


async def test_a_second_registry_sees_what_the_first_has_yet_to_write(tmp_path):
    registry = made(tmp_path)
    add(registry, "a")
    assert ids(made(tmp_path).list_all()) == ["a"]


def test_the_mode_of_the_file_stays(tmp_path):
    registry = made(tmp_path, "a")
    path = tmp_path / "registry.json"
    assert path.stat().st_mode & 0o777 & ~0o666 == 0
    path.chmod(0o640)
    add(registry, "b")
    assert path.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize("options", [{"max_clock_skew": -1}, {"max_clock_skew": float("nan")}, {"compat": "v1"}])
def test_options_out_of_range_are_refused(tmp_path, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        made(tmp_path / "new", **options)
    assert not (tmp_path / "new").exists()


def test_a_clock_has_to_be_callable(tmp_path):
    with pytest.raises(TypeError, match="clock"):
        made(tmp_path, clock=NOW)


def test_decision_is_alive_of_v1_2_judges_by_seconds_of_the_day(tmp_path, clock):
    write(tmp_path, record("a", capabilities=["x"]))
    clock.now += 86_403
    assert made(tmp_path, clock=clock).find_by_capability("x") == []
    assert ids(made(tmp_path, clock=clock, compat="v1.2").find_by_capability("x")) == ["a"]


# -- the process's own


@pytest.fixture
def no_global_registry(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    reset_global_registry()
    yield
    reset_global_registry()


@pytest.mark.usefixtures("no_global_registry")
def test_the_global_registry_is_one_until_it_is_reset(tmp_path):
    first = get_registry()
    assert first is get_registry() is module._global_registry
    assert first.data_file.absolute() == tmp_path / "data/agents/registry.json"
    add(first, "a")
    reset_global_registry()
    assert module._global_registry is None
    assert get_registry() is not first
    assert ids(get_registry().list_all()) == ["a"]


@pytest.mark.usefixtures("no_global_registry")
def test_resetting_on_a_loop_loses_nothing():
    on_a_loop(lambda: [add(get_registry(), "a"), reset_global_registry()])
    assert ids(get_registry().list_all()) == ["a"]


def test_one_registry_works_on_several_loops(tmp_path):
    registry = made(tmp_path)
    for name in "abc":
        assert asyncio.run(registry.register_async(name, name, name, []))
    assert stored_ids(tmp_path) == ["a", "b", "c"]


def test_the_agents_can_be_assigned_as_a_whole(tmp_path):
    registry = made(tmp_path, "a", "b")
    registry._services = {"b": registry._services["b"]}
    assert ids(registry.list_alive()) == ["b"]
    assert registry.force_save_sync()
    assert stored_ids(tmp_path) == ["b"]


def test_patched_conversions_are_used_for_the_file(tmp_path):
    to_dict, from_dict = ServiceInfo.to_dict, ServiceInfo.from_dict
    made(tmp_path, "a")
    with mock.patch.object(ServiceInfo, "from_dict", lambda entry: from_dict({**entry, "endpoint": "patched"})):
        assert made(tmp_path).find_by_id("a").endpoint == "patched"
    with mock.patch.object(ServiceInfo, "to_dict", lambda info: {**to_dict(info), "zone": "eu"}):
        made(tmp_path, "b")
    assert [each["zone"] for each in stored(tmp_path)["services"]] == ["eu", "eu"]
