"""A multi-hop router that stops first finishes its handlers and sends its messages."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import virtual_time
from hop_nodes import Nodes, collector
from waiting import until

from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def with_two_routers(scenario: Any) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            await scenario(nodes, *await nodes.line("a", "b"))

    virtual_time.run(main)


def slow_collector(router: Any, seconds: float) -> list[Any]:
    found: list[Any] = []

    async def take(payload: Any) -> None:
        await asyncio.sleep(seconds)
        found.append(payload)

    router.register_handler("default", take)
    return found


async def seconds_to_stop(router: Any) -> float:
    loop = asyncio.get_running_loop()
    began = loop.time()
    await router.stop()
    return loop.time() - began


def test_queued_messages_are_sent() -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        got = collector(b)
        for number in range(200):
            await a.send_message("b", {"n": number})
        assert await seconds_to_stop(a) == 0
        assert [payload["n"] for payload in got] == list(range(200))

    with_two_routers(scenario)


def test_a_hop_that_comes_back_in_time_gets_its_messages() -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        got = collector(b)
        nodes.wires["a"].away.add("b")
        asyncio.get_running_loop().call_later(2, nodes.wires["a"].away.clear)
        await a.send_message("b", {})
        await a.stop()
        assert got == [{}]

    with_two_routers(scenario)


@pytest.mark.parametrize("delay", [0, 60], ids=["refuses", "hangs"])
def test_messages_for_a_dead_hop_are_logged(caplog: Any, delay: int) -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        nodes.wires["a"].away.add("b")
        nodes.wires["a"].delay = delay
        await a.send_message("b", {})
        assert await seconds_to_stop(a) <= 5
        assert caplog.messages == ["The router stops, although 1 of its messages are not sent"]

    with_two_routers(scenario)


def test_a_running_handler_finishes_and_confirms() -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        got = slow_collector(b, 4)
        sent = await a.send_message_ex("b", {})
        await asyncio.sleep(1)
        assert await seconds_to_stop(b) == pytest.approx(3)
        assert got == [{}]
        assert await sent.confirmation

    with_two_routers(scenario)


def test_a_handler_is_cancelled_after_five_seconds(caplog: Any) -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        got = slow_collector(b, 7)
        await a.send_message("b", {})
        await asyncio.sleep(1)
        assert await seconds_to_stop(b) == pytest.approx(5)
        await asyncio.sleep(10)
        assert got == []
        assert caplog.messages == ["The router stops, and cancels 1 handlers"]

    with_two_routers(scenario)


def test_messages_that_arrive_too_late_wait_at_their_last_hop() -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        got = slow_collector(b, 4)
        await a.send_message("b", {"n": 1})
        await asyncio.sleep(1)
        stopping = asyncio.create_task(b.stop())
        await asyncio.sleep(2)
        await a.send_message("b", {"n": 2})
        await stopping
        await asyncio.sleep(10)
        assert got == [{"n": 1}]
        await b.start()
        await asyncio.sleep(60)
        assert got == [{"n": 1}, {"n": 2}]

    with_two_routers(scenario)


def test_a_handler_that_stops_its_router_does_not_wait_for_itself() -> None:
    async def scenario(nodes: Nodes, a: Any, b: Any) -> None:
        got, waited = collector(a), []

        async def quit_(payload: Any) -> None:
            await b.send_message("a", {"text": "bye"})
            waited.append(await seconds_to_stop(b))

        b.register_handler("default", quit_)
        await a.send_message("b", {})
        await asyncio.sleep(10)
        assert (got, waited) == ([{"text": "bye"}], [0])

    with_two_routers(scenario)


async def test_a_queue_waits_for_a_confirmation_but_not_for_its_messages(tmp_path: Path) -> None:
    may_finish = asyncio.Event()
    started = []

    async def take(payload: Any) -> None:
        started.append(payload)
        await may_finish.wait()

    async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        a, b, c = await nodes.add("a"), await nodes.add("b", queue=queue), await nodes.add("c")
        a.add_route("b", "b", 1, [], True)
        b.add_route("c", "c", 1, [], True)
        b.register_handler("default", take)
        sent = await a.send_message_ex("b", {})
        await until(lambda: started)
        nodes.wires["b"].delay = 3
        got = collector(c)
        message_id = await b.send_message("c", {})
        await until(lambda: nodes.wires["b"].sent)
        nodes.wires["b"].delay = 0.01
        may_finish.set()
        await b.stop()
        assert a.get_stats()["messages_delivered"] == 1
        assert await sent.confirmation
        assert got == []
        assert (await queue.find(message_id)).status.value == "pending"


async def test_the_file_is_saved_if_the_programs_exit_cancels_the_wait(tmp_path: Path) -> None:
    path = str(tmp_path / "hops.json")
    async with Nodes() as nodes:
        a = await nodes.add("a", storage_path=path, save_on_stop_only=True)
        a.add_route("b", "b", 1, [], True)
        nodes.wires["a"].delay = 60
        message_id = await a.send_message("b", {})
        stopping = asyncio.create_task(a.stop())
        await until(lambda: nodes.wires["a"].sent and a._shutdown_task)
        await asyncio.sleep(0)
        a._shutdown_task.cancel()
        await asyncio.wait([stopping])
        assert list(MultiHopRouter("a", storage_path=path)._message_queue) == [message_id]
