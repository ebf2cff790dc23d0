"""What values are in CBOR: the examples of RFC 8949, each kind of object, and the order of keys."""

import collections
import datetime as dt
import enum
import inspect
import json
import pickle
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from cbor_values import MESSAGE, VALUES, same
from hypothesis import given

from peercore._core import encode_cbor_in_order
from peercore.cbor import CborError, decode, encode

EXAMPLES = json.loads((Path(__file__).parents[2] / "data/cbor/rfc8949_appendix_a.json").read_text())
UTC = dt.UTC
# What JSON has no form for.
SPOKEN = {
    "Infinity": float("inf"),
    "-Infinity": float("-inf"),
    "NaN": float("nan"),
    '0("2013-03-21T20:04:00Z")': dt.datetime(2013, 3, 21, 20, 4, tzinfo=UTC),
    "1(1363896240)": dt.datetime(2013, 3, 21, 20, 4, tzinfo=UTC),
    "1(1363896240.5)": dt.datetime(2013, 3, 21, 20, 4, 0, 500_000, UTC),
    "h''": b"",
    "h'01020304'": b"\1\2\3\4",
    "{1: 2, 3: 4}": {1: 2, 3: 4},
}
REFUSED = {
    "undefined": "simple value 23 is not accepted",
    "simple(16)": "simple value 16 is not accepted",
    "simple(24)": "reserved initial byte",  # as RFC 8949 has it; RFC 7049 allowed it
    "simple(255)": "simple value 255 is not accepted",
    "23(h'01020304')": "tag 23 is not accepted",
    "24(h'6449455446')": "tag 24 is not accepted",
    '32("http://www.example.com")': "tag 32 is not accepted",
}


def indefinite(example: dict[str, Any]) -> bool:
    """Tell whether an example shows an indefinite length: those end with a break or hold one."""
    return not example["roundtrip"] and example["hex"][:2] not in ("fa", "fb")


def test_every_example_is_looked_at() -> None:
    assert len(EXAMPLES) == 82
    assert sum(indefinite(example) for example in EXAMPLES) == 11
    assert {example["diagnostic"] for example in EXAMPLES if "diagnostic" in example} == {
        *SPOKEN,
        *REFUSED,
        "(_ h'0102', h'030405')",
    }


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example["hex"][:30])
def test_examples_of_the_standard(example: dict[str, Any]) -> None:
    data = bytes.fromhex(example["hex"])
    spoken = example.get("diagnostic")
    if spoken in REFUSED or indefinite(example):
        with pytest.raises(CborError, match=REFUSED.get(spoken, "indefinite lengths are not accepted")):
            decode(data)
        return
    value = example["decoded"] if spoken is None else SPOKEN[spoken]
    assert same(decode(data), value)
    if example["roundtrip"] and data[0] != 0xC1:  # times are written as text
        assert encode(value) == data


@pytest.mark.integration
@given(VALUES)
def test_what_is_written_is_read(value: Any) -> None:
    data = encode(value)
    assert same(decode(data), value)
    assert encode(decode(data)) == data


def test_kinds_that_come_back_as_others() -> None:
    data = b"abc"
    assert decode(encode((1, (2,)))) == [1, [2]]
    assert decode(encode([bytearray(data), memoryview(data), memoryview(b"aXbXc")[::2]])) == [data] * 3
    assert same(decode(encode(frozenset({1, (2, 3)}))), {1, (2, 3)})
    assert same(decode(encode({(1, (2,)): 0, frozenset({3}): 1})), {(1, (2,)): 0, frozenset({3}): 1})


def test_derived_classes_are_written_as_their_base() -> None:
    class Colour(enum.IntEnum):
        RED = 7

    class Name(str):
        __slots__ = ()

    Point = collections.namedtuple("Point", "x y")
    derived = [Colour.RED, Name("é"), Point(1, 2), collections.OrderedDict(b=1, a=2), collections.Counter("aa")]
    assert encode(derived) == encode([7, "é", [1, 2], {"a": 2, "b": 1}, {"a": 2}])
    assert encode({Name("key"): 1}) == encode({"key": 1})


def test_keys_have_the_order_of_their_bytes() -> None:
    # RFC 8949, section 4.2.1, with its own example.
    keys = [10, 100, -1, "z", "aa", (100,), (-1,), False]
    shuffled = [keys[i] for i in (5, 2, 7, 0, 3, 6, 1, 4)]
    assert list(decode(encode(dict.fromkeys(shuffled)))) == keys
    names = ["", "a", "b", "aa", "ab", "prefix-1", "prefix-2", "x" * 23, "x" * 24, "y" * 24, "x" * 256, "x" * 300]
    for some in (names, names[:6]):
        assert list(decode(encode(dict.fromkeys(reversed(some))))) == some
    many = sorted((f"key-{number}" for number in range(500)), key=lambda name: (len(name), name))
    assert list(decode(encode(dict.fromkeys(reversed(many))))) == many


def test_numbers_at_the_limits_of_their_forms() -> None:
    for bits in (5, 8, 16, 32, 63, 64, 65, 128, 2048):
        for number in range(2**bits - 2, 2**bits + 2):
            assert decode(encode(number)) == number
            assert decode(encode(-number)) == -number
    assert encode(2**64 - 1).hex() == "1bffffffffffffffff"
    assert encode(-(2**63) - 1).hex() == "3b8000000000000000"


def test_times() -> None:
    prague = dt.datetime(2026, 7, 1, 12, tzinfo=ZoneInfo("Europe/Prague"))
    assert encode(prague)[3:] == b"2026-07-01T12:00:00+02:00"
    assert decode(encode(prague)) == prague
    # An offset with seconds, which RFC 3339 has no form for: the same moment.
    odd = dt.datetime(1880, 1, 1, tzinfo=dt.timezone(dt.timedelta(seconds=3464)))
    assert encode(odd)[2:] == b"1879-12-31T23:02:16Z"
    assert decode(encode(odd)) == odd
    odder = dt.datetime(2026, 1, 1, tzinfo=dt.timezone(dt.timedelta(microseconds=1)))
    assert encode(odder)[3:] == b"2025-12-31T23:59:59.999999Z"


def test_any_buffer_is_read() -> None:
    data = encode(MESSAGE)
    assert decode(bytearray(data)) == decode(memoryview(data)) == MESSAGE
    with pytest.raises(TypeError, match="bytes-like"):
        decode(data.hex())  # type: ignore[arg-type]


@pytest.mark.parametrize("function", [encode, decode])
def test_functions_are_public_ones(function: Any) -> None:
    assert pickle.loads(pickle.dumps(function)) is function
    assert (function.__module__, len(inspect.signature(function).parameters)) == ("peercore.cbor", 1)
    assert "Raises" in function.__doc__


@pytest.mark.integration
@given(VALUES)
def test_keeping_the_order_changes_neither_value_nor_size(value: Any) -> None:
    in_order = encode_cbor_in_order(value)
    assert (encode(decode(in_order)), len(in_order)) == (encode(decode(encode(value))), len(encode(value)))


def test_dicts_of_every_kind_can_keep_their_order() -> None:
    (moved := collections.OrderedDict(a=1, b=2)).move_to_end("a")
    dicts = [{"b": 1, "a": 2}, {"ü": 1, 2: 2, 1: 3}, dict.fromkeys(map(str, range(99, 0, -1))), moved]
    assert [list(each) for each in decode(encode_cbor_in_order({"all": dicts}))["all"]] == [
        list(each) for each in dicts
    ]
    with pytest.raises(ValueError, match="same encoding"):
        encode_cbor_in_order({float("nan"): 1, float("nan"): 2})
    moved["itself"] = moved
    with pytest.raises(ValueError, match="itself"):
        encode_cbor_in_order(moved)
