"""Claims without order behind many postponed messages on PostgreSQL, and the index that the queue builds for them."""

import asyncio
import re
from pathlib import Path

import asyncpg
import pytest
from postgres_claimer import Claimer, filled, index_entries_read
from queue_files import put
from queue_servers import new_database, new_role, pgbouncer, sql
from waiting import until

from peercore.queue.postgres import due_index
from peercore.queue.postgres.claim_sql import FUNCTION_NAME, MANY_POSTPONED

ROOT = Path(__file__).parents[4]
SAMPLE = ROOT / "tests/data/queue/postgres_due_index.sql"
MANUAL = ROOT / "docs/internals/formats/queue_postgres.md"
POSTPONE = "UPDATE peercore_messages SET next_retry_at = now() + interval '300 s' WHERE payload::int <= $1"
IS_VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass('peercore_due')"
ALL_RIGHTS = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"

each_way = pytest.mark.parametrize("has_function", [True, False])


@pytest.fixture
def wall_clock():
    return None


@pytest.fixture
def url(postgres_server):
    return new_database(postgres_server)


async def with_postponed(queue, url, postponed, due, has_function=True):
    """The payloads are numbered, and the postponed messages come first."""
    await filled(queue, url, postponed + due)
    sql(url, POSTPONE, postponed)
    if not has_function:
        sql(url, f"ALTER FUNCTION {FUNCTION_NAME} SECURITY DEFINER")
        await queue.close()
        await queue.initialize()
    return queue


def has_index(url):
    return sql(url, IS_VALID) == [(True,)]


def test_the_index_is_the_stored_sample_and_that_of_the_manual():
    statement = due_index.CREATE.format(table="peercore_messages") + ";\n"
    assert SAMPLE.read_text() == statement
    assert statement in MANUAL.read_text(encoding="utf-8")


@each_way
async def test_a_claim_that_meets_many_postponed_messages_has_the_index_built(open_queue, url, has_function):
    queue = await with_postponed(open_queue(url), url, MANY_POSTPONED, 2, has_function)
    assert await Claimer(queue, in_order=False).next_batch() == [MANY_POSTPONED + 1, MANY_POSTPONED + 2]
    await until(lambda: has_index(url))


@pytest.mark.parametrize(("postponed", "in_order"), [(MANY_POSTPONED - 1, False), (MANY_POSTPONED, True)])
async def test_other_claims_do_not_ask_for_it(open_queue, url, postponed, in_order):
    queue = await with_postponed(open_queue(url), url, postponed, 2)
    await Claimer(queue, in_order).next_batch()
    assert not queue._engine._writer.session.lacks_due_index.is_set()


@each_way
@pytest.mark.parametrize("recipients", [("bob",), ()], ids=["named", "scan"])
async def test_a_claim_reads_no_postponed_message(open_queue, url, has_function, recipients):
    queue = await with_postponed(open_queue(url), url, 5000, 2, has_function)
    sql(url, SAMPLE.read_text())
    sql(url, "VACUUM ANALYZE")
    app = await asyncpg.connect(url)
    before = await index_entries_read(queue, app)
    await queue.initialize()
    assert await Claimer(queue, in_order=False, recipients=recipients).drain() == [5001, 5002]
    assert 0 < await index_entries_read(queue, app) - before < 100
    await app.close()


@each_way
async def test_an_urgent_retry_goes_first_even_if_others_have_been_due_for_longer(open_queue, url, has_function):
    queue = await with_postponed(open_queue(url), url, 1, 7, has_function)
    sql(url, SAMPLE.read_text())
    for payload, change in {
        1: "priority = 1",
        2: "priority = 'NaN', priority_tie = 'high'",
        3: "next_retry_at = now() - interval '1 h'",
        4: "next_retry_at = now() - interval '1 h'",
        6: "priority = 1, expires_at = now()",
        7: "priority = 2, next_retry_at = now()",
        8: "priority = '-Infinity'",
    }.items():
        sql(url, f"UPDATE peercore_messages SET {change} WHERE payload = '{payload}'")
    assert await Claimer(queue, in_order=False).drain() == [8, 7, 3, 4, 5, 2]


async def test_two_workers_get_different_messages_and_a_locked_row_is_skipped(open_queue, url):
    queue = await with_postponed(open_queue(url), url, 1, 5)
    sql(url, SAMPLE.read_text())
    app = await asyncpg.connect(url)
    async with app.transaction():
        await app.execute("SELECT FROM peercore_messages WHERE payload = '2' FOR UPDATE")
        assert [await Claimer(queue, in_order=False).next_batch() for _ in range(2)] == [[3, 4], [5, 6]]
    await app.close()


async def test_a_build_that_waits_holds_nothing_up_and_an_interrupted_one_is_repeated(open_queue, url):
    queue = await with_postponed(open_queue(url), url, MANY_POSTPONED, 0)
    claimer = Claimer(queue, in_order=False)
    app = await asyncpg.connect(url)
    async with app.transaction():
        await app.execute("DELETE FROM peercore_messages WHERE false")  # a build waits for every open writer
        await claimer.next_batch()
        await until(lambda: sql(url, IS_VALID) == [(False,)])
        await put(queue, "bob", 7)
        assert await claimer.drain() == [7]
        await queue.close()
        sql(url, "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query LIKE 'CREATE INDEX%'")
    await app.close()
    assert sql(url, IS_VALID) == [(False,)]
    await queue.initialize()
    await Claimer(queue, in_order=False).next_batch()
    await until(lambda: has_index(url))


async def follow_advice(queue, url, caplog):
    assert await Claimer(queue, in_order=False).next_batch() == [MANY_POSTPONED + 1]
    await until(lambda: caplog.messages)
    (warning,) = caplog.messages
    assert sql(url, IS_VALID) == []
    await asyncio.to_thread(sql, url, re.search("run: (.*)", warning)[1])
    assert has_index(url)


async def test_a_user_who_may_not_build_the_index_is_told_how(open_queue, url, caplog):
    await with_postponed(open_queue(url), url, MANY_POSTPONED, 1)
    async with open_queue(new_role(url, ALL_RIGHTS)[1]) as queue:
        await follow_advice(queue, url, caplog)


async def test_so_is_one_behind_a_pooler(open_queue, postgres_server, queue_url, caplog):
    await with_postponed(open_queue(queue_url), queue_url, MANY_POSTPONED, 1)
    with pgbouncer(postgres_server, "transaction") as pooler:
        async with open_queue(queue_url.replace(postgres_server.url, pooler.url)) as queue:
            caplog.clear()
            await follow_advice(queue, queue_url, caplog)
