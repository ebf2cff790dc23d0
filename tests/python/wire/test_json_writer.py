"""The native writer of `json=` bodies gives, for every value, the bytes of json.dumps, or its error."""

import collections
import enum
import json
import math
import random
import struct
import types
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from json_texts import NUMBERS, TEXT, VALUES, random_value

from peercore._core import json_body, utf8_json_body

KEYS = TEXT | st.integers() | st.floats() | st.booleans() | st.none()
ODD_KEYED = st.recursive(
    TEXT | NUMBERS,
    lambda inner: st.dictionaries(KEYS, inner, max_size=5) | st.lists(inner, max_size=4).map(tuple),
    max_leaves=10,
)


class Number(int):
    def __repr__(self) -> str:
        return "not shown"


class Real(float):
    def __repr__(self) -> str:
        return "not shown"


class Text(str):
    __slots__ = ()

    def __str__(self) -> str:
        return "not shown"


class Level(enum.IntEnum):
    HIGH = 3


class Mode(str, enum.Enum):  # noqa: UP042  # unlike in a StrEnum, `str()` is not the value
    FAST = "fast"


class Record(dict[str, object]):
    def items(self) -> Any:
        return [("shown", 1)]


class Pair(list[object]):
    def __iter__(self) -> Iterator[object]:
        return iter(("hidden",))


class Point(NamedTuple):
    x: int
    y: int


def dumped(value: object) -> bytes:
    return json.dumps(value).encode()


def dumped_in_utf8(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace")


def outcome(write: Callable[[object], bytes], value: object) -> tuple[str, str]:
    """Return what `write` gives for `value`, or the class and text of its error."""
    try:
        return "bytes", repr(write(value))
    except (TypeError, ValueError, RecursionError) as error:
        if (isinstance(error, RecursionError) and write in (dumped, dumped_in_utf8)) or "nested too deep" in str(error):
            return "ValueError", "nested too deep"
        return type(error).__name__, str(error)


def circular() -> list[object]:
    items: list[object] = [1]
    items.append({"again": items})
    return items


def deep(depth: int) -> object:
    value: object = "bottom"
    for level in range(depth):
        value = [value] if level % 2 else {"k": value}
    return value


KINDS_OF_NUMBERS = [
    *(0, -1, 2**63 - 1, -(2**63), 2**63, -(2**63) - 1, 10**30, 10**4299, Number(7), Real(1.5), Level.HIGH),
    *(0.0, -0.0, 0.5, 1.0, 1e15, 1e16, 9999999999999998.0, 123456789012345680.0, 1e22, 1e23, 0.0001, 0.00009999),
    *(1e-5, 1.5e-7, 5e-324, 2.2250738585072014e-308, 1.7976931348623157e308, 1e100, 0.1 + 0.2, 2.0**53, 2.0**63),
    *(float("nan"), float("inf"), float("-inf"), [1, float("nan")], {"a": {"b": [float("inf")]}}),
]
TEXTS = [
    *("", "text", '"quotes" \\ / \b\f\n\r\t', "\x00\x1f\x7f", "é\x80\xff", "東京", "\U0001f600", "\ud800"),
    *("a" * 1000 + '"', "é" * 999, "東" * 999, Text("shown"), Mode.FAST),
]
CONTAINERS = [
    *([], {}, (), [[[[]]]], [{}], {"": ""}, (1,), [(1,), ((),)], {"a": 1, "b": [1, (2, {"c": None})]}),
    *({1: 2, 1.5: 3, False: 4, None: 5}, {float("nan"): 1}, {2**70: 1}, {Text("key"): 1}, {Number(3): 1}),
    *(Record(a=1), Pair([1, 2]), {Level.HIGH: Mode.FAST}, collections.OrderedDict(b=1, a=2), Point(1, 2), (2**64,)),
    *(collections.OrderedDict(é="東\ud800"), ["東\ud800", 2**64]),
    *(collections.defaultdict(list, a=[1]), deep(99), deep(100), deep(101), deep(300)),
]
REFUSED = [
    *({1, 2}, b"bytes", object, 1j, {"a": {"b": b"c"}}, {(1, 2): 3}, {b"k": 1}, types.SimpleNamespace(a=1)),
    *(({1},), circular(), deep(100_000)),
]


@pytest.mark.parametrize(
    "value",
    [None, True, False, *KINDS_OF_NUMBERS, *TEXTS, *CONTAINERS, *REFUSED],
    ids=lambda value: type(value).__name__,
)
def test_every_kind_of_value(value: object) -> None:
    assert outcome(json_body, value) == outcome(dumped, value)
    assert outcome(utf8_json_body, value) == outcome(dumped_in_utf8, value)


@pytest.mark.integration
@settings(max_examples=80)
@given(VALUES | ODD_KEYED)
def test_values_of_every_shape(value: object) -> None:
    assert json_body(value) == dumped(value)
    assert utf8_json_body(value) == dumped_in_utf8(value)


@settings(max_examples=80)
@given(st.floats())
def test_floats_are_written_as_repr_writes_them(number: float) -> None:
    assert json_body(number) == dumped(number)


def check_floats(seed: int, count: int) -> None:
    source = random.Random(seed)
    for _ in range(count):
        (number,) = struct.unpack("<d", source.randbytes(8))
        short = source.randrange(-(10**6), 10**6) / 10 ** source.randrange(12)
        whole = float(source.randrange(2**53) * 2 ** source.randrange(12))
        everyday = source.uniform(-1, 1) * 2.0 ** source.randrange(-40, 56)
        (single,) = struct.unpack("f", struct.pack("f", everyday))
        dyadic = source.randrange(2 ** source.randint(1, 53)) / 2 ** source.randrange(60)  # has ties between two texts
        numbers = [number, short, whole, everyday, single, dyadic]
        assert json_body(numbers) == dumped(numbers), numbers


def test_floats_beside_powers_of_two_and_ten() -> None:
    powers = [2.0**power for power in range(-40, 60)] + [float(f"1e{power}") for power in range(-12, 18)]
    numbers = [each for power in powers for each in (math.nextafter(power, 0), power, math.nextafter(power, math.inf))]
    assert json_body(numbers) == dumped(numbers)


def test_floats_of_any_bits() -> None:
    check_floats(seed=1, count=5_000)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 8))
def test_many_floats_of_any_bits(seed: int) -> None:
    check_floats(seed, count=200_000)


def test_bodies_as_agents_send_them() -> None:
    source = random.Random(1)
    for _ in range(2_000):
        value = random_value(source)
        assert json_body(value) == dumped(value)
        assert utf8_json_body(value) == dumped_in_utf8(value)


def test_every_character_is_escaped_as_dumps_escapes_it() -> None:
    for start in range(0, 0x110000, 0x1000):
        text = "".join(map(chr, range(start, start + 0x1000)))
        assert json_body(text) == dumped(text)
        assert utf8_json_body(text) == dumped_in_utf8(text)
    for code in range(0x180):
        for length in (0, 1, 14, 15, 16, 17, 33):
            text = "x" * length + chr(code) + "y" * length
            assert json_body(text) == dumped(text)
            assert utf8_json_body(text) == dumped_in_utf8(text)


def test_an_error_inside_leaves_the_value_as_it_is() -> None:
    value = {"a": [1, {"b": object()}]}
    with pytest.raises(TypeError, match="Object of type object is not JSON serializable"):
        json_body(value)
    assert list(value) == ["a"]


def test_a_replaced_writer_of_pythons_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json, "dumps", lambda value: f"asked for {type(value).__name__} é")
    assert json_body({1, 2}) == "asked for set é".encode()
    monkeypatch.setattr(json, "dumps", lambda value: value)
    with pytest.raises(TypeError):
        json_body({1, 2})
