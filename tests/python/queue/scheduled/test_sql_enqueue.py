"""`peercore_enqueue` in the application's own transactions, and who may create and use it."""

import asyncio
import json
import math
import re
import sqlite3
import subprocess
import sys
import time
import uuid
from datetime import datetime, timedelta
from pathlib import Path

import asyncpg
import pytest
from queue_files import DAY, HOUR, TIMEOUT_S, pending, put
from queue_servers import new_database, new_role, pgbouncer, sql
from waiting import until

from peercore.queue.delivery import DeliveryWorker
from peercore.queue.options import DEFAULT_MAX_PAYLOAD_BYTES
from peercore.queue.postgres import extras

pytestmark = pytest.mark.integration

MANUAL = Path(__file__).parents[4] / "docs/internals/formats/queue_postgres.md"
FUNCTION_OF_0_11 = (Path(__file__).parents[3] / "data/queue/postgres_enqueue_0_11.sql").read_text(encoding="utf-8")
ALL_RIGHTS = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"
DJANGO = """
import json, sys, urllib.parse
from django.conf import settings
from django.db import connection, transaction

url = urllib.parse.urlsplit(sys.argv[1])
server = {"HOST": url.hostname, "PORT": url.port, "USER": "postgres", "NAME": "postgres"}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **server}})
for commits in (False, True):
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(sys.argv[2], ["bob", json.dumps({"commits": commits}), 1])
        transaction.set_rollback(not commits)
connection.close()
"""


@pytest.fixture
def queue_path(queue_url):
    return queue_url


@pytest.fixture
def wall_clock():
    return None


@pytest.fixture
async def connect(queue, queue_url):
    """Makes connections of the application, and closes them afterwards."""
    await queue.initialize()
    made = []

    async def make():
        made.append(await asyncpg.connect(queue_url))
        return made[-1]

    yield make
    for connection in made:
        await connection.close()


@pytest.fixture
async def app(connect):
    return await connect()


async def enqueue(app, **given):
    arguments = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": '{"n": 1}', **given}
    named = ", ".join(f"{name} => ${number}" for number, name in enumerate(arguments, 1))
    return await app.fetchval(f"SELECT peercore_enqueue({named})", *arguments.values())


def collecting(queue, sent):
    """A worker that only a notification or a due time can wake."""
    return DeliveryWorker(queue, lambda message: not sent.append(message.payload), poll_interval=HOUR)


async def with_asyncpg(url, statement):
    connection = await asyncpg.connect(url, statement_cache_size=0)
    for commits in (False, True):
        await connection.execute("BEGIN")
        await connection.execute(statement % ("$1", "$2", "$3"), "bob", json.dumps({"commits": commits}), 1)
        await connection.execute("COMMIT" if commits else "ROLLBACK")
    await connection.close()


async def with_psycopg(url, statement):
    import psycopg  # here, so that the file can be collected without the extra `examples`
    from psycopg.types.json import Json

    async with await psycopg.AsyncConnection.connect(url) as connection:
        for commits in (False, True):
            async with connection.transaction(force_rollback=not commits):
                await connection.execute(statement, ["bob", Json({"commits": commits}), 1])


async def with_django(url, statement):
    command = [sys.executable, "-c", DJANGO, url, statement]
    await asyncio.to_thread(subprocess.run, command, check=True, timeout=TIMEOUT_S)


@pytest.mark.slow
@pytest.mark.parametrize("client", [with_asyncpg, with_psycopg, with_django])
async def test_only_a_committed_message_is_sent(postgres_server, queue, queue_url, client):
    schema, sent = queue_url.partition("=")[2], []
    statement = f"SELECT {schema}.peercore_enqueue('shop', %s, 'order', %s, priority => %s)"
    with pgbouncer(postgres_server, "transaction") as pooler:
        async with collecting(queue, sent) as worker:
            for url in (postgres_server.url, pooler.url):
                await worker.idle()
                await client(url, statement)
                await until(lambda: sent)
                assert sent.pop() == {"commits": True}
    assert (await queue.get_stats()).total_messages == 2


async def test_a_late_commit_is_delivered_and_blocks_nobody(open_queue, app):
    queue, sent = open_queue(max_messages=10), []
    async with collecting(queue, sent):
        async with app.transaction():
            await enqueue(app, payload='"first"')
            assert not await app.fetch("SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")
            await put(queue, payload="second")
            await until(lambda: sent == ["second"])
        await until(lambda: sent == ["second", "first"])


async def test_a_statement_that_has_waited_for_a_transaction_does_not_overtake_its_messages(queue, app, connect):
    await app.execute("CREATE TABLE orders AS SELECT 'new' AS state")
    change = """WITH changed AS (UPDATE orders SET state = $1 RETURNING state)
        SELECT peercore_enqueue('shop', 'bob', 'order', to_json(state)) FROM changed"""
    async with app.transaction():
        await app.execute("SELECT FROM orders FOR UPDATE")
        waiting = asyncio.ensure_future((await connect()).execute(change, "shipped"))
        await asyncio.sleep(1.1)  # `created_at` has whole seconds
        await app.execute(change, "paid")
    await waiting
    assert [each.payload for each in await queue.mark_peer_online("bob")] == ["paid", "shipped"]


@pytest.mark.parametrize("mode", ["session", "transaction"])
async def test_a_worker_behind_a_pooler_sends_delayed_messages(postgres_server, queue_url, open_queue, app, mode):
    sent = []
    with pgbouncer(postgres_server, mode) as pooler:
        async with open_queue(f"{pooler.url}?{queue_url.partition('?')[2]}") as queue, collecting(queue, sent):
            await enqueue(app, payload="0", delay=DAY)
            await enqueue(app, payload="1", delay=0.1)
            await put(queue, payload=2, delay=0.1)
            await until(lambda: sent == [1, 2])


@pytest.mark.parametrize("options", [{}, {"priority": 1.5, "ttl_hours": 0.5, "max_retries": math.inf, "delay": 60}])
async def test_the_row_is_that_of_enqueue_at_the_time_of_the_call(open_queue, app, options):
    named = "".join(f", {name} => '{value}'" for name, value in options.items())
    async with app.transaction():
        await app.execute("SET LOCAL timezone = 'Asia/Kathmandu'; CREATE TEMP TABLE peercore_messages ()")
        call = f"""peercore_enqueue('alice', 'bob', 'note', '{{"z": 1, "a": 2}}'{named})"""
        before, message_id, after = await app.fetchrow(f"SELECT clock_timestamp(), {call}, clock_timestamp()")
    (record,) = await open_queue().records()
    lifetime = timedelta(hours=options.get("ttl_hours", 72), seconds=options.get("delay", 0))
    called_at = datetime.fromisoformat(record["expires_at"]) - lifetime
    assert before <= called_at <= after
    queue = open_queue(clock=called_at.timestamp)
    assert message_id < await put(queue, payload={"z": 1, "a": 2}, **options)
    assert uuid.UUID(message_id).version == 4
    by_sql, by_python = await queue.records()
    assert by_sql == by_python | {"id": 1, "message_id": message_id}


@pytest.mark.parametrize("value", ["off", "FALSE", "on"])
async def test_a_setting_skips_the_notification(queue, app, connect, value):
    listener, heard, sent = await connect(), [], []
    channel = await app.fetchval("SELECT 'peercore_' || 'peercore_queue'::regclass::oid")
    await listener.add_listener(channel, lambda *event: heard.extend(json.loads(event[-1])))
    async with DeliveryWorker(queue, lambda message: not sent.append(message.recipient_id), poll_interval=0.05):
        async with app.transaction():
            await app.execute(f"SET LOCAL peercore.notify = '{value}'")
            await enqueue(app, recipient_id="bob")
        await until(lambda: sent == ["bob"])
    await enqueue(app, recipient_id="carol")
    await until(lambda: "carol" in heard)
    assert heard == (["bob", "carol"] if value == "on" else ["carol"])


@pytest.mark.parametrize(("has_ids", "delay"), [(False, None), (True, None), (False, DAY)])
async def test_unrelated_serializable_transactions_both_commit(queue, connect, has_ids, delay):
    both = [await connect(), await connect()]
    for _ in range(5):  # a connection changes its plans after some calls
        for app in both:
            await app.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        for app in both * 2:
            await enqueue(app, message_id=str(uuid.uuid4()) if has_ids else None, delay=delay)
        for app in both:
            await app.execute("COMMIT")
    assert len(await queue.records()) == 20


async def test_a_serializable_repeat_that_overlaps_the_delivery_succeeds_when_retried(queue, app):
    await enqueue(app, message_id="a")
    await app.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT")  # takes a snapshot in which the message is pending
    await queue.mark_delivered("a")
    with pytest.raises(asyncpg.SerializationError):
        await enqueue(app, message_id="a")
    await app.execute("ROLLBACK")
    async with app.transaction(isolation="serializable"):
        assert await enqueue(app, message_id="a") == "a"
    assert await queue.purge() == {"delivered": 1}


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
@pytest.mark.parametrize("delay", [None, DAY])
async def test_a_repeated_id_needs_the_same_content_in_any_spelling(queue, app, delay, isolation):
    await app.execute(f"SET default_transaction_isolation = '{isolation}'")
    payload, text = {"a": 'é/😀 "\\', "b": ["\0", 1]}, '{"a":"é\\/😀 \\"\\\\",\n"b":["\\u0000",1]}'
    await put(queue, payload=payload, message_id="python", delay=delay)
    await enqueue(app, payload=text, message_id="sql", delay=delay)
    before = await queue.records()
    changes = [{"sender_id": "x"}, {"recipient_id": "x"}, {"message_type": "x"}, {"priority": 1}, {"max_retries": 1}]
    changes += [{"payload": text.replace(*each)} for each in [(" ", ""), ("1", "1.0"), ("1", "1,1"), ("0000", "0001")]]
    changes.append({"payload": json.dumps(dict(reversed(payload.items())))})
    for message_id in ("python", "sql"):
        assert await enqueue(app, payload=text, message_id=message_id, delay=5, ttl_hours=1) == message_id
        assert await put(queue, payload=payload, message_id=message_id) == message_id
        for change in changes:
            with pytest.raises(asyncpg.UniqueViolationError, match=message_id):
                await enqueue(app, **{"payload": text, "message_id": message_id, **change})
    assert await queue.records() == before


@pytest.mark.parametrize("first_delay", [None, DAY])
@pytest.mark.parametrize("second_delay", [None, DAY])
async def test_concurrent_transactions_store_an_id_once(queue, queue_url, app, connect, first_delay, second_delay):
    async with app.transaction():
        await enqueue(app, message_id="a", delay=first_delay)
        second = asyncio.ensure_future(enqueue(await connect(), message_id="a", delay=second_delay))
        await until(lambda: sql(queue_url, "SELECT FROM pg_locks WHERE NOT granted"))
    assert await second == "a"
    assert await queue.purge() == {"scheduled" if first_delay else "pending": 1}


async def test_an_open_transaction_with_the_id_of_a_due_message_blocks_no_other(queue, open_queue, app):
    tomorrow = open_queue(clock=lambda: time.time() + DAY)
    async with app.transaction(isolation="repeatable_read"):
        await app.execute("SELECT")  # takes a snapshot that lacks the scheduled messages
        for message_id in "abc":
            await put(queue, message_id=message_id, delay=HOUR)
        await enqueue(app, message_id="b")
        assert [message.message_id for message in await tomorrow.mark_peer_online("bob")] == ["a", "c"]
    await tomorrow.mark_peer_online("bob")
    assert await queue.purge() == {"pending": 3}


async def test_a_slow_move_is_not_overtaken_by_another_workers(queue, queue_url, open_queue, app):
    await app.execute("""
        CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
            AS $$BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN OLD; END$$;
        CREATE TRIGGER stall BEFORE DELETE ON peercore_scheduled FOR EACH ROW WHEN (OLD.payload = '1')
            EXECUTE FUNCTION stall()""")
    await enqueue(app, payload="1", delay=HOUR)
    await enqueue(app, payload="2", delay=DAY)
    sent = []
    earlier, later = (open_queue(clock=lambda ahead=ahead: time.time() + ahead) for ahead in (HOUR, DAY))
    await app.execute("SELECT pg_advisory_lock(1)")
    slow = asyncio.ensure_future(earlier.get_messages_for_retry())
    await until(lambda: sql(queue_url, "SELECT FROM pg_locks WHERE NOT granted"))
    await put(queue, "carol", payload="not delayed")
    async with collecting(later, sent):
        await until(lambda: "not delayed" in sent)
        await app.execute("SELECT pg_advisory_unlock(1)")
        await slow
        await until(lambda: len(sent) == 3)
    assert sent == ["not delayed", 1, 2]


async def test_a_connection_that_has_seen_empty_tables_does_not_scan_them(app):
    await app.execute("VACUUM ANALYZE peercore_messages, peercore_scheduled, peercore_attempts")
    async with app.transaction():
        await app.execute("SELECT peercore_enqueue('a', 'b', 'c', '1', delay => n % 2) FROM generate_series(1, 50) n")
        assert await app.fetchval("SELECT sum(seq_tup_read) FROM pg_stat_xact_user_tables") == 0


async def test_bad_arguments_are_named(queue, app):
    too_large = json.dumps("x" * (DEFAULT_MAX_PAYLOAD_BYTES - 1))
    bad_values = {
        "recipient_id": ["", "x" * 256],
        "message_id": ["", "x" * 256],
        "priority": [math.nan, -math.inf, 2**53],
        "max_retries": [math.nan],
        "ttl_hours": [0, math.nan, math.inf, 24 * 366 * 8000],
        "delay": [-1, math.nan, 367 * DAY],
        "payload": ["[" * 501 + "]" * 501, '{"]":' * 501 + "1" + "}" * 501, "9" * 4301, too_large],
    }
    for name, values in bad_values.items():
        for value in values:
            with pytest.raises(asyncpg.InvalidParameterValueError, match=name):
                await enqueue(app, **{name: value})
    with pytest.raises(asyncpg.InvalidParameterValueError, match="NULL"):
        await enqueue(app, payload=None)
    assert await queue.records() == []


async def test_unusual_payloads_are_readable(queue, app):
    texts = [" " + "[" * 500 + "]" * 500, "9" * 4300, json.dumps('\\"[' * 600 + "9" * 5000), json.dumps([{}] * 600)]
    for text in (*texts, '"\\ud800 \\u0000 é \x7f"', "null", "-0", "1E+999", '{"a": 1, "a": 2}'):
        assert (await queue.find(await enqueue(app, payload=text))).payload == json.loads(text)
    message = await queue.find(await enqueue(app, ttl_hours=24 * 365 * 7000))
    assert message.expires_at - message.created_at >= timedelta(days=365 * 7000)


async def test_the_function_follows_a_renamed_schema_and_new_tables(postgres_server, queue_url, open_queue, app):
    schema, sent = queue_url.partition("=")[2], []
    await app.execute(f'ALTER SCHEMA {schema} RENAME TO "A {schema}"; SET search_path = "A {schema}"')
    for _ in range(2):
        async with open_queue(f"{postgres_server.url}?search_path=%22A%20{schema}%22") as queue:
            async with collecting(queue, sent) as worker:
                await worker.idle()
                await enqueue(app)
                await until(lambda: sent)
            sent.clear()
        await app.execute("DROP TABLE peercore_queue, peercore_messages, peercore_attempts, peercore_peers")


@pytest.fixture
async def older_database(postgres_server, open_queue):
    """The URL of a database whose queue an older release has created."""
    async with open_queue(url := new_database(postgres_server)):
        sql(url, "DROP TABLE peercore_scheduled")
        sql(url, "DROP FUNCTION peercore_enqueue")
    return url


async def test_without_the_right_to_create_only_delays_fail_until_the_owner_comes(older_database, open_queue, caplog):
    _, url = new_role(older_database, ALL_RIGHTS)
    queue, sent = open_queue(url), []
    async with collecting(queue, sent):
        refusal, _ = await asyncio.gather(put(queue, delay=1), put(queue, payload=1), return_exceptions=True)
        assert isinstance(refusal, sqlite3.OperationalError)
        assert "peercore_scheduled" in str(refusal)
        assert await queue.find("unknown") is None
        await asyncio.gather(*(open_queue(older_database).initialize() for _ in range(3)))
        sql(url, "SELECT peercore_enqueue('alice', 'bob', 'note', '2', delay => 0.01)")
        await until(lambda: sent == [1, 2])
    assert caplog.messages == []


@pytest.mark.parametrize(
    "lock_out", ["ALTER TABLE peercore_messages ENABLE ROW LEVEL SECURITY", "REVOKE ALL ON peercore_messages FROM {0}"]
)
async def test_an_upgrade_admits_backups_but_no_user_who_was_locked_out(older_database, open_queue, lock_out):
    _, visitor = new_role(older_database, ALL_RIGHTS, "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {0}", lock_out)
    _, backup = new_role(older_database, "ALTER ROLE {0} BYPASSRLS", "GRANT SELECT ON peercore_messages TO {0}")
    await put(open_queue(older_database), payload=1, delay=DAY)
    assert sql(backup, "SELECT payload FROM peercore_scheduled") == [("1",)]
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        sql(visitor, "SELECT payload FROM peercore_scheduled")


@pytest.mark.parametrize("tables", ["ALL TABLES", "TABLE peercore_messages"])
async def test_an_upgrade_warns_that_subscribers_need_the_new_table(older_database, open_queue, caplog, tables):
    sql(older_database, f"CREATE PUBLICATION reports FOR {tables}")
    for _ in range(2):
        await open_queue(older_database).initialize()
    assert caplog.text.count("published in reports") == 1


async def test_the_statements_of_the_manual_add_both_features(older_database, open_queue, caplog):
    (script,) = re.findall(r"^```sql\n(BEGIN;.*?)^```$", MANUAL.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)
    assert extras.statements("peercore_scheduled") in script
    assert extras.statements("peercore_enqueue") in script
    name, url = new_role(older_database, ALL_RIGHTS)
    owner = await asyncpg.connect(older_database)
    await owner.execute(script)
    await owner.close()
    call = "SELECT peercore_enqueue('alice', 'bob', 'note', '1', delay => 60)"
    queue = open_queue(url)
    assert [await put(queue)] == await pending(queue)
    assert "lacks rights on peercore_scheduled" in caplog.text
    with pytest.raises(asyncpg.InsufficientPrivilegeError):
        sql(url, call)
    sql(older_database, ALL_RIGHTS.format(name))
    sql(url, call)
    await put(queue, delay=60)
    assert await queue.purge() == {"pending": 1, "scheduled": 2}


def function_in(url):
    """Return the function's whole definition, its owner and its grants."""
    columns = "pg_get_functiondef(oid), proowner, proacl::text"
    (found,) = sql(url, f"SELECT {columns} FROM pg_proc WHERE oid = 'peercore_enqueue'::regproc")
    return found


async def install(app, function):
    """Replace the function as a queue would."""
    schema = await app.fetchval("SELECT current_schema()")
    await app.execute(f"SET search_path = {schema}, pg_temp; {function}")


async def test_an_earlier_function_is_replaced_and_keeps_its_grants(queue_url, open_queue, app, caplog):
    await app.execute("REVOKE ALL ON FUNCTION peercore_enqueue FROM PUBLIC")
    current = function_in(queue_url)
    await install(app, FUNCTION_OF_0_11)
    assert function_in(queue_url) != current
    async with app.transaction():  # which must not delay the replacement
        await enqueue(app)
        await asyncio.gather(*(open_queue().initialize() for _ in range(3)))
    assert (function_in(queue_url), caplog.messages) == (current, [])


@pytest.mark.parametrize(
    "function",
    [
        FUNCTION_OF_0_11.replace("16777216", "1000"),
        FUNCTION_OF_0_11.replace("DEFAULT 72", "DEFAULT 24"),
        FUNCTION_OF_0_11.replace("INVOKER", "DEFINER"),
        FUNCTION_OF_0_11 + "ALTER FUNCTION peercore_enqueue SET lock_timeout = 100",
        FUNCTION_OF_0_11 + "ALTER FUNCTION peercore_enqueue OWNER TO pg_monitor",
        extras.statements("peercore_enqueue").replace("DECLARE", "DECLARE -- a later release"),
    ],
    ids=["body", "default", "security", "setting", "owner", "later"],
)
async def test_any_other_function_is_left_alone(queue_url, open_queue, app, caplog, function):
    await install(app, function)
    before = function_in(queue_url)
    await open_queue().initialize()
    assert (function_in(queue_url), caplog.messages) == (before, [])
