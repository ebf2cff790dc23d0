"""Workers know each other's changes before these are saved."""

import asyncio
import json
import multiprocessing
import os
import shutil
from pathlib import Path

import pytest
from agents import Clock, add, at, ids, made, stored_ids

from peercore.bench.child_environment import without_leak_check
from peercore.cli import registry_source
from peercore.registry.journal import HEARTBEAT, Change, Journal
from peercore.registry.registry_file import RegistryFile

DATA = Path(__file__).parents[2] / "data/registry"


def listed(folder):
    return {agent.entity_id: agent for agent in registry_source.read(folder / "registry.json").agents}


async def test_changes_are_known_elsewhere_while_no_save_can_finish(tmp_path):
    clock = Clock()
    one, other = made(tmp_path, "a", "b", clock=clock), made(tmp_path, clock=clock)
    one.flush()
    clock.now += 5
    with RegistryFile(tmp_path / "registry.json").locked():
        add(one, "new")
        one.heartbeat("a")
        one.unregister("b")
        assert stored_ids(tmp_path) == ["a", "b"]
        assert ids(other.list_all()) == list(listed(tmp_path)) == ["a", "new"]
        assert other.find_by_id("a").last_heartbeat == listed(tmp_path)["a"].last_heartbeat == at(5)
        assert other.unregister("new")
    assert one.flush()
    assert other.flush()
    assert ids(one.list_all()) == stored_ids(tmp_path) == ["a"]
    assert not (tmp_path / "registry.journal").exists()


def test_a_journal_that_a_killed_worker_left_is_taken_in_but_for_its_damaged_lines(tmp_path):
    shutil.copy(DATA / "v1_2.json", tmp_path / "registry.json")
    damaged = b'\0\0\n[2, "w", "removed", "naive", "2027-01-01T00:00:00+00:00", null]\n7\n'
    (tmp_path / "registry.journal").write_bytes(damaged + (DATA / "1.journal").read_bytes() + b'[1, "torn')
    registry = made(tmp_path)
    assert ids(registry.list_all()) == ["agent-1", "naive", "new"]
    assert registry.force_save_sync()
    assert ids(made(tmp_path).list_all()) == ["agent-1", "naive", "new"]
    saved = json.loads((tmp_path / "registry.json").read_bytes())["services"][0]
    assert saved["last_heartbeat"] == "2026-01-02T03:10:01+00:00"
    assert not (tmp_path / "registry.journal").exists()


async def test_an_agent_that_comes_and_goes_during_a_save_stays_gone(tmp_path, monkeypatch):
    saver, one, other = made(tmp_path, "a"), made(tmp_path), made(tmp_path)
    assert saver.flush()
    table, seen = saver._table, []
    replace, discard = table._file.replace, table._journal.discard

    def change_and_replace(*arguments):
        monkeypatch.setattr(table._file, "replace", replace)
        add(one, "brief")
        assert other.unregister("brief")
        return replace(*arguments)

    def discard_between_queries(position):
        seen.append(ids(other.list_all()))
        discard(position)  # which moves the newer lines, so that they are read again
        seen.append(ids(other.list_all()))

    assert table._journal.append(Change(HEARTBEAT, "a", at(0)), create=True)
    monkeypatch.setattr(table._file, "replace", change_and_replace)
    monkeypatch.setattr(table._journal, "discard", discard_between_queries)
    table.save()
    assert other.flush()
    assert one.flush()
    assert seen == [["a"], ["a"]]
    assert stored_ids(tmp_path) == ["a"]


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


@pytest.mark.parametrize("rounds", [200, pytest.param(3000, marks=pytest.mark.slow)])
def test_workers_that_all_change_and_save_lose_nothing(tmp_path, rounds, monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parent)
    monkeypatch.setenv("ASAN_OPTIONS", without_leak_check()["ASAN_OPTIONS"])  # CPython leaks an ending thread
    context = multiprocessing.get_context("spawn")
    pipes = [context.Pipe() for _ in range(3)]
    workers = [context.Process(target=work, args=(tmp_path, n, rounds, pipes[n][0], pipes[n - 1][1])) for n in range(3)]
    for worker in workers:
        worker.start()
    try:
        for worker in workers:
            worker.join(60)
        assert [worker.exitcode for worker in workers] == [0, 0, 0]
    finally:
        for worker in workers:
            worker.kill()
    assert set(stored_ids(tmp_path)) == {f"{n}-{index}" for n in range(3) for index in range(1, rounds, 2)}


def test_a_line_that_a_full_disk_cut_off_does_not_cost_the_next(tmp_path):
    journal = Journal(tmp_path / "registry.json")
    assert journal.append(Change(HEARTBEAT, "cut", at(1)), create=True)
    os.truncate(journal.path, 40)
    whole = Change(HEARTBEAT, '[1, "0123456789ab", ', at(2))
    assert journal.append(whole, create=False)
    assert journal.read()[0] == [whole]
    assert journal.read(own=False)[0] == []
