"""`ServiceRegistry` with others on the same file, in threads, signal handlers, forked children, and at the end."""

import asyncio
import importlib
import json
import logging
import os
import signal
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from agents import Clock, add, at, ids, made, names, on_a_loop, record, stored, stored_ids, write

from peercore.bench.child_environment import without_leak_check
from peercore.registry import registry_file
from peercore.registry.merge import Changes, merge
from peercore.registry.registry_file import Document
from peercore.services.registry import ServiceInfo

pytestmark = pytest.mark.integration

TIMEOUT_S = 120  # a safety net


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def two(tmp_path, clock):
    """Two registries on one file with the agents a, b and c, as two processes have them."""
    return made(tmp_path, "a", "b", "c", clock=clock), made(tmp_path, clock=clock)


def run(code, *arguments, environ=None):
    """Run Python code in a process of its own with every warning an error; return what it printed."""
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", textwrap.dedent(code), *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
        env={**os.environ, **(environ or {})},
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


# -- two processes on one file


def test_what_others_add_is_taken_over(two, tmp_path):
    one, other = two
    add(one, "mine")
    add(other, "theirs")
    assert stored_ids(tmp_path) == ids(other.list_all()) == ["a", "b", "c", "mine", "theirs"]
    add(one, "more")
    assert set(ids(one.list_all())) == set(stored_ids(tmp_path)) == {"a", "b", "c", "mine", "theirs", "more"}


@pytest.mark.parametrize("shares_memory", [True, False])
def test_what_others_remove_is_gone(two, tmp_path, caplog, shares_memory):
    caplog.set_level(logging.INFO)
    one, other = two
    if not shares_memory:
        other._table.close()
    other.unregister("b")
    add(one, "d")
    assert stored_ids(tmp_path) == ids(one.list_all()) == ["a", "c", "d"]
    assert shares_memory or "removed by another process: 'b'" in caplog.text


def test_what_others_change_is_taken_over_and_a_later_heartbeat_stays(two, clock, tmp_path):
    one, other = two
    clock.now += 5
    one.heartbeat("a")
    other.update_solana_address("a", "theirs")
    other.register("b", "B", "http://elsewhere", ["x"])
    add(one, "d")
    assert one.find_by_id("a").solana_address == "theirs"
    assert one.find_by_id("a").last_heartbeat == at(5)
    assert one.find_by_id("b").endpoint == "http://elsewhere"
    assert stored(tmp_path)["services"][0]["last_heartbeat"] == at(5).isoformat()


def test_what_both_change_stays_as_it_is_here(two, tmp_path, caplog):
    one, other = two
    one.auto_save = False
    one.update_solana_address("a", "mine")
    other.update_solana_address("a", "theirs")
    assert one.force_save_sync()
    assert stored(tmp_path)["services"][0]["solana_address"] == "mine"
    assert "overwritten: 'a'" in caplog.text
    assert made(tmp_path).find_by_id("a").solana_address == "mine"


def test_any_worker_serves_any_call(two, clock):
    one, other = two
    for call in (
        lambda name: other.heartbeat(name),
        lambda name: other.find_by_id(name),
        lambda name: other.update_solana_address(name, "address"),
        lambda name: name in ids(other.list_all()),
        lambda name: name in ids(other.list_alive()),
        lambda name: name in ids(other.find_by_capability("x")),
        lambda name: other.unregister(name),
    ):
        add(one, "new", "x")
        assert call("new")
        one.unregister("new")
        assert not call("new")
        clock.now += 1


def test_an_agent_that_another_worker_hears_is_not_cleaned_up(two, clock, tmp_path):
    one, other = two
    clock.now += 121
    one.heartbeat("a")
    assert other.cleanup_stale() == 2
    assert stored_ids(tmp_path) == ids(other.list_alive()) == ids(one.list_all()) == ["a"]


@pytest.mark.parametrize(("silent_s", "left"), [(121, ["a"]), (30, [])], ids=["cleaned up", "unregistered"])
def test_an_unsaved_heartbeat_undoes_a_cleanup_and_no_unregistration(two, clock, tmp_path, silent_s, left):
    one, other = two
    one.auto_save = False
    clock.now += silent_s
    one.heartbeat("a")
    assert other.cleanup_stale() or all(other.unregister(name) for name in "abc")
    assert one.force_save_sync()
    assert stored_ids(tmp_path) == ids(other.list_all()) == left


def test_of_two_registrations_at_once_the_later_stays(two, clock):
    one, other = two
    one.auto_save = False
    one.register("a", "A", "http://old", [])
    clock.now += 1
    other.register("a", "A", "http://new", [])
    assert one.force_save_sync()
    assert one.find_by_id("a").endpoint == other.find_by_id("a").endpoint == "http://new"


def test_a_lookup_waits_for_no_writer_and_sees_its_removals_afterwards(two, tmp_path):
    one, _ = two
    file = registry_file.RegistryFile(tmp_path / "registry.json")
    with file.locked():
        write(tmp_path, record("a"), record("d"))
        one._table.file_is_due = True
        assert ids(one.list_all()) == ["a", "b", "c", "d"]
        file._note_written(file.stamp())
    one._table.file_is_due = True  # as it is ten times a second
    assert ids(one.list_all()) == ["a", "d"]


def test_an_agent_removed_here_comes_back_only_with_a_new_life(two, clock, tmp_path):
    one, other = two
    other.auto_save = False
    clock.now += 5
    other.heartbeat("a")
    add(other, "b")
    one.auto_save = False
    clock.now += 5
    one.unregister("a")
    one.unregister("b")
    clock.now += 5
    add(other, "b", "again")
    assert other.force_save_sync()
    assert one.force_save_sync()
    assert ids(one.list_all()) == ["c", "b"]
    assert ids(one.find_by_capability("again")) == ["b"]


def test_a_v1_2_process_that_knows_nothing_of_ours_drops_nothing(tmp_path, caplog):
    registry = made(tmp_path, "mine")
    write(tmp_path, record("theirs"))
    add(registry, "more")
    assert set(stored_ids(tmp_path)) == set(ids(registry.list_all())) == {"mine", "theirs", "more"}
    assert "kept and written again: 'mine'" in caplog.text


def test_a_file_that_was_deleted_is_written_again(tmp_path):
    registry = made(tmp_path, "a")
    registry.data_file.unlink()
    add(registry, "b")
    assert stored_ids(tmp_path) == ["a", "b"]


def test_a_file_that_was_damaged_meanwhile_is_kept_aside(tmp_path):
    registry = made(tmp_path, "a")
    registry.data_file.write_text("{")
    add(registry, "b")
    assert stored_ids(tmp_path) == ["a", "b"]
    assert [path.read_text() for path in tmp_path.glob("registry.json.corrupt-*")] == ["{"]


def is_in(folder, fd):
    """The registries of earlier tests may still be saving in their threads."""
    return os.readlink(f"/proc/self/fd/{fd}").startswith(str(folder))


def test_a_write_that_does_not_lock_is_seen_up_to_the_rename(tmp_path, monkeypatch):
    registry, once = made(tmp_path), [1]
    sync = os.fsync

    def interrupted(fd):
        sync(fd)
        if once and is_in(tmp_path, fd):
            once.clear()
            write(tmp_path, record("theirs"))

    monkeypatch.setattr(os, "fsync", interrupted)
    add(registry, "mine")
    assert set(stored_ids(tmp_path)) == {"theirs", "mine"}
    assert names(tmp_path) == ["registry.json"]


def test_a_file_that_never_rests_is_an_error(tmp_path, monkeypatch):
    registry, written = made(tmp_path), []
    sync = os.fsync

    def interrupted(fd):
        sync(fd)
        if is_in(tmp_path, fd):
            written.append(write(tmp_path, record(f"theirs{len(written)}")))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", interrupted)
        add(registry, "mine")
    assert "replaced by another process" in registry.get_stats()["save_error"]
    assert names(tmp_path) == ["registry.json"]
    assert registry.flush() is True
    assert {"mine", "theirs0", "theirs1", "theirs2"} <= set(stored_ids(tmp_path))


def test_a_lock_that_is_never_given_back_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr(registry_file, "LOCK_TIMEOUT_S", 0.05)
    registry = made(tmp_path, "a")
    with registry_file.RegistryFile(tmp_path / "registry.json").locked():
        add(registry, "b")
        assert "registry.lock" in registry.get_stats()["save_error"]
    assert registry.flush() is True
    assert stored_ids(tmp_path) == ["a", "b"]


REGISTERING = """
    import sys
    from peercore.services.registry import ServiceRegistry
    registry = ServiceRegistry(sys.argv[1])
    for number in range(25):
        registry.register(f"{sys.argv[2]}{number}", "A", "http://a", [])
        assert registry.get_stats()["save_error"] is None
"""


def test_processes_that_write_at_the_same_time_lose_nothing(tmp_path):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: run(REGISTERING, tmp_path, name), "xyz"))
    assert set(stored_ids(tmp_path)) == {f"{name}{number}" for name in "xyz" for number in range(25)}


def test_the_baseline_and_ours_take_turns_on_one_file(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(str(Path(__file__).resolve().parents[3] / "benchmarks" / "baseline"))
    baseline = importlib.import_module("registry")
    monkeypatch.delitem(sys.modules, "registry")
    theirs = baseline.ServiceRegistry(str(tmp_path))
    ours = made(tmp_path)
    add(theirs, "theirs", "x")
    add(ours, "ours", "x")
    assert set(stored_ids(tmp_path)) == {"theirs", "ours"}
    asyncio.run(theirs.reload())
    add(theirs, "more", "x")
    add(ours, "last", "x")
    everyone = {"theirs", "ours", "more", "last"}
    assert set(ids(ours.find_by_capability("x"))) == everyone
    asyncio.run(theirs.reload())
    assert set(ids(theirs.find_by_capability("x"))) == everyone
    assert theirs.find_by_id("ours").to_dict() == ours.find_by_id("ours").to_dict()


# -- the rule itself


def info(entity_id, **fields):
    return ServiceInfo.from_dict(record(entity_id, **fields))


@pytest.mark.parametrize(
    ("base", "ours", "theirs", "removed", "merged", "expected"),
    [
        ([], ["a"], [], {}, True, Changes()),
        ([], [], ["a"], {}, False, Changes(adopted={"a": info("a")})),
        (["a"], ["a"], [], {}, True, Changes(dropped=["a"])),
        (["a"], ["a"], [], {}, False, Changes(kept=["a"])),
        (["a"], [], ["a"], {}, True, Changes()),
        (["a"], [], [], {}, True, Changes()),
        ([], ["a"], ["a"], {}, True, Changes()),
        ([], [], ["a"], {"a": at(0)}, True, Changes(overruled=["a"])),
        ([], [], ["a"], {"a": at(-1)}, True, Changes(adopted={"a": info("a")})),
    ],
)
def test_who_wins(base, ours, theirs, removed, merged, expected):
    here = {name: info(name) for name in ours}
    found = Document({name: info(name) for name in theirs}, merged=merged)
    assert merge({name: record(name) for name in base}, here, found, removed) == expected


# -- threads, signals, forks, the end


def test_four_threads_change_while_others_read(tmp_path):
    registry = made(tmp_path)

    def change(name):
        for number in range(25):
            add(registry, f"{name}{number}", "x")
            registry.heartbeat(f"{name}{number}")
            if number % 2:
                registry.unregister(f"{name}{number}")

    def read(_):
        for _ in range(300):
            registry.find_by_capability("x")
            registry.get_stats()
            registry.cleanup_stale()

    with ThreadPoolExecutor(6) as pool:
        work = [*(pool.submit(change, name) for name in "abcd"), *(pool.submit(read, name) for name in "ef")]
        for each in work:
            each.result()
    assert len(registry.list_all()) == 4 * 13
    assert sorted(stored_ids(tmp_path)) == sorted(ids(registry.list_all()))


def test_a_handler_of_the_error_log_may_use_the_registry(tmp_path, monkeypatch):
    registry, heard = made(tmp_path), []

    class Handler(logging.Handler):
        def emit(self, entry):
            if not heard:
                heard.append(entry)
                add(registry, "from the handler")

    def refused(*_):
        raise OSError("no")

    handler = Handler()
    logging.getLogger("services.registry").addHandler(handler)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(registry_file.RegistryFile, "replace", refused)
            add(registry, "a")
            assert registry.flush() is False
    finally:
        logging.getLogger("services.registry").removeHandler(handler)
    assert registry.flush() is True
    assert set(stored_ids(tmp_path)) == {"a", "from the handler"}


async def test_a_cancelled_registration_is_saved_all_the_same(tmp_path):
    registry = made(tmp_path)
    tasks = [asyncio.create_task(registry.register_async(f"a{n}", "A", "http://a", [])) for n in range(5)]
    await asyncio.sleep(0)
    for task in tasks:
        task.cancel()
    assert await asyncio.gather(*tasks, return_exceptions=True)
    assert await registry.force_save()
    assert len(stored_ids(tmp_path)) == 5


def test_no_thread_stays_behind(tmp_path):
    before = set(threading.enumerate())
    registry = made(tmp_path, "a")
    assert registry.flush()
    for thread in threading.enumerate():
        if thread.name == "peercore registry save":
            thread.join(TIMEOUT_S)
    assert set(threading.enumerate()) <= before  # those of earlier tests may end meanwhile


@pytest.mark.parametrize("end", ["return", "raise SystemExit", "atexit"])
def test_nothing_is_lost_at_the_end_of_a_process(tmp_path, end):
    run(
        """
        import asyncio, atexit, sys
        from peercore.services.registry import ServiceRegistry
        end, registry = sys.argv[2], ServiceRegistry(sys.argv[1])
        async def main():
            for number in range(50):
                registry.register(f"a{number}", "A", "http://a", [])
            if end == "raise SystemExit":
                sys.exit()
        if end == "atexit":
            atexit.register(registry.register, "last", "A", "http://a", [])
            atexit.register(lambda: asyncio.run(main()))
        else:
            asyncio.run(main())
        """,
        tmp_path,
        end,
        # The interpreter does not wait for a thread that an exit hook has started, so its last objects may stay.
        environ=without_leak_check() if end == "atexit" else None,
    )
    assert len(stored_ids(tmp_path)) == 50 + (end == "atexit")


def test_a_save_that_failed_is_tried_again_at_the_end(tmp_path):
    run(
        """
        import logging, os, sys
        from peercore.services.registry import ServiceRegistry
        logging.disable()
        registry = ServiceRegistry(sys.argv[1])
        os.mkdir(registry.data_file)
        registry.register("a", "A", "http://a", [])
        assert registry.get_stats()["save_error"]
        os.rmdir(registry.data_file)
        """,
        tmp_path,
    )
    assert stored_ids(tmp_path) == ["a"]


@pytest.mark.slow
def test_a_signal_handler_may_change_the_registry_at_any_moment(tmp_path):
    run(
        """
        import itertools, signal, sys
        from peercore.services.registry import ServiceRegistry
        registry, numbers, handled = ServiceRegistry(sys.argv[1]), itertools.count(), []
        def handler(*_):
            registry.register(f"handled{next(numbers)}", "A", "http://a", [])
            handled.append(registry.unregister("a"))
        signal.signal(signal.SIGALRM, handler)
        for turn in range(100):
            signal.setitimer(signal.ITIMER_REAL, 0.00004 * (turn + 1))
            registry.register("a", "A", "http://a", [])
            while len(handled) <= turn:
                registry.list_all()
        assert registry.flush()
        """,
        tmp_path,
    )
    assert len([name for name in stored_ids(tmp_path) if name.startswith("handled")]) == 100


def test_a_save_that_was_interrupted_is_made_up_for(tmp_path, monkeypatch):
    registry = made(tmp_path)

    def interrupted(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(registry_file.RegistryFile, "replace", interrupted)
        with pytest.raises(KeyboardInterrupt):
            add(registry, "a")
    assert names(tmp_path) == []
    assert registry.flush() is True
    assert stored_ids(tmp_path) == ["a"]


def test_without_threads_the_caller_saves(tmp_path, monkeypatch):
    def refused(self):
        raise RuntimeError("can't start new thread")

    registry = made(tmp_path)
    monkeypatch.setattr(threading.Thread, "start", refused)
    on_a_loop(lambda: [add(registry, "a"), add(registry, "b")])
    assert stored_ids(tmp_path) == ["a", "b"]


def test_a_forked_child_has_a_registry_of_its_own(tmp_path):
    printed = run(
        """
        import asyncio, os, sys, warnings
        from peercore.services.registry import ServiceRegistry
        warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # forks beside threads on purpose
        registry = ServiceRegistry(sys.argv[1])
        async def main():
            for number in range(200):
                registry.register(f"parent{number}", "A", "http://a", [])
            child = os.fork()  # most likely while the thread is saving
            registry.register(f"{'parent' if child else 'child'} after", "A", "http://a", [])
            assert registry.flush() is True
            if not child:
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0
            assert await registry.force_save()
        asyncio.run(main())
        print(len(registry.list_all()))
        """,
        tmp_path,
    )
    assert printed == "202\n"
    assert {"parent after", "child after", "parent199"} <= set(stored_ids(tmp_path))


def test_importing_starts_nothing(tmp_path):
    printed = run(
        """
        import json, logging, os, sys, threading
        os.chdir(sys.argv[1])
        import peercore.services.registry
        print(json.dumps([threading.active_count(), os.listdir(), logging.root.handlers]))
        """,
        tmp_path,
    )
    assert json.loads(printed) == [1, [], []]


def test_a_process_that_is_terminated_releases_the_lock(tmp_path):
    child = subprocess.Popen([sys.executable, "-c", textwrap.dedent(REGISTERING), str(tmp_path), "x"])
    with child:
        while not (tmp_path / "registry.json").exists():
            assert child.poll() is None
        child.send_signal(signal.SIGKILL)
    assert made(tmp_path, "a").get_stats()["save_error"] is None
    assert "a" in stored_ids(tmp_path)
