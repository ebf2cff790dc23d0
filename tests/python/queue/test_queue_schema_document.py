"""docs/internals/formats/queue_schema.md has the SQL of the files that the queue makes, and its queries run."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

DOCUMENT = (Path(__file__).parents[3] / "docs/internals/formats/queue_schema.md").read_text(encoding="utf-8")
SQL = re.findall(r"^```sql\n(.*?)^```$", DOCUMENT, re.DOTALL | re.MULTILINE)
CREATED = "".join(block for block in SQL if "CREATE" in block)
QUERIES = "".join(block for block in SQL if "CREATE" not in block)
LAZY_INDICES = ["idx_peercore_pending", "idx_peercore_attempts", "idx_peercore_retries"]


def statements(script):
    """Split an SQL script; comments are left out."""
    return [text.strip() for text in re.sub(r"--.*", "", script).split(";") if text.strip()]


def schema(connection):
    """Return name -> SQL of all that was created, blanks evened out."""
    found = connection.execute(
        "SELECT name, sql FROM sqlite_master WHERE sql IS NOT NULL AND name <> 'sqlite_sequence'"
    )
    return {name: re.sub(r"\s*([(),])\s*", r"\1", " ".join(re.sub(r"--.*", "", sql).split())) for name, sql in found}


@pytest.fixture
async def file(tmp_path):
    """A file in which every part of the schema has been needed, but for the indices of large files."""
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(str(path), lease_seconds=60) as queue:
        failed = await queue.enqueue("alice", "bob", "note", {}, max_retries=1)
        await queue.mark_failed(failed, "no route")
        await queue.enqueue("alice", "bob", "note", {"n": 1})
        await queue.enqueue("alice", "bob", "note", {"n": 2}, delay=3600)
        await queue.mark_peer_online("bob")
    return path


def test_a_new_file_is_what_the_document_says(file):
    with closing(sqlite3.connect(":memory:")) as written, closing(sqlite3.connect(file)) as made:
        for statement in statements(CREATED):
            written.execute(statement)
        documented, actual = schema(written), schema(made)
        assert actual.pop("messages") == documented.pop("messages")[:-1] + ",failed_at TIMESTAMP)"
        for index in LAZY_INDICES:
            del documented[index]
        assert actual == documented


@pytest.mark.parametrize("index", LAZY_INDICES)
def test_an_index_of_large_files_is_what_the_document_says(index):
    (source,) = (Path(__file__).parents[3] / "cpp/src/storage").glob("queue_schema.cpp")
    code = "".join(re.findall(r'"((?:[^"\\\\]|\\\\.)*)"', source.read_text(encoding="utf-8")))
    (documented,) = (text for text in statements(CREATED) if index in text)
    assert " ".join(documented.split()) in code.replace(" IF NOT EXISTS", "")


def test_pragmas_are_what_the_document_says(file):
    with closing(sqlite3.connect(file)) as connection:
        expected = {
            "encoding": "UTF-8",
            "user_version": 0,
            "application_id": 0,
            "foreign_keys": 0,
            "auto_vacuum": 0,
            "journal_mode": "delete",
        }
        assert {name: connection.execute(f"PRAGMA {name}").fetchone()[0] for name in expected} == expected


def test_queries_of_the_document_run_and_find(file):
    with closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", uri=True)) as connection:
        answers = [connection.execute(query).fetchall() for query in statements(QUERIES)]
    waiting, by_status, unusable, attempts, leases = answers
    assert len(waiting) == 1
    assert {row[0]: row[1] for row in by_status} == {"pending": 1, "failed": 1}
    assert unusable == []
    assert attempts == []
    assert [row[0] for row in leases] == [row[0] for row in waiting]


def test_the_time_of_the_document_is_between_its_neighbours(file):
    expression = re.search(r'"now" is `(strftime\(.*?\))`', " ".join(DOCUMENT.split()))[1]
    with closing(sqlite3.connect(file)) as connection:
        assert connection.execute(
            f"SELECT datetime('now', '-1 minute') < {expression} AND {expression} < datetime('now', '+1 minute')"
        ).fetchone() == (1,)
        assert connection.execute(f"SELECT max(created_at) < {expression} FROM messages").fetchone() == (1,)
