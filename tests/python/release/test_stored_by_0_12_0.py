"""The queues and the record of a rerun that release 0.12.0 has written still work. The folder's README lists them."""

import json
import shutil
import sqlite3
import time
from contextlib import closing
from datetime import datetime
from pathlib import Path

import asyncpg
import pytest
from mesh_commands import own_folders, run  # noqa: F401
from queue_servers import new_database, sql

SAMPLES = Path(__file__).parents[2] / "data/release_0_12_0"
AFTER_THE_RETRY_DELAYS = datetime.fromisoformat("2027-01-05T09:00:00+00:00").timestamp()


@pytest.fixture
async def database(postgres_server):
    """The URL of the sample's queue on PostgreSQL."""
    url = new_database(postgres_server)
    connection = await asyncpg.connect(url)
    await connection.execute((SAMPLES / "queue.sql").read_text())
    await connection.close()
    return url


@pytest.fixture(params=["file", pytest.param("postgres", marks=pytest.mark.integration)])
def location(request, queue_path):
    if request.param == "postgres":
        return request.getfixturevalue("database")
    return shutil.copy(SAMPLES / "queue.db", queue_path)


async def test_its_postponed_message_has_its_error_until_it_is_delivered(location, open_queue, wall_clock):
    wall_clock.now = AFTER_THE_RETRY_DELAYS
    queue = open_queue(location)
    [record] = await queue.records(message_ids=["postponed"])
    assert (record["status"], record["error_message"]) == ("pending", "PeerUnavailable: 503 from the peer")
    [message] = await queue.mark_peer_online("bob")
    assert message.payload == {"text": "grün"}
    await queue.mark_delivered("postponed")
    [record] = await queue.records(message_ids=["postponed"])
    assert (record["status"], record["error_message"]) == ("delivered", None)


async def test_its_index_of_attempts_finds_old_and_new_attempts(open_queue, queue_path, wall_clock):
    wall_clock.now = AFTER_THE_RETRY_DELAYS
    queue = open_queue(shutil.copy(SAMPLES / "queue.db", queue_path))
    await queue.mark_failed("f", "again")
    assert [len(await queue.attempts(each)) for each in ("f", "dead", "postponed")] == [1003, 2, 0]
    assert await queue.purge(message_ids=["dead"]) == {"failed": 1}
    assert [len(await queue.attempts(each)) for each in ("f", "dead")] == [1003, 0]


@pytest.mark.integration
async def test_its_function_knows_its_message_and_ends_up_as_a_new_queues(database, postgres_server, open_queue):
    queue, fresh = open_queue(database), new_database(postgres_server)
    await queue.initialize()
    await open_queue(fresh).initialize()
    # If this fails after a change to the function, add the hash of its released body to `_EARLIER_BODIES`.
    definition = "SELECT pg_get_functiondef('peercore_enqueue'::regproc)"
    assert sql(database, definition) == sql(fresh, definition)

    for message_id in ("from sql", "new"):
        sql(database, """SELECT peercore_enqueue('alice', 'erin', 'note', '{"n": 1}', message_id => $1)""", message_id)
    assert [each["message_id"] for each in await queue.records(recipient_id="erin")] == ["from sql", "new"]


async def test_its_rerun_still_keeps_latest_from_selecting_an_older_failure(monkeypatch):
    folder = Path(shutil.copytree(SAMPLES / "member", "member"))
    (folder / "identity.pem").chmod(0o600)
    monkeypatch.setenv("PEERCORE_HOME", str(folder))
    # The command selects jobs by their age, so move their times on as if the sample had just been made.
    with closing(sqlite3.connect(folder / "jobs.db")) as jobs, jobs:
        [(elapsed,)] = jobs.execute("SELECT ? - max(settled_at) FROM peercore_jobs", [time.time()])
        jobs.execute("UPDATE peercore_jobs SET settled_at = settled_at + ?", [elapsed])
        jobs.execute(
            "UPDATE peercore_failed_jobs SET settled_at = settled_at + ?1, kept_from = kept_from + ?1", [elapsed]
        )

    async def selected(*flags):
        code, listed, errors = await run("jobs repeat --failed --since 1d --dry-run --json", *flags)
        assert code == 0, errors
        return [job["id"] for job in json.loads(listed)]

    assert await selected() == ["digest@2027-01-05T08:28:48Z", "digest@2027-01-05T08:28:50Z"]
    assert await selected("--latest") == []
