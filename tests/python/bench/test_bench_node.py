"""The harness that measures nodes: it counts what arrives, and says what is not there to compare with."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from peercore.bench import node, node_asking, node_rivals, node_tcp
from peercore.bench.baseline import find
from peercore.bench.node_kinds import IROH, NODE, STREAMS
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import QUICK


class Forgetful(node_asking.NodeTalker):
    """Leaves out the last message, and half an answer."""

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
        await super().tell(payloads[:-1], burst)

    async def ask(self, payload: bytes) -> bytes:
        return (await super().ask(payload))[::2]


def test_lost_messages_and_wrong_answers_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_rivals, "NodeTalker", Forgetful)
    loop = asyncio.new_event_loop()
    bench = node.NodeBench(QUICK, loop, find().load("connection_pool"), missing={"zenoh": "no", "nats-py": "no"})
    with bench.open([NODE, STREAMS]) as bench.talkers:
        with pytest.raises(ResultsDiffer, match="999 messages of 1000 arrived"):
            node.one_way_rows(bench)
        with pytest.raises(ResultsDiffer, match="something else than it was asked"):
            node.request_rows(bench)
    loop.close()


def test_what_was_not_measured_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_rivals, "installed", lambda module: None)
    row = node_rivals.row_beside(node_rivals.rivals(), "work", 6, IROH, {NODE: [1.0]})
    assert (row.verdict, row.note, row.opponent) == ("not installed", "pip install iroh", IROH)


def test_without_namespaces_the_rows_over_tcp_say_why(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    rows = node_tcp.tcp_rows(find().folder, QUICK)
    assert {(row.verdict, row.note) for row in rows} == {
        ("not measured", "no network namespaces: apt-get install iproute2")
    }
