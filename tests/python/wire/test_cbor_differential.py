"""The codec beside cbor2: the same bytes for the same values, and the same values for the same bytes.

Wanted differences, each with a test of its own: the order of keys of several kinds (cbor2's canonical order is that of
RFC 7049, shortest first; RFC 8949 has it for interoperability only), the form of times, and what is refused.
"""

import datetime as dt
from typing import Any

import cbor2
import pytest
from cbor_values import KEYS, MESSAGE, SCALARS, TEXT, same
from hypothesis import given
from hypothesis import strategies as st

from peercore.cbor import CborError, decode, encode

# Keys of one kind have the same place in both orders.
VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=6)
        | st.dictionaries(TEXT, inner, max_size=20)
        | st.dictionaries(st.integers(0, 2**70), inner, max_size=6)
        | st.dictionaries(st.binary(max_size=30), inner, max_size=6)
        | st.sets(TEXT, max_size=5)
    ),
    max_leaves=30,
)


@pytest.mark.integration
@given(VALUES)
def test_same_bytes_and_same_values(value: Any) -> None:
    data = encode(value)
    assert data == cbor2.dumps(value, canonical=True)
    assert same(decode(data), cbor2.loads(data))


@pytest.mark.integration
@given(st.dictionaries(KEYS, VALUES) | VALUES)
def test_what_cbor2_writes_in_its_own_order_is_read(value: Any) -> None:
    assert same(decode(cbor2.dumps(value)), value)
    assert same(cbor2.loads(encode(value)), value)


def test_a_message() -> None:
    assert encode(MESSAGE) == cbor2.dumps(MESSAGE, canonical=True)
    assert cbor2.loads(encode(MESSAGE)) == decode(cbor2.dumps(MESSAGE)) == MESSAGE


def test_keys_of_several_kinds_have_another_order() -> None:
    value = {100: "two bytes", -1: "one byte"}
    assert list(decode(encode(value))) == [100, -1]
    assert list(cbor2.loads(cbor2.dumps(value, canonical=True))) == [-1, 100]


def test_offsets_with_seconds_are_written_in_utc() -> None:
    time = dt.datetime(1880, 1, 1, tzinfo=dt.timezone(dt.timedelta(seconds=3464)))
    assert b"+00:57:44" in cbor2.dumps(time)
    assert encode(time).endswith(b"Z")


@given(st.binary(min_size=1, max_size=60))
def test_whatever_is_read_cbor2_reads_alike(data: bytes) -> None:
    try:
        value = decode(data)
    except CborError:
        return
    assert same(value, cbor2.loads(data))


@pytest.mark.parametrize("data", ["9f01ff", "a201020103", "f7", "d82001"])
def test_what_only_cbor2_accepts(data: str) -> None:
    cbor2.loads(bytes.fromhex(data))
    with pytest.raises(CborError):
        decode(bytes.fromhex(data))
