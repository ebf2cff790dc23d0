"""The bugs of v1.2's `ServiceRegistry` are not inherited."""

import asyncio
import logging
import subprocess
import sys
import threading
from datetime import datetime, timedelta

import pytest
from agents import (
    MOMENT,
    Clock,
    FailingDisk,
    add,
    ago,
    ids,
    made,
    names,
    on_a_loop,
    record,
    stored,
    stored_ids,
    use_disk,
    write,
)
from waiting import until

from peercore.base.marked_lock import MarkedLock
from peercore.registry import background_saves, registry_file
from peercore.services.registry import ServiceInfo, ServiceRegistry


def full_disk(monkeypatch):
    """Let every write to the registry's file fail; calling the result makes room again."""
    disk = FailingDisk()
    disk.CHANGES = ()

    def fsync(fd):
        raise OSError(28, "No space left on device")

    disk.fsync = fsync
    use_disk(monkeypatch, disk)
    return lambda: delattr(disk, "fsync")


def test_a_list_that_was_passed_in_stays_the_callers(tmp_path):
    registry = made(tmp_path)
    capabilities = ["x"]
    registry.register("a", "A", "http://a", capabilities)
    capabilities.append("y")
    assert registry.find_by_capability("y") == []
    data = record("b", capabilities=capabilities)
    info = ServiceInfo.from_dict(data)
    capabilities.append("z")
    assert info.capabilities == ["x", "y"]
    info.to_dict()["capabilities"].append("z")
    assert info.capabilities == ["x", "y"]


@pytest.mark.parametrize("age", [timedelta(days=1, seconds=3), timedelta(days=30), timedelta(hours=25)])
def test_an_old_heartbeat_is_old_every_day(age):
    info = ServiceInfo("a", "A", "http://a", [], ago(seconds=0), datetime.now().astimezone() - age)
    assert not info.is_alive()
    assert not info.is_alive(3600)
    assert info.is_alive(86_400 * 31)


def test_a_clock_that_is_a_little_ahead_is_alive():
    info = ServiceInfo("a", "A", "http://a", [], ago(seconds=0), ago(seconds=-30))
    assert info.is_alive()


async def test_async_methods_do_not_wait_for_themselves(tmp_path):
    registry = made(tmp_path)

    async def use(name):
        assert await registry.register_async(name, "A", "http://a", [])
        assert await registry.update_solana_address_async(name, "addr")
        assert await registry.unregister_async(name)
        assert await registry.heartbeat_async(name) is False
        assert await registry.force_save()
        return name

    assert await asyncio.wait_for(asyncio.gather(*map(use, "abc")), 60) == ["a", "b", "c"]
    assert await registry.reload()


@pytest.mark.parametrize("content", ['{"services": [{"entity_id": "a"', "", "[]", "null", '{"services": 5}'])
def test_a_corrupt_file_is_kept_aside(tmp_path, content, caplog):
    path = tmp_path / "registry.json"
    path.write_text(content, encoding="utf-8")
    registry = made(tmp_path)
    assert registry.list_all() == []
    assert path.read_text(encoding="utf-8") == content
    assert "moved aside" in caplog.text
    caplog.clear()
    add(registry, "a")
    aside, current = sorted(names(tmp_path), reverse=True)[0], names(tmp_path)[0]
    assert (current, aside.startswith("registry.json.corrupt-2")) == ("registry.json", True)
    assert (tmp_path / aside).read_text(encoding="utf-8") == content
    assert stored_ids(tmp_path) == ["a"]
    assert aside in caplog.text
    add(registry, "b")
    assert len(names(tmp_path)) == 2


def test_entries_that_are_none_are_kept(tmp_path, caplog):
    strange = [
        record("old", last_heartbeat="?"),
        {"entity_id": "half"},
        ["no", "agent"],
        None,
        record("a", capabilities=5),
    ]
    write(tmp_path, strange[0], record("b"), *strange[1:])
    registry = made(tmp_path)
    assert ids(registry.list_all()) == ["b"]
    assert caplog.text.count("is not a valid agent and is skipped") == len(strange)
    add(registry, "c")
    document = stored(tmp_path)
    assert document["services"][2:] == strange
    assert document["count"] == len(document["services"]) == 7
    add(registry, "a")
    assert stored(tmp_path)["services"][3:] == strange[:-1]
    assert ids(made(tmp_path).list_all()) == ["b", "c", "a"]


async def test_a_save_that_fails_shows(tmp_path, monkeypatch, caplog):
    registry = made(tmp_path)
    assert await registry.register_async("a", "A", "http://a", [])
    before = registry.data_file.read_bytes()
    make_room = full_disk(monkeypatch)
    assert await registry.register_async("b", "B", "http://b", []) is False
    assert await registry.force_save() is False
    assert registry.force_save_sync() is False
    assert "No space left on device" in registry.get_stats()["save_error"]
    assert "save failed" in repr(registry)
    assert ids(registry.list_all()) == ["a", "b"]
    assert (registry.data_file.read_bytes(), names(tmp_path)) == (before, ["registry.json"])
    make_room()
    assert await registry.force_save() is True
    assert registry.get_stats()["save_error"] is None
    assert stored_ids(tmp_path) == ["a", "b"]


@pytest.mark.parametrize("compat", [None, "v1.2"])
def test_register_reports_a_failed_save_except_with_compat(tmp_path, monkeypatch, compat):
    registry = ServiceRegistry(str(tmp_path), compat=compat)
    make_room = full_disk(monkeypatch)
    assert registry.register("a", "A", "http://a", []) is (compat is not None)
    assert ids(registry.list_all()) == ["a"]
    make_room()
    assert registry.register("b", "B", "http://b", []) is True
    assert stored_ids(tmp_path) == ["a", "b"]


async def test_a_save_that_worked_is_no_failure_because_the_next_one_has_begun(tmp_path, monkeypatch):
    registry = made(tmp_path)
    give_back = MarkedLock.__exit__

    def next_one_begins(lock, *error):
        give_back(lock, *error)
        if lock is registry._saves._save_lock:
            registry._table.unsaved = True

    monkeypatch.setattr(MarkedLock, "__exit__", next_one_begins)
    assert await registry.register_async("a", "A", "http://a", []) is True
    assert registry.force_save_sync() is True


async def test_what_fails_in_the_background_keeps_nobody_waiting(tmp_path, monkeypatch, caplog):
    registry = made(tmp_path, "a")
    with monkeypatch.context() as patched:
        patched.setattr(registry_file.RegistryFile, "read", lambda _: 1 // 0)
        await asyncio.wait_for(registry.reload(), 60)
    assert "ZeroDivisionError" in caplog.text
    assert await asyncio.wait_for(registry.register_async("b", "B", "http://b", []), 60)
    assert stored_ids(tmp_path) == ["a", "b"]


@pytest.mark.parametrize("where", ["plain", "loop"])
def test_the_sync_form_logs(tmp_path, monkeypatch, caplog, where):
    registry = made(tmp_path, "a")
    make_room = full_disk(monkeypatch)
    assert (on_a_loop if where == "loop" else lambda action: action())(lambda: add(registry, "b")) is (where == "loop")
    assert registry.flush() is False
    failures = [entry for entry in caplog.records if entry.levelno == logging.ERROR]
    assert {entry.name for entry in failures} == {"services.registry"}
    assert "No space left on device" in failures[0].getMessage()
    assert registry.get_stats()["save_error"]
    make_room()
    assert registry.flush() is True
    assert stored_ids(tmp_path) == ["a", "b"]
    assert registry.get_stats()["save_error"] is None


@pytest.mark.parametrize(("field", "value"), [("endpoint", object()), ("capabilities", 7), ("capabilities", [b"x"])])
def test_an_assigned_value_that_could_not_be_loaded_shows_and_costs_no_other_agent(tmp_path, field, value):
    registry = made(tmp_path, "a")
    before = registry.find_by_id("a")
    setattr(registry.list_all()[0], field, value)
    add(registry, "b")
    assert f"agent 'a': {field} must be" in registry.get_stats()["save_error"]
    assert made(tmp_path).list_all() == [before, registry.find_by_id("b")]
    setattr(registry.list_all()[0], field, getattr(before, field))
    assert registry.force_save_sync() is True


def test_the_loop_does_not_write(tmp_path, monkeypatch):
    registry, writers = made(tmp_path), set()
    replace = registry_file.RegistryFile.replace

    def noted(*arguments):
        writers.add(threading.current_thread())
        return replace(*arguments)

    monkeypatch.setattr(registry_file.RegistryFile, "replace", noted)

    async def use():
        for number in range(20):
            add(registry, f"a{number}")
        await registry.register_async("b", "B", "http://b", [])
        registry.unregister("a0")
        registry.update_solana_address("a1", "addr")
        registry.cleanup_stale(-1)
        await registry.force_save()

    asyncio.run(use())
    assert writers
    assert threading.current_thread() not in writers


def test_a_slow_disk_does_not_hold_up_the_loop(tmp_path, monkeypatch):
    registry, slow = made(tmp_path), threading.Event()
    replace, saves = registry_file.RegistryFile.replace, []

    def late(*arguments):
        saves.append(slow.wait(60))
        return replace(*arguments)

    monkeypatch.setattr(registry_file.RegistryFile, "replace", late)

    async def use():
        waiting = [asyncio.create_task(registry.register_async(f"a{n}", "A", "http://a", [])) for n in range(20)]
        for number in range(20, 100):
            add(registry, f"a{number}")
            await asyncio.sleep(0)
        assert len(registry.list_all()) == 100
        assert not any(task.done() for task in waiting)
        slow.set()
        assert await asyncio.gather(*waiting) == [True] * 20
        assert await registry.force_save()

    asyncio.run(use())
    assert len(stored_ids(tmp_path)) == 100
    assert 2 <= len(saves) <= 10  # one write for many changes


def test_temporary_names_are_never_the_same(tmp_path, monkeypatch):
    registry, seen = made(tmp_path), []
    disk = FailingDisk()

    def replace(source, target):
        seen.append(source)
        disk.__getattr__("replace")(source, target)

    disk.replace = replace
    use_disk(monkeypatch, disk)
    write(tmp_path, record("theirs"), name="registry.tmp.json")
    (tmp_path / "registry.tmp").write_text("what a v1.2 process is writing just now")
    add(registry, "a")
    add(registry, "b")
    assert len(set(seen)) == 2
    assert (tmp_path / "registry.tmp").read_text() == "what a v1.2 process is writing just now"


def test_times_without_an_offset_are_utc(tmp_path):
    write(tmp_path, record("a", capabilities=["x"], registered_at=MOMENT[:-6], last_heartbeat=MOMENT[:-6]))
    clock = Clock()
    registry = made(tmp_path, clock=clock)
    assert ids(registry.list_alive()) == ids(registry.find_by_capability("x")) == ["a"]
    assert registry.get_stats()["alive_agents"] == 1
    clock.now += 61
    assert registry.list_alive() == []
    assert registry.cleanup_stale(60) == 1


def test_also_when_a_caller_assigns_one(tmp_path):
    registry = made(tmp_path, "a")
    registry.list_all()[0].last_heartbeat = ago(seconds=10).replace(tzinfo=None)
    assert ids(registry.list_alive()) == ["a"]
    assert registry.list_all()[0].is_alive()
    assert not registry.list_all()[0].is_alive(5)
    add(registry, "b")
    assert ids(made(tmp_path).list_alive()) == ["a", "b"]


def test_also_when_others_have_written_the_file_before_it_is_cleaned_up(tmp_path):
    registry = made(tmp_path, "a", "b")
    registry.list_all()[0].last_heartbeat = ago(hours=1).replace(tzinfo=None)
    assert registry.force_save_sync()
    made(tmp_path, "c")
    assert registry.cleanup_stale() == 1
    assert registry.get_stats()["save_error"] is None
    assert stored_ids(tmp_path) == ["b", "c"]


def test_they_can_be_refused_instead(tmp_path, caplog):
    naive = record("a", last_heartbeat=MOMENT[:-6])
    write(tmp_path, naive, record("b"), record("c", registered_at=MOMENT.replace("+00:00", "Z")))
    registry = made(tmp_path, reject_naive=True)
    assert ids(registry.list_all()) == ["b", "c"]
    assert "no offset" in caplog.text
    add(registry, "d")
    assert stored(tmp_path)["services"][-1] == naive


def test_refusing_them_passes_over_what_is_no_time(tmp_path, caplog):
    strange = [record("a", last_heartbeat=None), record("b", registered_at=5)]
    write(tmp_path, *strange, record("c"))
    assert ids(made(tmp_path, reject_naive=True).list_all()) == ["c"]
    assert caplog.text.count("is not a valid agent and is skipped") == len(strange)


def test_both_names_are_one_module():
    code = """
import peercore
peercore.install("registry")
import registry, services.registry
assert registry is services.registry
assert registry.ServiceInfo is services.registry.ServiceInfo
registry._global_registry = "the same everywhere"
assert services.registry.get_registry() == "the same everywhere"
"""
    done = subprocess.run([sys.executable, "-W", "error", "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


async def test_what_found_the_disk_full_is_saved_once_there_is_room(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(background_saves, "HEARTBEAT_SAVE_INTERVAL_S", 0.001)
    registry = made(tmp_path)
    make_room = full_disk(monkeypatch)
    assert await registry.register_async("a", "A", "http://a", []) is False
    assert await registry.register_async("b", "B", "http://b", []) is False
    assert caplog.text.count("No space left") == 1
    make_room()
    await until(lambda: registry.get_stats()["save_error"] is None)
    assert stored_ids(tmp_path) == ["a", "b"]


def test_the_folder_is_read_as_a_user_means_it(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    made("~/agents", "a")
    assert stored_ids(tmp_path / "agents") == ["a"]
    with pytest.raises(ValueError, match="data_dir must be a path"):
        made("postgresql://localhost/agents")
