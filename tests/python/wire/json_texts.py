"""JSON texts good and bad, and what Python's own reader makes of them: for the tests of the native reader."""

import json
import math
import random
from collections.abc import Callable
from typing import Any

from hypothesis import strategies as st

# Lone surrogates among them: json.dumps writes them as escapes.
TEXT = st.text(max_size=20)
NUMBERS = st.integers() | st.integers(-(2**70), 2**70) | st.floats() | st.floats(width=32)
VALUES = st.recursive(
    st.none() | st.booleans() | NUMBERS | TEXT,
    lambda inner: st.lists(inner, max_size=6) | st.dictionaries(TEXT, inner, max_size=8),
    max_leaves=25,
)
PIECES = [
    *("{", "}", "[", "]", ",", ":", '"', "\\", " ", "\t", "\n", "\r", "-", "+", ".", "e", "E", "0", "1", "9", "00"),
    *("true", "false", "null", "NaN", "Infinity", "-Infinity", "\\u", "d800", "dc00", "\\ud83d\\ude00", "\\n", "\\x"),
    *("é", "東", "\U0001f600", "\x00", "\x1f", "\x7f", "\ufeff", "\u2028", "\xa0", "1e5", "0.5", "-0", "1.", ".5"),
    *("1e400", "12345678901234567890", "9007199254740993", '""', '"a"', '"a":', "[[[[", "]]]]", "\x0b", "\x0c", "١"),
]
BYTE_PIECES = [piece.encode() for piece in PIECES] + [b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xf0\x9f\x98", b"\x80"]


def outcome(read: Callable[[Any], object], text: bytes | memoryview | str) -> tuple[str, str, str]:
    """Return what `read` gives for `text`: its type and repr, or the error's class, text and details."""
    try:
        value = read(text)
    except RecursionError:
        return "RecursionError", "", ""
    except (ValueError, TypeError) as error:
        return type(error).__name__, str(error), repr(getattr(error, "pos", None))
    return type(value).__name__, repr(value), ""


def python_reads(text: bytes | str) -> object:
    """Read as aiohttp's `response.json()` does: decode, then json.loads."""
    return json.loads(text.decode() if isinstance(text, bytes) else text)


def same_types(left: object, right: object) -> bool:
    """Whether two values are equal, NaN included, with the same types and order all the way down."""
    if type(left) is not type(right):
        return False
    if isinstance(left, dict) and isinstance(right, dict):
        return list(left) == list(right) and all(same_types(left[key], right[key]) for key in left)
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(same_types, left, right, strict=False))
    if isinstance(left, float) and isinstance(right, float):
        return repr(left) == repr(right) and math.copysign(1, left) == math.copysign(1, right)
    return left == right


def random_value(random: random.Random, depth: int = 0) -> object:
    """Return a value of any kind, as an HTTP answer may hold it."""
    kind = random.randrange(10 if depth < 4 else 8)
    if kind == 0:
        return random.choice([None, True, False])
    if kind <= 2:
        return random.randrange(-(10 ** random.randrange(1, 22)), 10 ** random.randrange(1, 22))
    if kind <= 4:
        return random.choice(
            [random.random(), random.uniform(-1e6, 1e6), random.gauss(0, 1) * 10.0 ** random.randrange(-300, 300)]
        )
    if kind <= 7:
        return "".join(random.choices('abcdefghij "\\/\n\té東\U0001f600\ud800\x00\x7f', k=random.randrange(30)))
    if kind == 8:
        return [random_value(random, depth + 1) for _ in range(random.randrange(8))]
    return {str(random_value(random, 9)): random_value(random, depth + 1) for _ in range(random.randrange(10))}


def mutated(random: random.Random) -> bytes:
    """Return the text of a value in which a few pieces were taken out, put in or exchanged."""
    value = random_value(random)
    text = json.dumps(value, ensure_ascii=random.random() < 0.5, indent=random.choice([None, None, 1]))
    spoilt = bytearray(text.encode("utf-8", "surrogatepass"))
    for _ in range(random.randrange(4)):
        place = random.randrange(len(spoilt) + 1)
        spoilt[place : place + random.randrange(3)] = random.choice(BYTE_PIECES)
    return bytes(spoilt)
