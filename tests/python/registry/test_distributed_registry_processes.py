"""The distributed registry across fork, the end of the interpreter, debug mode and imports: quiet and defined."""

import textwrap

import pytest
from stack_process import python, run_code

pytestmark = pytest.mark.integration

SETUP = """
import asyncio, gc, json, os, sys, threading, warnings
warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # forks beside threads on purpose
from peercore.services.distributed_registry import DistributedRegistry, RegistryEntry
registry = DistributedRegistry("here", gossip_interval=0.001, cleanup_interval=0.001, anti_entropy_interval=0.001)

def register(name="x"):
    return asyncio.run(registry.register_local(name, "X", "http://x", ["cap"]))
"""


def run(code, *flags, **options):
    """Run code that has a `registry`; what it printed. Success, and silence on stderr."""
    return run_code(SETUP + textwrap.dedent(code), *flags, **options)


def test_the_import_does_nothing_else():
    printed = run_code(
        """
        import logging, os, sys, threading
        before = set(os.listdir("/proc/self/fd"))
        import peercore.services.distributed_registry
        print(threading.active_count(), logging.getLogger().handlers, logging.getLogger().level == logging.WARNING)
        print(set(os.listdir("/proc/self/fd")) == before)
        """
    )
    assert printed == "1 [] True\nTrue\n"


def test_a_child_has_a_registry_of_its_own():
    printed = run(
        """
        entry = register()
        child = os.fork()
        register("child's" if not child else "parent's")
        entry.capabilities.append("changed" if not child else "kept")
        assert registry.find_by_capability("changed" if not child else "kept") == [entry]
        if not child:
            registry.cleanup_expired()
            os._exit(len(registry.get_all_entries()))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), sorted(registry.get_digest()))
        """
    )
    assert printed == """2 ["parent's", 'x']\n"""


def test_a_child_of_a_started_registry():
    """The loop is the parent's; the child starts in one of its own."""
    printed = run(
        """
        async def main():
            await registry.start()
            await asyncio.sleep(0.01)
            child = os.fork()
            if not child:
                os._exit(0)
            print(os.waitpid(child, 0)[1])
            await registry.stop()

        asyncio.run(main())
        child = os.fork()
        if not child:
            async def again():
                await registry.start()
                await asyncio.sleep(0.01)
                await registry.stop()

            asyncio.run(again())
            os._exit(0)
        print(os.waitpid(child, 0)[1])
        """
    )
    assert printed == "0\n0\n"


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_entries_go_to_worker_processes_and_back(tmp_path, method):
    script = tmp_path / "work.py"
    script.write_text(
        textwrap.dedent(
            """
            import multiprocessing, sys
            from peercore.services.distributed_registry import DistributedRegistry, RegistryEntry
            from datetime import datetime, timezone

            def touch(entry):
                registry = DistributedRegistry("worker")
                registry._entries[entry.entity_id] = entry
                entry.capabilities.append("worked")
                return registry.find_by_capability("worked")[0]

            if __name__ == "__main__":
                now = datetime.now(timezone.utc)
                entries = [RegistryEntry(str(n), "X", "http://x", [], now, now) for n in range(5)]
                with multiprocessing.get_context(sys.argv[1]).Pool(2) as pool:
                    print([(each.entity_id, each.capabilities) for each in pool.map(touch, entries)])
                    pool.close()
                    pool.join()
            """
        )
    )
    done = python(script, method)
    assert (done.returncode, done.stdout) == (0, str([(str(number), ["worked"]) for number in range(5)]) + "\n")


KEEP = "loop = asyncio.new_event_loop(); loop.run_until_complete(registry.start())"


@pytest.mark.parametrize(
    "last_words",
    [
        "",
        "asyncio.run(registry.start())",
        KEEP,
        f"{KEEP}; loop.close()",
        f"{KEEP}; threading.Thread(target=loop.run_forever, daemon=True).start()",
        "registry.get_entry('x').owner = registry",
        "kept = registry.get_all_entries(); sys.kept = kept[0].capabilities, registry",
        "registry.add_gossip_callback(lambda *_: registry.get_digest())",
        "threading.Thread(target=lambda: [registry.get_all_entries() for _ in range(10**7)], daemon=True).start()",
    ],
)
@pytest.mark.slow
def test_the_end_of_the_interpreter_is_quiet(last_words):
    quiet = "warnings.simplefilter('ignore', ResourceWarning)  # of the loop itself" if "loop" in last_words else ""
    code = ["register()", "register('y').capabilities.append('new')", quiet, last_words, "print('end', flush=True)"]
    # What a daemon thread, or a loop that nobody closed, holds when the interpreter ends looks lost.
    environ = {"ASAN_OPTIONS": "detect_leaks=0"} if "daemon" in last_words or "loop" in last_words else None
    assert run("\n".join(code), environ=environ) == "end\n"


def test_a_registry_in_a_finalizer_at_the_end():
    printed = run(
        """
        class Last:
            def __del__(self):
                print(len(registry.get_all_entries()), entry.endpoint)

        entry = register()
        entry.last = Last()
        """
    )
    assert printed == "1 http://x\n"


def test_debug_mode_and_warnings_as_errors():
    printed = run(
        """
        async def main():
            asyncio.get_running_loop().slow_callback_duration = 60  # a busy machine is no fault
            sent = []

            async def callback(to, message):
                sent.append(to)

            registry.add_gossip_callback(callback)
            await registry.start()
            await registry.register_local("x", "X", "http://x", [])
            while len(sent) < 5:
                await asyncio.sleep(0.001)
            await registry.stop()
            print(asyncio.all_tasks() == {asyncio.current_task()})

        asyncio.run(main(), debug=True)
        gc.collect()
        """,
        "-X",
        "dev",
    )
    assert printed == "True\n"


def test_what_is_not_awaited_is_told():
    printed = run(
        """
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            registry.register_local("x", "X", "http://x", [])
            gc.collect()
        print([str(each.message) for each in caught], len(registry._entries))
        """
    )
    assert printed == "[\"coroutine 'DistributedRegistry.register_local' was never awaited\"] 0\n"
