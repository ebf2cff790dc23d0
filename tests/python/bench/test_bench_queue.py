"""The harness that measures queues: its files, its counting, its rival, and what it takes for equal work."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from peercore.bench import queue_disk, queue_enqueue, queue_marks
from peercore.bench.baseline import NoBaseline, Opponent, find, load_file
from peercore.bench.components import COMPONENTS, chosen
from peercore.bench.queue_disk import Disk, NotADisk, commits_in, file_system_of, on_disk, rows_of
from peercore.bench.queue_group_commit import GroupCommitQueue
from peercore.bench.queue_sides import DELETE, WAITING, WAL, Contender, QueueBench, message, together
from peercore.bench.rounds import ResultsDiffer, interleave
from peercore.bench.scale import QUICK

QUEUE = find().file("persistent_offline_queue")
NUMBERS = "SELECT json_extract(payload, '$.n') FROM messages ORDER BY id"


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(tmp_path, "ext4", 100.0)


@pytest.fixture
def bench(disk: Disk) -> Iterator[QueueBench]:
    """Two copies of the baseline, one in our place."""
    ours, theirs = load_file(QUEUE), load_file(QUEUE)

    class Ours(ours.PersistentOfflineQueue):
        def __init__(self, path: str, *, journal_mode: str) -> None:
            super().__init__(path)

    ours.PersistentOfflineQueue = Ours
    with closing(asyncio.new_event_loop()) as loop:
        scale = replace(QUICK, queue_rounds=1, queue_slow_messages=20, queue_quick_messages=200)
        yield QueueBench(ours, theirs, "baseline", scale, loop, disk)
        loop.run_until_complete(loop.shutdown_default_executor())


# -- the disk


def test_file_system_of_the_innermost_mount(tmp_path: Path) -> None:
    mounts = tmp_path / "mounts"
    inner = tmp_path / "a b"
    escaped = str(inner).replace(" ", r"\040")
    mounts.write_text(f"/dev/sda / ext4 rw 0 0\nx {tmp_path} xfs rw 0 0\ny {escaped} tmpfs rw 0 0\n")
    assert file_system_of(inner / "deep", mounts) == "tmpfs"
    assert file_system_of(tmp_path, mounts) == "xfs"
    assert file_system_of(Path("/"), mounts) == "ext4"
    assert file_system_of(inner, tmp_path / "none") == "unknown"


def test_a_folder_in_memory_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_disk, "file_system_of", lambda path: "tmpfs")
    with pytest.raises(NotADisk, match=r"tmpfs.*--folder"), on_disk(tmp_path):
        pass
    with on_disk(tmp_path, memory_allowed=True) as disk:
        assert disk.file_system == "tmpfs"
        assert disk.sync_us > 0
        assert disk.new_folder() != disk.new_folder()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("journal", [DELETE, WAL])
def test_commits_are_counted_in_the_file(journal: str, tmp_path: Path) -> None:
    path = tmp_path / "f.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute(f"PRAGMA journal_mode={journal}")
        connection.execute("CREATE TABLE t (a)")
        before = commits_in(path)
        for _ in range(7):
            connection.executescript("BEGIN; INSERT INTO t VALUES (1); INSERT INTO t VALUES (2); COMMIT")
        assert commits_in(path) - before == 7


def test_stored_ids_are_distinct_and_look_like_uuid4() -> None:
    ids = [queue_marks.message_id(number) for number in range(5000)]
    assert len(set(ids)) == len(ids)
    assert all(str(uuid.UUID(one)) == one and uuid.UUID(one).version == 4 for one in ids[:100])
    assert sorted(ids) != ids


# -- group commit by hand


async def test_group_commit_stores_what_it_acknowledges(tmp_path: Path) -> None:
    path = await an_empty_file(tmp_path)
    queue = GroupCommitQueue(path)
    before = commits_in(path)
    ids = await asyncio.gather(*(queue.enqueue(*message(number)) for number in range(100)))
    assert rows_of(path, NUMBERS) == [(number,) for number in range(100)]
    assert {row[0] for row in rows_of(path, "SELECT message_id FROM messages")} == set(ids)
    assert commits_in(path) - before == 1
    late = [queue.enqueue(*message(number)) for number in (100, 101)]
    await asyncio.gather(*late, queue.close())
    assert len(rows_of(path, NUMBERS)) == 102


async def test_group_commit_tells_those_it_could_not_store(tmp_path: Path) -> None:
    path = await an_empty_file(tmp_path)
    queue = GroupCommitQueue(path)
    queue_disk.execute(path, "ALTER TABLE messages RENAME TO elsewhere")
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        await queue.enqueue(*message(1))
    queue_disk.execute(path, "ALTER TABLE elsewhere RENAME TO messages")
    await queue.enqueue(*message(2))
    await queue.close()
    assert rows_of(path, NUMBERS) == [(2,)]


async def an_empty_file(folder: Path) -> Path:
    await load_file(QUEUE).PersistentOfflineQueue(str(folder / "queue.db")).initialize()
    return folder / "queue.db"


# -- sides


def test_a_sample_leaves_every_message_in_the_file_and_no_file_behind(bench: QueueBench, tmp_path: Path) -> None:
    before = sorted(tmp_path.iterdir())
    contenders = [bench.service(bench.opponent, DELETE, 30), bench.group_commit(WAL)]
    samples = interleave([bench.side(contender) for contender in contenders], 1)
    assert [len(values) for values in samples.values()] == [1, 1]
    assert all(values[0] > 0 for values in samples.values())
    assert sorted(tmp_path.iterdir()) == before


def test_a_side_that_loses_a_message_is_found_out(bench: QueueBench) -> None:
    class Forgetful(GroupCommitQueue):
        def enqueue(self, *arguments, **options):
            number = arguments[3]["n"]
            return asyncio.sleep(0) if number == WAITING + 5 else super().enqueue(*arguments, **options)

    async def open_(path: Path) -> Forgetful:
        return Forgetful(path)

    whole = bench.group_commit(DELETE)
    side = bench.side(Contender("forgetful", DELETE, open_, whole.work, whole.close, 30))
    with pytest.raises(ResultsDiffer, match="forgetful holds"):
        interleave([side], 1)


@pytest.mark.parametrize("journal", [DELETE, WAL])
def test_files_of_both_sides_are_compared_row_by_row(bench: QueueBench, journal: str) -> None:
    queue_enqueue.same_files(bench, journal)

    class Careless(bench.native.PersistentOfflineQueue):
        async def enqueue(self, sender, recipient, kind, payload):
            return await super().enqueue(sender, recipient, kind, {**payload, "cost": 0})

    bench.native.PersistentOfflineQueue = Careless
    with pytest.raises(ResultsDiffer, match="stored"):
        queue_enqueue.same_files(bench, journal)


async def test_callers_share_the_numbers(tmp_path: Path) -> None:
    seen: list[int] = []

    async def work(queue: object, numbers) -> None:
        seen.extend(numbers)

    assert await together(work, None, range(25), 10) > 0
    assert sorted(seen) == list(range(25))


# -- what is measured


def test_all_there_is_another_side_for(tmp_path: Path) -> None:
    opponent = Opponent(tmp_path, "yours")
    with pytest.raises(NoBaseline, match=r"no rate_limiter\.py and no persistent_offline_queue\.py"):
        chosen([], opponent)
    shutil.copy(QUEUE, tmp_path)
    assert chosen([], opponent) == ["persistent_offline_queue"]
    assert chosen(["rate_limiter"], opponent) == ["rate_limiter"]
    assert chosen(["cbor", "node", "cbor"], opponent) == ["node", "cbor"]
    assert chosen([], find()) == list(COMPONENTS)
