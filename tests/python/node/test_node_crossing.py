"""Nodes that are in each other's way: full queues on both sides, calls that come amid others."""

from __future__ import annotations

import asyncio
import os
from datetime import datetime, timedelta, tzinfo
from pathlib import Path
from typing import Any

import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node
from peercore.node.errors import RequestFailed
from peercore.queue.offline_queue import PersistentOfflineQueue


async def test_two_nodes_that_ask_each_other_for_more_than_their_queues_hold_get_it() -> None:
    blob = os.urandom(1_500_000)
    async with pair(max_queue_bytes=4 << 20) as (left, right):
        asked = []
        for node, other in ((left, right), (right, left)):
            node.on("get", lambda _: blob)
            await left.dial(right.addresses[0])
            asked += [node.request(other.peer_id, "get", number, timeout=50) for number in range(12)]
        assert [len(answer) for answer in await asyncio.gather(*asked)] == [len(blob)] * 24


class Zone(tzinfo):
    """A time zone that calls somebody whenever it is asked for its offset, as encoding a moment does."""

    def __init__(self, asked: Any) -> None:
        self.asked = asked

    def utcoffset(self, _: datetime | None) -> timedelta:
        self.asked()
        return timedelta(0)


async def test_answers_that_wait_for_room_are_not_encoded_again_and_again() -> None:
    encoded = []
    answer = [datetime(2026, 7, 1, tzinfo=Zone(lambda: encoded.append(1))), os.urandom(60_000)]
    async with pair(max_queue_bytes=65_536) as (left, right):
        right.on("get", lambda _: answer)
        await asyncio.gather(*(left.request(right.peer_id, "get") for _ in range(100)))
    assert len(encoded) <= 400


async def test_what_is_sent_while_a_payload_is_encoded_does_not_take_its_place() -> None:
    async with pair() as (left, right):
        got = []

        @right.on("order")
        def take(message: Any) -> Any:
            got.append(message.payload[1])
            return message.payload[1]

        await left.dial(right.addresses[0])
        payload = [datetime(2026, 7, 1, tzinfo=Zone(lambda: left.post(right.peer_id, "other", "else"))), "as ordered"]
        assert await left.send(right.peer_id, "order", payload)
        assert await left.post(right.peer_id, "order", payload)
        assert await left.request(right.peer_id, "order", payload) == "as ordered"
    assert got == ["as ordered"] * 3


async def test_posting_goes_on_while_others_are_only_not_acknowledged() -> None:
    async with pair() as (left, right):
        got = []
        right.on("size", lambda message: got.append(len(message.payload)))
        await left.dial(right.addresses[0])
        posted = [left.post(right.peer_id, "size", *payloads) for payloads in ([b"a", bytes(100_000)], [], [b"bc"])]
        assert left._core.send_nowait(right.peer_id, "size", [b"def"]) == 1
        assert await asyncio.gather(*posted) == [True] * 3
        await until(lambda: len(got) == 4)


async def test_a_request_is_not_overtaken_by_later_messages_while_the_queue_is_full() -> None:
    async with pair(max_queue_bytes=70_000) as (left, right):
        got: list[int] = []
        right.on("fill", lambda _: None)
        right.on("number", lambda message: got.append(message.payload))
        fill = [left.send(right.peer_id, "fill", os.urandom(60_000)) for _ in range(10)]
        calls = [(left.send if number % 2 else left.request)(right.peer_id, "number", number) for number in range(8)]
        await asyncio.gather(*fill, *calls)
    assert got == list(range(8))


async def test_a_node_that_is_started_while_it_stops_runs_again() -> None:
    closing, go_on = asyncio.Event(), asyncio.Event()

    class SlowPool:
        async def stop(self) -> None:
            closing.set()
            await go_on.wait()

    async with Node(identity(1)) as node:
        node._http._pool = SlowPool()  # type: ignore[assignment]
        stops = [asyncio.ensure_future(node.stop())]
        await closing.wait()
        start = asyncio.ensure_future(node.start())
        stops.append(asyncio.ensure_future(node.stop()))
        await asyncio.sleep(0.01)
        assert not any(call.done() for call in (start, *stops))
        go_on.set()
        await asyncio.wait_for(asyncio.gather(start, *stops), 10)
        assert node.addresses


async def test_of_two_starts_at_once_one_is_refused(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(tmp_path / "queue.db") as queue:
        node = Node(identity(1), queue_policy="spill", queue=queue)
        outcomes = await asyncio.gather(node.start(), node.start(), return_exceptions=True)
        await node.stop()
    assert sorted(type(outcome).__name__ for outcome in outcomes) == ["NoneType", "RuntimeError"]


async def test_a_failure_may_name_a_file_whose_name_is_no_utf8() -> None:
    def fail(_: Any) -> None:
        raise ValueError("cannot read " + os.fsdecode(b"M\xfcller.txt"))

    async def fail_later(message: Any) -> None:
        fail(message)

    async with pair() as (left, right):
        for handler in (fail, fail_later):
            right.on("read", handler)
            with pytest.raises(RequestFailed, match=r"ValueError: cannot read M\\udcfcller.txt"):
                await left.request(right.peer_id, "read", timeout=10)


async def test_an_answer_whose_own_code_fails_is_a_failure() -> None:
    def answer(_: Any) -> datetime:
        return datetime(2026, 1, 1, tzinfo=tzinfo())

    async def answer_later(message: Any) -> datetime:
        return answer(message)

    async with pair() as (left, right):
        for handler in (answer, answer_later):
            right.on("when", handler)
            with pytest.raises(RequestFailed, match="NotImplementedError: a tzinfo subclass must implement utcoffset"):
                await left.request(right.peer_id, "when", timeout=10)


async def test_a_node_that_stops_waits_for_room_for_its_last_answers() -> None:
    async def answer(_: Any) -> bytes:
        await asyncio.sleep(0.2)
        return os.urandom(70_000)

    async with pair(max_queue_bytes=100_000) as (left, right):
        right.on("get", answer)
        asked = [asyncio.ensure_future(left.request(right.peer_id, "get", timeout=20)) for _ in range(20)]
        await until(lambda: right.get_stats()["handlers_running"] == 20)
        await right.stop()
        assert [len(answer) for answer in await asyncio.gather(*asked)] == [70_000] * 20


@pytest.mark.slow
async def test_messages_that_unpack_to_much_come_in_several_turns() -> None:
    together: list[int] = []
    async with pair() as (left, right):
        right.on("bulk", lambda messages: together.append(len(messages)), together=True)
        await left.dial(right.addresses[0])
        assert await left.send_many(right.peer_id, "bulk", [[[]] * 60_000] * 200)
        await until(lambda: sum(together) == 200)
    assert max(together) < 50
