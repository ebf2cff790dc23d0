"""The native JSON reader and writer keep no memory but the small table of keys, and stand being entered again."""

import gc
import json
import random
import sys
from collections.abc import Callable

import pytest
from interpreter import blocks_kept_by, collects_at_the_threshold, in_threads
from json_texts import mutated, outcome, python_reads, random_value

from peercore._core import json_body, read_json

pytestmark = pytest.mark.integration

GOOD = '{"a": [1, 2.5, "text", "é\\n", null, true, {"b": {}}, [], 1e400, 123456789012345678901], "k": "東"}'.encode()
# Broken at every place, so every step is left with values in hand.
BROKEN = [GOOD[:size] for size in range(len(GOOD))] + [GOOD[:size] + b"!" + GOOD[size:] for size in range(len(GOOD))]
BIG = json.dumps([{"id": number, "name": f"agent-{number}", "tags": ["x", "y"]} for number in range(140)]).encode()


def read_broken() -> None:
    for text in BROKEN:
        outcome(read_json, text)


@pytest.mark.parametrize(
    "work",
    [
        lambda: read_json(GOOD),
        lambda: read_json(BIG),
        lambda: read_json(BIG[:-1] + b" "),
        pytest.param(read_broken, marks=pytest.mark.slow),
        lambda: json_body(json.loads(BIG)),
        lambda: json_body({"a": [1, 2.5, {3: 2**80}, float("nan")], "b": "é"}),
        lambda: outcome(json_body, [1, "text", {"a": object}]),
    ],
    ids=["good", "big", "broken late", "broken", "written", "written by python", "refused"],
)
def test_nothing_is_kept(work: Callable[[], object]) -> None:
    # One block kept each time would be three hundred; Python's own free lists keep some.
    assert blocks_kept_by(lambda: outcome(lambda _: work(), b"")) < 200


def test_shared_objects_are_counted_right() -> None:
    before = [sys.getrefcount(shared) for shared in (None, True, False, 1, "")]
    for _ in range(200):
        read_json(b'[null, true, false, 1, "", "a", NaN]')
        read_broken()
    after = [sys.getrefcount(shared) for shared in (None, True, False, 1, "")]
    # A reference lost or kept would be so two hundred times.
    assert all(abs(now - then) < 100 for now, then in zip(after, before, strict=True))


def test_keys_of_a_hostile_peer_fill_no_more_than_the_table() -> None:
    texts = [json.dumps({f"key-{number}": number}).encode() for number in range(20_000)]
    gc.collect()
    before = sys.getallocatedblocks()
    for text in texts:
        read_json(text)
    gc.collect()
    assert sys.getallocatedblocks() - before < 1_500


def test_a_key_is_one_object() -> None:
    first, second = read_json(b'[{"common key": 1}, {"common key": 2}]')
    assert next(iter(first)) is next(iter(second))


@collects_at_the_threshold
def test_reading_inside_a_garbage_collection() -> None:
    inside: list[object] = []

    def collect(phase: str, info: object) -> None:
        inside.append(read_json(b'{"id": 1, "name": [{"inside": {}}], "tags": "x"}'))

    thresholds = gc.get_threshold()
    gc.callbacks.append(collect)
    gc.set_threshold(3)
    try:
        for _ in range(20):
            assert read_json(BIG) == json.loads(BIG)
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(collect)
    assert len(inside) > 100
    assert all(value == inside[0] for value in inside)


def test_many_threads_at_once() -> None:
    wrong: list[bytes] = []

    def read(seed: int) -> None:
        source = random.Random(seed)
        for _ in range(300):
            value = random_value(source)
            text = mutated(source)
            if (
                outcome(read_json, text) != outcome(python_reads, text)
                or json_body(value) != json.dumps(value).encode()
            ):
                wrong.append(text)

    in_threads(read, 6)
    assert wrong == []


def test_containers_are_seen_by_the_garbage_collector() -> None:
    value = read_json(b'{"list": [[1], {"a": []}], "dict": {"b": {"c": []}}}')
    assert gc.is_tracked(value)
    assert gc.is_tracked(value["list"])
    value["list"].append(value)
    marker = id(value)
    del value
    gc.collect()
    assert all(id(found) != marker for found in gc.get_objects())
