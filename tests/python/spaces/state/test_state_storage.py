"""The state on disk."""

import asyncio
import random
from pathlib import Path

import pytest
from waiting import until

from peercore import cbor

SAMPLE = Path(__file__).parents[3] / "data/spaces/state_1.cbor"


async def stored_bytes(copy):
    await copy.flush()
    return (await copy.frame.read("SELECT sum(length(record)) FROM state_batches"))[0][0]


async def test_the_disk_does_not_grow_with_history(ann):
    values, chance = ann.map("m"), random.Random(1)
    values.update({str(key): bytes(100) for key in range(200)})
    first = await stored_bytes(ann)
    for _ in range(100):
        values.update({str(key): bytes(100) for key in chance.sample(range(200), 50)})
        assert await stored_bytes(ann) < 2 * first
    values.clear()
    assert await stored_bytes(ann) < 120


async def test_a_live_key_does_not_keep_its_batch(ann, ben):
    ann.map("m").update({str(key): bytes(100) for key in range(200)})
    assert await stored_bytes(ann) > 20_000
    for key in range(1, 200):
        del ann.map("m")[str(key)]
    assert await stored_bytes(ann) < 600
    await ben.pull_from(ann)
    assert ben.map("m") == {"0": bytes(100)}


async def test_changes_outlast_a_full_disk(copies, ann):
    ann.map("m")["old"] = 1
    await ann.flush()
    await ann.frame.read("PRAGMA max_page_count = 1")
    del ann.map("m")["old"]
    for size in range(50_000, 50_010):
        ann.map("m")["new"] = bytes(size)
        with pytest.raises(OSError, match="full"):
            await ann.flush()
    assert len(ann._storage._unsaved) == 2
    await ann.frame.read("PRAGMA max_page_count = 1000")
    await until(lambda: not ann.frame.tasks)
    assert (await copies.restart(ann)).map("m") == {"new": bytes(50_009)}


async def test_a_cancelled_flush_leaves_no_deleted_key_on_disk(copies, ann):
    ann.map("m")["k"] = 1
    flush = asyncio.create_task(ann.flush())
    await asyncio.sleep(0)
    flush.cancel()
    del ann.map("m")["k"]
    await ann.flush()
    assert (await copies.restart(ann)).content() == {}


async def test_a_damaged_row_is_not_taken_for_a_delete(copies, ann):
    ann.map("m")["k"] = 1
    await ann.flush()
    await ann.frame.read("UPDATE state_batches SET record = substr(record, 2)")
    with pytest.raises(OSError, match="damaged"):
        await copies.restart(ann)


async def test_version_1_is_still_read(copies, ann, ben, cat):
    sample = cbor.decode(SAMPLE.read_bytes())
    await ann.frame.transact(lambda db: db.executemany("INSERT INTO state_batches VALUES (?,?,?,?,?)", sample["rows"]))
    await ben.pull_from(await copies.restart(ann))
    assert all(map(cat.take, sample["news"]))
    assert ben.content() == cat.content() == {"owners": {"a": 1, "c": [3]}, "todo": {"ä"}, "tokens": -50}
    assert ben.summary() == cat.summary() == sample["summary"]
    assert (await ben.respond([b"", sample["queries"]]))[1] == sample["results"]
