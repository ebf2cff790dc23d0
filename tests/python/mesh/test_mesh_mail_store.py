"""The file of mail: what it costs, full disks, and the migration of the files of release 0.7.0."""

import asyncio
import base64
import json
import os
import shutil
import sqlite3
from collections import Counter
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from small_disk import small_disk

from peercore import cbor
from peercore.base import clock
from peercore.mailbox import replays
from peercore.mailbox.errors import MailboxFull
from peercore.mailbox.replays import ReplayGuard
from peercore.mesh.mail import journal
from peercore.mesh.mail import store as store_module
from peercore.mesh.mail.box import Box
from peercore.mesh.mail.letter import Serial
from peercore.mesh.mail.store import Store, is_full

pytestmark = pytest.mark.integration

OLD_QUEUE = Path(__file__).parents[2] / "data/mesh_mail/letters.db"
QUOTA = 10_000, 1 << 30
YEAR_2100 = 4_102_444_800.0
# The order of the rows is not that of the serials, nor that of the times.
OLD = [("ben", 5, YEAR_2100), ("cal", 1, None), ("ben", 2, YEAR_2100), ("ben", 9, None)]


def serial(number):
    return Serial(b"session1", number)


def envelope(number):
    return bytes([number]) * 6000


def old_row(receiver, number, expires):
    payload = json.dumps({"sealed": base64.b64encode(envelope(number)).decode()})
    return serial(number).message_id("ann"), receiver, payload, expires and "2100-01-01 00:00:00+00:00", "pending", None


def write_old_letters(folder, letters, *odd_rows):
    rows = [old_row(*letter) for letter in letters]
    with closing(sqlite3.connect(shutil.copy(OLD_QUEUE, folder))) as db, db:
        db.execute("DELETE FROM messages")
        db.executemany(
            "INSERT INTO messages (message_id, recipient_id, payload, expires_at, status, error_message, sender_id,"
            " message_type) VALUES (?, ?, ?, ?, ?, ?, 'ann', 'peercore.mailbox.1')",
            [*rows, *odd_rows],
        )


def write_old_folder(folder):
    """The marks have a table of version 1, by which 0, 2 and 3 were handled, and a block of version 2."""
    folder.mkdir()
    write_old_letters(folder, OLD, ("ann.00", "ben", "no JSON", None, "failed", "it is damaged"))
    session = f"ann/{b'session1'.hex()}"
    (folder / "handled.cbor").write_bytes(cbor.encode([1, {session: [3, 1.0], f"{session}/1": [1, 1.0]}]))
    guard = ReplayGuard(folder / "handled.cbor")
    guard.add("ann", serial(1030))
    guard.save(guard.encode())
    return folder


@asynccontextmanager
async def opened(folder):
    store = Store(folder)
    entries = await store.open()
    try:
        yield store, entries
    finally:
        await store.close()


def handled(store):
    return [number for number in range(1100) if store.is_handled("ann", serial(number))]


def rows(folder, query):
    with closing(sqlite3.connect(folder / "mail.db")) as db, db:
        return db.execute(query).fetchall()


async def check_content(store, entries, letters=OLD, marks=(0, 2, 3, 1030)):
    assert [(each.receiver, Serial.of(each.id).number, each.expires) for each in entries] == letters
    envelopes = await store.read([each.number for each in entries])
    assert [envelopes[each.number] for each in entries] == [envelope(number) for _, number, _ in letters]
    assert handled(store) == list(marks)


async def check_migrates(folder, *content):
    for _ in range(2):
        async with opened(folder) as (store, entries):
            await check_content(store, entries, *content)
        assert sorted(os.listdir(folder)) == ["handled.cbor", "mail.db"]
    assert rows(folder, "SELECT dead, sealed FROM letters WHERE dead IS NOT NULL") == [("it is damaged", "no JSON")]
    with pytest.raises(ValueError, match="version 3"):
        ReplayGuard(folder / "handled.cbor")


async def test_a_migration_that_is_killed_at_any_step_goes_on(tmp_path, monkeypatch):
    folder, states, connect = write_old_folder(tmp_path / "mail"), [], sqlite3.connect

    def keep_state(*_):
        """A kill leaves the files as they are at this moment."""
        if (state := {path.name: path.read_bytes() for path in folder.iterdir()}) not in states:
            states.append(state)

    def traced(*arguments, **options):
        db = connect(*arguments, **options)
        db.set_trace_callback(keep_state)
        return db

    def watched(call):
        return lambda *arguments, **options: (keep_state(), call(*arguments, **options), keep_state())[1]

    with monkeypatch.context() as patch:
        patch.setattr(store_module, "_COPIED_BYTES", 10_000)
        patch.setattr(sqlite3, "connect", traced)
        for owner, name in ((os, "fsync"), (os, "replace"), (Path, "unlink")):
            patch.setattr(owner, name, watched(getattr(owner, name)))
        async with opened(folder):
            keep_state()
    assert len(states) >= 12
    for number, state in enumerate(states):
        (killed := tmp_path / str(number)).mkdir()
        for name, content in state.items():
            (killed / name).write_bytes(content)
        await check_migrates(killed)


@pytest.mark.parametrize("tells_sizes", [True, False])
async def test_a_migration_with_any_amount_of_room_serves_all_and_goes_on(tmp_path, monkeypatch, tells_sizes):
    monkeypatch.setattr(store_module, "_COPIED_BYTES", 10_000)
    monkeypatch.setattr(store_module, "_SPARE_BYTES", 0)
    if not tells_sizes:  # then SQLite itself meets the end of the disk
        monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=0, free=0))
    original = write_old_folder(tmp_path / "original")
    with small_disk(tmp_path / "disk", 1) as disk:
        for pages in range(100):
            folder = shutil.copytree(original, disk.folder / "mail")
            (disk.folder / "room").write_bytes(bytes(4096 * pages))
            disk.fill()
            (disk.folder / "room").unlink()
            for _ in range(2):
                async with opened(folder) as (store, entries):
                    await check_content(store, entries)
            has_fitted = not (folder / "letters.db").exists()
            disk.free()
            await check_migrates(folder)
            shutil.rmtree(folder)
            if has_fitted:
                break
    assert has_fitted
    assert pages > 10


async def test_a_member_that_has_started_on_a_full_disk_migrates_when_there_is_room(tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        folder = write_old_folder(disk.folder / "mail")
        disk.fill()
        async with opened(folder) as (store, entries):
            new = "ben", "ann", YEAR_2100, [(serial(20).message_id("ann"), envelope(20))]
            with pytest.raises(OSError, match="full") as refusal:
                await store.add(*new)
            assert is_full(refusal.value)
            store.end(entries[0].number)
            store.note_handled("ann", serial(5))
            await store.maintain()
            disk.free()
            await store.add(*new)
        await check_migrates(folder, [*OLD[1:], ("ben", 20, YEAR_2100)], (0, 2, 3, 5, 1030))


async def test_an_old_queue_that_has_filled_the_disk_goes_when_its_letters_are_delivered(tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        write_old_letters(disk.folder, [("ben", number, None) for number in range(60)])
        disk.fill()
        async with opened(disk.folder) as (store, entries):
            for entry in entries:
                store.end(entry.number)
            await store.maintain()
            await store.add("ben", "ann", YEAR_2100, [("id", b"new")])


async def test_what_the_old_release_adds_to_a_migrated_folder_is_merged(tmp_path):
    await check_migrates(folder := write_old_folder(tmp_path / "mail"))
    write_old_letters(folder, [("ben", 2, YEAR_2100), ("ben", 30, None)])
    (folder / "handled.cbor").unlink()
    guard = ReplayGuard(folder / "handled.cbor")
    guard.add("ann", serial(1031))
    guard.save(guard.encode())
    await check_migrates(folder, [*OLD, ("ben", 30, None)], (0, 2, 3, 1030, 1031))


async def test_marks_of_version_1_are_migrated(tmp_path):
    (tmp_path / "handled.cbor").write_bytes(cbor.encode([1, {f"ann/{b'session1'.hex()}": [2, 1.0]}]))
    for _ in range(2):
        async with opened(tmp_path) as (store, _):
            assert handled(store) == [0, 1, 2]
    assert cbor.decode((tmp_path / "handled.cbor").read_bytes()) == [3]


@pytest.mark.parametrize("name", ["letters.db", "handled.cbor", "mail.db"])
async def test_a_damaged_file_is_named_and_no_file_is_changed(tmp_path, name):
    folder = write_old_folder(tmp_path / "mail")
    (folder / name).write_bytes(b"damaged " * 1000)
    before = {path: path.read_bytes() for path in folder.iterdir()}
    with pytest.raises((OSError, ValueError), match=name):
        await Store(folder).open()
    assert {path: path.read_bytes() for path in folder.iterdir()} == before


async def test_unreadable_and_expired_letters_end_and_are_counted(tmp_path, monkeypatch):
    write_old_letters(tmp_path, OLD[:1], (serial(6).message_id("ann"), "ben", "[]", None, "pending", None))
    monkeypatch.setattr(clock, "wall", lambda: YEAR_2100 + 1)
    async with opened(tmp_path) as (store, entries):
        box = Box(store, "ben", counts := Counter())
        for entry in entries:
            box.adopt(entry, 3600)
        assert await box.read(list(box.backlog.mails.values())) == []
    assert counts == {"found": 2, "expired": 1, "dead": 1}
    assert rows(tmp_path, "SELECT sealed, dead IS NOT NULL FROM letters") == [("[]", 1)]


async def test_a_mark_writes_one_page_whatever_the_history(tmp_path):
    async with opened(tmp_path) as (store, _):
        for number in range(0, 1024 * 3000, 1024):
            store.note_handled("ann", serial(number))
        await store.flush()
    async with opened(tmp_path) as (store, _):
        for number in range(1, 11):
            store.note_handled("ann", serial(number))
            await store.flush()
        assert (tmp_path / "mail.db-wal").stat().st_size < 16 * 4096


async def test_the_least_recently_used_marks_are_forgotten_across_restarts(tmp_path, monkeypatch):
    monkeypatch.setattr(replays, "_MAX_BLOCKS", 2)
    for number in (0, 2000, 1, 4000):
        async with opened(tmp_path) as (store, _):
            store.note_handled("ann", serial(number))
    async with opened(tmp_path) as (store, _):
        assert [store.is_handled("ann", serial(number)) for number in (0, 1, 2000, 4000)] == [True, True, False, True]


async def test_a_mark_that_comes_after_the_close_is_written(tmp_path):
    async with opened(tmp_path) as (store, _):
        pass
    store.note_handled("ann", serial(1))
    await store.flush()
    async with opened(tmp_path) as (store, _):
        assert handled(store) == [1]


@pytest.mark.parametrize("size", [3000, 100_000, 700_000])
async def test_a_disk_that_mail_has_filled_gets_free_as_the_mail_is_delivered(tmp_path, size):
    with small_disk(tmp_path / "disk") as disk:
        async with opened(disk.folder) as (store, _):
            boxes = [Box(store, receiver, Counter()) for receiver in ("ben", "cal")]
            for box, letter in zip(boxes, (bytes(size), bytes(20_000)), strict=True):
                puts = (box.put("ann", [(str(number), letter)], 100, QUOTA) for number in range((2 << 20) // 9000))
                outcomes = await asyncio.gather(*puts, return_exceptions=True)
            assert isinstance(outcomes[-1], MailboxFull)
            for held in list(boxes[0].backlog.mails.values()):
                boxes[0].end(held, "delivered")
                await store.flush()
            await boxes[0].put("ann", [("new", bytes(20_000))], 100, QUOTA)
        assert rows(disk.folder, "SELECT id FROM letters WHERE receiver = 'ben'") == [("new",)]


async def test_another_senders_letters_without_a_handler_take_no_quota():
    async with opened(None) as (store, _):
        box = Box(store, "ben", Counter())
        (await box.put("ann", [("1", b"x"), ("2", b"y")], 100, (1, 10)))[-1].is_stuck = True
        with pytest.raises(MailboxFull, match="quota"):
            await box.put("ann", [("2", b"y")], 100, (1, 10))
        assert (await box.read(await box.put("cal", [("3", b"z")], 100, (1, 10))))[0][1] == b"z"


async def test_marks_outlive_a_kill_while_their_ring_goes_round(tmp_path):
    (folder := tmp_path / "running").mkdir()
    store, flushes, count = Store(folder), 0, 2 * journal.SLOTS + 100
    await store.open()
    for number in range(count):
        if not store.note_received("ann", serial(number)):
            flushes += 1
            await store.flush()
    assert flushes == 5
    killed = Store(shutil.copytree(folder, tmp_path / "killed"))
    await store.close()
    await killed.open()
    assert [number for number in range(count + 1) if not killed.is_handled("ann", serial(number))] == [count]
    await killed.close()


def test_the_kept_ring_is_read_and_no_damage_makes_a_mark(tmp_path):
    sample = (OLD_QUEUE.parent / "version_1/handled.ring").read_bytes()
    marks = [(b"blockkey", 7), (b"otherkey", 1023)]
    (tmp_path / "handled.ring").write_bytes(sample)
    assert journal.Journal(tmp_path).read() == marks
    for place in range(16, 32):
        for damaged in (sample[:place], sample[:place] + bytes([sample[place] ^ 1]) + sample[place + 1 :]):
            (tmp_path / "handled.ring").write_bytes(damaged)
            assert journal.Journal(tmp_path).read() == marks[:1]
