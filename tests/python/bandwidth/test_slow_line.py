"""A real router with a queue, and the real release 0.5.9."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest
from node_pairs import identity

from benchmarks.bandwidth.line import DEVICE, RATE, play, serving, slow_line
from peercore import Node

pytestmark = pytest.mark.integration

RELEASED = Path(__file__).parents[3] / "build" / "released" / "0.5.9"


@pytest.mark.usefixtures("namespaces")
def test_status_reports_take_less_of_the_line_than_their_cbor() -> None:
    with slow_line() as line:
        sizes = play(line, "reports", count=3000, device=DEVICE, node={"shared_compression": True})
    assert sizes["line"] < 0.6 * sizes["cbor"]


@pytest.mark.slow
@pytest.mark.usefixtures("namespaces")
def test_the_background_yields_to_plain_tcp() -> None:
    with slow_line() as line:
        assert 0 < play(line, "beside_tcp", seconds=5, priority="background") < RATE / 4


@pytest.mark.released
async def test_a_released_node_gets_all_that_is_new_in_the_old_form() -> None:
    assert RELEASED.is_dir(), "`make released` builds it"
    with serving(None, RELEASED) as introduction:
        old = json.loads(introduction)
        async with Node(identity(1), None, shared_compression=True, max_bandwidth=20e6) as node:
            node.add_peer(old["id"], old["address"])
            payloads = ["small", "text " * 1000, os.urandom(100_000), os.urandom(1_500_000)]
            kinds = [(each, priority) for each in payloads for priority in ("critical", "high", "low", "background")]
            for before in (0, len(kinds)):  # at first its version is unknown
                sends = [node.send(old["id"], "data", each, priority=priority) for each, priority in kinds]
                sends += [node.send(old["id"], "data", "late", priority="low", deadline=1e-9)]
                asks = [node.request(old["id"], "echo", each, priority=level, compress=False) for each, level in kinds]
                *sent, late, echoes = await asyncio.gather(*sends, asyncio.gather(*asks), return_exceptions=True)
                assert sent == [True] * len(kinds)
                assert isinstance(late, asyncio.TimeoutError)
                assert echoes == [each for each, _ in kinds]
                assert await node.request(old["id"], "count") == before + len(kinds)
            assert node.bandwidth(old["id"]).compression_ratio > 1
            assert node.get_stats()["links_opened"] == 1
