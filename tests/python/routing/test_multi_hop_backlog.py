"""Multi-hop routers whose messages lie in a PersistentOfflineQueue (`queue=`)."""

from __future__ import annotations

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

import pytest
from hop_nodes import Nodes, collector, forwarded
from waiting import until

from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue


async def test_what_has_gone_while_the_file_was_busy_is_not_sent_again_by_the_next_start(tmp_path: Path) -> None:
    path = str(tmp_path / "hops.db")
    async with PersistentOfflineQueue(path, busy_timeout=0.1) as queue, Nodes() as nodes:
        await nodes.add("b")
        a = await nodes.add("a", queue=queue)
        wire = nodes.wires["a"]
        a.add_route("b", "b", 1, [], True)
        wire.delay = 0.2
        await a.send_message("b", {})
        other = sqlite3.connect(path, isolation_level=None)
        other.execute("BEGIN IMMEDIATE")
        await asyncio.sleep(0.4)
        await a.stop()
        other.execute("COMMIT")
        other.close()
        await a.start()
        a._sender.transport = wire
        await asyncio.sleep(0.2)
        assert len(wire.sent) == 1


async def test_what_goes_while_a_start_reads_the_file_is_not_sent_again(tmp_path: Path) -> None:
    sent, read = [], asyncio.Event()

    class Own(MultiHopRouter):
        async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
            await read.wait()
            sent.append(message["payload"])
            return True

    class Slow(PersistentOfflineQueue):
        async def records(self, **which: Any) -> Any:
            rows = await super().records(**which)
            read.set()
            await asyncio.sleep(0.3)  # the message goes, and the file says so
            return rows

    async with Slow(str(tmp_path / "hops.db")) as queue:
        router = Own("a", queue=queue)
        router.add_route("b", "b", 1, [], True)
        await router.send_message("b", {})
        await router.start()
        await asyncio.sleep(0.1)
        await router.stop()
        assert sent == [{}]
        assert (await queue.get_stats()).pending == 0


async def test_a_full_queue_that_blocks_gets_empty_again(tmp_path: Path) -> None:
    full = PersistentOfflineQueue(str(tmp_path / "hops.db"), max_messages=5, on_full="block")
    async with full as queue, Nodes() as nodes:
        got = collector(await nodes.add("b"))
        a = await nodes.add("a", queue=queue)
        a.add_route("b", "b", 1, [], True)
        await asyncio.wait_for(asyncio.gather(*(a.send_message("b", {"n": n}) for n in range(20))), 20)
        await until(lambda: len(got) == 20)


async def test_a_stranger_cannot_touch_the_applications_own_messages(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        await queue.enqueue("me", "shop", "order", {}, message_id="order-17")
        relay = await nodes.add("b", queue=queue)
        relay.add_route("d", "d", 1, [], True)
        assert await relay._receive_one("a", forwarded("order-17")) == "queue_full"
        cancelled = asyncio.ensure_future(relay._receive_one("a", forwarded("order-17")))
        await asyncio.sleep(0)
        cancelled.cancel()
        await relay.stop()
        order = await queue.find("order-17")
        assert (order.status.value, order.retry_count) == ("pending", 0)


async def test_what_was_handed_over_and_is_still_listed_is_not_sent_by_the_next_process(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        b = await nodes.add("b")
        b.add_route("c", "c", 1, [], True)
        a = await nodes.add("a", queue=queue, keep_forwarded=True)
        a.add_route("c", "b", 2, [])
        message_id = await a.send_message("c", {})
        await until(lambda: nodes.wires["a"].sent)
        await a.stop()
        assert list(a._message_queue) == [message_id]
        assert (await queue.find(message_id)).status.value == "delivered"


async def test_a_full_queue_refuses_a_message_as_a_full_router_does(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(str(tmp_path / "hops.db"), max_messages=1) as queue:
        router = MultiHopRouter("a", queue=queue)
        router.add_route("b", "b", 1, [], True)
        assert await router.send_message("b", {})
        assert await router.send_message("b", {}) is None
        assert (await router.send_message_ex("b", {})).reason == "queue_full"
        assert len(router._message_queue) == 1


async def test_a_message_whose_storing_was_cancelled_is_taken_when_it_comes_again(tmp_path: Path) -> None:
    class Cancelled(PersistentOfflineQueue):
        async def enqueue(self, *arguments: Any, **options: Any) -> str:
            known = await self.find(options["message_id"])
            await super().enqueue(*arguments, **options)
            if known is None:
                raise asyncio.CancelledError
            return options["message_id"]

    async with Cancelled(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        got = collector(await nodes.add("d"))
        relay = await nodes.add("b", queue=queue)
        relay.add_route("d", "d", 1, [], True)
        for message_id, noted in (("m1", True), ("m2", False)):
            with pytest.raises(asyncio.CancelledError):
                await relay._receive_one("a", forwarded(message_id))
            if noted:
                await relay._backlog.flush()
            assert await relay._receive_one("a", forwarded(message_id)) == "queued"
        await until(lambda: len(got) == 2)
        await relay.stop()
        assert (await queue.get_stats()).delivered == 2


async def test_two_may_note_at_once_what_has_gone(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        await nodes.add("b")
        a = await nodes.add("a", queue=queue)
        a.add_route("b", "b", 1, [], True)
        for _ in range(5):
            await a.send_message("b", {})
        await until(lambda: not a._message_queue)
        assert await asyncio.gather(a._backlog.flush(), a._backlog.flush()) == [True, True]
        assert (await queue.get_stats()).pending == 0


async def test_what_has_gone_is_noted_in_few_commits(tmp_path: Path) -> None:
    class Counting(PersistentOfflineQueue):
        running = most = 0

        async def mark_delivered(self, message_id: str) -> None:
            self.running += 1
            self.most = max(self.most, self.running)
            await super().mark_delivered(message_id)
            self.running -= 1

    async with Counting(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        collector(await nodes.add("b"))
        a = await nodes.add("a", queue=queue)
        a.add_route("b", "b", 1, [], True)
        await asyncio.gather(*(a.send_message("b", {}) for _ in range(50)))
        await until(lambda: not a._message_queue)
        await a.stop()
        assert queue.most > 10
        assert (await queue.get_stats()).delivered == 50
