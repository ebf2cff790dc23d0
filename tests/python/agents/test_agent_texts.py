"""Long texts that travel beside the JSON give what JSON alone gives."""

from __future__ import annotations

import dataclasses
import enum
import math
import random
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import pytest

from peercore import Identity, Node, cbor
from peercore.agents import rpc, texts

pytestmark = pytest.mark.integration

LONG = 'a "long" line\n' * 300


class Text(str):
    pass


class Items(list):
    pass


class Level(enum.IntEnum):
    HIGH = 3


LONG_TEXTS = [LONG, "\0" * texts.LONG_CHARS, LONG + "é€😀", "\ufeff" + LONG]
PLAIN = [None, True, 0, -1, 2**63 - 1, -0.0, 1e300, 0.1, "", "é", "x" * (texts.LONG_CHARS - 1), "\ud800"]
ODD = [2**64, -(10**400), 10**5000, math.nan, math.inf, b"bytes", {1}, Level.HIGH, Text(LONG), object]
ODD += [LONG + "\ud800", LONG + "\ud83d\ude00"]
KEYS = ["a", "b", "text", "", "1", "null", "😀"]
ODD_KEYS = [1, None, True, 1.5, math.nan, (1,), b"a", Text("a"), Level.HIGH, "\ud83d\ude00", LONG]


def any_value(choose: random.Random, depth: int = 0) -> Any:
    kind, size = choose.random(), choose.randrange(5)
    if depth > 3 or kind < 0.15 * depth + 0.05:
        return choose.choice(choose.choices([LONG_TEXTS, PLAIN, ODD], [8, 12, 1])[0])
    items = [any_value(choose, depth + 1) for _ in range(size)]
    items += choose.choices([[], items[:1], [0] * 120], [20, 2, 1])[0]  # the same object twice, or many
    if choose.random() < 0.5:
        return choose.choices([list, tuple, Items], [8, 4, 1])[0](items)
    keys = [choose.choice(KEYS if choose.random() < 0.9 else ODD_KEYS) for _ in items]
    return choose.choices([dict, OrderedDict], [12, 1])[0](zip(keys, items, strict=True))


def outcome(travel: Callable[[Any], Any], value: Any) -> str:
    """Return a text that also tells types, the order of keys and the sign of zero."""
    try:
        return repr(travel(value))
    except ValueError as error:
        return f"refused: {error}"


def as_json(value: Any) -> Any:
    return rpc.decode(rpc.encode(value))


def as_body(value: Any) -> Any:
    return rpc.decode_body(rpc.BodyEncoder().encode(value))


@pytest.mark.parametrize("seed", range(4))
def test_every_value_arrives_as_json_would_give_it(seed: int) -> None:
    choose, beside = random.Random(seed), 0
    for _ in range(150):
        value = any_value(choose)
        expected = outcome(as_json, value)
        assert outcome(as_body, value) == expected
        assert outcome(as_json, value) == expected, "the value was changed"
        beside += texts.pack(value, rpc.MAX_MESSAGE_BYTES) is not None
    assert beside > 15


@pytest.mark.parametrize("depth", [99, 100, 101, 127, 128, 300, 100_000])
def test_nesting_has_the_same_limit(depth: int) -> None:
    for inner, outer in ((LONG, 0), (0, LONG)):
        for _ in range(depth):
            inner = [inner]
        assert outcome(as_body, [outer, inner]) == outcome(as_json, [outer, inner])


def test_a_value_that_contains_itself_is_refused() -> None:
    value: list[Any] = [LONG]
    value.append(value)
    # A RecursionError would come only when the stack is full, after a copy of the text for each level.
    with pytest.raises(ValueError, match="Circular reference"):
        as_body(value)


def test_a_dataclass_that_contains_itself_is_refused() -> None:
    link = dataclasses.make_dataclass("Link", ["next"])(None)
    link.next = link
    with pytest.raises(ValueError, match="contains itself"):
        rpc.encode_with_models(link)


@pytest.mark.parametrize("character", ["x", "\n", "\0", "€"])
def test_the_size_limit_is_that_of_the_json(character: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rpc, "MAX_MESSAGE_BYTES", 60_000)
    for length in (9999, 10_000, 19_998, 19_999, 29_998, 29_999, 59_996, 59_997):
        assert outcome(as_body, [character * length]) == outcome(as_json, [character * length])


def test_the_search_pauses_among_small_values_until_a_long_one_comes() -> None:
    encode = rpc.BodyEncoder().encode
    for _ in range(1000):
        encode([1])
    assert [encode([LONG])[0] for _ in range(2)] == [ord("["), texts.MARK]


def test_a_malformed_body_is_a_value_error() -> None:
    choose = random.Random(1)
    parts = [None, 0, -1, 9, "a", b"a", b"\xff", [], {}, [0], [0, 0], ["a"], [[]], [1.5], [0, "a"], [1, 0]]
    for _ in range(3000):
        rest = choose.choice([b"[null]", b'{"a":null}', b"null", b'[{"a":null},"x"]', b"[", *parts])
        beside = choose.choice([[choose.choices(parts, k=choose.choice([1, 2, 2, 2, 3]))]] * 5 + parts[:7])
        body = cbor.encode([rest, beside])
        outcome(rpc.decode_body, body[: choose.choice([None, None, -1])])


async def test_a_response_has_its_long_texts_beside_the_json(start_node: Any) -> None:
    far = await start_node(agents={"echo": lambda method, params: params}, allow=lambda _: True)
    async with Node(Identity.create(), None) as near:
        await near.dial(far.address)
        token = rpc.unpack(await near.request(far.node_id, rpc.HELLO, [rpc.VERSION, bytes(8), None]), "")
        call = ["echo", "m", rpc.encode([LONG])]
        response = await near.request(far.node_id, rpc.CALL, [token, 1, *call, True])
        assert response == [rpc.RESULT, cbor.encode([b"[null]", [[[0], LONG.encode()]]])]
