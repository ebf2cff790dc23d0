"""The harness that measures multi-hop routers: its nodes, its ways, and what it takes for equal work."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from peercore.bench import hop_calls, hop_line, hop_memory
from peercore.bench.baseline import find, load_file
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import QUICK

BASELINE = load_file(find().file("multi_hop_router"))


def test_a_payload_has_the_size_that_the_rows_name() -> None:
    assert len(json.dumps(hop_calls.PAYLOAD)) == 200


def test_a_side_that_loses_messages_is_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = hop_calls.HopBench(BASELINE, BASELINE, "baseline", replace(QUICK, rounds=1))
    monkeypatch.setattr(BASELINE.MultiHopRouter, "get_route", lambda *_: None)
    with pytest.raises(ResultsDiffer, match="0 messages are in the queue, not 100"):
        hop_calls.send_row(bench)


def test_a_probe_that_fails_says_why() -> None:
    with pytest.raises(RuntimeError, match="No such file"):
        hop_memory.probe("no_such_file.py", 10)


def test_ways_are_the_shortest_ones() -> None:
    neighbours = {"a": ["b", "d"], "b": ["a", "c"], "c": ["b", "d"], "d": ["c", "a"]}
    assert hop_line.ways_from("a", neighbours) == [
        ("b", "b", 1, ["a", "b"], True),
        ("d", "d", 1, ["a", "d"], True),
        ("c", "b", 2, ["a", "b", "c"], False),
    ]
