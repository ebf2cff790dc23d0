"""Stored payloads are read exactly as Python's own reader reads them, or skipped exactly when it refuses them."""

import asyncio
import json
import random
import string
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from queue_files import TIMEOUT_S, WallClock, create_file, insert_rows, put

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

# Text that SQLite can hold: no lone surrogates.
TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=12)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=12,
)
DUMPED = st.builds(
    lambda value, ascii_only, indent: json.dumps(value, ensure_ascii=ascii_only, indent=indent),
    VALUES,
    st.booleans(),
    st.sampled_from([None, 1, "\t"]),
)
PIECES = st.sampled_from(
    [
        *("{", "}", "[", "]", ",", ":", '"', "\\", " ", "\t", "\n", "\r", "-", "+", ".", "e", "E", "0", "1", "9"),
        *("true", "false", "null", "NaN", "Infinity", "-Infinity", "\\u", "d800", "dc00", "00e9", "\\n", "\\x"),
        *("é", "\U0001f600", "\x00", "\x1f", "\x7f", "\ufeff", "\u2028", "\xa0", "1e5", "0.5", "-0", "01", "1.", ".5"),
        *("١", "²", "inf", "nan", "None", "'", "/", "//", "/**/", "\x0b", "\x0c", "\x85"),
    ]
)
SPLICED = st.builds("".join, st.lists(PIECES, max_size=12))


@st.composite
def mutated(draw):
    """A JSON text in which a few characters were taken out, put in or exchanged."""
    text = list(draw(DUMPED))
    for _ in range(draw(st.integers(1, 3))):
        place = draw(st.integers(0, len(text)))
        text[place : place + draw(st.integers(0, 2))] = draw(PIECES)
    return "".join(text)


TEXTS = st.lists(DUMPED | SPLICED | mutated(), min_size=1, max_size=40)


def python_reads(text):
    """The value as `json.loads` reads it, as text; None when it refuses."""
    try:
        return repr(json.loads(text))
    except ValueError, RecursionError:
        return None


def queue_reads(texts):
    """What the queue makes of rows with these payloads, as text, and how many it counts as corrupt."""

    async def read(path):
        async with PersistentOfflineQueue(str(path), clock=WallClock()) as queue:
            messages = await queue._get_pending_messages_for_test("bob", len(texts))
            return {message.message_id: repr(message.payload) for message in messages}, queue.counters["corrupt"]

    with tempfile.TemporaryDirectory() as folder:
        path = create_file(Path(folder) / "queue.db")
        ids = insert_rows(path, [{"payload": text} for text in texts])
        found, corrupt = asyncio.run(read(path))
    return [found.get(message_id) for message_id in ids], corrupt


@pytest.mark.integration
@settings(max_examples=25)
@given(TEXTS)
@example(['"\\ud800"', '"\\udc00\\ud800"', '"\\ud83d\\ude00"', "[1e400, -1e400, 1e-400]", "-0", "-0.0", "1E+2"])
@example(['{"a": 1, "a": 2}', "\ufeff{}", " \t\n\r[ ]\r\n", "[\x0b]", '"\x7f"', '"\x1f"', '"\t"', "nul", "tru", "-"])
@example(["", " ", "1 2", "[1}", '{"a" 1}', "{1: 2}", "[,]", "[1,,2]", '{"a":}', '"\\u12"', '"\\u+123"', '"\\U0001"'])
def test_reads_what_python_reads(texts):
    expected = [python_reads(text) for text in texts]
    found, corrupt = queue_reads(texts)
    assert dict(zip(texts, found, strict=True)) == dict(zip(texts, expected, strict=True))
    assert corrupt == expected.count(None)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(200))
def test_reads_what_python_reads_of_random_text(seed):
    chance = random.Random(seed)
    alphabet = string.printable + '{}[]",:\\eE+-.0123456789 truefalsn\x00é\U0001f600'
    texts = ["".join(chance.choices(alphabet, k=chance.randint(0, 12))) for _ in range(1000)]
    expected = [python_reads(text) for text in texts]
    assert queue_reads(texts) == (expected, expected.count(None))


READ = """
import asyncio, sys
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

async def main():
    async with PersistentOfflineQueue(sys.argv[1]) as queue:
        (message,) = await queue.mark_peer_online("bob")
        assert message.payload == [10**4299 + 7, -(10**700), -5, 0]

asyncio.run(main())
"""


async def test_long_numbers_are_read_where_the_interpreter_allows_few_digits(queue, queue_path):
    await put(queue, payload=[10**4299 + 7, -(10**700), -5, 0])
    command = [sys.executable, "-X", "int_max_str_digits=640", "-c", READ, str(queue_path)]
    await asyncio.to_thread(subprocess.run, command, check=True, timeout=TIMEOUT_S)


def test_long_numbers_and_deep_values():
    texts = ["9" * 4300, "9" * 4301, "-" + "9" * 4300, "0." + "9" * 10_000, "[" * 500 + "]" * 500]
    found, _ = queue_reads(texts)
    assert found == [python_reads(text) for text in texts]


@pytest.mark.parametrize(
    "text", ["[" * 501 + "]" * 501, "[" * 100_000, "[" * 100_000 + "]" * 100_000, '{"a":' * 100_000]
)
def test_values_too_deep_to_be_read_from_everywhere_are_corrupt(text):
    assert queue_reads([text, "1"]) == ([None, "1"], 1)


@pytest.mark.integration
@settings(max_examples=25)
@given(st.lists(VALUES, min_size=1, max_size=20))
def test_writes_what_python_writes(values):
    async def write(path):
        async with PersistentOfflineQueue(str(path), clock=WallClock()) as queue:
            return [await refused_or_stored(queue, value) for value in values]

    with tempfile.TemporaryDirectory() as folder:
        stored = asyncio.run(write(Path(folder) / "queue.db"))
    assert stored == [python_writes(value) for value in values]


async def refused_or_stored(queue, value):
    """The text that the queue stores for `value`; None when it refuses it."""
    try:
        message_id = await queue.enqueue("alice", "bob", "note", value)
    except ValueError:
        return None
    return next(each["payload"] for each in await queue.records(limit=1000) if each["message_id"] == message_id)


def python_writes(value):
    """The text that Python writes for `value`; None when it is no JSON."""
    try:
        return json.dumps(value, allow_nan=False, ensure_ascii=False).encode(errors="backslashreplace").decode()
    except ValueError:
        return None
