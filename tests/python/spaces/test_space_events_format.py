"""Kept samples of a space's events, and damaged or forged input."""

import random
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from event_copies import SPACE_ID, Source, payloads, read

from peercore import _core, cbor
from peercore.errors import EventsPruned
from peercore.mesh.spaces.event_batch import _HEADER, Batch, Writer
from peercore.mesh.spaces.part import Behind
from peercore.signed import FromLaterRelease

DATA = Path(__file__).parents[2] / "data" / "space_events"
ODD_VALUES = [None, True, -1, 0, 1, 2**62, 2**63 - 1, 2**70, 0.5, "", b"", bytes(24), b"\xff" * 32, [], [[]], {}]


def mutate(rng, value):
    if isinstance(value, list) and value and rng.random() < 0.85:
        n = rng.randrange(len(value))
        return value[:n] + [mutate(rng, value[n])] * rng.choice([0, 1, 1, 1, 1, 2]) + value[n + 1 :]
    if isinstance(value, bytes) and value and rng.random() < 0.7:
        n = rng.randrange(len(value))
        return value[:n] + rng.randbytes(1) + value[n + 1 :]
    return rng.choice(ODD_VALUES)


async def test_the_kept_tables_and_batch_are_read(copies):
    news, ben = (DATA / "news_1.bin").read_bytes(), await copies.start("ben")
    copies.names[Batch.open(SPACE_ID, cbor.decode(news)).header.key] = "ann"
    await ben.frame.transact(lambda db: db.executescript((DATA / "rows_1.sql").read_text()).close())
    await ben.load()
    assert ben.take(news)
    with pytest.raises(EventsPruned):
        await anext(ben.events(consumer="planner"))
    kept, new = await read(ben.events(consumer="planner"), 2)
    assert (new.author, new.seq, new.kind, new.payload, new.to) == ("ann", 4, "decision", {"task": 7}, ["ben"])
    assert (new.id[:16], new.parents) == ("38a7a95cc7dab089", [kept.id])


@pytest.mark.parametrize(
    ("signer", "field", "value", "error"),
    [
        ("ann", 0, bytes(32), "another space"),
        ("ben", 0, SPACE_ID, "another author"),
        ("ann", 2, 2, "number of events"),
        ("ann", 6, bytes(32), "not those that were signed"),
    ],
)
async def test_a_signed_but_wrong_header_is_refused(copies, signer, field, value, error):
    ann, ben = await copies.some("ann", "ben")
    await ann.write(1)
    record, body = cbor.decode(ann.frame.news[0])
    content = _HEADER.open(record).content
    content[field] = value
    with pytest.raises(ValueError, match=error):
        ben.take(cbor.encode([_HEADER.sign(copies.identities[signer], *content), body]))


async def test_nothing_is_taken_from_an_unproven_author(copies):
    ann, ben = await copies.some("ann", "ben")
    await ann.write(1)
    copies.names.clear()
    with pytest.raises(Behind):
        ben.take(ann.frame.news[0])
    for _ in range(2):
        with pytest.raises(ValueError, match="may not write"):
            await ben.fetch(ann)
        await ann.prune_all()


async def test_a_source_cannot_claim_to_have_pruned_the_future(copies):
    ann, ben = await copies.some("ann", "ben")
    await ann.write(1)
    await ann.prune_all()
    with pytest.raises(ValueError, match="proof"):
        await ben.pull(Source(ann, lambda request, rows: [[9, rows[0][1]]] if request[0] == "holes" else rows))


@pytest.mark.integration
async def test_fuzzed_requests_and_responses_do_no_harm(copies):
    rng, ann, requests = random.Random(1), await copies.start("ann"), []
    await ann.write(1)
    await ann.prune_all()
    await ann.write(2)
    await ann.write(3, 4)

    def alter(request, response):
        requests.append(cbor.decode(cbor.encode(request)))
        return mutate(rng, response) if rng.random() < 0.15 else response

    for _ in range(100):
        ben = await copies.start("ben")
        with suppress(ValueError, Behind):
            ben.take(cbor.encode(mutate(rng, cbor.decode(ann.frame.news[1]))))
        with suppress(ValueError):
            await ben.pull(Source(ann, alter))
        await ben.fetch(ann)
        assert payloads(await ben.in_order()) == [2, 3, 4]
        await ben.stop()
    for request in requests:
        with suppress(ValueError):
            await ann.respond(mutate(rng, request))


async def test_whatever_an_author_signs_the_others_go_on_and_agree(copies):
    rng, (ann, ben, eve) = random.Random(1), await copies.some("ann", "ben", "eve")
    await ann.write(1)
    await eve.fetch(ann)
    await eve.write(2)
    record, _ = cbor.decode(eve.frame.news[0])
    for _ in range(1000):
        content, item = _HEADER.open(record).content[:-1], ["note", ["ann"], 2]
        content[1] = content[1][:24] + rng.randbytes(8)
        with suppress(ValueError, Behind):
            body = cbor.encode([cbor.encode(mutate(rng, item) if rng.random() < 0.3 else item)])
            n = rng.randrange(len(content))
            content[n] = mutate(rng, content[n])
            ann.take(cbor.encode([_HEADER.sign(eve.frame.identity, *content, _core.sha256(body)), body]))
    await ann.settle()
    await ann.write(3)
    await ben.fetch(ann)
    assert ben.history() == ann.history()
    assert len(ben.history()) > 20


async def test_the_fields_of_a_later_release_are_skipped(copies):
    ben, _ = await copies.some("ben", "ann")
    ann = copies.identities["ann"]
    header, body = Writer(SPACE_ID, ann, bytes(8)).sign([cbor.encode(["kind", [], "payload", "later"])], None, [], 1)
    signed = cbor.encode([1, ann.public_key, [*_HEADER.open(header.record).content, "later"], "later"])
    assert ben.take(cbor.encode([signed + ann.sign(_HEADER._signed_text(signed)), body, "later"]))
    assert [each.payload for each in await read(ben.events(), 1)] == ["payload"]


async def test_a_batch_of_a_later_version_does_not_hold_up_the_others_of_a_pull(copies):
    ann, ben = await copies.some("ann", "ben")
    await ben.write(1)
    await ann.write(1)
    await ann.pull(Source(ben))
    cat, key = await copies.start("cat"), copies.identities["ann"].public_key

    def with_later_batch(request, response):
        if request[0] != "get" or Batch.open(SPACE_ID, response[0][1:]).header.key != key:
            return response
        place, record, body = response[0]
        later = replace(_HEADER, version=2).sign(copies.identities["ann"], *_HEADER.open(record).content)
        return [[place, later, body], *response[1:]]

    with pytest.raises(FromLaterRelease):
        await cat.pull(Source(ann, with_later_batch))
    assert [each.author for each in cat.history()] == ["ben"]
