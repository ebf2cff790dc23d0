"""The CBOR codec keeps no memory, and stands being entered again while it works."""

import contextlib
import datetime as dt
import gc
import sys
from collections.abc import Callable
from typing import Any

import pytest
from cbor_values import MESSAGE
from interpreter import blocks_kept_by, collects_at_the_threshold, in_threads

from peercore.cbor import CborError, decode, encode

UTC = dt.UTC
VALUE = {
    "kinds": [1, 2.5, "text", "é", b"bytes", None, True, [], {}, (), 2**80, -(2**90), {1, (2, "b")}],
    "when": [dt.datetime(2026, 1, 1, tzinfo=UTC), dt.datetime(2026, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=1)))],
    (1, 2): {"x" * 70: 1},
}
GOOD = encode(VALUE)
BIG = encode([{"id": number, "name": f"agent-{number}", "tags": ["x", "y"]} for number in range(300)])


def read_broken() -> None:
    """Stop the reader at every byte, with every kind of value in hand."""
    for size in range(len(GOOD)):
        for data in (GOOD[:size], GOOD[:size] + b"\xff" + GOOD[size:]):
            with contextlib.suppress(CborError):
                decode(data)


def write_refused() -> None:
    """Stop the writer inside every kind of container."""
    for bad in ([VALUE, object()], {"a": 1, "b": {(1, object()): 2}}, {(1, object())}, {1: "\ud800"}, [VALUE, UTC]):
        with contextlib.suppress(TypeError, ValueError):
            encode(bad)


@pytest.mark.parametrize(
    "work",
    [lambda: decode(GOOD), lambda: decode(BIG), lambda: encode(VALUE), lambda: encode(MESSAGE), write_refused],
    ids=["read", "read big", "written", "written plainly", "refused"],
)
def test_nothing_is_kept(work: Callable[[], object]) -> None:
    # One block kept each time would be three hundred; Python's own free lists keep some.
    assert blocks_kept_by(work) < 150


def test_nothing_is_kept_of_what_breaks_off() -> None:
    read_broken()
    gc.collect()
    before = sys.getallocatedblocks()
    for _ in range(5):
        read_broken()
    gc.collect()
    assert sys.getallocatedblocks() - before < len(GOOD)


def test_shared_objects_are_counted_right() -> None:
    shared = (None, True, False, 1, "", (), UTC)
    before = [sys.getrefcount(one) for one in shared]
    for _ in range(200):
        decode(GOOD)
        encode(VALUE)
    after = [sys.getrefcount(one) for one in shared]
    assert all(abs(now - then) < 100 for now, then in zip(after, before, strict=True))


@collects_at_the_threshold
def test_unfinished_lists_are_hidden_from_the_collector() -> None:
    inside: list[object] = []

    def collect(phase: str, info: object) -> None:
        # A list with places that hold nothing yet would end the interpreter here.
        inside.extend(repr(found)[:0] for found in gc.get_objects(0) if type(found) in (list, tuple))
        inside.append(decode(GOOD))
        inside.append(encode(MESSAGE))

    expected = decode(BIG)
    thresholds = gc.get_threshold()
    gc.callbacks.append(collect)
    gc.set_threshold(50)
    try:
        for _ in range(3):
            assert decode(BIG) == expected
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(collect)
    assert encode(MESSAGE) in inside
    assert gc.is_tracked(expected)
    assert all(gc.is_tracked(entry["tags"]) for entry in expected)


class Meddler(dt.tzinfo):
    """A time zone that does something when it is asked for its offset."""

    def __init__(self, deed: Callable[[], object]) -> None:
        self.deed = deed

    def utcoffset(self, when: dt.datetime | None) -> dt.timedelta:
        self.deed()
        return dt.timedelta(hours=2)


def test_a_value_changed_while_it_is_written() -> None:
    later = [[str(number)] for number in range(50)]
    holder: dict[str, Any] = {}

    def empty() -> None:
        holder.clear()
        later.clear()
        gc.collect()
        encode(MESSAGE)

    holder |= {"a": dt.datetime(2026, 1, 1, tzinfo=Meddler(empty)), "b": ["kept"] * 2, "c": {"d": ["kept too"]}}
    assert decode(encode(holder))["c"] == {"d": ["kept too"]}
    assert holder == {}
    later[:] = [dt.datetime(2026, 1, 1, tzinfo=Meddler(empty)), ["gone"]]
    with pytest.raises(ValueError, match="the list was changed while it was written"):
        encode(later)


def test_an_error_of_a_time_zone_is_its_own() -> None:
    def fail() -> None:
        raise LookupError("no such zone")

    with pytest.raises(LookupError, match="no such zone"):
        encode({"a": [dt.datetime(2026, 1, 1, tzinfo=Meddler(fail))]})


def test_many_threads_at_once() -> None:
    wrong: list[object] = []
    zone = Meddler(lambda: None)  # lets other threads in

    def work(number: int) -> None:
        value = {"id": number, "when": dt.datetime(2026, 1, 1, tzinfo=zone), "text": str(number) * 50}
        expected = {**value, "when": dt.datetime(2026, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=2)))}
        wrong.extend(value for _ in range(300) if decode(encode(value)) != expected)

    in_threads(work, 6)
    assert wrong == []
