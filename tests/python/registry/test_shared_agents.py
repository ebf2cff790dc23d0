"""Workers know each other's changes through shared memory, before these are saved."""

import asyncio
import gc
import logging
import multiprocessing
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from unittest import mock

import pytest
from agents import Clock, add, at, ids, made, record, stored, stored_ids, write
from waiting import until

from peercore.base import shared_memory
from peercore.bench.child_environment import without_leak_check
from peercore.cli import registry_source
from peercore.registry.registry_file import RegistryFile
from peercore.registry.shared_log import Guard, Kind, remove_abandoned_logs

DATA = Path(__file__).parents[2] / "data/registry"


def listed(folder):
    return {agent.entity_id: agent for agent in registry_source.read(folder / "registry.json").agents}


def log_of(registry):
    return Path(registry._table._log.path)


def as_dicts(registry):
    return sorted((each.to_dict() for each in registry.list_all()), key=lambda each: each["entity_id"])


def let_the_log_drop_what_is_saved(registry):
    for _ in range(10):
        registry._table.append(Kind.HEARTBEAT, "padding", 0, bytes(60_000), Guard.NONE)


def killed_after(folder, statements):
    """Run statements on a worker's loop while no save can finish, then kill the worker."""
    code = f"""
import asyncio, os, sys
from peercore.services.registry import ServiceRegistry
async def main(registry):
    {statements}
    os.kill(os.getpid(), 9)
asyncio.run(main(ServiceRegistry(sys.argv[1])))
"""
    with RegistryFile(folder / "registry.json").locked():
        assert subprocess.run([sys.executable, "-c", code, folder], check=False).returncode == -signal.SIGKILL


async def test_changes_are_known_elsewhere_while_no_save_can_finish(tmp_path):
    clock = Clock()
    one, other = made(tmp_path, "a", "b", clock=clock), made(tmp_path, clock=clock)
    one.flush()
    clock.now += 5
    with RegistryFile(tmp_path / "registry.json").locked():
        add(one, "new")
        one.heartbeat("a")
        one.update_solana_address("a", "address")
        one.unregister("b")
        assert stored_ids(tmp_path) == ["a", "b"]
        assert ids(other.list_all()) == list(listed(tmp_path)) == ["a", "new"]
        assert other.find_by_id("a").last_heartbeat == listed(tmp_path)["a"].last_heartbeat == at(5)
        assert other.find_by_id("a").solana_address == listed(tmp_path)["a"].record["solana_address"] == "address"
        assert other.unregister("new")
    assert one.flush()
    assert other.flush()
    assert ids(one.list_all()) == stored_ids(tmp_path) == ["a"]


def test_a_lookup_does_not_read_the_file_that_another_worker_has_saved(tmp_path):
    one, other = made(tmp_path, "a"), made(tmp_path)
    with mock.patch.object(other._table._file, "read", side_effect=AssertionError):
        for name in "bcd":
            add(one, name, "x")
            one.heartbeat("a")
            one.update_solana_address("a", name)
            one.unregister("c")
            assert one.flush()
            other._table.file_is_due = True
            assert as_dicts(other) == as_dicts(one)


@pytest.mark.parametrize(("field", "value"), [("endpoint", "elsewhere"), ("last_heartbeat", at(9))])
def test_an_assignment_reaches_the_others_with_the_next_save(tmp_path, field, value):
    one, other = made(tmp_path, "a", clock=Clock()), made(tmp_path)
    one.heartbeat("a")
    other.list_all()
    setattr(one.list_all()[0], field, value)
    add(one, "b")
    assert getattr(other.find_by_id("a"), field) == value


async def test_what_a_process_without_the_log_writes_is_taken_over_unasked(tmp_path):
    registry = made(tmp_path)
    assert registry.list_all() == []
    write(tmp_path, record("theirs"))
    await until(lambda: registry.find_by_id("theirs"))


def test_a_worker_that_was_idle_for_long_has_everything(tmp_path):
    clock = Clock()
    busy, idle = made(tmp_path, "a", "gone", clock=clock), made(tmp_path, clock=clock)
    idle.list_all()
    clock.now += 100
    busy.heartbeat("gone")
    add(busy, "new")
    busy.unregister("gone")
    for _ in range(50_000):
        busy.heartbeat("a")
    clock.now += 1
    busy.heartbeat("new")
    assert as_dicts(idle) == as_dicts(busy)


def test_a_heartbeat_at_the_last_moment_stops_a_cleanup(tmp_path):
    clock = Clock()
    one, other = made(tmp_path, "a", "b", clock=clock), made(tmp_path, clock=clock)
    clock.now += 121
    append = one._table.append

    def hear_first(*arguments):
        del one._table.append
        assert other.heartbeat("a")
        return append(*arguments)

    one._table.append = hear_first
    assert one.cleanup_stale() == 1
    assert stored_ids(tmp_path) == ids(one.list_alive()) == ids(other.list_all()) == ["a"]


def test_a_heartbeat_of_an_agent_that_is_removed_at_that_moment_says_so(tmp_path):
    one, meanwhile = made(tmp_path, "a"), []
    other = made(tmp_path, clock=lambda: len([step() for step in meanwhile]))
    meanwhile.append(lambda: one.unregister("a"))
    assert other.heartbeat("a") is False


def test_a_clock_that_is_set_back_keeps_the_order_of_changes(tmp_path):
    clock = Clock()
    one, other = made(tmp_path, "a", "b", clock=clock), made(tmp_path, clock=clock)
    clock.now -= 3600
    one.heartbeat("a")
    one.register("b", "B", "http://new", [])
    assert ids(other.list_alive()) == ["a", "b"]
    assert other.find_by_id("b").endpoint == "http://new"
    add(other, "c")
    assert ids(made(tmp_path, clock=clock).list_alive()) == ["a", "b", "c"]


@pytest.mark.parametrize("known_before", [False, True])
def test_an_address_is_kept_by_a_worker_that_reads_of_it_before_the_registration(tmp_path, known_before):
    clock = Clock()
    busy = made(tmp_path, "a", *["new"] * known_before, clock=clock)
    idle = made(tmp_path, clock=clock)
    clock.now += 1
    add(busy, "new")
    let_the_log_drop_what_is_saved(busy)
    busy._table.set_address("new", "address")  # its save comes late
    add(idle, "b")
    assert busy.force_save_sync()
    assert [each.find_by_id("new").solana_address for each in (busy, idle, made(tmp_path))] == ["address"] * 3


async def test_a_starting_worker_agrees_with_the_others_after_the_clock_was_set_back(tmp_path):
    clock = Clock()
    running = made(tmp_path, "moved", "gone", clock=clock)
    assert running.flush()
    clock.now -= 3600
    with RegistryFile(tmp_path / "registry.json").locked():
        running.register("moved", "M", "http://new", [])
        running.unregister("gone")
        with mock.patch("peercore.registry.service_registry.others_on", return_value=[]):  # as in another process
            assert as_dicts(made(tmp_path, clock=clock)) == as_dicts(running)
    assert running.flush()


def test_what_a_killed_worker_had_not_saved_is_saved_by_the_next(tmp_path):
    write(tmp_path, record("a"), record("b"))
    killed_after(tmp_path, "registry.register('new', 'N', 'e', []); registry.heartbeat('a'); registry.unregister('b')")
    registry = made(tmp_path)
    assert ids(registry.list_alive()) == ["a", "new"]
    assert registry.flush()
    assert stored_ids(tmp_path) == ["a", "new"]


def test_the_kept_sample_of_a_log_is_read(tmp_path):
    shutil.copy(DATA / "v1_2.json", tmp_path / "registry.json")
    running = made(tmp_path, auto_save=False)
    with log_of(running).open("r+b") as log:
        log.seek(64)  # behind the lock
        log.write((DATA / "1.log").read_bytes())
    registry = made(tmp_path)
    assert ids(registry.list_all()) == ["agent-1", "naive", "new"]
    assert registry.find_by_id("agent-1").last_heartbeat.isoformat() == "2026-01-02T03:10:00+00:00"
    assert registry.find_by_id("naive").solana_address == "address"


# It takes the directory's birth time, which macOS reports in `stat`, and Linux only in `statx`.
@pytest.mark.parametrize("user", [pytest.param("killed", marks=pytest.mark.linux_only("statx")), "running"])
async def test_a_new_folder_in_the_place_of_a_deleted_one_is_empty(tmp_path, user):
    (folder := tmp_path / "agents").mkdir()
    killed_after(folder, "registry.register('a', 'A', 'e', [])")
    running = made(folder, auto_save=False)
    path = log_of(running)
    if user == "killed":
        running._table.close()
    shutil.rmtree(folder)
    assert made(folder).list_all() == []
    path.unlink(missing_ok=True)


@pytest.mark.parametrize("how", ["file deleted", "folder emptied", "file restored"])
def test_nothing_comes_back_from_the_log_after_the_file_was_replaced_between_runs(tmp_path, how):
    file = tmp_path / "registry.json"
    made(tmp_path, "a")._saves.close()
    backup = file.read_bytes()
    killed_after(tmp_path, "registry.register('new', 'N', 'e', []); registry.unregister('a')")
    time.sleep(0.02)  # the times of files move in ticks
    for path in list(tmp_path.iterdir()) if how == "folder emptied" else [file]:
        path.unlink()
    if how == "file restored":
        file.write_bytes(backup)
    assert ids(made(tmp_path).list_all()) == (["a"] if how == "file restored" else [])


def test_the_log_outlasts_a_first_save_that_did_not_end(tmp_path):
    killed_after(tmp_path, "registry.register('new', 'N', 'e', [])")
    time.sleep(0.02)
    (tmp_path / "registry.json.1-1.tmp").touch()
    assert ids(made(tmp_path).list_all()) == ["new"]


def test_a_worker_stays_with_its_path_when_the_folder_is_moved_away(tmp_path):
    running = made(tmp_path / "agents", "a")
    (tmp_path / "agents").rename(tmp_path / "backup")
    add(made(tmp_path / "backup"), "elsewhere")
    started = made(tmp_path / "agents")
    add(running, "b")
    assert running.heartbeat("b")
    assert as_dicts(started) == as_dicts(running)
    assert stored_ids(tmp_path / "agents") == ["a", "b"]
    assert ids(made(tmp_path / "backup").list_all()) == ["a", "elsewhere"]


async def test_workers_meet_again_after_their_log_was_removed(tmp_path):
    running = made(tmp_path, "a", "gone")
    assert running.flush()
    with RegistryFile(tmp_path / "registry.json").locked():
        log_of(running).unlink()
        started = made(tmp_path)
        running.unregister("gone")
        add(started, "new")
        assert ids(started.list_all()) == ids(running.list_all()) == ["a", "new"]
    assert running.flush()
    assert started.flush()
    assert stored_ids(tmp_path) == ["a", "new"]


def test_a_damaged_log_that_nobody_uses_is_made_anew(tmp_path, caplog):
    path = log_of(made(tmp_path))
    gc.collect()
    path.touch(0o600)
    path.write_bytes(b"too short")
    one, other = made(tmp_path, "a"), made(tmp_path)
    assert one.heartbeat("a")
    assert as_dicts(other) == as_dicts(one)
    assert "for lack of shared memory" not in caplog.text


def test_a_start_removes_the_logs_that_were_abandoned_a_day_ago(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_memory, "FOLDER", str(tmp_path))
    running = made(tmp_path / "running")
    old, recent = (log_of(running).with_suffix(suffix) for suffix in (".old", ".recent"))
    for path in (old, recent):
        path.touch(0o600)
    for path in (old, log_of(running)):
        os.utime(path, (0, 0))
    remove_abandoned_logs.cache_clear()
    made(tmp_path / "other")
    assert [path.exists() for path in (old, recent, log_of(running))] == [False, True, True]


def test_a_descriptor_that_a_daemon_has_reused_is_not_closed(tmp_path):
    registry = made(tmp_path)
    number = registry._table._log._folder_fd
    with (tmp_path / "output").open("w") as output:
        os.dup2(output.fileno(), number)
    registry._table.close()
    os.close(number)  # raises if it was closed


def test_the_last_worker_removes_the_log(tmp_path):
    one, other = made(tmp_path, "a"), made(tmp_path)
    path = log_of(one)
    assert path.stat().st_mode & 0o777 == 0o600
    del one
    gc.collect()
    assert path.exists()
    del other
    gc.collect()
    assert not path.exists()


@pytest.mark.parametrize("fault", ["no folder", "open to others"])
def test_without_shared_memory_workers_follow_the_file(tmp_path, monkeypatch, caplog, fault):
    monkeypatch.setattr(shared_memory, "FOLDER", str(tmp_path / "shm"))
    if fault != "no folder":
        (tmp_path / "shm").mkdir()
        path = log_of(made(tmp_path))
        gc.collect()
        path.touch()
        path.chmod(0o666)
    one, other = made(tmp_path, "a"), made(tmp_path)
    assert "for lack of shared memory" in caplog.text
    add(one, "b")
    assert other.unregister("b")
    assert one.heartbeat("a")
    assert one.flush()
    assert stored_ids(tmp_path) == ids(one.list_all()) == ["a"]


def test_auto_save_can_be_patched(tmp_path):
    one, other = made(tmp_path), made(tmp_path)
    with mock.patch.object(one, "auto_save", False):
        add(one, "quiet")
        assert other.list_all() == []
    add(one, "loud")
    assert sorted(ids(other.list_all())) == ["loud", "quiet"]


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(5))
async def test_workers_agree_with_a_plain_model_whenever_they_save(tmp_path, caplog, seed):
    chance, clock, model = random.Random(seed), Clock(), {}
    workers = [made(tmp_path, clock=clock) for _ in range(3)]
    for step in range(400):
        clock.now += chance.choice([1, 1, 30])
        now = workers[0]._table.now()
        place, name, act = chance.randrange(3), f"x{chance.randrange(6)}", chance.randrange(20)
        worker = workers[place]
        if act < 5:
            add(worker, name, str(step))
            model[name] = record(name, capabilities=[str(step)], registered_at=now.isoformat())
            model[name]["last_heartbeat"] = now.isoformat()
        elif act < 11:
            assert worker.heartbeat(name) == (name in model)
            model.get(name, {})["last_heartbeat"] = now.isoformat()
        elif act < 14:
            assert worker.update_solana_address(name, str(step % 2)) == (name in model)
            model.get(name, {})["solana_address"] = str(step % 2)
        elif act < 16:
            assert worker.unregister(name) == bool(model.pop(name, None))
        elif act < 18:
            oldest = at(clock.now - Clock().now - 120).isoformat()
            alive = {each: entry for each, entry in model.items() if entry["last_heartbeat"] > oldest}
            assert worker.cleanup_stale() == len(model) - len(alive)
            model = alive
        elif act == 18:
            assert await worker.force_save()
        else:
            assert worker.flush()
            workers[place] = made(tmp_path, clock=clock)
        assert as_dicts(chance.choice(workers)) == [model[each] for each in sorted(model)], step
    assert all(worker.flush() for worker in workers)
    assert {each["entity_id"]: each for each in stored(tmp_path)["services"]} == model
    assert [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING] == []


def test_an_idle_worker_reads_the_file_after_one_save_whose_records_are_gone(tmp_path):
    busy = made(tmp_path, "a", "gone")
    idle = made(tmp_path)
    busy._table.unregister("gone")
    add(busy, "new")
    let_the_log_drop_what_is_saved(busy)
    assert ids(idle.list_all()) == ["a", "new"]


def test_an_idle_worker_keeps_the_heartbeats_of_agents_that_it_has_yet_to_read(tmp_path):
    clock = Clock()
    idle, busy = made(tmp_path, clock=clock), made(tmp_path, "a", "b", clock=clock)
    let_the_log_drop_what_is_saved(busy)
    clock.now += 100
    busy.heartbeat("a")
    assert ids(idle.list_alive()) == ["a"]


@pytest.mark.parametrize("assigned", [False, True])
def test_an_unsaved_address_does_not_hide_what_else_the_file_says_of_its_agent(tmp_path, assigned):
    clock = Clock()
    busy, idle = made(tmp_path, "a", clock=clock), made(tmp_path, clock=clock)
    for step in "12":
        clock.now += 100
        busy.heartbeat("a")
        if assigned:
            busy.list_all()[0].endpoint = step
        assert busy.update_solana_address("a", "saved")
        let_the_log_drop_what_is_saved(busy)
        busy._table.set_address("a", step)  # its save comes late
        assert as_dicts(idle) == as_dicts(busy)


def test_an_agent_that_came_back_through_the_file_follows_later_assignments(tmp_path):
    clock = Clock()
    one, other = made(tmp_path, "a", clock=clock), made(tmp_path, clock=clock)
    one._table.unregister("a")  # its save comes late
    write(tmp_path, record("a", registered_at=at(5).isoformat(), last_heartbeat=at(5).isoformat()))
    for each in (one, other):
        assert not each.unregister("nobody")  # a change looks at the file
    one.list_all()[0].endpoint = "elsewhere"
    assert one.force_save_sync()
    assert other.find_by_id("a").endpoint == "elsewhere"


def work(folder, number, rounds, to_next, from_previous):
    """Register agents for the next worker, which removes every second one at once."""

    async def main():
        registry = made(folder)
        for index in range(rounds):
            add(registry, f"{number}-{index}")
            to_next.send(f"{number}-{index}")
            theirs = from_previous.recv()
            assert registry.heartbeat(theirs), theirs
            assert index % 2 or registry.unregister(theirs), theirs
        assert registry.flush()

    asyncio.run(main())


@pytest.mark.integration
@pytest.mark.parametrize("rounds", [200, pytest.param(3000, marks=pytest.mark.soak)])
def test_workers_that_all_change_and_save_lose_nothing(tmp_path, rounds, monkeypatch, capfd):
    monkeypatch.syspath_prepend(Path(__file__).parent)
    monkeypatch.setenv("ASAN_OPTIONS", without_leak_check()["ASAN_OPTIONS"])  # CPython leaks an ending thread
    context = multiprocessing.get_context("spawn")
    pipes = [context.Pipe() for _ in range(3)]
    workers = [context.Process(target=work, args=(tmp_path, n, rounds, pipes[n][0], pipes[n - 1][1])) for n in range(3)]
    for worker in workers:
        worker.start()
    try:
        for worker in workers:
            worker.join(200)
        assert [worker.exitcode for worker in workers] == [0, 0, 0]
    finally:
        for worker in workers:
            worker.kill()
    assert set(stored_ids(tmp_path)) == {f"{n}-{index}" for n in range(3) for index in range(1, rounds, 2)}
    assert capfd.readouterr().err == ""


def test_a_worker_that_saves_without_a_break_lets_another_have_its_turn(tmp_path):
    file, done = RegistryFile(tmp_path / "registry.json"), threading.Event()

    def save_for_ever():
        while not done.is_set():
            with file.locked():
                done.wait(0.05)

    thread = threading.Thread(target=save_for_ever)
    thread.start()
    try:
        assert made(tmp_path, "a", "b").get_stats()["save_error"] is None
    finally:
        done.set()
        thread.join()
