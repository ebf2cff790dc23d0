"""A database refuses the write-ahead log of another copy, and never its own."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from peercore.base import clock, log_mark
from peercore.base.age_clock import AgeClock
from peercore.base.database import Database
from peercore.base.log_mark import check_log


async def run(folder, count, crashed_to=None):
    """Add rows, and return how many there are. A copy of an open database is what a crash leaves."""
    folder.mkdir(exist_ok=True)
    with closing(Database(folder / "a.db", 1, ["rows (value)"])) as database:
        await database.open()
        for _ in range(count):
            await database.transact(lambda db: db.execute("INSERT INTO rows VALUES (zeroblob(20000))").close())
        if crashed_to:
            shutil.copytree(folder, crashed_to)
        return (await database.read("SELECT count(*) FROM rows"))[0][0]


def run_as_released(folder, crashed_to):
    with closing(sqlite3.connect(folder / "a.db", isolation_level=None)) as db:
        db.execute("INSERT INTO rows VALUES (0)")
        shutil.copytree(folder, crashed_to, dirs_exist_ok=True)


@pytest.mark.parametrize("count", [0, 1, 60])
@pytest.mark.parametrize("is_newer", [False, True])
async def test_the_log_of_another_copy_is_refused_until_it_is_deleted(tmp_path, count, is_newer):
    live, backup, crashed = (tmp_path / name for name in ("live", "backup", "crashed"))
    await run(live, 2)
    assert [each.name for each in shutil.copytree(live, backup).iterdir()] == ["a.db"]
    await run(live, count, crashed)
    expected = await run(backup := live, 1) if is_newer else 2
    shutil.copytree(backup, crashed, dirs_exist_ok=True)
    before = {each: each.read_bytes() for each in crashed.iterdir()}
    with pytest.raises(OSError, match=rf"another copy.*delete {crashed}/a.db-wal\*"):
        await run(crashed, 0)
    assert {each: each.read_bytes() for each in crashed.iterdir()} == before
    (crashed / "a.db-wal").unlink()
    assert await run(crashed, 0) == expected


@pytest.mark.parametrize("count", [0, 1, 60])
async def test_its_own_log_is_taken_after_crashes_of_either_release(tmp_path, count):
    await run(tmp_path / "0", count, tmp_path / "1")
    await run(tmp_path / "1", count, tmp_path / "2")
    run_as_released(tmp_path / "2", tmp_path / "3")
    assert await run(tmp_path / "3", 0) == 2 * count + 1


async def test_a_backup_that_brings_its_own_log_is_taken_beside_an_old_mark(tmp_path):
    await run(tmp_path / "live", 1)
    shutil.copytree(tmp_path / "live", tmp_path / "other")
    await run(tmp_path / "live", 5, tmp_path / "crashed")
    run_as_released(tmp_path / "other", tmp_path / "crashed")
    assert await run(tmp_path / "crashed", 0) == 2


async def test_a_database_that_is_open_twice_keeps_a_true_mark(tmp_path):
    with closing(Database(tmp_path / "a.db", 1, ["rows (value)"])) as first:
        await first.open()
        await run(tmp_path, 30)
        check_log(tmp_path / "a.db")
        assert (tmp_path / "a.db-wal-mark").stat().st_size
        assert await first.read("SELECT count(*) FROM rows") == [(30,)]


async def test_a_mark_that_has_failed_is_made_after_a_later_commit(tmp_path):
    with closing(Database(tmp_path / "a.db", 1, ["rows (value)"])) as database:
        await database.open()
        for _ in range(2):
            (mark := tmp_path / "a.db-wal-mark").write_bytes(b"")  # as a full disk or another process leaves it
            for _ in range(log_mark.RENEW_COMMITS):
                await database.transact(lambda db: db.execute("INSERT INTO rows VALUES (0)").close())
            assert mark.stat().st_size


@pytest.mark.integration
async def test_a_long_run_keeps_a_mark_that_applies(tmp_path, monkeypatch):
    monkeypatch.setattr(log_mark, "_MAX_RESTARTS", 10)
    await run(tmp_path / "live", 1)
    shutil.copytree(tmp_path / "live", tmp_path / "backup")
    await run(tmp_path / "live", 200, tmp_path / "crashed")
    shutil.copytree(tmp_path / "backup", tmp_path / "crashed", dirs_exist_ok=True)
    with pytest.raises(OSError, match="another copy"):
        check_log(tmp_path / "crashed/a.db")


async def test_a_kept_mark_and_a_kept_clock_are_read(tmp_path, monkeypatch):
    folder = shutil.copytree(Path(__file__).parents[2] / "data/mesh/restored_1", tmp_path / "kept")
    with pytest.raises(OSError, match="another copy"):
        check_log(folder / "a.db")
    (folder / "a.db-wal").unlink()
    monkeypatch.setattr(clock, "wall", lambda: 1e9 + 5000 + 300)  # it had been stepped by 5,000 s
    with closing(Database(folder / "a.db")) as database:
        await database.open()
        await (kept := AgeClock(database.transact, "sample")).load()
    assert kept.now() == pytest.approx(1e9 + 300, abs=30)
