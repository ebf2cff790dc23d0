"""Limits, priorities, deadlines, compression and figures, as a node's user sees them. Rates are tested in tests/sim."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from node_pairs import identity, pair, serving
from v12_servers import V12Server
from waiting import until

from peercore import Node
from peercore.metrics import reading
from peercore.node import Bandwidth
from peercore.node.errors import UnknownPeer
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

TEXT = " ".join(f"reading {number % 97} of sensor {number % 13}" for number in range(4000))
LEVELS = ("critical", "high", "normal", "low", "background")


def collect(node: Node) -> list[Any]:
    got: list[Any] = []
    node.on("*", lambda message: got.append(message.type) or message.payload)
    return got


async def stop_all(*tasks: asyncio.Future[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.parametrize("rate", [0, -1, math.nan, True, "fast"])
def test_a_rate_must_be_above_zero(rate: Any) -> None:
    with pytest.raises(ValueError, match="max_bandwidth"):
        Node(identity(1), max_bandwidth=rate)
    with pytest.raises(ValueError, match="rate"):
        Node(identity(1)).set_bandwidth(identity(2).peer_id, rate)


@pytest.mark.parametrize("deadline", [0, -1, math.nan, "soon"])
async def test_a_deadline_must_be_above_zero(deadline: Any) -> None:
    async with pair() as (left, right):
        with pytest.raises(ValueError, match="deadline"):
            await left.send(right.peer_id, "x", deadline=deadline)


@pytest.mark.parametrize("listen", ["tcp://127.0.0.1:0", "tls://127.0.0.1:0", "ws://127.0.0.1:0"])
async def test_nothing_passes_a_limit_that_was_set_before_the_peer_was_known(listen: str) -> None:
    node = Node(identity(1), listen)
    node.set_bandwidth(identity(2).peer_id, 1_000_000)
    async with node, Node(identity(2), None) as other:
        collect(other)
        await other.dial(node.addresses[0])
        await until(lambda: node.links)
        began = time.monotonic()
        await node.send_many(other.peer_id, "x", [os.urandom(1000)] * 400)  # enough writes for shared memory
        assert time.monotonic() - began > 0.29


async def test_a_limit_holds_over_http() -> None:
    async with serving(V12Server("peer")) as url, Node(identity(1), None, max_bandwidth=100_000) as node:
        node.add_peer("old", url)
        began = time.monotonic()
        assert await node.send("old", "note", {"text": "x" * 30_000})
        assert time.monotonic() - began > 0.19
        node.set_bandwidth("old", 1)
        with pytest.raises(TimeoutError):
            await node.send("old", "note", {}, deadline=0.05)
        assert node.bandwidth("old") == Bandwidth()


async def test_peers_share_the_limit_evenly_however_much_waits() -> None:
    async with pair(max_bandwidth=2_000_000) as (node, first), Node(identity(3)) as second:
        for peer in (first, second):
            collect(peer)
            await node.dial(peer.addresses[0])
        flood = asyncio.ensure_future(node.send(first.peer_id, "x", os.urandom(20_000_000), priority="high"))
        await node.send_many(second.peer_id, "x", [os.urandom(1000)] * 500)
        assert 0.6 < node.bandwidth(first.peer_id).bytes_sent / node.bandwidth(second.peer_id).bytes_sent < 1.6
        await stop_all(flood)
        await node.stop(0)


async def test_each_priority_gets_about_twice_the_next() -> None:
    async with pair(max_bandwidth=4_000_000) as (left, right):
        got = collect(right)
        batch = [os.urandom(1000)] * 2000
        sends = [asyncio.ensure_future(left.send_many(right.peer_id, each, batch, priority=each)) for each in LEVELS]
        await until(lambda: len(got) >= 3100)
        shares = Counter(got[:3100])
        assert [shares[each] for each in LEVELS] == pytest.approx([1600, 800, 400, 200, 100], rel=0.3)
        await stop_all(*sends)
        await left.stop(0)


@pytest.mark.integration
async def test_a_full_queue_holds_up_no_other_priority() -> None:
    async with pair(max_queue_bytes=100_000) as (left, right):
        got = collect(right)
        left.set_bandwidth(right.peer_id, 2_000_000)
        large = os.urandom(50_000_000)
        bulk = [asyncio.ensure_future(left.send(right.peer_id, "bulk", large, priority="low")) for _ in range(2)]
        await asyncio.sleep(0)
        for priority in ("critical", "normal", "background"):
            assert len(await left.request(right.peer_id, priority, large[:70_000], priority=priority)) == 70_000
        with pytest.raises(TimeoutError):
            await left.send(right.peer_id, "never", priority="low", deadline=0.01)
        assert "bulk" not in got
        left.set_bandwidth(right.peer_id, None)
        assert all(await asyncio.gather(*bulk))
        assert "never" not in got


@pytest.mark.parametrize("policy", ["block", "error"])
async def test_text_counts_compressed_in_the_queue_of_a_sender_that_cannot_wait(policy: str) -> None:
    async with pair(max_queue_bytes=5 * len(TEXT), queue_policy=policy) as (left, right):
        got = collect(right)
        sends = [left.post(right.peer_id, "text", *[TEXT] * count) for count in (1, 2) * 8]
        sends += [left.send(right.peer_id, "text", TEXT) for _ in range(8)]
        assert all(await asyncio.gather(*sends))
        assert len(got) == 32


async def test_a_late_message_never_arrives_and_takes_none_of_the_line() -> None:
    async with pair() as (left, right):
        got = collect(right)
        left.set_bandwidth(right.peer_id, 1000)
        sends = [asyncio.ensure_future(left.send(right.peer_id, "begun", os.urandom(100_000), deadline=50))]
        await until(lambda: left.bandwidth(right.peer_id).bytes_sent > 500)
        with pytest.raises(TimeoutError, match="deadline"):
            await left.send(right.peer_id, "late", os.urandom(1_000_000), deadline=0.05)
        sends.append(asyncio.ensure_future(left.send(right.peer_id, "next", os.urandom(100_000))))
        left.set_bandwidth(right.peer_id, None)
        assert all(await asyncio.gather(*sends))
        assert got == ["begun", "next"]
        assert left.bandwidth(right.peer_id).bytes_sent < 210_000


async def test_a_deadline_passes_while_the_peer_is_away(tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/peer"
    async with Node(identity(1), None) as node:
        node.add_peer(identity(2).peer_id, address)
        with pytest.raises(TimeoutError):
            await node.send(identity(2).peer_id, "late", deadline=0.05)
        async with Node(identity(2), address) as peer:
            got = collect(peer)
            await node.send(peer.peer_id, "next")
            assert got == ["next"]


async def test_a_slow_line_is_compressed_unless_the_caller_forbids_it() -> None:
    async with pair(max_bandwidth=2_000_000) as (left, right):
        collect(right)
        assert await left.request(right.peer_id, "secret", TEXT, compress=False) == TEXT
        await left.send(right.peer_id, "secret", TEXT, compress=False)
        await left.send(right.peer_id, "noise", os.urandom(10_000))
        assert left.bandwidth(right.peer_id).compression_ratio == right.bandwidth(left.peer_id).compression_ratio == 1
        assert await left.request(right.peer_id, "text", TEXT * 30) == TEXT * 30
        assert min(left.bandwidth(right.peer_id).compression_ratio, right.bandwidth(left.peer_id).compression_ratio) > 5


async def test_a_shared_context_survives_the_restart_of_the_peer(tmp_path: Path) -> None:
    address, got = f"unix://{tmp_path}/peer", []
    reports = [{"sequence": number, "status": "working on the usual things"} for number in range(3000)]
    async with Node(identity(1), None, shared_compression=True, max_bandwidth=20_000) as node:
        node.add_peer(identity(2).peer_id, address)
        sending = asyncio.ensure_future(node.send_many(identity(2).peer_id, "report", reports, priority="low"))
        for done in (lambda: got, sending.done):
            async with Node(identity(2), address) as peer:
                peer.on("report", lambda message: got.append(message.payload))
                await until(done)
                await peer.stop(0)
        assert await sending
        assert list({report["sequence"]: report for report in got}.values()) == reports
        assert node.bandwidth(peer.peer_id).compression_ratio > 4


async def test_spilled_messages_keep_priority_and_secrecy(tmp_path: Path) -> None:
    address, away = f"unix://{tmp_path}/peer", identity(2).peer_id
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as queue:
        options: dict[str, Any] = {"queue_policy": "spill", "queue": queue, "give_up_after": 0.05}
        async with Node(identity(1), None, **options) as node:
            node.add_peer(away, address)
            for priority in reversed(LEVELS):
                assert not await node.send(away, priority, TEXT[:2000], priority=priority, compress=False)
        options["give_up_after"] = 30
        async with Node(identity(2), address) as peer, Node(identity(1), None, max_bandwidth=1e6, **options) as node:
            got: list[Any] = []
            peer.on("*", lambda message: got.append((message.type, message._priority)))
            await node.dial(address)
            await until(lambda: len(got) == len(LEVELS))
            assert sorted(got, key=lambda each: each[1]) == list(zip(LEVELS, range(5), strict=True))
            assert node.bandwidth(away).compression_ratio == 1


async def test_congestion_is_reported_and_ends() -> None:
    async with pair() as (left, right):
        collect(right)
        levels: list[tuple[str, str]] = []
        left.on_congestion(lambda *_: 1 / 0)
        left.on_congestion(lambda *arguments: levels.append(arguments))
        assert left.bandwidth(right.peer_id) == Bandwidth()
        with pytest.raises(UnknownPeer):
            left.bandwidth(identity(3).peer_id)
        left.set_bandwidth(right.peer_id, 100_000)
        sending = asyncio.ensure_future(left.send(right.peer_id, "x", os.urandom(5_000_000)))
        await until(lambda: levels and left.bandwidth(right.peer_id).rtt)
        figures = left.bandwidth(right.peer_id)
        assert figures.congestion == "severe"
        assert 0 < figures.rate <= 100_000
        assert figures.bytes_sent > figures.bytes_received > 0
        metrics = reading.node(left)
        assert (metrics["peer_congestion"], metrics["peer_rate"]) == ({right.peer_id: 3}, {right.peer_id: figures.rate})
        left.set_bandwidth(right.peer_id, None)
        await sending
        await until(lambda: levels[-1][1] == "none")
        assert levels[0] == (right.peer_id, "severe")
