"""The ordered stream on links."""

import asyncio
import contextlib
from random import Random

import pytest
from node_pairs import pair
from stream_proxy import proxy_to
from waiting import until

from peercore import cbor
from peercore.node import Protocol, ordered
from peercore.node.errors import MessageTooLarge, NodeClosed, SendQueueFull
from peercore.node.ordered import PIECE_BYTES, OrderedStream

LIMIT = 6 << 20


class End(Protocol):
    def __init__(self, node):
        super().__init__(node)
        self.id, self.got, self.invalid, self.accepts_large = node.peer_id, [], [], True
        self.stream = OrderedStream(
            self,
            "ordered",
            lambda _, message: self.got.append(message),
            max_bytes=LIMIT,
            on_invalid=lambda _, error: self.invalid.append(error),
            accepts_large=lambda _: self.accepts_large,
        )

    def on_start(self):
        self.stream.clear()


@contextlib.asynccontextmanager
async def ends(**options):
    async with pair(**options) as (left, right), End(left) as near, End(right) as far:
        yield near, far


def pieces(tag, message):
    """The pieces as the format's page describes them."""
    data = cbor.encode(message)
    return [[tag * 8, start, len(data), data[start : start + 64_000]] for start in range(0, len(data), 64_000)]


async def received(near, far, payloads):
    far.got.clear()
    await near.node.send_many(far.id, "ordered", [*payloads, cbor.encode("end")])
    await until(lambda: "end" in far.got)
    return far.got[:-1]


@pytest.mark.parametrize("options", [{}, {"max_queue_bytes": 100_000}])
async def test_messages_of_all_size_classes_keep_their_order(options):
    sizes = [5 << 20, 0, 100_000, 1, *range(PIECE_BYTES - 4, PIECE_BYTES), 2 * PIECE_BYTES - 5]
    messages = [*(Random(size).randbytes(size) for size in sizes), None, {"a": [1]}]
    async with ends(**options) as (near, far):
        for message in messages:
            near.stream.post(far.id, message)
        assert near.stream.is_congested(far.id) == bool(options)
        await near.stream.drain(far.id)
        await until(lambda: len(far.got) == len(messages))
        assert far.got == messages


async def test_keys_take_turns_and_each_keeps_its_order():
    async with ends() as (near, far):
        for key, size in (("bulk", 100_000), ("small", 1)):
            for number in range(5):
                near.stream.post(far.id, [key, number, bytes(size)], key)
        await until(lambda: len(far.got) == 10)
        order = [tuple(each[:2]) for each in far.got]
        assert order.index(("small", 0)) <= 2
        assert sorted(order, key=lambda each: each[0]) == sorted(order)


@pytest.mark.parametrize("what", ["protocol", "node"])
async def test_what_waits_for_the_window_still_leaves_at_a_stop(what):
    messages = [bytes(1 << 20), "last"]
    async with ends() as (near, far):
        await near.node.dial(far.node.addresses[0])  # a node that stops abandons its dials
        for message in messages:
            near.stream.post(far.id, message)
        await (near if what == "protocol" else near.node).stop()
        await until(lambda: far.got == messages)


async def test_a_link_that_is_cut_within_a_message_loses_nothing():
    message = Random(1).randbytes(5 << 20)
    async with (
        ends(max_queue_bytes=200_000, shared_memory=False) as (near, far),
        proxy_to(far.node.addresses[0], 0.005) as proxy,
    ):
        near.node.add_peer(far.id, proxy.address)
        near.stream.post(far.id, message)
        await until(lambda: far.stream._incomplete)
        proxy.cut()
        await until(lambda: far.got)
        assert far.got == [message]


async def test_a_message_that_lacks_pieces_is_dropped_and_is_not_invalid():
    first, second = pieces(b"a", b"1" * 150_000), pieces(b"b", b"2" * 150_000)
    async with ends() as (near, far):
        for broken in (first[1:], first[:2], first[::2], first[:1] + second[1:]):
            assert await received(near, far, broken + second) == [b"2" * 150_000]
        far.accepts_large = False
        assert await received(near, far, first) == far.invalid == []


async def test_an_incomplete_message_expires(monkeypatch):
    monkeypatch.setattr(ordered, "_STALE_S", 0.01)
    async with ends() as (near, far):
        await received(near, far, pieces(b"a", bytes(100_000))[:1])
        await until(lambda: not far.stream._incomplete)


async def test_malformed_pieces_are_reported():
    random, values = Random(2), [b"", b"\xff" * 8, -1, 0, 8, 1 << 63, None, "a", 0.5, []]
    bad = [random.choices(values, k=random.choice([0, 3, 4, 4, 4, 5])) for _ in range(2000)]
    bad += [*values, [bytes(8), 0, LIMIT + 1, bytes(PIECE_BYTES)], cbor.encode(bytes(PIECE_BYTES))]
    async with ends() as (near, far):
        assert await received(near, far, bad) == []
        assert len(far.invalid) == len(bad)


@pytest.mark.parametrize("end", ["given up", "discarded", "stopped"])
async def test_what_waits_for_an_absent_peer_is_bounded_and_ends(end, monkeypatch):
    monkeypatch.setattr(ordered, "_MAX_BACKLOG_BYTES", 500_000)
    async with ends(max_queue_bytes=100_000, give_up_after=0.2) as (near, far):
        await far.node.stop()
        with pytest.raises(MessageTooLarge):
            near.stream.post(far.id, bytes(LIMIT))
        near.stream.post(far.id, Random(3).randbytes(5 << 20))
        with pytest.raises(SendQueueFull):
            near.stream.post(far.id, 1)
        if end == "discarded":
            near.stream.discard(far.id)
        elif end == "stopped":
            await near.stop()
            with pytest.raises(NodeClosed):
                near.stream.post(far.id, 1)
        assert near.stream.is_congested(far.id) == (end == "given up")
        await asyncio.wait_for(near.stream.drain(far.id), 10)
