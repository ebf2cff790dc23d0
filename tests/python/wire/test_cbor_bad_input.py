"""What CBOR refuses: values without an encoding, by the place where they are, and whatever a peer may send."""

import contextlib
import datetime as dt
import socket
from typing import Any

import pytest
from cbor_values import MESSAGE
from hypothesis import given
from hypothesis import strategies as st

from peercore.cbor import CborError, decode, encode

LIST: list[Any] = [1]
LIST.append({"again": LIST})
INNER: dict[str, Any] = {}
INNER["self"] = (INNER,)


def nested(levels: int) -> Any:
    """Return a list inside a list, and so on."""
    value: Any = 0
    for _ in range(levels):
        value = [value]
    return value


@pytest.mark.parametrize(
    ("value", "error", "message"),
    [
        (object(), TypeError, "value: an object of type object cannot be encoded"),
        ({"jobs": [0, {"when": socket}]}, TypeError, "value['jobs'][1]['when']: an object of type module cannot"),
        ({3: ({b"x": 1j},)}, TypeError, "value[3][0][b'x']: an object of type complex cannot be encoded"),
        ({"a": {(1, object()): 1}}, TypeError, "value['a'].keys()[1]: an object of type object cannot be encoded"),
        ({"é": {1}, "ü": {object()}}, TypeError, "value['ü'].keys(): an object of type object cannot"),
        ({"x" * 200: object()}, TypeError, "value['" + "x" * 59 + "]: an object of type object cannot"),
        (["fine", "\ud800"], ValueError, "value[1]: a lone surrogate has no encoding"),
        ({"\udfff": 1}, ValueError, "value.keys(): a lone surrogate has no encoding"),
        ([dt.datetime(2026, 1, 1)], ValueError, "value[0]: a datetime needs a time zone; set its tzinfo"),
        (dt.datetime.min.replace(tzinfo=dt.timezone(dt.timedelta(1) / 2)), ValueError, "outside the years 1 to 9999"),
        (LIST, ValueError, "value: the list contains itself"),
        ({"a": [INNER]}, ValueError, "value['a'][0]: the dict contains itself"),
        (nested(257), ValueError, "value" + 12 * "[0]" + "…: nested deeper than 256 levels"),
        ({float("nan"): 1, float("-nan"): 2}, ValueError, "value: two keys have the same encoding"),
        ([0] * (2**24 + 1), ValueError, "value: more than 16777216 items"),
    ],
    ids=range(15),
)
def test_what_has_no_encoding_is_named(value: Any, error: type[Exception], message: str) -> None:
    with pytest.raises(error) as raised:
        encode(value)
    assert type(raised.value) is error
    assert message in str(raised.value)


def test_limits_are_the_same_on_both_sides() -> None:
    assert decode(encode(nested(256))) == nested(256)
    with pytest.raises(CborError, match="byte 256: nested deeper than 256 levels"):
        decode(b"\x81" * 257 + b"\x00")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("", "byte 0: the declared length exceeds the remaining input"),
        ("8201", "byte 2: the declared length exceeds the remaining input"),
        ("5bffffffffffffffff", "byte 0: the declared length exceeds the remaining input"),
        ("9bffffffffffffffff", "byte 0: the declared length exceeds the remaining input"),
        ("bb7fffffffffffffff", "byte 0: the declared length exceeds the remaining input"),
        ("d901029bffffffffffffffff", "byte 3: the declared length exceeds the remaining input"),
        ("01" * 2, "byte 1: more bytes follow the value"),
        ("8162c328", "byte 1: the text is not valid UTF-8"),
        ("a162c32801", "byte 1: the text is not valid UTF-8"),
        ("63eda080", "byte 0: the text is not valid UTF-8"),
        ("a2616101616102", "byte 0: two keys of the map, or items of the set, are equal"),
        ("a201010102", "byte 0: two keys"),
        ("a201 01 f93c00 02", "byte 0: two keys"),  # equal in Python: 1 and 1.0
        ("d90102820101", "byte 3: two keys of the map, or items of the set, are equal"),
        ("a1a00001", "byte 1: a map cannot be a key or in a set"),
        ("c0613a", "byte 0: no date and time from year 1 to 9999 with an offset"),
        ("c1f97c00", "byte 0: no date and time"),
    ],
)
def test_wrong_bytes_are_told(data: str, message: str) -> None:
    with pytest.raises(CborError) as raised:
        decode(bytes.fromhex(data))
    assert message in str(raised.value)
    assert isinstance(raised.value, ValueError)


@given(st.binary(max_size=200))
def test_any_bytes_are_a_value_or_an_error(data: bytes) -> None:
    try:
        value = decode(data)
    except CborError:
        return
    assert decode(encode(value)) == value or value != value


def test_a_message_cut_or_changed_at_every_byte() -> None:
    data = encode(MESSAGE)
    for size in range(len(data)):
        with pytest.raises(CborError, match=r"^byte \d+: "):
            decode(data[:size])
        for byte in (0x00, 0x1C, 0x7F, 0x9B, 0xBF, 0xC2, 0xFF):
            changed = data[:size] + bytes([byte]) + data[size + 1 :]
            with contextlib.suppress(CborError):
                assert len(encode(decode(changed))) <= len(changed)


def test_keys_that_were_chosen_to_collide_are_refused() -> None:
    # CPython's hash of an int is its remainder by this prime, and a table of 20,000 equal ones takes seconds.
    prime = 2**61 - 1
    for chosen in ({prime * number: 0 for number in range(1, 500)}, {prime * number for number in range(1, 500)}):
        with pytest.raises(CborError, match="too many keys of the map, or items of the set, have the same hash"):
            decode(encode(chosen))
    many = {(number, -number): number for number in range(50_000)}
    assert decode(encode(many)) == many
    assert decode(encode(set(many))) == set(many)
