"""The queue across fork, the end of the interpreter, Ctrl-C and debug mode: quiet and defined."""

import os
import signal
import subprocess
import sys
import textwrap

import pytest
from queue_files import execute, rows_of
from stack_process import TIMEOUT_S, python, run_code

pytestmark = pytest.mark.integration

SETUP = """
import asyncio, contextlib, os, sqlite3, sys, warnings
warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # forks beside threads on purpose
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
queue = PersistentOfflineQueue(sys.argv[1])

def put(**options):
    return queue.enqueue("alice", "bob", "note", {"n": 1}, **options)
"""


def run(code, path, *flags, environ=None):
    """Run code that has a `queue` on the file; what it printed. Success, and silence on stderr."""
    done = python(*flags, "-c", SETUP + textwrap.dedent(code), path, environ=environ)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    return done.stdout


# -- fork


def test_a_child_gets_a_clear_error_from_what_was_opened_before(queue_path):
    printed = run(
        """
        asyncio.run(put())
        child = os.fork()
        if not child:
            for call in (put, queue.get_stats, lambda: queue.mark_delivered("id"), queue.close):
                try:
                    asyncio.run(call())
                    print("no error", flush=True)
                except RuntimeError as error:
                    print("fork" in str(error).lower(), flush=True)
            os._exit(0)
        os.waitpid(child, 0)
        asyncio.run(put())
        asyncio.run(queue.close())
        """,
        queue_path,
    )
    # Closing in the child may be refused or do nothing, but it must not touch what the parent has open.
    assert printed.splitlines()[:3] == ["True"] * 3
    assert len(rows_of(queue_path)) == 2
    assert execute(queue_path, "PRAGMA integrity_check") == [("ok",)]


def test_a_child_may_open_what_was_only_made_before(queue_path):
    run(
        """
        child = os.fork()
        asyncio.run(put())
        asyncio.run(queue.close())
        if not child:
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        """,
        queue_path,
    )
    assert len(rows_of(queue_path)) == 2


def test_a_child_may_open_a_queue_of_its_own(queue_path):
    printed = run(
        """
        async def many():
            await asyncio.gather(*(put() for _ in range(10)))

        asyncio.run(many())
        child = os.fork()
        if not child:
            queue = PersistentOfflineQueue(sys.argv[1])
        asyncio.run(many())
        asyncio.run(queue.close())
        if not child:
            os._exit(0)
        print(os.waitpid(child, 0)[1])
        """,
        queue_path,
    )
    assert printed == "0\n"
    assert len(rows_of(queue_path)) == 30


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_a_childs_own_queue_survives_the_parents_close(queue_path, mode):
    """A connection that is open at the fork leaves SQLite in the child with locks that it does not have."""
    printed = run(
        f"""
        def make():
            return PersistentOfflineQueue(sys.argv[1], journal_mode="{mode}")

        queue = make()
        asyncio.run(put())
        opened, closed = os.pipe(), os.pipe()
        child = os.fork()
        if not child:
            queue = make()
            asyncio.run(put())
            os.write(opened[1], b"x")
            os.read(closed[0], 1)
            asyncio.run(put())
            asyncio.run(queue.close())
            os._exit(0)
        os.read(opened[0], 1)
        asyncio.run(put())
        asyncio.run(queue.close())
        os.write(closed[1], b"x")
        print(os.waitpid(child, 0)[1])
        """,
        queue_path,
    )
    assert printed == "0\n"
    assert len(rows_of(queue_path)) == 4
    assert execute(queue_path, "PRAGMA integrity_check") == [("ok",)]


def test_a_child_that_ends_leaves_the_parents_queue_alone(queue_path):
    """At its exit the child's interpreter takes its copy of the queue down."""
    printed = run(
        """
        asyncio.run(put())
        sys.stdout.flush()
        child = os.fork()
        if not child:
            sys.exit(0)
        print(os.waitpid(child, 0)[1])
        asyncio.run(put())
        print(len(asyncio.run(queue._get_pending_messages_for_test("bob", 10))))
        """,
        queue_path,
        # The engine is left alone in the child; what its threads, which are not there, had on their stacks looks lost.
        environ={"ASAN_OPTIONS": "detect_leaks=0"},
    )
    assert printed == "0\n2\n"


def test_fork_with_calls_under_way(queue_path):
    printed = run(
        """
        async def main():
            calls = [asyncio.ensure_future(put()) for _ in range(200)]
            await asyncio.sleep(0)
            child = os.fork()
            if not child:
                os._exit(0)
            os.waitpid(child, 0)
            print(len(await asyncio.gather(*calls)))
            await queue.close()

        asyncio.run(main())
        """,
        queue_path,
    )
    assert printed == "200\n"
    assert len(rows_of(queue_path)) == 200


def test_fork_beside_a_queue_that_is_closed(queue_path):
    printed = run(
        """
        asyncio.run(put())
        engine = queue._engine
        asyncio.run(queue.close())
        child = os.fork()
        if not child:
            os._exit(0)
        print(os.waitpid(child, 0)[1])
        asyncio.run(put())
        """,
        queue_path,
    )
    assert printed == "0\n"
    assert len(rows_of(queue_path)) == 2


def test_fork_while_another_thread_opens_a_queue(queue_path):
    """The child has no such thread, so nobody in it would ever be through with the opening."""
    printed = run(
        """
        import signal, threading, time
        from peercore.queue import engines

        def register(engine, register=engines.register):
            opening.set()
            time.sleep(0.1)
            register(engine)

        engines.register, opening = register, threading.Event()
        thread = threading.Thread(target=lambda: asyncio.run(put()))
        thread.start()
        opening.wait()
        child = os.fork()
        if not child:
            signal.alarm(10)
            asyncio.run(queue.close())
            os._exit(0)
        print(os.waitpid(child, 0)[1])
        thread.join()
        """,
        queue_path,
    )
    assert printed == "0\n"


# -- the end of the interpreter


EXITS = {
    "an open queue": "asyncio.run(put())",
    "a closed queue": "asyncio.run(put()); asyncio.run(queue.close())",
    "a queue that was only made": "pass",
    "calls cancelled by asyncio.run": """
        async def main():
            for _ in range(100):
                asyncio.ensure_future(put())
            await asyncio.sleep(0)
        asyncio.run(main())
    """,
    "calls on a loop that was never closed": """
        loop = asyncio.new_event_loop()
        async def start():
            return [asyncio.ensure_future(put()) for _ in range(100)]
        tasks = loop.run_until_complete(start())
        loop.run_until_complete(asyncio.sleep(0))
        for task in tasks:
            task._log_destroy_pending = False
    """,
    "a call that waits for a lock": """
        queue = PersistentOfflineQueue(sys.argv[1], busy_timeout=0.3)
        asyncio.run(put())
        holder = sqlite3.connect(sys.argv[1], isolation_level=None)
        holder.execute("BEGIN IMMEDIATE")
        loop = asyncio.new_event_loop()
        task = loop.create_task(put())
        while not queue.counters["busy_waits"]:
            loop.run_until_complete(asyncio.sleep(0.001))
        task._log_destroy_pending = False
    """,
    "calls in a daemon thread": """
        import threading
        started = threading.Event()
        async def main():
            await put()
            started.set()
            with contextlib.suppress(sqlite3.Error):  # from the moment at which the interpreter ends
                while True:
                    await put()
        threading.Thread(target=lambda: asyncio.run(main()), daemon=True).start()
        started.wait()
    """,
    "a worker that was never stopped": """
        from peercore.services.persistent_offline_queue import DeliveryWorker
        async def main():
            await put()
            worker = DeliveryWorker(queue, lambda message: True)
            await worker.start()
            await worker.idle()
            await worker.stop()
        asyncio.run(main())
    """,
    "a queue in a cycle with a finaliser": """
        asyncio.run(put())
        class Late:
            def __del__(self, queue=queue):
                repr(queue), queue.counters
        queue.late = Late()
        queue.me = queue
        sys.late = queue.late
    """,
}


@pytest.mark.parametrize("what", EXITS)
def test_interpreter_exit_is_quiet(queue_path, what):
    code = SETUP + textwrap.dedent(EXITS[what]) + "\nprint('end')\n"
    # CPython abandons a daemon thread's frames at exit, which a leak check would report whatever the thread was doing.
    environ = {"ASAN_OPTIONS": "detect_leaks=0"} if "daemon" in what else None
    done = python("-c", code, queue_path, environ=environ)
    assert (done.returncode, done.stdout, done.stderr) == (0, "end\n", "")
    if queue_path.exists():
        assert execute(queue_path, "PRAGMA integrity_check") == [("ok",)]


def test_acknowledged_before_exit_is_in_the_file(queue_path):
    printed = run(
        """
        async def main():
            print(*await asyncio.gather(*(put() for _ in range(50))), flush=True)
            os._exit(0)
        asyncio.run(main())
        """,
        queue_path,
    )
    assert [row["message_id"] for row in rows_of(queue_path)] == printed.split()


def test_accepted_in_the_loops_last_turn_is_written_before_exit(queue_path):
    run(
        """
        import threading, time
        asyncio.run(put())
        holder = sqlite3.connect(sys.argv[1], isolation_level=None, check_same_thread=False)
        holder.execute("BEGIN IMMEDIATE")

        def release():
            time.sleep(0.2)
            holder.execute("ROLLBACK")

        loop = asyncio.new_event_loop()
        task = loop.create_task(put())
        task._log_destroy_pending = False
        loop.call_soon(loop.stop)
        loop.run_forever()
        threading.Thread(target=release, daemon=True).start()
        """,
        queue_path,
    )
    assert len(rows_of(queue_path)) == 2


# -- Ctrl-C


CTRL_C = {
    "waiting for a lock": "await put()",
    "many waiting for a lock": "await asyncio.gather(*(put() for _ in range(500)))",
    "reading in a loop": "while True: await queue.get_stats()",
}


@pytest.mark.parametrize("what", CTRL_C)
def test_ctrl_c_ends_the_program(queue_path, what):
    code = f"""
asyncio.run(put())
holder = sqlite3.connect(sys.argv[1], isolation_level=None)
holder.execute("BEGIN IMMEDIATE")

async def main():
    asyncio.get_running_loop().call_later(0.05, lambda: print("ready", flush=True))
    {CTRL_C[what]}

try:
    asyncio.run(main())
except KeyboardInterrupt:
    holder.execute("ROLLBACK")
    holder.close()
    asyncio.run(queue.close())
    print("interrupted")
"""
    process = subprocess.Popen(
        [sys.executable, "-c", SETUP + code, str(queue_path)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=os.environ.copy(),
    )
    try:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGINT)
        printed, errors = process.communicate(timeout=TIMEOUT_S)
    finally:
        process.kill()
        process.wait()
    assert (process.returncode, printed, errors) == (0, "interrupted\n", "")
    assert len(rows_of(queue_path)) == 1


# -- development mode


def test_development_mode_finds_nothing(queue_path):
    code = f"""
        import asyncio, gc, logging
        logging.getLogger().addHandler(logging.NullHandler())
        from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

        async def main():
            async with PersistentOfflineQueue({str(queue_path)!r}, lease_seconds=5) as queue:
                calls = (queue.enqueue("a", "b", "c", {{"n": n}}, max_retries=1) for n in range(50))
                sent = await asyncio.gather(*calls)
                await asyncio.gather(*(queue.mark_failed(each, "gone") for each in sent[:5]))
                tasks = [asyncio.ensure_future(queue.mark_delivered(each)) for each in sent[5:10]]
                await asyncio.sleep(0)
                tasks[0].cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
                await queue.mark_peer_online("b")
                async for _ in queue.iter_pending("b", batch=3):
                    break
                await queue.records(), await queue.get_stats(), await queue.cleanup_expired()
                async with DeliveryWorker(queue, lambda message: True) as worker:
                    await worker.idle()
            await queue.get_stats()
            await queue.close()

        asyncio.run(main(), debug=True)
        gc.collect()
        print("end")
    """
    assert run_code(code, "-X", "dev") == "end\n"


@pytest.mark.parametrize("flags", [(), ("-O",), ("-OO",)])
def test_imports_are_silent_and_open_nothing(tmp_path, flags):
    printed = run_code(
        """
        import os, threading
        before = len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))
        import logging
        from peercore.services import persistent_offline_queue as module
        queue = module.PersistentOfflineQueue("data/queue.db")
        assert (len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))) == before
        assert logging.getLogger().handlers == []
        print(os.listdir("data"))
        """,
        *flags,
        cwd=tmp_path,
    )
    assert printed == "[]\n"
