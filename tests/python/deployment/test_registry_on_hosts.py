"""`ServiceRegistry` with greenlets, with a second user, and with children that end without saving."""

import os
import pwd
import stat
import textwrap

import pytest
from agents import stored, stored_ids
from stack_process import run_code

from benchmarks.servers import temporary_folder

pytestmark = pytest.mark.integration

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")

START = """
    import _thread, asyncio, fcntl, json, os, pathlib, pwd, signal, threading, time, traceback
    from peercore.services.registry import ServiceRegistry, get_registry
    signal.alarm(60)

    def add(registry, name):
        registry.register(name, name, None, [])

    def in_child(work):
        if (child := os.fork()) == 0:
            try:
                work()
            except BaseException:
                traceback.print_exc()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0

    def as_service_user():
        os.setgid(pwd.getpwnam("nobody").pw_gid)
        os.setuid(pwd.getpwnam("nobody").pw_uid)

    def leave_unsaved(change):
        # The child ends before the thread that would save has done anything.
        threading.Thread.start = _thread.start_new_thread = lambda *arguments: None
        async def job():
            change()
        asyncio.run(job())

    def saved():
        with open("registry.json") as file:
            return {each["entity_id"]: each for each in json.load(file)["services"]}
"""


def run(code, folder):
    script = textwrap.dedent(START) + textwrap.dedent(code)
    return run_code(script, "-W", "ignore::DeprecationWarning", cwd=folder)  # about forks beside threads


@pytest.mark.parametrize("first_call", ["registry.heartbeat('a')", "add(registry, 'b')"])
def test_greenlets_take_turns_in_a_registry_that_was_made_before_the_patch(tmp_path, first_call):
    run(
        f"""
        registry = ServiceRegistry(".")
        add(registry, "a")
        import gevent.monkey
        gevent.monkey.patch_all(ssl=False)

        def request(number):
            {first_call}
            registry.find_by_capability("sum")
            add(registry, str(number))
            assert str(number) in saved()

        gevent.joinall([gevent.spawn(request, number) for number in range(20)], raise_error=True)
        assert registry.get_stats()["save_error"] is None
        """,
        tmp_path,
    )


def test_saves_go_on_if_the_timer_was_started_before_the_patch(tmp_path):
    run(
        """
        registry = ServiceRegistry(".")
        add(registry, "a")
        before = saved()
        import gevent.hub, gevent.monkey
        hubs, make_hub = [], gevent.hub.Hub.__init__
        gevent.hub.Hub.__init__ = lambda hub: hubs.append(hub) or make_hub(hub)
        registry.heartbeat("a")
        gevent.monkey.patch_all(ssl=False)
        lock = registry._saves._save_lock
        with lock:  # the timer has to wait for it
            while len(lock._marked) < 2 and saved() == before:
                time.sleep(0.01)
            time.sleep(0.05)
        while saved() == before:
            time.sleep(0.01)
        assert asyncio.run(registry.register_async("b", "B", None, []))
        assert len(hubs) == 1  # one in the timer's thread can deadlock with this one over an import
        """,
        tmp_path,
    )


def test_a_greenlet_waits_for_a_save_during_which_the_patch_came(tmp_path):
    run(
        """
        registry = ServiceRegistry(".")
        add(registry, "a")
        import gevent.monkey
        table, sleep, steps = registry._saves._table, time.sleep, []

        def held_save():  # by the timer, which needs the table's lock next
            del table.save
            steps.append("saving")
            while "asked" not in steps:
                sleep(0.01)
            sleep(0.1)
            with table.lock:
                steps.append("went on")
            table.save()

        def hold_table():
            with table.lock:
                time.sleep(0.3)

        table.save = held_save
        registry.heartbeat("a")
        while not steps:
            sleep(0.01)
        gevent.monkey.patch_all(ssl=False)
        holder = gevent.spawn(hold_table)
        time.sleep(0.01)
        steps.append("asked")
        assert registry._saves.save_now() and steps[-1] == "went on"
        holder.get()
        """,
        tmp_path,
    )


def test_a_timer_that_is_a_greenlet_ends_quietly_in_a_forked_child(tmp_path):
    run(
        """
        import gevent.monkey
        gevent.monkey.patch_all(ssl=False)
        registry = ServiceRegistry(".")
        add(registry, "a")
        from peercore.registry import background_saves
        background_saves.BackgroundSaves._interval = lambda self: 0.05
        registry.heartbeat("a")
        time.sleep(0)  # the timer begins its wait
        in_child(lambda: time.sleep(0.1))
        """,
        tmp_path,
    )


def test_greenlets_that_ask_for_the_registry_of_the_process_together_get_the_same(tmp_path):
    run(
        """
        import gevent.monkey
        gevent.monkey.patch_all(ssl=False)
        load = ServiceRegistry.__init__
        ServiceRegistry.__init__ = lambda self: time.sleep(0.01) or load(self)
        requests = gevent.joinall([gevent.spawn(get_registry) for _ in range(3)], raise_error=True)
        assert len({request.value for request in requests}) == 1
        """,
        tmp_path,
    )


@needs_root
@pytest.mark.parametrize("umask", [0o022, 0o077])
@pytest.mark.parametrize("first", ["root", "service"])
def test_the_service_saves_again_after_root_has(umask, first):
    with temporary_folder("nobody") as folder:
        run(
            f"""
            os.umask({umask})

            def save(name):
                if name.startswith("service"):
                    as_service_user()
                registry = ServiceRegistry(".")
                add(registry, name)
                assert registry.unregister("gone") or not add(registry, "gone")
                registry._saves.close()

            for name in ("{first}", "root1", "service1", "root2", "service2"):
                in_child(lambda: save(name))
            """,
            folder,
        )
        assert set(stored_ids(folder)) == {first, "root1", "service1", "root2", "service2", "gone"}
        assert sorted(path.name for path in folder.iterdir()) == ["registry.json", "registry.lock"]


@needs_root
def test_root_and_workers_of_another_user_that_save_at_once_lose_nothing():
    with temporary_folder("nobody") as folder:
        run(
            """
            add(ServiceRegistry("."), "root")
            children = []
            for worker in "rabc":
                if (child := os.fork()) == 0:
                    if worker != "r":
                        as_service_user()
                    registry = ServiceRegistry(".")
                    for number in range(20):
                        add(registry, f"{worker}{number}")
                    registry._saves.close()
                    os._exit(0)
                children.append(child)
            assert not any(os.waitpid(child, 0)[1] for child in children)
            """,
            folder,
        )
        assert stored(folder)["count"] == 1 + 4 * 20


@needs_root
def test_the_service_can_use_the_folders_and_the_queue_that_root_has_created():
    with temporary_folder("nobody") as folder:
        run(
            """
            from peercore.services.persistent_offline_queue import PersistentOfflineQueue

            async def use(name):
                assert await ServiceRegistry().register_async(name, name, None, [])
                async with PersistentOfflineQueue("state/mail/queue.db") as queue:
                    await queue.enqueue(name, "bob", "note", {})

            asyncio.run(use("root"))
            in_child(lambda: [as_service_user(), asyncio.run(use("service"))])
            """,
            folder,
        )
        assert stored_ids(folder / "data/agents") == ["root", "service"]
        assert {path.owner() for path in folder.rglob("*")} == {"nobody"}


@needs_root
def test_a_save_by_root_keeps_the_owner_and_the_mode():
    with temporary_folder() as folder:
        (path := folder / "registry.json").write_text("{}")
        user = pwd.getpwnam("nobody")
        os.chown(path, user.pw_uid, user.pw_gid)
        path.chmod(0o640)
        run("add(ServiceRegistry('.'), 'a')", folder)
        found = path.stat()
        assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (user.pw_uid, user.pw_gid, 0o640)


@pytest.mark.parametrize(
    "then",
    [
        "registry.list_all()",
        "another = ServiceRegistry('.')",
        "in_child(lambda: None)",
        "assert registry.flush()",
    ],
    ids=["one call", "a start", "the next fork", "flush"],
)
def test_what_a_child_left_unsaved_is_saved_by_another_process(tmp_path, then):
    run(
        f"""
        registry = ServiceRegistry(".")
        add(registry, "gone")
        in_child(lambda: leave_unsaved(lambda: [add(registry, "left"), registry.unregister("gone")]))
        assert list(saved()) == ["gone"]
        {then}
        while list(saved()) != ["left"]:
            time.sleep(0.01)
        """,
        tmp_path,
    )


def test_a_fork_waits_for_no_other_writer_and_a_failed_save_is_tried_again(tmp_path):
    run(
        """
        import logging
        from peercore.registry import registry_file
        logging.disable()
        registry_file.LOCK_TIMEOUT_S = 3600
        registry = ServiceRegistry(".")
        add(registry, "a")
        in_child(lambda: leave_unsaved(lambda: add(registry, "left")))
        with open("registry.lock") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            in_child(lambda: None)
            registry_file.LOCK_TIMEOUT_S = 0
            assert not registry.flush()
        in_child(lambda: None)
        assert "left" in saved()
        """,
        tmp_path,
    )


def test_a_parent_that_makes_no_call_saves_it_when_it_exits(tmp_path):
    run("registry = ServiceRegistry('.')\nin_child(lambda: leave_unsaved(lambda: add(registry, 'left')))", tmp_path)
    assert stored_ids(tmp_path) == ["left"]


def test_a_heartbeat_that_a_child_left_unsaved_is_saved_too(tmp_path):
    run(
        """
        registry = ServiceRegistry(".")
        add(registry, "a")
        before = saved()
        in_child(lambda: leave_unsaved(lambda: registry.heartbeat("a")))
        while saved() == before:
            registry.list_all()
            time.sleep(0.01)
        """,
        tmp_path,
    )
