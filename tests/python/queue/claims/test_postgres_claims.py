"""Claims on PostgreSQL: the SQL function that makes most of them, and what they cost the server."""

import asyncio
import re
import sqlite3
import subprocess
import sys
from pathlib import Path

import asyncpg
import pytest
from postgres_claimer import Claimer, filled, index_entries_read
from queue_files import put
from queue_servers import new_database, new_role, sql

from peercore.queue.postgres import claim_sql
from peercore.queue.postgres.claim_sql import FUNCTION_NAME

ROOT = Path(__file__).parents[4]
MANUAL = ROOT / "docs/internals/formats/queue_postgres.md"
ALL_RIGHTS = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"


@pytest.fixture
def queue_path(queue_url):
    return queue_url


@pytest.fixture
def wall_clock():
    return None


@pytest.fixture
async def app(queue_url):
    """Another client of the database."""
    connection = await asyncpg.connect(queue_url)
    yield connection
    await connection.close()


async def shares_a_commit(queue, url):
    """Return whether a worker's deliveries and its next claim are one transaction."""
    claimer = Claimer(await filled(queue, url, 4))
    assert [await claimer.next_batch(), await claimer.next_batch()] == [[1, 2], [3, 4]]
    return sql(url, "SELECT count(DISTINCT xmin::text) FROM peercore_messages") == [(1,)]


def test_the_function_is_the_stored_sample():
    """A released function must not change: a new body needs a new name, and a sample of its own."""
    version = FUNCTION_NAME.removeprefix("peercore_")
    assert (ROOT / f"tests/data/queue/postgres_{version}.sql").read_text() == claim_sql.FUNCTION


async def test_deliveries_and_the_next_claim_share_a_commit(queue, queue_url):
    assert await shares_a_commit(queue, queue_url)


async def test_a_user_who_may_not_create_the_function_works_without_it(postgres_server, open_queue, caplog):
    await open_queue(database := new_database(postgres_server)).initialize()
    sql(database, f"DROP FUNCTION {FUNCTION_NAME}")
    _, url = new_role(database, ALL_RIGHTS)
    assert not await shares_a_commit(open_queue(url), url)
    assert caplog.messages == []


@pytest.mark.parametrize("obstacle", ["DROP FUNCTION {}", "REVOKE EXECUTE ON FUNCTION {} FROM PUBLIC"])
async def test_the_function_of_0_14_0_is_left_to_its_workers(postgres_server, open_queue, obstacle):
    await open_queue(database := new_database(postgres_server)).initialize()
    sql(database, (ROOT / "tests/data/queue/postgres_claim_1.sql").read_text())
    await open_queue(database).initialize()
    sql(database, obstacle.format(FUNCTION_NAME))
    _, url = new_role(database, ALL_RIGHTS)
    assert not await shares_a_commit(open_queue(url), url)
    assert sql(url, "SELECT has_function_privilege('peercore_claim_1'::regproc, 'EXECUTE')") == [(True,)]


async def test_the_manuals_command_adds_the_function(postgres_server, open_queue):
    await open_queue(database := new_database(postgres_server)).initialize()
    (code,) = re.findall(r'^python -c "(.*)"$', MANUAL.read_text(encoding="utf-8"), re.MULTILINE)
    printed = await asyncio.to_thread(subprocess.check_output, [sys.executable, "-c", code], text=True)
    sql(database, f"DROP FUNCTION {FUNCTION_NAME}")
    for _ in range(2):  # the queue may have created it before the migration runs
        sql(database, printed)
    _, url = new_role(database, ALL_RIGHTS)
    assert await shares_a_commit(open_queue(url), url)


@pytest.mark.parametrize(
    "change",
    [
        claim_sql.FUNCTION.replace("BEGIN", "BEGIN -- modified"),
        f"ALTER FUNCTION {FUNCTION_NAME} SECURITY DEFINER",
        f"ALTER FUNCTION {FUNCTION_NAME} SET search_path = public",
        f"ALTER FUNCTION {FUNCTION_NAME} OWNER TO pg_monitor",
    ],
    ids=["body", "security", "setting", "owner"],
)
async def test_a_function_that_is_not_ours_is_not_called(open_queue, queue_url, change):
    await open_queue().initialize()
    sql(queue_url, change)
    assert not await shares_a_commit(open_queue(), queue_url)


async def test_a_worker_goes_on_when_the_function_is_dropped(queue, queue_url):
    claimer = Claimer(await filled(queue, queue_url, 2))
    sql(queue_url, f"DROP FUNCTION {FUNCTION_NAME}")
    with pytest.raises(sqlite3.OperationalError, match=FUNCTION_NAME):
        await claimer.next_batch()
    assert await claimer.next_batch() == [1, 2]


@pytest.mark.parametrize(("in_order", "expected"), [(True, [1]), (False, [1, 3, 4])])
async def test_a_locked_row_is_not_waited_for_and_with_order_not_overtaken(queue, queue_url, app, in_order, expected):
    claimer = Claimer(await filled(queue, queue_url, 5), in_order, size=3)
    async with app.transaction():
        await app.execute("SELECT FROM peercore_messages WHERE payload = '2' FOR UPDATE")
        assert await claimer.next_batch() == expected


@pytest.mark.parametrize(("in_order", "expected"), [(True, []), (False, [1, 2])])
async def test_only_claims_without_order_share_a_recipient(queue, queue_url, app, in_order, expected):
    claimer = Claimer(await filled(queue, queue_url, 2), in_order)
    await app.execute("SELECT pg_advisory_lock_shared('peercore_queue'::regclass::int, hashtext('bob'))")
    assert await claimer.next_batch() == expected


async def test_an_unreadable_row_holds_up_no_other(queue, queue_url):
    claimer = Claimer(await filled(queue, queue_url, 3), size=3)
    sql(queue_url, "UPDATE peercore_messages SET payload = '{damaged' WHERE payload = '2'")
    assert await claimer.next_batch() == [1, 3]
    assert sql(queue_url, "SELECT message_id FROM peercore_messages WHERE status = 'failed'") == [("2",)]


async def test_releases_share_a_commit(queue, queue_url):
    claimer = Claimer(await filled(queue, queue_url, 3), size=3)
    await claimer.next_batch()
    calls = [("me", ["1", "2"]), ("me", ["3"]), ("another", ["4"])]
    assert await asyncio.gather(*(claimer.engine.release(*call)[0] for call in calls)) == [2, 1, 0]
    assert sql(queue_url, "SELECT count(DISTINCT xmin::text), count(lease_owner) FROM peercore_messages") == [(1, 0)]


@pytest.mark.parametrize(("parameter", "method"), [("", "lz4"), ("&default_toast_compression=pglz", "pglz")])
async def test_large_payloads_are_compressed_as_the_url_asks(open_queue, queue_url, parameter, method):
    await put(open_queue(queue_url + parameter), payload="text " * 4000)
    assert sql(queue_url, "SELECT pg_column_compression(payload) FROM peercore_messages") == [(method,)]


@pytest.mark.parametrize("command", ["ANALYZE", "VACUUM ANALYZE"])
@pytest.mark.parametrize("has_function", [True, False])
async def test_a_claim_does_not_read_the_backlog(postgres_server, open_queue, command, has_function):
    database = new_database(postgres_server)
    queue = await filled(open_queue(database), database, 8000)
    if not has_function:
        sql(database, f"ALTER FUNCTION {FUNCTION_NAME} SECURITY DEFINER")
    sql(database, command)
    app = await asyncpg.connect(database)
    before = await index_entries_read(queue, app)
    await queue.initialize()
    assert await Claimer(queue, recipients=()).next_batch() == [1, 2]
    assert 0 < await index_entries_read(queue, app) - before < 100
    await app.close()
