"""The event log of a space, between copies whose news and pulls the test carries."""

import asyncio
import random
import time
from collections import Counter
from contextlib import suppress

import pytest
from event_copies import Source, payloads, read
from waiting import until

from peercore.base import clock
from peercore.errors import EventsPruned, NodeClosed
from peercore.mesh.spaces import event_batch, event_intake, event_pull, event_store, event_tail
from peercore.mesh.spaces.part import Behind


@pytest.fixture
async def ann(copies):
    return await copies.start("ann")


@pytest.fixture
async def ben(copies):
    return await copies.start("ben")


def assert_parents_first(events):
    places = {event.id: place for place, event in enumerate(events)}
    assert len(places) == len(events)
    assert all(places.get(parent, -1) < places[event.id] for event in events for parent in event.parents)


# -- appends


async def test_an_event_names_the_latest_that_its_author_had_seen(ann, ben):
    first, second = await ann.write(1, 2)
    other = await ben.append("note")
    await ben.fetch(ann)
    last = await ben.append("decision", {"task": 7}, to="ann")
    assert (first.parents, second.parents, sorted(last.parents)) == ([], [first.id], sorted([second.id, other.id]))
    await ann.fetch(ben)
    got = ann.history()[-1]
    assert (got, got.author, got.seq, got.kind, got.payload) == (last, "ben", 2, "decision", {"task": 7})
    assert got.to == ["ann"]
    assert (await ann.append("note")).parents == [last.id]


async def test_appends_in_flight_share_a_signature_and_keep_their_order(ann):
    events = await ann.write(*range(1500))
    assert [(each.seq - 1, each.payload) for each in events] == [(n, n) for n in range(1500)]
    assert len(ann.frame.news) == 2


async def test_large_events_travel_in_bounded_pieces(ann, ben):
    await ann.write(*[bytes(2**20 - 20)] * 5)
    await ben.fetch(ann)
    assert len(ben.history()) == 5
    assert ben.frame.size == ann.frame.size > 5 * 2**20


async def test_bad_arguments_use_no_number(ann):
    with pytest.raises(ValueError, match="1 MiB"):
        await ann.append("note", bytes(2**20))
    for bad in ({"kind": 1}, {"kind": "a", "payload": object()}, {"kind": "a", "to": [1]}):
        with pytest.raises(TypeError):
            await ann.append(**bad)
    with pytest.raises(TypeError, match="kind"):
        ann.events(kind=["a"])
    assert (await ann.append("note")).seq == 1


async def test_on_a_full_disk_nothing_is_sent_and_no_number_is_used(ann):
    ann.frame.is_disk_full = True
    with pytest.raises(OSError, match="full"):
        await ann.append("note")
    assert not ann.frame.news
    ann.frame.is_disk_full = False
    assert (await ann.append("note")).seq == 1


async def test_a_cancelled_append_is_flushed_and_sent(ann):
    task = asyncio.create_task(ann.append("note", 1))
    await asyncio.sleep(0)
    task.cancel()
    await ann.flush()
    assert (payloads(ann.history()), len(ann.frame.news)) == ([1], 1)


async def test_heads_beyond_the_limit_become_parents_of_the_next_event(copies, ann, monkeypatch):
    monkeypatch.setattr(event_store, "MAX_PARENTS", 3)
    for other in await copies.some(*"bcde"):
        await other.write(0)
        await ann.fetch(other)
    assert [len((await ann.append("note")).parents) for _ in range(3)] == [3, 2, 1]


# -- readers


async def test_filters(ann, ben):
    await ann.append("a", 1)
    await ann.append("b", 2, to=["ben", "eve"])
    await ben.fetch(ann)
    await ben.append("a", 3, to=["ann"])
    assert payloads(await read(ben.events(kind="a"), 2)) == [1, 3]
    for reader, first in (ben.inbox(), 2), (ben.outbox(), 3), (ben.events(author="ben"), 3):
        assert payloads(await read(reader, 1)) == [first]
    assert payloads((await ben.page(0, 9, "a", "ann"))[0]) == [1]


async def test_a_consumer_continues_after_its_highest_ack(copies, tmp_path):
    ann = await copies.start("ann", tmp_path / "db")
    await ann.write(1, 2, 3)
    first, second, _ = await read(ann.events(consumer="c"), 3)
    await second.ack()
    await first.ack()
    await ann.stop()
    ann = await copies.start("ann", tmp_path / "db")
    assert (await ann.append("note", 4)).seq == 4
    assert payloads(await read(ann.events(consumer="c"), 2)) == [3, 4]
    assert payloads(await read(ann.events(consumer="d"), 1)) == [1]
    assert not ann.forks()


async def wait_in(reader):
    """Return the task of a read, once the reader has caught up and waits."""
    task = asyncio.ensure_future(anext(reader))
    await until(lambda: reader._cursor in reader._tail._waiting.get(reader._cursor.kind, ()))
    return task


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_waiting_reader_never_loads_the_events_of_other_kinds(ann, monkeypatch, is_cancelled):
    monkeypatch.setattr(event_tail, "MAX_BATCHES", 2)
    reader = ann.events(kind="rare", consumer="c")
    reading = await wait_in(reader)
    monkeypatch.delattr(event_store.EventStore, "after")
    for number in range(5):
        await ann.write(number)
    await ann.prune_all()
    assert reader._cursor.version == 0, "it was not woken"
    if is_cancelled:
        reading.cancel()
        await asyncio.wait([reading])
        reading = anext(reader)
    assert await ann.append("rare") == await reading
    assert not reader._tail._waiting


async def test_each_reader_gets_its_own_copy_of_a_new_event(ann):
    readings = [await wait_in(ann.events(kind=kind)) for kind in ("note", "note", None)]
    await ann.write(["text"])
    assert [(await each).payload.pop() for each in readings] == ["text"] * 3


async def test_a_waiting_consumer_learns_of_skipped_events(ann, ben):
    reading = await wait_in(ben.events(kind="rare", consumer="c"))
    await ann.append("rare")
    await ann.prune_all()
    await ben.fetch(ann)
    with pytest.raises(EventsPruned):
        await reading


async def test_a_space_without_readers_keeps_no_events_in_memory(ann):
    reader = ann.events()
    await ann.write(1)
    del reader
    assert ann._log._tail() is None


@pytest.mark.parametrize("seed", range(3))
async def test_readers_at_any_pace_get_their_events_once_and_in_order(ann, ben, monkeypatch, seed):
    monkeypatch.setattr(event_tail, "MAX_BATCHES", 3)
    monkeypatch.setattr(event_store, "MAX_BATCHES", 3)
    chance = random.Random(seed)
    readers = {kind: ann.events(kind=kind) for kind in ("a", "b", "c", None)}
    got = {kind: [] for kind in readers}
    running = {}

    async def follow(kind):
        while True:
            got[kind].append(await anext(readers[kind]))

    for _ in range(100):
        if (kind := chance.choice(list(readers))) in running:
            running.pop(kind).cancel()
        else:
            running[kind] = asyncio.create_task(follow(kind))
        await asyncio.gather(*(chance.choice([ann, ben]).append(kind) for kind in chance.choices("aaabbc", k=2)))
        if chance.random() < 0.2:
            await ann.fetch(ben)
    for task in running.values():
        task.cancel()
    for kind, reader in readers.items():
        expected = [each for each in await ann.in_order() if kind in (None, each.kind)]
        assert got[kind] + await read(reader, len(expected) - len(got[kind])) == expected


async def test_a_cancelled_read_loses_nothing(ann):
    reader = ann.events(consumer="c")
    for steps in range(20):
        task = asyncio.ensure_future(anext(reader))
        for _ in range(steps):
            await asyncio.sleep(0)
        task.cancel()
        assert await ann.write(steps) == await read(reader, 1)


async def test_a_waiting_reader_ends_with_aclose_or_the_stop(ann):
    readers = ann.events(), ann.events()
    closed, stopped = [asyncio.ensure_future(anext(each, None)) for each in readers]
    await asyncio.sleep(0)
    await readers[0].aclose()
    assert await closed is None
    await ann.stop()
    with pytest.raises(NodeClosed):
        await stopped


# -- news and pulls


async def test_news_is_taken_once_and_early_news_after_the_pull(copies, ann, ben):
    await ann.write(1)
    await ann.write(2)
    older = await copies.start("ann", backup_of=ann)
    await ann.write(3)
    assert [ben.take(ann.frame.news[0]) for _ in range(2)] == [True, False]
    with pytest.raises(Behind):
        ben.take(ann.frame.news[2])
    await ben.fetch(older)
    assert payloads(await read(ben.events(), 3)) == [1, 2, 3]
    assert not ben.lacks(ann.summary())


async def test_news_that_could_not_be_stored_is_pulled(ann, ben):
    await ann.write(1)
    ben.frame.is_disk_full = True
    assert ben.take(ann.frame.news[0])
    await ben.settle()
    assert ben.frame.counts["behind"] == 1
    ben.frame.is_disk_full = False
    await ben.fetch(ann)
    assert ben.history() == ann.history()


async def test_news_does_not_pile_up_before_a_slow_disk(ann, ben, monkeypatch):
    monkeypatch.setattr(event_intake, "_MAX_UNSTORED_BYTES", 1)
    await ann.write(1)
    await ann.write(2)
    ben.take(ann.frame.news[0])
    with pytest.raises(Behind):
        ben.take(ann.frame.news[1])


async def test_a_pull_costs_about_what_differs(ann, ben, monkeypatch):
    monkeypatch.setattr(event_pull, "_MAX_TIPS", 50)
    for start in range(300):
        ann._appender = event_intake.Appender(ann._log)
        await ann.write(start)
    await ben.fetch(ann)
    await ann.write("new")
    assert await ben.fetch(ann) < 4000
    assert ben.history() == ann.history()


async def test_a_pull_ends_under_steady_appends(ann, ben):
    class Busy(Source):
        async def request(self, request):
            await ann.write("more")
            return await super().request(request)

    await ben.pull(Busy(ann))
    assert ben.history()


# -- forks


@pytest.mark.parametrize("is_clone", [False, True])
@pytest.mark.parametrize("length", [1, 2, 3])
async def test_both_branches_of_a_fork_are_kept(copies, ann, ben, length, is_clone):
    await ann.write("common")
    restored = await copies.start("ann", backup_of=ann)
    if is_clone:
        restored._appender._writer = ann._appender._writer
    lost = await ann.write("lost", "lost")
    await ben.fetch(ann)
    await ben.write("reply")
    new = [await restored.append("note", "new") for _ in range(length)]
    await restored.fetch(ben)
    await ben.fetch(restored)
    assert ben.forks() == restored.forks()
    assert [set(fork) for fork in ben.forks()] == [set(pair) for pair in zip(lost, new, strict=False)]
    assert (await restored.append("note")).seq == 2 + max(2, length)
    await ben.fetch(restored)
    assert (ben.history(), ben.summary()) == (restored.history(), restored.summary())


async def test_a_fork_behind_pruned_events_arrives(copies, ann, ben):
    await ann.write(1, 2, 3)
    await ben.fetch(ann)
    await ben.prune_all()
    restored = await copies.start("ann")
    await restored.write("new")
    await ben.fetch(restored)
    assert payloads(ben.history()) == ["new"]


async def test_a_parent_that_a_pruning_member_could_not_check_splits_nothing(copies, ann, ben):
    await ann.write(1)
    await ben.fetch(ann)
    await ben.prune_all()
    eve = await copies.start("eve")
    parent = ann.history()[0]._header.ref._replace(id=bytes(32))
    batch = eve._appender._writer.sign([event_batch.encode_item("note", 2, None)], None, [parent], 2)
    assert await ben._log.update(lambda store: store.add(batch))
    await ben.write(3)
    await ann.fetch(ben)
    assert payloads(await ann.in_order()) == [1, 2, 3]


# -- pruning


async def test_pruned_events_do_not_come_again_and_numbers_go_on(copies, ann, ben):
    for n in range(3):
        await ann.write(n)
    await ben.fetch(ann)
    ann.set_keep(0.001)
    await until(lambda: ann.frame.counts["events_pruned"] == 3)
    assert (ann.frame.size, ann.frame.read_now("SELECT count(*) FROM event_holes")) == (0, [(1,)])
    ann = await copies.start("ann", backup_of=ann)
    await ann.fetch(ben)
    assert (ann.history(), ann.summary()) == ([], ben.summary())
    assert (await ann.append("note")).seq == 4


async def test_the_age_of_events_follows_the_boot_clock(ann, monkeypatch):
    await ann.write(1)
    begun = clock.uptime()
    for wall, age, is_pruned in (1000, 0, False), (2 * time.time(), 5, False), (1000, 10, True):
        monkeypatch.setattr(clock, "wall", lambda wall=wall: wall)
        monkeypatch.setattr(clock, "uptime", lambda age=age: begun + age)
        assert await ann._prune_piece(10) == is_pruned


async def test_only_a_consumer_that_has_missed_something_is_told_and_once(ann):
    await ann.append("rare", 1)
    await ann.append("note", 2)
    await (await anext(ann.events(consumer="slow"))).ack()
    await (await anext(ann.events(consumer="picky", kind="rare"))).ack()
    await (await read(ann.events(consumer="quick"), 2))[1].ack()
    await read(running := ann.events(consumer="running"), 2)
    await ann.prune_all()
    await ann.append("rare", 3)
    with pytest.raises(EventsPruned, match="slow"):
        await anext(slow := ann.events(consumer="slow"))
    for reader in (slow, running, *(ann.events(consumer=name) for name in ("slow", "picky", "quick", "new", None))):
        assert payloads(await read(reader, 1)) == [3]


async def test_a_gap_is_skipped_and_filled_later_in_its_place(copies, ann, ben):
    hub = await copies.start("hub")
    await ann.write(1)
    await ben.fetch(ann)
    await read(reader := ben.events(consumer="c"), 1)
    await ann.write(2, 3)
    await hub.fetch(ann)
    await ann.prune_all()
    await ann.write(4)
    await ben.fetch(ann)
    with pytest.raises(EventsPruned):
        await anext(reader)
    assert payloads(await read(reader, 1)) == [4]
    ben = await copies.start("ben", backup_of=ben)
    await hub.fetch(ann)
    assert ben.lacks(hub.summary())
    await ben.fetch(hub)
    assert payloads(await read(ben.events(), 4)) == payloads(ben.history()) == [1, 2, 3, 4]
    assert not ben.lacks(hub.summary())


async def test_nothing_is_skipped_that_another_partner_has(copies, ann, ben):
    await ann.write(1)
    hub = await copies.start("hub", backup_of=ann)
    await ann.prune_all()
    await ann.write(2)
    source = Source(ann)
    source.let_others_go_first = lambda missing: ben.fetch(hub)
    await ben.pull(source)
    assert (payloads(ben.history()), ben.frame.read_now("SELECT gaps FROM event_totals")) == ([1, 2], [(0,)])


# -- random schedules


@pytest.mark.integration
@pytest.mark.parametrize(
    "seed", [59, 64, 190, 207, *(pytest.param(n, marks=pytest.mark.soak) for n in range(300, 500))]
)
async def test_copies_agree_after_random_losses_restores_and_pruning(copies, seed):
    rng, names = random.Random(seed), "abcde"
    archive, *members = await copies.some("archive", *names)
    written, news, backups = set(), [], {}
    for step in range(120):
        n, other = rng.sample(range(len(members)), 2)
        copy, action = members[n], rng.choice(["write"] * 4 + ["pull"] * 4 + ["news", "prune", "prune", "restore"])
        if action == "write":
            written.update(await copy.write(*[step] * rng.randint(1, 3)))
            news.append(copy.frame.news[-1])
            await archive.fetch(copy)
        elif action == "pull":
            await copy.fetch(members[other])
            assert n < 2 or set(members[other].history()) <= set(copy.history())
            assert_parents_first(await copy.in_order())
        elif action == "news" and news:
            with suppress(Behind):
                copy.take(rng.choice(news[-3:]))
            await copy.settle()
        elif action == "prune" and n < 2:
            await copy.prune_all()
        elif action == "restore":
            members[n], backups[n] = backups.get(n, copy), await copies.start(names[n], backup_of=copy)
    assert set(archive.history()) == written
    assert_parents_first(archive.history())
    numbers = Counter((event.author, event.seq) for event in written)
    assert Counter((each.author, each.seq) for fork in archive.forks() for each in fork) == {
        number: count for number, count in numbers.items() if count > 1
    }
    for n, copy in enumerate(members):
        await copy.fetch(archive)
        assert copy.summary() == archive.summary()
        assert n < 2 or copy.history() == archive.history()
        assert_parents_first(await copy.in_order())
