"""A queue on PostgreSQL as it is deployed: behind PgBouncer, under roles, replicated, and after a failover."""

import asyncio
import contextlib
import itertools
import signal
import socket
import sqlite3
from pathlib import Path

import asyncpg
import pytest
from queue_files import put
from queue_servers import new_database, new_role, pgbouncer, sql, standby_of
from stream_proxy import proxy_to
from waiting import until

from benchmarks.servers import postgres
from peercore.postgres import session
from peercore.queue.delivery import DeliveryWorker

pytestmark = pytest.mark.integration

SAMPLE = Path(__file__).parents[2] / "data/queue/postgres_v1.sql"


@pytest.fixture
def wall_clock():
    return None


def through(pooler, url):
    return f"{pooler.url}?{url.partition('?')[2]}"


def load_tables_of_0_6_0(url):
    for statement in SAMPLE.read_text().split(";\n")[:-1]:
        sql(url, statement)


async def use(queue):
    """Take messages through every kind of write."""
    done, dead = await put(queue, "dan"), await put(queue, "dan", max_retries=1)
    await queue.mark_peer_offline("dan")
    assert len(await queue.mark_peer_online("dan")) == 2
    await queue.mark_delivered(done)
    await queue.mark_failed(dead, "busy")
    assert await queue.purge(recipient_id="dan") == {"delivered": 1, "failed": 1}


@pytest.mark.parametrize(
    ("mode", "setting"),
    [("session", ""), ("transaction", "default_pool_size = 1"), ("transaction", "server_round_robin = 1")],
)
async def test_workers_behind_a_pooler_are_woken_and_keep_the_order(
    postgres_server, queue_url, open_queue, mode, setting
):
    sent = []
    with pgbouncer(postgres_server, mode, setting) as pooler:
        queue, *others = (open_queue(through(pooler, queue_url), max_messages=100) for _ in range(3))
        await use(queue)
        await queue.compact()
        workers = [
            DeliveryWorker(each, lambda one: not sent.append(one.payload), poll_interval=3600) for each in others
        ]
        async with workers[0], workers[1]:
            await asyncio.gather(*(worker.idle() for worker in workers))
            for number in range(20):
                await put(queue, "bob", number)
            await until(lambda: len(sent) == 20)
    assert sent == list(range(20))


async def test_nothing_stays_on_the_connections_of_a_transaction_pooler(postgres_server, queue_url, open_queue):
    state = """SELECT pg_backend_pid(), ARRAY(SELECT name || setting FROM pg_settings ORDER BY name),
        ARRAY(SELECT name FROM pg_prepared_statements), ARRAY(SELECT pg_listening_channels()),
        ARRAY(SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())"""
    with pgbouncer(postgres_server, "transaction", "default_pool_size = 1") as pooler:
        application = await asyncpg.connect(pooler.url, statement_cache_size=0)
        await application.execute("DO 'BEGIN END'")  # the first use of PL/pgSQL adds its defaults to pg_settings
        before = await application.fetchrow(state)
        queue = open_queue(through(pooler, queue_url) + "&options=-c%20work_mem=5MB")
        await use(queue)
        await put(queue)
        async with DeliveryWorker(queue, lambda _: True) as worker:
            await worker.idle()
            assert await application.fetchrow(state) == before
        await application.close()


async def test_a_statement_pooler_is_refused_with_the_cause(postgres_server, queue_url, open_queue):
    with (
        pgbouncer(postgres_server, "statement") as pooler,
        pytest.raises(sqlite3.OperationalError, match="statement pooling mode"),
    ):
        await put(open_queue(through(pooler, queue_url)))


async def test_a_pooler_without_a_free_connection_is_named(postgres_server, queue_url, open_queue):
    with pgbouncer(postgres_server, "session", "default_pool_size = 1") as pooler:
        application = await asyncpg.connect(pooler.url)
        await application.execute("SELECT")
        queue = open_queue(through(pooler, queue_url) + "&connect_timeout=2")
        with pytest.raises(sqlite3.OperationalError, match="no free connection"):
            await put(queue)
        await application.close()


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["session", "transaction"])
async def test_a_pooler_does_not_cut_a_long_call(postgres_server, queue_url, open_queue, mode, monkeypatch):
    monkeypatch.setattr(session, "_IDLE_TIMEOUT_S", 1.5)
    with pgbouncer(postgres_server, mode) as pooler:
        await put(queue := open_queue(through(pooler, queue_url), busy_timeout=0.1))
        body = "BEGIN PERFORM pg_sleep(5); RETURN NEW; END"
        sql(queue_url, f"CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS '{body}'")
        sql(queue_url, "CREATE TRIGGER slow BEFORE INSERT ON peercore_messages FOR EACH ROW EXECUTE FUNCTION slow()")
        await put(queue)
        assert (await queue.get_stats()).pending == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_line_full", [False, True])
async def test_a_response_that_is_still_arriving_is_no_silence(
    postgres_server, queue_url, open_queue, monkeypatch, is_line_full
):
    async def time_out(_session):
        await asyncio.sleep(3)
        raise TimeoutError

    monkeypatch.setattr(session, "_IDLE_TIMEOUT_S", 1.5)
    async with proxy_to(f"tcp://127.0.0.1:{postgres_server.port}") as line:
        url = queue_url.replace(f"127.0.0.1:{postgres_server.port}", line.address.removeprefix("tcp://"))
        async with open_queue(url) as queue:
            await put(queue, "far", payload=(payload := {"text": "x" * 1_000_000}))
            line.bytes_per_s = 200_000
            if is_line_full:
                monkeypatch.setattr(session, "_STALL_S", 0.1)  # less than the gaps in the response
                monkeypatch.setattr(session.Session, "_is_working", time_out)
            assert [each.payload for each in await queue._get_pending_messages_for_test("far", 1)] == [payload]


async def test_a_new_schema_hides_no_queue(postgres_server, open_queue):
    admin = new_database(postgres_server)
    owner, owners_url = new_role(admin, "GRANT CREATE ON SCHEMA public TO {0}")
    await put(open_queue(owners_url))
    guest, guests_url = new_role(admin, "GRANT ALL ON ALL TABLES IN SCHEMA public TO {0}")
    for name in (owner, guest):
        sql(admin, f"CREATE SCHEMA AUTHORIZATION {name}")
    assert (await open_queue(owners_url).get_stats()).pending == 1
    with pytest.raises(sqlite3.OperationalError, match=r"write \?search_path=public"):
        await put(open_queue(guests_url))
    assert (await open_queue(f"{guests_url}?search_path=public").get_stats()).pending == 1
    assert (await open_queue(f"{guests_url}?search_path={guest}").get_stats()).pending == 0


async def test_the_documented_rights_are_enough(postgres_server, open_queue):
    admin = new_database(postgres_server)
    name, url = new_role(admin)
    with pytest.raises(sqlite3.OperationalError, match="permission denied for schema public"):
        await put(open_queue(url))
    await open_queue(admin).initialize()
    sql(admin, f"GRANT SELECT ON ALL TABLES IN SCHEMA public TO {name}")
    assert (await open_queue(url, read_only=True).get_stats()).pending == 0
    sql(admin, f"GRANT INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {name}")
    await use(queue := open_queue(url))
    # The second message is that of PostgreSQL 17 and later.
    with pytest.raises(sqlite3.OperationalError, match=r"(must be owner of|permission denied for) table peercore_"):
        await queue.compact()


async def test_a_role_that_the_url_takes_owns_the_tables(postgres_server, open_queue):
    admin = new_database(postgres_server)
    team, _ = new_role(admin, "GRANT CREATE ON SCHEMA public TO {0}")
    _, url = new_role(admin, "ALTER ROLE {0} NOINHERIT", f"GRANT {team} TO {{0}}")
    await use(open_queue(f"{url}?options=-c%20role%3D{team}"))
    assert sql(admin, "SELECT DISTINCT tableowner FROM pg_tables WHERE tablename LIKE 'peercore%'") == [(team,)]


@pytest.mark.parametrize("made_by", ["this release", "0.6.0"])
async def test_published_tables_work_after_a_restart(postgres_server, open_queue, made_by, caplog):
    url = new_database(postgres_server)
    if made_by == "0.6.0":
        load_tables_of_0_6_0(url)
    else:
        await open_queue(url).initialize()
    sql(url, "UPDATE peercore_queue SET server_started = '2020-01-01'")
    sql(url, "CREATE PUBLICATION everything FOR ALL TABLES")
    before = sql(url, "SELECT id, status, payload, originals FROM peercore_messages ORDER BY id")
    await use(open_queue(url))
    assert sql(url, "SELECT id, status, payload, originals FROM peercore_messages ORDER BY id") == before
    assert sql(url, "SELECT version, server_started = pg_postmaster_start_time() FROM peercore_queue") == [(1, True)]
    assert len(caplog.messages) == (1 if made_by == "0.6.0" else 0)
    assert all("adding the table peercore_scheduled" in text for text in caplog.messages)


async def test_a_user_who_may_not_migrate_published_tables_is_warned_and_goes_on(postgres_server, open_queue, caplog):
    load_tables_of_0_6_0(admin := new_database(postgres_server))
    sql(admin, "UPDATE peercore_queue SET server_started = '2020-01-01'")
    sql(admin, "CREATE PUBLICATION everything FOR ALL TABLES")
    await use(open_queue(new_role(admin, "GRANT ALL ON ALL TABLES IN SCHEMA public TO {0}")[1]))
    assert "replica identity" in caplog.text


@pytest.mark.slow
async def test_a_logical_subscriber_can_take_over(postgres_server, open_queue):
    await open_queue(target := new_database(postgres_server)).initialize()
    with postgres("--fsync=off", "--wal_level=logical") as source:
        await put(queue := open_queue(source.url), "bob", 1)
        sql(source.url, "CREATE PUBLICATION everything FOR ALL TABLES")
        sql(target, f"CREATE SUBSCRIPTION copy CONNECTION '{source.url}' PUBLICATION everything")
        await use(queue)
        await put(queue, "bob", 2)
        await until(lambda: sql(target, "SELECT payload FROM peercore_messages ORDER BY id") == [("1",), ("2",)])
        sql(target, "DROP SUBSCRIPTION copy")
    await put(successor := open_queue(target), "bob", 3)
    assert [each.payload for each in await successor.mark_peer_online("bob")] == [1, 2, 3]


async def test_a_silent_host_is_passed_over(queue_url, open_queue):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = queue_url.replace("@", f"@127.0.0.1:{silent.getsockname()[1]},") + "&connect_timeout=2"
        await use(open_queue(url))


@pytest.mark.slow
@pytest.mark.parametrize("way", ["two hosts", "one address", "one address, and the old primary lives on"])
async def test_queue_and_worker_follow_a_failover(open_queue, way):
    sent = []
    with postgres("--fsync=off") as old, standby_of(old) as new:
        async with proxy_to(old.url) as proxy:
            hosts = f"127.0.0.1:{new.port},127.0.0.1:{old.port}"
            url = f"postgresql://postgres@{hosts}/postgres" if way == "two hosts" else proxy.address + "?user=postgres"
            queue = open_queue(url)
            await queue.mark_peer_offline("bob")
            await put(queue, "bob", "before")
            with pytest.raises(sqlite3.OperationalError, match="the server is a standby"):
                await put(open_queue(new.url))
            ((written,),) = sql(old.url, "SELECT pg_current_wal_lsn()")
            await until(lambda: sql(new.url, "SELECT pg_last_wal_replay_lsn()")[0][0] >= written)
            assert (await open_queue(new.url, read_only=True).get_stats()).pending == 1
            worker = DeliveryWorker(open_queue(url), lambda each: not sent.append(each.payload), poll_interval=3600)
            async with worker:
                await worker.idle()
                if way.endswith("lives on"):
                    sql(old.url, "ALTER SYSTEM SET default_transaction_read_only = on")
                    sql(old.url, "SELECT pg_reload_conf()")
                else:
                    old.kill()
                sql(new.url, "SELECT pg_promote()")
                proxy._target = new.url
                try:
                    await put(queue, "bob", "after")
                except sqlite3.OperationalError:  # the first call may be the one that finds out
                    await put(queue, "bob", "after")
                await open_queue(new.url).mark_peer_online("bob")
                await until(lambda: len(sent) == 2)
    assert sent == ["before", "after"]


LEFT_BEHIND = """SELECT ARRAY(SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val
    AND name <> 'client_encoding'), ARRAY(SELECT name FROM pg_prepared_statements WHERE statement <> current_query())"""


@pytest.mark.parametrize("setting", ["", "server_reset_query_always = 1"])
async def test_nothing_stays_behind_two_poolers_at_one_address(postgres_server, queue_url, open_queue, setting):
    """Each client of a quiet pooler always gets the same process, and a client of the other pooler never does."""
    with (
        pgbouncer(postgres_server, "transaction", setting) as one,
        pgbouncer(postgres_server, "transaction", setting) as two,
    ):
        async with proxy_to(one.url) as balancer:
            serve, poolers = balancer._serve, itertools.cycle([one, two])

            async def take_turns(*streams):
                balancer._target = next(poolers).url
                await serve(*streams)

            balancer._serve = take_turns
            await use(open_queue(f"{balancer.address}?user=postgres&{queue_url.partition('?')[2]}"))
            assert sql(one.url, LEFT_BEHIND) == sql(two.url, LEFT_BEHIND) == [([], [])]


@pytest.mark.parametrize("reset", ["", "DEALLOCATE ALL"])
async def test_nothing_stays_behind_a_session_pooler_that_resets_no_settings(
    postgres_server, queue_url, open_queue, reset
):
    with pgbouncer(postgres_server, "session", f"server_reset_query = {reset}") as pooler:
        await use(queue := open_queue(through(pooler, queue_url)))
        await queue.close()
        clients = [await asyncpg.connect(pooler.url, statement_cache_size=0) for _ in range(5)]
        found = [tuple(await client.fetchrow(LEFT_BEHIND)) for client in clients]
        await asyncio.gather(*(client.close() for client in clients))
    assert found == [([], [])] * 5


async def test_a_session_pooler_passes_notifications_on(postgres_server, queue_url, open_queue):
    with pgbouncer(postgres_server, "session") as pooler:
        async with DeliveryWorker(open_queue(through(pooler, queue_url)), lambda _: True):
            ((channel,),) = sql(queue_url, "SELECT 'peercore_' || 'peercore_queue'::regclass::oid")
            await until(lambda: sql(queue_url, "SELECT FROM pg_stat_activity WHERE query ~ $1", f"^LISTEN .{channel}"))


@pytest.mark.slow
async def test_a_transaction_pooler_may_move_to_a_logical_copy(postgres_server, queue_url, open_queue):
    """The client's connection stays, and the copy's sequences are behind its rows."""
    copy = open_queue(queue_url)
    await asyncio.gather(*(put(copy, "carol") for _ in range(10)))
    sql(queue_url, "SELECT setval('peercore_messages_id_seq', 1, false)")
    with postgres("--fsync=off") as old, pgbouncer(old, "transaction") as pooler:
        sql(old.url, f"CREATE SCHEMA {queue_url.partition('=')[2]}")
        await put(queue := open_queue(through(pooler, queue_url)), "bob", 1)
        settings = pooler.folder / "pooler.ini"
        settings.write_text(settings.read_text().replace(f"port={old.port}", f"port={postgres_server.port}"))
        pooler._signal(signal.SIGHUP)
        await until(lambda: not sql(old.url, "SELECT FROM pg_stat_activity WHERE query = 'COMMIT'"))
        await asyncio.gather(*(put(queue, "bob", number) for number in (2, 3)), queue.mark_peer_offline("bob"))
    assert [each.payload for each in await copy.mark_peer_online("bob")] == [2, 3]


async def test_an_import_never_takes_a_used_row_id_for_a_known_message(postgres_server, open_queue):
    await put(queue := open_queue(url := new_database(postgres_server)))
    (record,) = await queue.records()
    sql(url, "SELECT setval('peercore_messages_id_seq', 1, false)")
    with pytest.raises(sqlite3.IntegrityError):
        await queue.import_records([{**record, "message_id": "another"}])


async def test_a_user_who_may_not_advance_the_sequences_is_told_what_to_do(postgres_server, open_queue):
    await put(open_queue(admin := new_database(postgres_server)))
    sql(admin, "SELECT setval('peercore_messages_id_seq', 1, false)")
    _, url = new_role(admin, "GRANT ALL ON ALL TABLES IN SCHEMA public TO {0}")
    with pytest.raises(sqlite3.IntegrityError, match="open the queue once as the owner"):
        await put(open_queue(url))


@pytest.mark.slow
async def test_tables_that_a_subscription_fills_are_not_written(postgres_server, open_queue):
    """A row of ours would collide with the publisher's next one, which stops the replication of all its tables."""
    await open_queue(target := new_database(postgres_server)).initialize()
    with postgres("--fsync=off", "--wal_level=logical") as source:
        await put(open_queue(source.url))
        sql(source.url, "CREATE PUBLICATION everything FOR ALL TABLES")
        sql(target, f"CREATE SUBSCRIPTION copy CONNECTION '{source.url}' PUBLICATION everything")
        try:
            _, url = new_role(target, "GRANT ALL ON ALL TABLES IN SCHEMA public TO {0}")
            with pytest.raises(sqlite3.OperationalError, match="ALTER SUBSCRIPTION copy DISABLE"):
                await put(open_queue(url))
            await open_queue(url, read_only=True).get_stats()
        finally:
            sql(target, "DROP SUBSCRIPTION copy")


@pytest.mark.parametrize("change", ["TRUNCATE peercore_queue", "ALTER TABLE peercore_queue ENABLE ROW LEVEL SECURITY"])
async def test_a_hidden_or_missing_version_is_no_reason_to_upgrade(postgres_server, open_queue, change):
    await open_queue(admin := new_database(postgres_server)).initialize()
    _, url = new_role(admin, "GRANT ALL ON ALL TABLES IN SCHEMA public TO {0}", change)
    with pytest.raises(sqlite3.DatabaseError, match=r"row-level security.*INSERT INTO peercore_queue"):
        await put(open_queue(url))


@pytest.mark.parametrize("schema", ["missing", "closed"])
async def test_a_schema_that_cannot_be_used_is_named(postgres_server, open_queue, schema):
    _, url = new_role(new_database(postgres_server), "CREATE SCHEMA closed")
    with pytest.raises(sqlite3.OperationalError, match=f"search path.*{schema}.*USAGE"):
        await put(open_queue(f"{url}?search_path={schema}"))


async def test_tables_that_vanish_under_an_open_queue_are_logged(postgres_server, open_queue, caplog):
    await put(queue := open_queue(url := new_database(postgres_server)))
    sql(url, "DROP TABLE peercore_queue, peercore_messages, peercore_attempts, peercore_peers")
    with contextlib.suppress(sqlite3.OperationalError):
        await put(queue)
    await put(queue)
    assert "new, empty queue" in caplog.text


async def test_each_address_of_a_name_is_tried(queue_url, postgres_server, open_queue, monkeypatch):
    resolve, port = socket.getaddrinfo, postgres_server.port

    def with_two_addresses(host, *rest, **options):
        names = ["127.0.0.2", "127.0.0.1"] if host == "db.invalid" else [host]
        return [found for name in names for found in resolve(name, *rest, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", with_two_addresses)
    with socket.create_server(("127.0.0.2", port)):  # accepts connections, as a frozen server or a standby does
        await use(open_queue(queue_url.replace("127.0.0.1", "db.invalid") + "&connect_timeout=1"))


@pytest.mark.slow
@pytest.mark.parametrize("old_primary", ["takes writes", "waits for its standby"])
async def test_a_queue_follows_its_name_away_from_a_running_primary(open_queue, monkeypatch, old_primary):
    resolve, address = socket.getaddrinfo, "127.0.0.1"

    def moving(host, *rest, **options):
        return resolve(address if host == "db.invalid" else host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", moving)
    monkeypatch.setattr("peercore.postgres.server._LOOKUP_INTERVAL_S", 0.05, raising=False)
    with postgres("--fsync=off") as old, standby_of(old, "127.0.0.2", old.port) as new:
        sql(new.url, "SELECT pg_promote()")
        await put(queue := open_queue(old.url.replace("127.0.0.1", "db.invalid")))
        if old_primary == "waits for its standby":
            sql(old.url, "ALTER SYSTEM SET synchronous_standby_names = '*'")
            sql(old.url, "SELECT pg_reload_conf()")
            while (await asyncio.wait([stuck := asyncio.ensure_future(put(queue))], timeout=0.5))[0]:
                pass
            address = "127.0.0.2"
            with pytest.raises(sqlite3.OperationalError):
                await asyncio.wait_for(stuck, 10)
        address = "127.0.0.2"

        async def write_until_moved():
            while not (await on_new.get_stats()).pending:
                await put(queue)

        on_new = open_queue(new.url)
        await asyncio.wait_for(write_until_moved(), 10)


async def test_a_worker_delivers_from_a_server_whose_disk_is_full(queue_url, open_queue):
    queue, sent = open_queue(queue_url), []
    for number in range(40):
        await put(queue, f"peer {number % 20}", number)
    sql(queue_url, "UPDATE peercore_messages SET lease_until = now() + interval '1 h' WHERE id = 1")
    sql(queue_url, "CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'")
    sql(queue_url, "CREATE TRIGGER no_room BEFORE UPDATE ON peercore_messages FOR EACH ROW EXECUTE FUNCTION no_room()")
    async with DeliveryWorker(queue, lambda each: not sent.append(each.payload), concurrency=2) as worker:
        await until(lambda: len(sent) == 40)
        await worker.idle()
        sql(queue_url, "DROP FUNCTION no_room CASCADE")
    assert sorted(sent) == list(range(40))
    assert (await queue.get_stats()).delivered == 40
