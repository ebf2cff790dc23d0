"""What catching up costs, and what damaged or forged input does."""

import asyncio
import random
from contextlib import suppress

import pytest
from space_states import SPACE_ID, identity_of

from peercore import _core, cbor
from peercore.mesh.spaces.part import MAX_MESSAGE_BYTES, Behind
from peercore.mesh.spaces.state import snapshots

pytestmark = pytest.mark.integration


def damaged(value, chance):
    """Return a CBOR value with one random fault."""
    if value and isinstance(value, list | bytes) and chance.random() < 0.9:
        at = chance.randrange(len(value))
        changed = [damaged(value[at], chance)] if isinstance(value, list) else bytes([value[at] ^ 1])
        return value[:at] + changed * chance.choice([0, 1, 1, 1, 1, 2]) + value[at + 1 :]
    return chance.choice([None, True, False, -1, 0, 1, 5, 2**63 - 1, 2**64, 0.5, "", b"", [], {}])


async def test_catching_up_costs_what_differs(ann, ben):
    keys, chance = [f"key-{number}" for number in range(20_000)], random.Random(1)
    for some in (keys, chance.sample(keys, 10_000), chance.sample(keys, 10)):
        ann.map("m").update(dict.fromkeys(some, len(some)))
        cost = await ben.pull_from(ann)
    assert cost < 4000
    assert ben.content() == ann.content()


async def test_catching_up_does_not_list_all_writers(copies, ann, ben):
    for _ in range(300):
        start = await copies.start("cat", ben.frame.database)
        start.counter("c").add()
        ann.take(*start.news())
        await start.kill()
    await ben.pull_from(ann)
    ann.counter("c").add()
    assert await ben.pull_from(ann) < 2500
    assert ben.counter("c").value == 301


async def test_a_pull_ends_under_steady_writes_and_news_follows_on(ann, ben):
    ann.map("large").update(dict.fromkeys("abcdef", bytes((1 << 20) - 5)))
    ann.news()

    def write_more(response):
        assert len(cbor.encode(response)) < MAX_MESSAGE_BYTES
        ann.map("large")["f"] = random.randbytes(300_000)
        with suppress(Behind):
            ben.take(*ann.news())
        return response

    await ben.pull_from(ann, write_more)
    assert ben.summary() == ann.summary()


async def test_abandoned_snapshots_are_dropped(ann, monkeypatch):
    queries = [[snapshots.WRITERS, 0, 1, 0]]
    tokens = [(await ann.respond([b"", queries]))[0] for _ in range(65)]
    assert await ann.respond([tokens[0], queries]) is None
    monkeypatch.setattr(snapshots, "_IDLE_S", 0)
    assert await ann.respond([tokens[1], queries])
    await asyncio.sleep(0.001)
    assert await ann.respond([tokens[1], queries]) is None


@pytest.mark.parametrize(
    "fault",
    [
        {"space": bytes(32)},
        {"signer": "cat"},
        {"collection": "m" * 2000},
        {"collection": "c", "value": cbor.encode("1")},
        {"key": b"\xff"},
        {"key": "k" * 70_000},
        {"value": b"\xff"},
        {"value": cbor.encode(bytes(1 << 20))},
    ],
)
async def test_signed_nonsense_is_refused(ben, fault):
    def news(space=SPACE_ID, signer="ann", collection="m", key="k", value=b"\1"):
        store = _core.DotStore(space, bytes(8) + identity_of("ann").public_key, identity_of(signer).sign)
        (batch,) = store.write(collection, {key: value}, 0)
        return batch.writer + batch.record

    with pytest.raises(ValueError, match=r"signature|limit|integer|utf-8|too large|byte"):
        ben.take(news(**fault))
    assert ben.take(news())
    assert not ben.take(news())


async def test_nothing_of_an_unproven_author_is_taken(copies, ann, ben):
    stranger = await copies.start("stranger")
    stranger.map("m")["k"] = 1
    with pytest.raises(Behind):
        ben.take(*stranger.news())
    with pytest.raises(ValueError, match="unknown author"):
        await ben.pull_from(stranger)
    await ben.pull_from(ann)
    assert ben.content() == {}


async def test_damaged_input_changes_nothing(ann, ben):
    chance, refused = random.Random(2), 0
    for value in range(1000):
        before = ben.content()
        ann.map("m").update(dict.fromkeys(chance.sample("abcdefgh", 2), value))
        news = bytearray(*ann.news())
        news[chance.randrange(len(news))] ^= 1
        with suppress(ValueError):
            assert not ben.take(bytes(news))
        with suppress(ValueError):
            await ann.respond(damaged([b"", [[0, 0, 9, 0], [1, 0, 0, 9, 0], [2, 0, 0]]], chance))
        try:
            await ben.pull_from(ann, lambda response: damaged(response, chance) if chance.random() < 0.5 else response)
        except ValueError, ConnectionError:
            refused += 1
        assert ben.content() in (before, ann.content())
    assert 400 < refused < 900
