"""What is behind `ServiceRegistry`: its saves, and where threads, Ctrl-C and forks meet at the worst moment."""

import asyncio
import json
import signal
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

import pytest
from stack_process import run_code
from waiting import until

from peercore.base.marked_lock import MarkedLock
from peercore.registry.background_saves import others_on
from peercore.services.registry import ServiceRegistry


def test_registries_can_be_looked_for_while_other_threads_make_some(tmp_path):
    made = [ServiceRegistry(tmp_path / "x", auto_save=False)]

    def make_another(frame, event, argument):
        """At each line that goes through them, as a thread may."""
        if frame.f_globals["__name__"] in ("weakref", "_weakrefset"):
            made.append(ServiceRegistry(tmp_path / str(len(made)), auto_save=False))
        return make_another

    before = sys.gettrace()
    sys.settrace(make_another)
    try:
        found = others_on(tmp_path / "x" / "registry.json")
    finally:
        sys.settrace(before)
    assert len(found) == 1
    assert len(made) > 1


def test_who_is_interrupted_while_waiting_for_the_lock_is_not_inside():
    lock, release = MarkedLock(), threading.Event()
    taken = threading.Event()

    def hold():
        with lock:
            taken.set()
            release.wait()

    def interrupt(*_):
        raise KeyboardInterrupt

    thread = threading.Thread(target=hold)
    thread.start()
    taken.wait()
    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        with pytest.raises(KeyboardInterrupt), lock:
            pass
    finally:
        signal.signal(signal.SIGALRM, before)
        release.set()
        thread.join()
    assert not lock.mine()
    with lock:
        assert lock.mine()


def test_a_child_forked_while_the_process_s_registry_is_made_makes_its_own(tmp_path):
    run_code(
        """
        import os, signal
        from peercore.services import registry
        registry._making.__enter__()  # as a thread that reads the file
        child = os.fork()
        if not child:
            signal.alarm(20)
            registry.get_registry()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        """,
        cwd=tmp_path,
    )


def registry_of(folder, agents, **options):
    """A registry that has just saved so many agents."""
    registry = ServiceRegistry(folder, auto_save=False, **options)
    for number in range(agents):
        registry.register(str(number), "Zoë: [a, b]" if number == 1500 else "Agent", "http://there", ["chat"])
    registry.auto_save = True
    assert registry.force_save_sync()
    return registry


def saved_count(folder):
    return json.loads((folder / "registry.json").read_bytes())["count"]


@pytest.mark.parametrize("agents", [0, 1000, 2001])
def test_the_slices_of_a_save_make_the_file_of_v1_2(tmp_path, agents):
    registry = registry_of(tmp_path, agents)
    for agent in registry.list_all()[::500]:
        agent.capabilities.append("changed in place")
    registry.force_save_sync()
    text = registry.data_file.read_text(encoding="utf-8")
    entries = [agent.to_dict() for agent in registry.list_all()]
    document = {"services": entries, "saved_at": json.loads(text)["saved_at"], "count": agents}
    assert text == json.dumps(document, indent=2, ensure_ascii=False)


async def use_up_the_burst(registry, folder):
    """Add ten agents, each of which must be saved before the next."""
    for count in range(len(registry.list_all()) + 1, len(registry.list_all()) + 11):
        registry.register(f"burst {count}", "Agent", None, [])
        await until(lambda count=count: saved_count(folder) == count)


@pytest.mark.parametrize(
    "call",
    [
        lambda registry: registry.register_async("0", "Agent", None, []),
        lambda registry: asyncio.to_thread(registry.register, "0", "Agent", None, []),
        lambda registry: asyncio.to_thread(registry.flush),
        lambda registry: registry.reload(),
    ],
    ids=["awaited", "outside a loop", "flush", "reload"],
)
async def test_a_large_registry_pauses_after_ten_saves_unless_a_caller_waits(tmp_path, monkeypatch, call):
    monkeypatch.setattr("peercore.registry.background_saves._PAUSE_S", 3600)
    registry = registry_of(tmp_path, 1001)
    await use_up_the_burst(registry, tmp_path)
    registry.register("new", "Agent", None, [])
    await asyncio.sleep(0.1)
    assert saved_count(tmp_path) == 1011
    assert await asyncio.wait_for(call(registry), 30)
    assert saved_count(tmp_path) == 1012
    registry.flush()


async def test_saves_that_a_caller_waits_for_leave_the_burst_alone(tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.registry.background_saves._PAUSE_S", 3600)
    registry = registry_of(tmp_path, 1001)
    for _ in range(10):
        await registry.register_async("0", "Agent", None, [])
    await use_up_the_burst(registry, tmp_path)
    assert saved_count(tmp_path) == 1011


async def test_the_burst_is_refilled(tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.registry.background_saves._PAUSE_S", 3600)
    registry = registry_of(tmp_path, 1001)
    await use_up_the_burst(registry, tmp_path)
    registry.flush()
    later = SimpleNamespace(**{**vars(time), "monotonic": lambda: time.monotonic() + 10 * 3600})
    monkeypatch.setattr("peercore.registry.background_saves.time", later)
    await use_up_the_burst(registry, tmp_path)
    assert saved_count(tmp_path) == 1021


@pytest.mark.parametrize(("agents", "pause_s"), [(10, 3600), (1001, 0.1)])
async def test_a_change_that_nobody_waits_for_is_saved(tmp_path, monkeypatch, agents, pause_s):
    monkeypatch.setattr("peercore.registry.background_saves._PAUSE_S", pause_s)
    registry = registry_of(tmp_path, agents)
    await use_up_the_burst(registry, tmp_path)
    registry.register("new", "Agent", None, [])
    await until(lambda: saved_count(tmp_path) == agents + 11)


async def test_with_compat_there_is_no_pause(tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.registry.background_saves._PAUSE_S", 3600)
    registry = registry_of(tmp_path, 1001, compat="v1.2")
    await use_up_the_burst(registry, tmp_path)
    registry.register("new", "Agent", None, [])
    await until(lambda: saved_count(tmp_path) == 1012)


async def test_the_pause_is_in_proportion_to_the_agents(tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.registry.background_saves._PAUSE_S", 3600)
    monkeypatch.setattr("peercore.registry.background_saves._FULL_PAUSE_AGENTS", 36_000_000)
    registry = registry_of(tmp_path, 1001)
    await use_up_the_burst(registry, tmp_path)
    registry.register("new", "Agent", None, [])
    await until(lambda: saved_count(tmp_path) == 1012)


def test_the_exit_ends_a_pause(tmp_path):
    code = """
import asyncio, sys
from peercore.registry import background_saves
from peercore.services.registry import ServiceRegistry

async def main():
    registry = ServiceRegistry(sys.argv[1])
    registry.register("first", "Agent", None, [])
    while not registry.data_file.exists():
        await asyncio.sleep(0.01)
    registry.register("second", "Agent", None, [])

background_saves._PAUSE_S, background_saves._MAX_SMALL_AGENTS, background_saves._BURST_SAVES = 1e9, 0, 1
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", code, tmp_path], check=True, timeout=60)
    assert saved_count(tmp_path) == 2
