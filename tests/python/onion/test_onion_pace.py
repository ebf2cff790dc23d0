"""Packets leave at a pace that does not depend on whether there is something to say."""

from __future__ import annotations

import asyncio

import pytest
from onion_nodes import network
from waiting import until

from peercore.node.errors import SendQueueFull
from peercore.onion.pace import MAX_WAITING, Pace


class Line:
    """Takes what a pace sends."""

    def __init__(self) -> None:
        self.sent = []

    def send(self, peer_id, packet):
        self.sent.append((peer_id, packet))


async def test_what_waits_goes_in_order_and_cover_in_between():
    line = Line()
    pace = Pace(500, line.send, lambda: ("relay", b"cover"))
    await until(lambda: len(line.sent) > 3)
    gone = pace.add("peer", [b"1", b"2", b"3"])
    assert pace.delay == 4 / 500
    await gone
    await until(lambda: line.sent[-1] == ("relay", b"cover"))
    pace.stop()
    assert [packet for peer, packet in line.sent if peer == "peer"] == [b"1", b"2", b"3"]


async def test_words_do_not_make_it_faster():
    """As many ticks bring as many packets, whatever was added meanwhile."""
    line, ticks = Line(), 0
    pace = Pace(1000, line.send, lambda: ("relay", b"cover"))
    tick = pace._tick

    def counted():
        nonlocal ticks
        ticks += 1
        tick()

    pace._timer.cancel()
    pace._tick = counted
    pace._timer = pace._wait()
    for _ in range(20):
        pace.add("peer", [b"word"])
    await until(lambda: ticks > 50)
    assert len(line.sent) == ticks
    pace.stop()


async def test_stopping_sends_what_waits():
    line = Line()
    pace = Pace(0.001, line.send, lambda: None)
    gone = pace.add("peer", [b"1", b"2"])
    pace.stop()
    await gone
    assert [packet for _, packet in line.sent] == [b"1", b"2"]


async def test_only_so_much_waits():
    pace = Pace(0.001, Line().send, lambda: None)
    pace.add("peer", [b"1"] * MAX_WAITING)
    with pytest.raises(SendQueueFull, match="are queued already"):
        pace.add("peer", [b"1"])
    pace.stop()


@pytest.mark.parametrize("rate", [0, -1, 1001, float("nan")])
async def test_a_pace_that_cannot_be(rate):
    with pytest.raises(ValueError, match="packets_per_s must be"):
        Pace(rate, Line().send, lambda: None)


async def test_a_node_that_keeps_a_pace_sends_packets_of_one_size():
    async with network(5) as nodes:
        alice, bob, *relays = nodes
        bob.on("ask", lambda message: message.payload)
        sizes = set()
        first = alice.onion._protocol.send_nowait

        def told(peer_id, message_type, *payloads, undo):
            sizes.update(len(payload) for payload in payloads)
            return first(peer_id, message_type, *payloads)

        alice.onion._protocol.send_nowait = told
        alice.onion.keep_pace(200)
        assert await alice.onion.request(bob.peer_id, "ask", "short") == "short"
        assert await alice.onion.send(bob.peer_id, "ask", "not confirmed", confirm=False)
        await until(lambda: alice.onion.get_stats()["cover_returned"] > 5)
        assert sizes == {32_768}
        alice.onion.keep_pace(None)
        sent = alice.onion.get_stats()["cover_sent"]
        assert await alice.onion.request(bob.peer_id, "ask", "short") == "short"
        assert alice.onion.get_stats()["cover_sent"] == sent
        assert 2_048 in sizes or 8_192 in sizes
        assert all(relay.onion.get_stats()["not_a_relay"] == 0 for relay in relays)


async def test_a_node_that_starts_again_keeps_its_pace():
    async with network(5) as (alice, *_):
        alice.onion.keep_pace(200)
        await alice.stop()
        sent = alice.onion.get_stats()["cover_sent"]
        await alice.start()
        await until(lambda: alice.onion.get_stats()["cover_sent"] > sent)
        alice.onion.keep_pace(None)
        await alice.stop()
        await alice.start()
        assert alice.onion._pace is None


async def test_without_relays_a_pace_is_silent():
    async with network(2) as (alice, _):
        alice.onion.keep_pace(1000)
        await asyncio.sleep(0.05)
        assert alice.onion.get_stats()["cover_sent"] == 0
