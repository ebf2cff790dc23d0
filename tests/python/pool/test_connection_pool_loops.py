"""The pool among loops, threads, forks, a dying interpreter and cancelled tasks."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any

import pytest
import uvloop

from peercore.pool.peer import MAX_VARIANTS, Peer
from peercore.services.connection_pool import PeerNotRegisteredError, PooledConnectionManager
from tests.servers.scripted import ScriptedServer, forever, hang, json_answer, request, send

PEER = "peer"
OK = {"ok": True}
FLAWLESS = [forever(request(), send(json_answer()))]
SILENT = [request(), hang()]
CHILD_S = 20.0


def run_asyncio(main: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run(main)


def run_uvloop(main: Coroutine[Any, Any, Any]) -> Any:
    loop = uvloop.new_event_loop()
    try:
        return loop.run_until_complete(main)
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


RUNNERS = pytest.mark.parametrize("run", [run_asyncio, run_uvloop], ids=["asyncio", "uvloop"])


@contextlib.contextmanager
def pool_of(server: ScriptedServer, **options: Any) -> Iterator[PooledConnectionManager]:
    """A pool with one peer, the server. Keeps no slot at the end."""
    pool = PooledConnectionManager()
    pool.register_peer(PEER, server.url, **{"max_retries": 1, "total_timeout": 5.0, **options})
    yield pool
    if pool.snapshot():
        assert_no_slot_is_kept(pool)
    run_asyncio(pool.stop())


def assert_no_slot_is_kept(pool: PooledConnectionManager) -> None:
    counters = pool.snapshot()[PEER]["connections"]
    assert (counters.get("in_use", 0), counters.get("waiting", 0)) == (0, 0)  # none at all without a live loop


async def some(pool: PooledConnectionManager, count: int = 20) -> None:
    assert await asyncio.gather(*(pool.get(PEER, "/") for _ in range(count))) == [OK] * count


# -- a peer's first use


async def test_a_scrape_in_a_thread_leaves_a_peer_alone_that_is_registered_again() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with PooledConnectionManager() as pool:
            pool.register_peer(PEER, "http://127.0.0.1:1")
            publish, paused, resumed = pool._publish, threading.Event(), threading.Event()

            def pause_once(peer: Peer) -> None:
                if not paused.is_set():
                    paused.set()
                    resumed.wait(0.2)  # runs out if the pool makes the other thread wait
                publish(peer)

            pool._publish = pause_once
            scraping = asyncio.get_running_loop().run_in_executor(None, pool.snapshot)
            assert paused.wait(CHILD_S)
            pool.unregister_peer(PEER)
            pool.register_peer(PEER, server.url)
            assert await pool.get(PEER, "/") == OK
            resumed.set()
            await scraping
            assert await pool.get(PEER, "/") == OK
            assert len(server.connections) == 1


@pytest.mark.parametrize("name", ["max_connections", "max_keepalive", "keepalive_timeout"])
async def test_the_first_request_names_a_setting_that_was_given_as_text(name: str) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with PooledConnectionManager() as pool:
            pool.register_peer(PEER, server.url, **{name: "3"})
            with pytest.raises(TypeError, match=f"{name} must be a number, not '3'"):
                await pool.get(PEER, "/")


async def test_changes_before_the_first_use_neither_unregister_a_peer_nor_take_another_ones_id() -> None:
    with ScriptedServer(FLAWLESS) as first, ScriptedServer(FLAWLESS) as second:
        async with PooledConnectionManager() as pool:
            pool.register_peer("first", first.url)
            pool.register_peer("second", second.url).peer_id = "first"
            pool._metrics.clear()
            pool._circuit_breakers.clear()
            assert [await pool.get(peer, "/") for peer in ("first", "second", "first")] == [OK] * 3
            assert (len(first.requests), len(second.requests)) == (2, 1)


# -- loops


@RUNNERS
def test_loops_one_after_the_other(run: Any) -> None:
    with ScriptedServer(FLAWLESS) as server, pool_of(server) as pool:
        for _ in range(5):
            run(some(pool))
        run_asyncio(pool.start())  # the sockets of loops that were closed are closed
        server.wait_until(lambda: all(each.done.is_set() for each in server.connections))
        assert len(server.requests) == 100


@RUNNERS
def test_two_threads_with_a_loop_each(run: Any) -> None:
    failures: list[BaseException] = []

    def work(pool: PooledConnectionManager) -> None:
        try:
            for _ in range(5):
                run(some(pool, 40))
        except BaseException as error:
            failures.append(error)

    with ScriptedServer(FLAWLESS) as server, pool_of(server, max_connections=4) as pool:
        threads = [threading.Thread(target=work, args=(pool,)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert failures == []
        assert len(server.requests) == 400
        assert run_asyncio(pool.get_metrics(PEER))["total_requests"] == 400


@RUNNERS
def test_stopped_from_another_thread(run: Any) -> None:
    async def main(pool: PooledConnectionManager, server: ScriptedServer) -> None:
        asking = [asyncio.ensure_future(pool.get(PEER, "/")) for _ in range(6)]
        await asyncio.to_thread(server.wait_for_connections, 2)
        await asyncio.to_thread(lambda: run_asyncio(pool.stop()))
        for error in await asyncio.wait_for(asyncio.gather(*asking, return_exceptions=True), 5):
            assert isinstance(error, PeerNotRegisteredError)

    with ScriptedServer(SILENT) as server, pool_of(server, max_connections=2) as pool:
        run(main(pool, server))
        assert pool.snapshot() == {}
        assert len(pool._sessions) == 0


@pytest.mark.integration
@RUNNERS
def test_unregistered_from_another_thread_under_tasks_that_cancel_each_other(run: Any) -> None:
    """As those of a TaskGroup do: the first that is told cancels requests that are not told yet."""

    async def main(pool: PooledConnectionManager, server: ScriptedServer) -> None:
        complaints: list[Any] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(context))
        for _ in range(20):
            asking = [asyncio.ensure_future(pool.get(PEER, "/")) for _ in range(40)]
            for task in asking:
                task.add_done_callback(lambda _, tasks=asking: [each.cancel() for each in tasks])  # type: ignore[misc]
            await asyncio.sleep(0.01)
            await asyncio.to_thread(pool.unregister_peer, PEER)
            assert len((await asyncio.wait(asking, timeout=5))[0]) == 40
            pool.register_peer(PEER, server.url, max_retries=1, max_connections=40)
        assert complaints == []

    with ScriptedServer(SILENT) as server, pool_of(server, max_connections=40) as pool:
        run(main(pool, server))


@RUNNERS
def test_a_loop_closed_under_its_requests(run: Any) -> None:
    with ScriptedServer(SILENT, SILENT, FLAWLESS) as server, pool_of(server, max_connections=2) as pool:
        loop = asyncio.new_event_loop() if run is run_asyncio else uvloop.new_event_loop()
        asking = [loop.create_task(pool.get(PEER, "/")) for _ in range(4)]
        while len(server.connections) < 2:
            loop.run_until_complete(asyncio.sleep(0.001))
        loop.close()
        run(some(pool))
        for task in asking:
            task._log_destroy_pending = False  # type: ignore[attr-defined]
        del asking, task
        gc.collect()
        assert_no_slot_is_kept(pool)
        server.wait_until(lambda: server.connections[0].done.is_set() and server.connections[1].done.is_set())


@RUNNERS
def test_a_pool_dropped_without_stop(run: Any) -> None:
    async def main(server: ScriptedServer) -> None:
        pool = PooledConnectionManager()
        pool.register_peer(PEER, server.url)
        await some(pool)
        del pool
        gc.collect()
        await asyncio.to_thread(server.wait_until, lambda: all(each.done.is_set() for each in server.connections))

    with ScriptedServer(FLAWLESS) as server:
        run(main(server))


# -- processes


def child(body: Any) -> int:
    """Fork, run `body` in the child, and return the child's exit code."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            body()
            code = 0
        except BaseException as error:
            os.write(2, repr(error).encode())
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@RUNNERS
@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_fork(run: Any) -> None:
    with ScriptedServer(FLAWLESS) as server, pool_of(server, max_connections=2) as pool:

        async def main() -> None:
            await some(pool, 4)
            before = len(server.connections)
            assert child(lambda: run_in_thread(run, pool)) == 0
            assert len(server.connections) > before  # the child's own
            await some(pool, 4)
            assert sum(not each.done.is_set() for each in server.connections[:before]) == before

        run(main())


def run_in_thread(run: Any, pool: PooledConnectionManager) -> None:
    """In a thread: the fork happened inside a running loop, which this thread still has."""
    failures: list[BaseException] = []

    def work() -> None:
        try:
            run(some(pool, 4))
        except BaseException as error:
            failures.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join(CHILD_S)
    assert not thread.is_alive()
    assert failures == []


EXIT = """
import asyncio, sys
import uvloop
from peercore.services.connection_pool import PooledConnectionManager

pool = PooledConnectionManager()
pool.register_peer("peer", sys.argv[1])

async def main():
    assert await pool.get("peer", "/") == {"ok": True}
    if sys.argv[3] == "open":
        kept.append(await pool.request("peer", "GET", "/", read_response=False))

kept = []
loop = asyncio.new_event_loop() if sys.argv[2] == "asyncio" else uvloop.new_event_loop()
loop.run_until_complete(main())
loop.close()
"""


@pytest.mark.parametrize("kind", ["asyncio", "uvloop"])
@pytest.mark.parametrize("left", ["idle", "open"])
@pytest.mark.slow
def test_an_interpreter_exits_quietly(kind: str, left: str) -> None:
    with ScriptedServer(FLAWLESS) as server:
        done = subprocess.run(
            [sys.executable, "-X", "dev", "-W", "error", "-c", EXIT, server.url, kind, left],
            capture_output=True,
            text=True,
            timeout=CHILD_S,
            check=False,
        )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


# -- cancellation


async def cancelled_after(steps: int, work: Coroutine[Any, Any, Any]) -> bool:
    """Cancel `work` after so many turns of the loop; whether it was still under way."""
    task = asyncio.ensure_future(work)
    for _ in range(steps):
        await asyncio.sleep(0)
        if task.done():
            break
    under_way = not task.done()
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
    return under_way


async def pieces() -> AsyncIterator[bytes]:
    for _ in range(3):
        await asyncio.sleep(0)
        yield b"x"


async def streamed(pool: PooledConnectionManager) -> None:
    async with await pool.request(PEER, "GET", "/", read_response=False) as response:
        await response.read()


WORKS = {
    "get": lambda pool: pool.get(PEER, "/"),
    "post": lambda pool: pool.post(PEER, "/", json={}),
    "full": lambda pool: pool.request_full(PEER, "GET", "/"),
    "upload": lambda pool: pool.post(PEER, "/", data=pieces()),
    "stream": streamed,
}


@pytest.mark.integration
@RUNNERS
@pytest.mark.parametrize("name", WORKS)
def test_cancelled_at_every_step(run: Any, name: str) -> None:
    async def main(pool: PooledConnectionManager) -> None:
        for steps in range(60):
            await cancelled_after(steps, WORKS[name](pool))
            assert_no_slot_is_kept(pool)
        await some(pool, 4)
        assert pool._circuit_breakers[PEER]._in_flight == 0
        assert await pool.get_circuit_states() == {PEER: "closed"}

    with ScriptedServer(FLAWLESS) as server, pool_of(server, max_connections=1) as pool:
        run(main(pool))


@RUNNERS
def test_cancelled_while_waiting_for_an_answer_or_a_slot(run: Any) -> None:
    async def main(pool: PooledConnectionManager, server: ScriptedServer) -> None:
        asking = [asyncio.ensure_future(pool.get(PEER, "/")) for _ in range(20)]
        await asyncio.to_thread(server.wait_for_connections, 2)
        counters = pool.snapshot()[PEER]["connections"]
        assert (counters["in_use"], counters["waiting"]) == (2, 18)
        for task in asking[1::2] + asking[::2]:
            task.cancel()
        found = await asyncio.gather(*asking, return_exceptions=True)
        assert {type(each) for each in found} == {asyncio.CancelledError}
        assert_no_slot_is_kept(pool)
        await some(pool, 4)

    with ScriptedServer(SILENT, SILENT, FLAWLESS) as server, pool_of(server, max_connections=2) as pool:
        run(main(pool, server))
        assert run_asyncio(pool.get_metrics(PEER))["failed_requests"] == 0


@RUNNERS
def test_cancelled_between_attempts(run: Any) -> None:
    async def main(pool: PooledConnectionManager, server: ScriptedServer) -> None:
        asking = asyncio.ensure_future(pool.get(PEER, "/"))
        await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
        await asyncio.sleep(0.05)  # its retry is a second away
        asking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asking
        assert_no_slot_is_kept(pool)

    with (
        ScriptedServer([forever(request(), send(json_answer(status=503)))]) as server,
        pool_of(server, max_retries=3) as pool,
    ):
        run(main(pool, server))


def test_threads_that_need_other_connections_at_once_share_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """Those of one alone would end with its last reference, also under an answer that is still being read."""
    pool, connect = PooledConnectionManager(), Peer._connect_to
    others: list[Any] = []
    pool.register_peer(PEER, "https://127.0.0.1:1")
    peer, settings = pool._peer(PEER), {"verify": False}

    def interrupted(self: Peer, url: str, tls: dict[str, Any], *route: Any) -> Any:
        if not others:
            others.append(None)
            others[0] = self._variant(url, settings, None)  # in the time that another thread has
        return connect(self, url, tls, *route)

    monkeypatch.setattr(Peer, "_connect_to", interrupted)
    assert peer._variant("https://127.0.0.1:1", settings, None) is others[0]


def test_other_connections_that_are_in_use_stay() -> None:
    """When there are too many, the least recently used ones are dropped."""
    pool = PooledConnectionManager()
    pool.register_peer(PEER, "http://127.0.0.1:1")
    peer = pool._peer(PEER)
    used = peer._variant("http://127.0.0.1:2", {}, None)
    for port in range(3, 4 + MAX_VARIANTS):
        peer._variant(f"http://127.0.0.1:{port}", {}, None)
        assert peer._variant("http://127.0.0.1:2", {}, None) is used
