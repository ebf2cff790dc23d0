"""Nodes among loops, threads, forks and a dying interpreter."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
import threading
import warnings
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop
from node_pairs import identity, pair
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.node import errors

pytestmark = pytest.mark.integration


def run_uvloop(main: Coroutine[Any, Any, Any]) -> Any:
    loop = uvloop.new_event_loop()
    try:
        return loop.run_until_complete(main)
    finally:
        loop.close()


RUNNERS = pytest.mark.parametrize("run", [asyncio.run, run_uvloop], ids=["asyncio", "uvloop"])


async def exchange(count: int = 100) -> list[int]:
    async with pair() as (left, right):

        @right.on("double")
        async def double(message):
            return 2 * message.payload

        return list(await asyncio.gather(*(left.request(right.peer_id, "double", n) for n in range(count))))


@RUNNERS
def test_one_loop_after_the_other(run: Callable[..., Any]) -> None:
    for _ in range(3):
        assert run(exchange()) == list(range(0, 200, 2))


@RUNNERS
def test_two_loops_in_two_threads_talk_to_each_other(run: Callable[..., Any]) -> None:
    ready, done = threading.Event(), threading.Event()
    address = []

    async def serve() -> None:
        async with Node(identity(2)) as node:
            node.on("thread", lambda _: threading.get_ident())
            address.append(node.addresses[0])
            ready.set()
            while not done.is_set():
                await asyncio.sleep(0.01)

    async def ask() -> None:
        async with Node(identity(1)) as node:
            peer = await node.dial(address[0])
            for _ in range(100):
                assert await node.request(peer, "thread") == server.ident

    server = threading.Thread(target=run, args=(serve(),))
    server.start()
    try:
        assert ready.wait(30)
        run(ask())
    finally:
        done.set()
        server.join()


def test_another_loop_than_its_own_is_refused() -> None:
    node = Node(identity(1))
    loop = asyncio.new_event_loop()
    loop.run_until_complete(node.start())

    async def use() -> None:
        with pytest.raises(RuntimeError, match="another event loop"):
            await node.send(identity(2).peer_id, "x")

    asyncio.run(use())
    loop.run_until_complete(node.stop())
    loop.close()


def test_a_loop_that_is_closed_under_a_node() -> None:
    loop = asyncio.new_event_loop()
    node = Node(identity(1))
    loop.run_until_complete(node.start())
    loop.close()
    assert asyncio.run(exchange(1)) == [0]  # the next loop's driver sweeps the last one's away
    with pytest.raises(errors.NodeClosed):
        node.get_stats()


@pytest.mark.parametrize("stopped", [False, True])
def test_a_node_may_go_on_on_another_loop_when_its_own_was_closed(stopped: bool) -> None:
    async def hang(_: Any) -> None:
        await asyncio.get_running_loop().create_future()

    async def begin() -> None:
        await node.start()
        async with Node(identity(2)) as other:
            await other.send(await other.dial(node.addresses[0]), "hang")
        await until(lambda: node.get_stats()["handlers_running"])

    async def go_on() -> None:
        if stopped:
            await node.stop()
            assert node.addresses == []
        await node.start()
        async with Node(identity(2)) as other:
            assert await other.request(await other.dial(node.addresses[0]), "echo", 1) == 1
        await asyncio.wait_for(node.stop(), 3)

    node = Node(identity(1), reusable_address())
    node.on("hang", hang)
    node.on("echo", lambda message: message.payload)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(begin())
    loop.close()
    asyncio.run(go_on())


def test_who_waited_for_an_onion_message_when_the_loop_was_closed_is_in_nobodys_way() -> None:
    async def begin() -> list[asyncio.Future[bool]]:
        await node.start()
        relay = Node(identity(2), onion_relay=True)
        await relay.start()
        node.onion.learn(relay.onion.card)
        destination = Node(identity(3))
        await destination.start()
        node.onion.learn(destination.onion.card)
        node.onion.keep_pace(0.01)
        sends = (node.onion.send(destination.peer_id, "x", hops=1, confirm=confirm) for confirm in (True, False))
        waiting = [asyncio.ensure_future(send) for send in sends]
        await asyncio.sleep(0.1)
        return waiting

    async def go_on() -> None:
        await node.stop()
        await node.start()
        await node.stop()

    node = Node(identity(1))
    loop = asyncio.new_event_loop()
    waiting = loop.run_until_complete(begin())
    loop.close()
    asyncio.run(go_on())
    assert not any(send.done() for send in waiting)


def test_the_port_of_a_dropped_node_is_free_for_the_next_one() -> None:
    async def listen(address: str) -> str:
        node = Node(identity(1), address)
        await node.start()
        return node.addresses[0]

    address = asyncio.run(listen(reusable_address()))
    gc.collect()
    assert asyncio.run(listen(address)) == address


async def test_a_child_cannot_use_its_parents_node() -> None:
    async with pair() as (left, right):
        right.on("echo", lambda message: message.payload)
        assert await left.request(right.peer_id, "echo", 1) == 1
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # `fork` warns of threads
            child = os.fork()
        if child == 0:
            try:
                left.get_stats()
            except errors.NodeClosed:
                os._exit(0)
            os._exit(1)
        _, status = await asyncio.to_thread(os.waitpid, child, 0)
        assert os.waitstatus_to_exitcode(status) == 0
        assert await left.request(right.peer_id, "echo", 2) == 2


@pytest.mark.parametrize("end", ["pass", "raise SystemExit(0)", "await asyncio.sleep(0)"])
def test_the_interpreter_may_end_while_a_node_runs(end: str) -> None:
    program = f"""
import asyncio
from peercore import Identity, Node

async def main():
    global left, right
    left, right = Node(Identity.create()), Node(Identity.create())
    await left.start()
    await right.start()
    right.on("x", lambda message: message.payload)
    peer = await left.dial(right.addresses[0])
    assert await left.request(peer, "x", 1) == 1
    {end}

asyncio.run(main())
"""
    result = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (0, "")
