"""Values that CBOR can encode, for the tests of the codec."""

import datetime as dt
import math
from typing import Any

from hypothesis import strategies as st

from peercore.bench.cbor import MESSAGE as MESSAGE  # a message as nodes send it

TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=40)
NUMBERS = st.integers() | st.integers(-(2**70), 2**70) | st.floats() | st.floats(width=16) | st.floats(width=32)
ZONES = st.sampled_from([dt.UTC, dt.timezone(dt.timedelta(hours=-3, minutes=-30))])
TIMES = st.datetimes(dt.datetime(2, 1, 1), dt.datetime(9998, 1, 1), timezones=ZONES)
SCALARS = st.none() | st.booleans() | NUMBERS | TEXT | st.binary(max_size=40) | TIMES
KEYS = st.integers() | TEXT | st.binary(max_size=10) | st.booleans() | st.none() | st.tuples(st.integers(), TEXT)
VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=6)
        | st.dictionaries(TEXT, inner, max_size=20)
        | st.dictionaries(KEYS, inner, max_size=6)
        | st.sets(KEYS, max_size=5)
    ),
    max_leaves=30,
)


def same(left: Any, right: Any) -> bool:
    """Tell whether two values are equal, of the same kinds all through, with NaN equal to itself."""
    if type(left) is not type(right):
        return False
    if isinstance(left, float):
        return (math.isnan(left) and math.isnan(right)) or (
            left == right and math.copysign(1, left) == math.copysign(1, right)
        )
    if isinstance(left, list | tuple):
        return len(left) == len(right) and all(map(same, left, right, strict=False))
    if isinstance(left, dict):
        return left.keys() == right.keys() and all(same(value, right[key]) for key, value in left.items())
    if isinstance(left, dt.datetime):
        return left == right and left.utcoffset() == right.utcoffset()
    return bool(left == right)
