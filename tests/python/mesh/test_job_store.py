"""The store of jobs, in a folder and in PostgreSQL."""

import asyncio
import contextlib
import gc
import math
import shutil
import sqlite3
import time
from pathlib import Path
from unittest.mock import Mock, patch

import asyncpg
import pytest
from queue_servers import pgbouncer, sql
from stream_proxy import proxy_to
from waiting import until

from benchmarks.servers import postgres
from peercore.mesh.tasks.store import JobStore, Record, store, table, takeover
from peercore.mesh.tasks.store import postgres as postgres_store
from peercore.node.errors import NodeClosed
from tests.python.queue.test_postgres_deployments import new_database, new_role

SAMPLES = Path(__file__).parents[2] / "data/jobs"


class Owner:
    """Keeps what its store tells it."""

    def __init__(self, living, kinds):
        self.jobs, self.adopted = {}, []
        self.is_living, self.knows = living.__contains__, kinds.__contains__

    def adopt(self, records):
        self.adopted += records
        self.jobs |= {each.id: each for each in records}

    def recall(self, job_id):
        return (self.jobs[job_id], ()) if job_id in self.jobs else None

    def lose(self, ids):
        self.jobs |= dict.fromkeys(ids, "lost")


class Stores:
    def __init__(self, folder):
        self.folder, self.url, self.living, self.opened = folder, None, set(), []

    async def open(self, name="a", mesh=b"mesh", kinds=("Add",)):
        self.living.add(name)
        self.opened.append(opened := JobStore(self.folder, self.url))
        await opened.open(mesh, name, owner := Owner(self.living, kinds))
        return opened, owner


@pytest.fixture
async def local(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "ROUND_S", 0.005)
    monkeypatch.setattr(store, "_RELOAD_ROUNDS", ())  # they would make up for any reload that is missing
    monkeypatch.setattr(takeover, "SILENT_ROUNDS", 10**9)
    yield (made := Stores(tmp_path))
    await asyncio.gather(*(each.close() for each in made.opened))


@pytest.fixture
def shared(queue_url, local):
    local.url = queue_url
    return local


@pytest.fixture(params=["local", pytest.param("shared", marks=pytest.mark.integration)])
def stores(request, local):
    return request.getfixturevalue(request.param)


def job(job_id, kind="Add", **changes):
    return Record(job_id, kind, b"spec", **changes)


def settled(job_id):
    return job(job_id, status="done", outcome=b"3", is_settled=True)


async def rounds_pass(opened, count=2 * takeover.GONE_ROUNDS):
    goal = opened._takeover._rounds + count
    await until(lambda: opened._takeover._rounds >= goal)


async def test_unsettled_jobs_come_back_in_order(stores):
    first, _ = await stores.open()
    ids = [f"{600 - number} ?{{now}}%s'" for number in range(600)]
    assert await asyncio.gather(*(first.add(job(each)) for each in ids)) == [None] * 600
    running = job(ids[1], status="running", state=b"\0", attempt=2, worker="007", progress=0.5)
    first.save(settled(ids[0]))
    first.save(running)
    await first.close()
    second, owner = await stores.open()
    assert list(owner.jobs) == ids[1:]
    assert owner.jobs[ids[1]]._replace(owner="", submitted_at=0) == running
    assert [each.outcome for each in (await second.get([ids[0], "unknown"])).values()] == [b"3"]


async def test_an_id_is_one_job(stores):
    opened, _ = await stores.open()
    first, second = await asyncio.gather(opened.add(job("x")), opened.add(job("x", "Other")))
    assert first is None
    assert second.kind == "Add"


async def test_a_reload_hands_over_no_job_that_is_being_added(stores, monkeypatch):
    opened, owner = await stores.open()
    insert, reloads = opened._table.insert, []

    async def return_late(*arguments):
        existing = await insert(*arguments)
        reloads.append(asyncio.create_task(opened._reload()))
        await asyncio.wait(reloads, timeout=0.2)
        return existing

    monkeypatch.setattr(opened._table, "insert", return_late)
    assert await opened.add(job("x")) is None
    await reloads[0]
    assert not owner.adopted


async def test_a_job_whose_commit_landed_late_is_adopted_when_it_is_added_again(stores):
    opened, owner = await stores.open()
    await opened._table.insert([job("x")], {})
    assert (await opened.add(job("x"))).status == "waiting"
    await until(lambda: "x" in owner.jobs)


async def test_a_commit_that_lands_after_the_reload_for_its_failure_is_found(shared, monkeypatch):
    monkeypatch.setattr(store, "_RELOAD_ROUNDS", (100,))
    opened, owner = await shared.open()
    await rounds_pass(opened, 102)
    with patch.object(opened._table, "insert", side_effect=OSError("cut")), pytest.raises(OSError, match="cut"):
        await opened.add(job("x"))
    await rounds_pass(opened, 3)
    await opened._table.insert([job("x")], {})
    await until(lambda: "x" in owner.jobs)


async def test_a_commit_of_the_last_run_that_lands_after_the_start_is_found(shared, monkeypatch):
    monkeypatch.setattr(store, "_RELOAD_ROUNDS", (100,))
    opened, owner = await shared.open()
    await rounds_pass(opened, 3)
    await opened._table.insert([job("x")], {})
    await until(lambda: "x" in owner.jobs)


async def test_a_reload_finds_the_takeover_of_a_job_whose_change_is_not_yet_written(shared):
    opened, owner = await shared.open()
    await opened.add(job("x"))
    shared.living.add("b")
    with patch.object(opened._table, "update", side_effect=OSError("cut")):
        saved = opened.save(job("x", attempt=1))
        await asyncio.to_thread(sql, shared.url, "UPDATE peercore_jobs SET owner = 'b'")
        await opened._reload()
        assert owner.jobs == {"x": "lost"}
        assert not await saved


async def test_the_latest_change_counts(stores):
    opened, _ = await stores.open()
    await opened.add(job("x"))
    for attempt in range(50):
        opened.save(job("x", attempt=attempt)).cancel()
        await asyncio.sleep(0)
    assert await opened.save(job("x", attempt=50))
    assert (await opened.get(["x"]))["x"].attempt == 50


async def test_a_job_whose_caller_was_cancelled_is_adopted(stores):
    opened, owner = await stores.open()
    opened.add(job("x")).cancel()
    await until(lambda: "x" in owner.jobs)


async def test_a_request_reaches_the_owner_once(stores):
    opened, owner = await stores.open()
    await asyncio.gather(opened.add(job("x")), opened.add(job("y")))
    await opened.save(settled("x"))
    assert not any([await opened.request(*each) for each in (("x", "cancel"), ("y", "repeat"), ("z", "cancel"))])
    assert await opened.request("x", "repeat")
    await until(lambda: "x" in owner.jobs)
    assert await opened.request("y", "cancel")
    await until(lambda: "y" in owner.jobs)
    assert [(each.id, each.request) for each in owner.adopted] == [("x", "repeat"), ("y", "cancel")]


async def test_a_request_to_cancel_replaces_one_to_repeat(stores):
    opened, _ = await stores.open()
    await opened.add(job("x"))
    await opened.save(settled("x"))
    async with opened._serving:  # the owner has yet to look
        assert await opened.request("x", "repeat")
        assert [each["id"] for each in await opened._table.summaries(["running", "waiting"], 9)] == ["x"]
        assert await opened.request("x", "cancel")
        assert await opened._table.summaries(["running", "waiting"], 9) == []
        assert (await opened.get(["x"]))["x"].request == "cancel"


async def test_old_results_go_unless_a_job_needs_them(stores, monkeypatch):
    opened, _ = await stores.open()
    ids = [str(number) for number in range(300)]
    await asyncio.gather(*(opened.add(job(each)) for each in ids), opened.add(job("last"), after=["7"]))
    await asyncio.gather(*(opened.save(settled(each)) for each in ids))
    await opened._prune()
    assert await opened._table.counts() == {"done": 300, "waiting": 1}
    monkeypatch.setattr(table, "KEEP_S", -1)
    await opened._prune()
    assert set(await opened.get([*ids, "last"])) == {"7", "last"}
    await opened.save(settled("last"))
    await opened._prune()
    assert await opened._table.counts() == {}


async def test_a_closed_store_refuses_and_opens_again(stores):
    opened, owner = await stores.open()
    added = opened.add(job("x"))
    await opened.close()
    assert await added is None
    assert not await opened.save(settled("x"))
    with pytest.raises(NodeClosed):
        opened.add(job("y"))
    await opened.open(b"mesh", "a", owner)
    assert list(owner.jobs) == ["x"]


async def test_closing_within_a_transaction_logs_nothing(shared, caplog):
    for number in range(8):  # the order in which the store's tasks end is up to chance
        opened, _ = await shared.open()
        slow = asyncio.create_task(opened._backend.run((f"SELECT pg_sleep(1), {number}", ())))
        running = f"SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND right(query, 1) = '{number}'"
        await until(lambda running=running: sql(shared.url, running))
        await opened.close()
        await asyncio.gather(slow, return_exceptions=True)
    del slow
    gc.collect()
    assert "never retrieved" not in caplog.text


async def test_a_member_without_jobs_has_no_file_and_no_task(local):
    before = asyncio.all_tasks()
    opened, _ = await local.open()
    assert await opened.get(["x"]) == {}
    assert not list(local.folder.iterdir())
    assert asyncio.all_tasks() == before


async def test_a_failing_disk_refuses_new_jobs_and_delays_changes(local, caplog):
    opened, _ = await local.open()
    await opened.add(job("x"))
    await opened._backend.run(("PRAGMA max_page_count = 1", ()))
    with pytest.raises(OSError, match="full"):
        await opened.add(job("y", state=bytes(100_000)))
    saved = opened.save(job("x", outcome=bytes(100_000)))
    await until(lambda: "failed; retrying" in caplog.text)
    await opened._backend.run(("PRAGMA max_page_count = 1000", ()))
    assert await saved


async def test_the_sample_of_version_1_opens(stores):
    if stores.url:
        for statement in (SAMPLES / "postgres_1.sql").read_text().split(";")[:-1]:
            sql(stores.url, statement)
    else:
        with contextlib.closing(sqlite3.connect(stores.folder / "jobs.db")) as db:
            db.executescript((SAMPLES / "sqlite_1.sql").read_text())
    opened, owner = await stores.open()
    assert owner.jobs["second"]._replace(submitted_at=0) == job("second", state=b"state", owner="a")
    assert (await opened.add(job("first"))).outcome == b"3"
    assert await opened.add(job("third"), after=["second"]) is None
    assert await opened.save(settled("second"))


async def test_a_later_version_is_refused(stores):
    opened, _ = await stores.open()
    await opened.add(job("x"))
    await opened.close()
    if stores.url:
        sql(stores.url, "UPDATE peercore_job_store SET version = 2")
    else:
        with contextlib.closing(sqlite3.connect(stores.folder / "jobs.db")) as db:
            db.execute("PRAGMA user_version = 2")
    with pytest.raises(OSError, match="version 2"):
        await (await stores.open())[0].add(job("y"))


async def test_jobs_that_cannot_be_read_at_the_start_are_adopted_later(local):
    opened, _ = await local.open()
    await opened.add(job("x"))
    await opened.close()
    (obstacle := local.folder / "jobs.db-wal").mkdir()
    _, owner = await local.open()
    assert not owner.jobs
    obstacle.rmdir()
    await until(lambda: "x" in owner.jobs)


@pytest.mark.parametrize("url", ["", "jobs.db", "redis://:secret@127.0.0.1", "host=127.0.0.1 password=secret"])
def test_another_url_is_refused_and_not_quoted(url):
    with pytest.raises(ValueError, match="tasks_url") as caught:
        JobStore(None, url)
    assert "secret" not in str(caught.value)


async def test_members_of_one_mesh_share_ids(shared):
    (a, _), (b, _), (stranger, _) = await asyncio.gather(shared.open("a"), shared.open("b"), shared.open("c", b"other"))
    ids = [str(number) for number in range(100)]
    found = await asyncio.gather(*(a.add(job(each)) for each in ids), *(b.add(job(each)) for each in reversed(ids)))
    assert found.count(None) == 100
    assert a.scope == b.scope
    assert await stranger.add(job("1")) is None


async def test_one_member_takes_over_and_the_old_owner_is_fenced(shared):
    (a, old), (b, second), (c, third) = [await shared.open(name) for name in "abc"]
    await asyncio.gather(a.add(job("x")), a.add(job("y")), a.add(job("z", "Unknown")))
    a._tasks[a._watch].cancel()
    await rounds_pass(b)
    assert not second.jobs | third.jobs, "a living member has more time"
    shared.living.remove("a")
    await until(lambda: second.jobs or third.jobs)
    await asyncio.gather(rounds_pass(b), rounds_pass(c))
    assert [each.id for each in second.adopted + third.adopted] == ["x", "y"]
    assert not await a.save(settled("x"))
    assert (await b.get(["x"]))["x"].status == "waiting"
    shared.living.add("a")
    a._start_maintenance()
    await until(lambda: old.jobs == {"x": "lost", "y": "lost"})


async def test_a_member_that_is_only_cut_off_keeps_its_jobs(shared):
    tables = [table.JobTable(table.backend_for(None, shared.url), b"mesh", name) for name in "ab"]
    a, b = (takeover.Takeover(each, lambda _: False, lambda _: True) for each in tables)
    await tables[0].insert([job("x")], {})
    for _ in range(takeover.GONE_ROUNDS + 1):
        await b.beat()
    await a.beat()
    assert await b.take() == []
    await asyncio.gather(*(each.backend.close() for each in tables))


@pytest.mark.parametrize("are_rows_lost", [False, True])
async def test_a_long_reload_has_heartbeats_between_its_reads_and_writes(shared, monkeypatch, are_rows_lost):
    async def slowly(ids, *more):
        if not ids:  # each round reads the jobs that have a request
            return {}
        steps.append((len(ids), opened._takeover._rounds, opened._confirmed_at))
        await asyncio.sleep(2 * store.ROUND_S)
        return await step(ids, *more)

    opened, owner = await shared.open()
    await opened._table.insert([job(each)._replace(spec=bytes(400_000)) for each in "abcde"], {})
    if are_rows_lost:
        opened._plan_reloads()
        await until(lambda: len(owner.jobs) == 5)
        sql(shared.url, "DELETE FROM peercore_jobs")
    steps, step = [], getattr(opened._table, name := "insert" if are_rows_lost else "get")
    monkeypatch.setattr(opened._table, name, slowly)
    opened._plan_reloads()
    await until(lambda: sum(each[0] for each in steps) == 5)
    sizes, rounds, confirmations = zip(*steps, strict=True)
    assert sizes == ((1,) * 5 if are_rows_lost else (2, 2, 1))
    assert len(set(rounds)) == len(set(confirmations)) == len(steps)


@pytest.mark.parametrize("has_change", [False, True])
@pytest.mark.parametrize("has_heir", [False, True])
async def test_after_a_day_a_missing_job_is_stored_again_only_if_nobody_has_taken_it(shared, has_heir, has_change):
    opened, owner = await shared.open()
    await opened.add(owner.jobs.setdefault("x", job("x")))
    with patch.object(opened._takeover, "beat", side_effect=OSError("no connection")) as beat:
        await until(lambda: beat.called)
        if has_heir:
            shared.living.remove("a")
            _, heir = await shared.open("b")
            await until(lambda: heir.jobs)
            await shared.opened[-1].close()
            shared.living.add("a")
        opened._confirmed_at -= table.KEEP_S
        sql(shared.url, "DELETE FROM peercore_jobs")
        if has_change:
            with patch.object(opened, "_restore", wraps=opened._restore) as restore:
                opened.save(job("x", status="running"))
                await until(lambda: restore.called)
    await until(lambda: owner.jobs["x"] == "lost" or sql(shared.url, "SELECT FROM peercore_jobs"))
    await rounds_pass(opened)
    assert (owner.jobs["x"] == "lost", bool(await opened.get(["x"]))) == (has_heir, not has_heir)


async def test_a_member_that_loses_the_database_and_another_owner_doubts_its_jobs_soon(shared, monkeypatch):
    monkeypatch.setattr(store, "SILENT_ROUNDS", 10**9)
    (opened, _), _ = await shared.open(), await shared.open("b")
    await rounds_pass(opened)
    with patch.object(opened._takeover, "beat", side_effect=OSError("no connection")) as beat:
        await until(lambda: beat.call_count > takeover.GONE_ROUNDS)
        assert not opened.may_have_lost_jobs(living_since=-math.inf)
        shared.living.remove("b")
        assert opened.may_have_lost_jobs(living_since=-math.inf)
    await rounds_pass(opened)
    monkeypatch.setattr(store, "GONE_ROUNDS", 0)
    assert not opened.may_have_lost_jobs(living_since=-math.inf), "a heartbeat after the loss ends the doubt"


async def test_a_takeover_during_a_long_reload_stays_in_doubt_until_its_jobs_are_dropped(shared, monkeypatch):
    async def read_slowly(ids):
        if not ids:  # each round reads the jobs that have a request
            return {}
        if len(reads) == 1:
            sql(shared.url, "UPDATE peercore_jobs SET owner = 'b' WHERE id = 'a'")
            sql(shared.url, "UPDATE peercore_job_owners SET epoch = epoch + 1")
        reads.append(owner.jobs.get("a") == "lost")
        await asyncio.sleep(2 * takeover.GONE_ROUNDS * store.ROUND_S)
        return await get(ids)

    def lose(ids):
        doubts.append(opened.may_have_lost_jobs(living_since=-math.inf))
        Owner.lose(owner, ids)

    monkeypatch.setattr(store, "SILENT_ROUNDS", 10**9)
    opened, owner = await shared.open()
    await opened._table.insert([job(each)._replace(spec=bytes(600_000)) for each in "abc"], {})
    reads, doubts, get, owner.lose = [], [], opened._table.get, lose
    monkeypatch.setattr(opened._table, "get", read_slowly)
    opened._plan_reloads()
    await until(lambda: "c" in owner.jobs)
    assert (reads, doubts) == ([False, False, True], [True])


async def test_the_job_of_a_forgotten_owner_can_be_repeated(shared):
    (a, _), (b, owner) = await shared.open("a"), await shared.open("b")
    await a.add(job("x"))
    await a.save(settled("x"))
    await a.close()
    shared.living.remove("a")
    await until(lambda: sql(shared.url, "SELECT owner FROM peercore_job_owners") == [("b",)])
    assert await b.request("x", "repeat")
    await until(lambda: "x" in owner.jobs)


async def test_a_job_is_adopted_if_only_the_response_to_its_commit_is_lost(shared, monkeypatch):
    opened, owner = await shared.open()
    insert = opened._table.insert

    async def lose_response(*arguments):
        await insert(*arguments)
        await opened._backend.run(("SELECT pg_terminate_backend(pg_backend_pid())", ()))

    monkeypatch.setattr(opened._table, "insert", lose_response)
    with pytest.raises(OSError, match="postgresql://"):
        await opened.add(job("x"))
    await until(lambda: "x" in owner.jobs)
    assert await opened.save(settled("x"))


async def test_a_read_that_outlasts_the_store_is_not_taken_for_cancelled(shared):
    opened, _ = await shared.open()
    reading = asyncio.create_task(opened._backend.run(("SELECT pg_sleep(5)", ())))
    await asyncio.sleep(0)
    await opened.close()
    with pytest.raises(OSError, match="closed"):
        await reading


async def test_it_works_behind_a_transaction_pooler(shared, postgres_server):
    with pgbouncer(postgres_server, "transaction") as pooler:
        shared.url = shared.url.replace(postgres_server.url, pooler.url)
        opened, _ = await shared.open()
        await opened.add(job("x"))
        assert await opened.save(settled("x"))
        await opened.close()


async def test_a_sequence_that_is_behind_loses_no_job(shared):
    opened, _ = await shared.open()
    await asyncio.gather(opened.add(job("x")), opened.add(job("y")))
    sql(shared.url, "SELECT setval('peercore_jobs_number_seq', 1, false)")
    with pytest.raises(OSError, match="sequence is behind"):
        await opened.add(job("z"))
    await opened.close()
    opened, _ = await shared.open()
    assert await opened.add(job("z")) is None
    assert list(await opened._table.get(["z", "y", "x"])) == ["x", "y", "z"]


@pytest.mark.slow
async def test_a_copy_that_a_subscription_fills_is_refused(shared):
    with postgres("--fsync=off", "--wal_level=logical") as source, postgres("--fsync=off") as copy:
        for shared.url in (source.url, copy.url):
            await (await shared.open())[0].close()
        sql(source.url, "CREATE PUBLICATION jobs FOR TABLE peercore_jobs")
        sql(copy.url, f"CREATE SUBSCRIPTION copy CONNECTION '{source.url}' PUBLICATION jobs")
        with pytest.raises(OSError, match="ALTER SUBSCRIPTION copy DISABLE"):
            await shared.open()


async def test_a_user_who_may_not_add_the_column_works_without_it(shared, postgres_server, caplog):
    shared.url = admin = new_database(postgres_server)
    for statement in (SAMPLES / "postgres_1.sql").read_text().split(";")[:-1]:
        sql(admin, statement)
    grants = [f"GRANT ALL ON ALL {each} IN SCHEMA public TO {{0}}" for each in ("TABLES", "SEQUENCES")]
    for shared.url, kept in ((new_role(admin, *grants)[1], None), (admin, b"extra")):
        opened, _ = await shared.open()
        await opened.add(job(job_id := str(kept), extra=b"extra"))
        assert (await opened.get([job_id]))[job_id].extra == kept
        await opened.close()
    assert "ADD COLUMN extra bytea" in caplog.text
    assert "GRANT" not in caplog.text


ROW_PERMISSIONS = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"


async def test_new_tables_need_no_permission_on_a_sequence(shared, postgres_server, caplog):
    shared.url = admin = new_database(postgres_server)
    creator, _ = await shared.open()
    await creator.close()
    _, shared.url = new_role(admin, ROW_PERMISSIONS)
    opened, _ = await shared.open()
    assert await opened.add(job("x")) is None
    assert "GRANT" not in caplog.text


async def test_with_old_tables_the_log_names_the_missing_grant(shared, postgres_server, caplog):
    admin = new_database(postgres_server)
    for statement in (SAMPLES / "postgres_1.sql").read_text().split(";")[:-1]:
        sql(admin, statement)
    _, shared.url = new_role(admin, ROW_PERMISSIONS)
    opened, _ = await shared.open()
    [warning] = [each for each in caplog.messages if "cannot submit jobs" in each]
    sql(admin, warning.split("`")[1])
    assert await opened.add(job("new")) is None


async def test_a_large_spec_has_a_file_for_as_long_as_its_row(local, monkeypatch):
    opened, _ = await local.open()
    large = job("x")._replace(spec=bytes(200_000))
    assert await opened.add(large) is None
    assert (await opened.add(large._replace(spec=b"1" * 200_000))).spec == large.spec
    (file,) = (local.folder / "jobs").iterdir()
    file.with_name("00.job.1-2.tmp").touch()
    await opened._prune()
    assert list((local.folder / "jobs").iterdir()) == [file]
    await opened.save(settled("x"))
    monkeypatch.setattr(table, "KEEP_S", -1)
    await opened._prune()
    assert not file.exists()


async def test_a_spec_that_cannot_be_read_costs_no_other_job_its_file(local):
    opened, owner = await local.open()
    old, new = (job(each)._replace(spec=bytes(200_000)) for each in ("old", "new"))
    await opened.add(old)
    (file,) = (local.folder / "jobs").iterdir()
    file.unlink()
    file.mkdir()  # not even root can read that
    failures = await asyncio.gather(opened.add(old), opened.add(new), return_exceptions=True)
    assert [type(each) for each in failures] == [IsADirectoryError] * 2
    assert (await opened.add(new)).spec == new.spec
    await until(lambda: "new" in owner.jobs)


async def test_the_sample_of_a_spec_in_a_file_opens(local):
    shutil.copytree(SAMPLES / "spec_file", local.folder / "jobs")
    with contextlib.closing(sqlite3.connect(local.folder / "jobs.db")) as db:
        db.executescript((SAMPLES / "sqlite_1.sql").read_text())
        db.executescript("UPDATE peercore_jobs SET spec = x'8202480102030405060708' WHERE id = 'second'")
    _, owner = await local.open()
    assert owner.jobs["second"].spec == b"spec"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_pooled", "method", "pause_before"),
    # Behind a pooler, the fate of a commit is unknown.
    [(False, "fetch", "SELECT count"), (True, "fetch", "SELECT count"), (False, "execute", "COMMIT")],
)
async def test_a_transaction_that_a_pause_has_ended_is_repeated(
    queue_url, postgres_server, monkeypatch, is_pooled, method, pause_before
):
    send, pauses = getattr(asyncpg.Connection, method), [1.5]

    def send_after_a_pause(connection, statement, *values):
        if statement.startswith(pause_before) and pauses:
            time.sleep(pauses.pop())
        return send(connection, statement, *values)

    with pgbouncer(postgres_server, "transaction") if is_pooled else contextlib.nullcontext(postgres_server) as server:
        store = postgres_store.Postgres(queue_url.replace(postgres_server.url, server.url))
        try:
            await store.run(("CREATE TABLE marks (mark integer)", ()))
            with monkeypatch.context() as patch:
                patch.setattr(postgres_store, "_IDLE_MS", 500)
                patch.setattr(asyncpg.Connection, method, send_after_a_pause)
                await store.run(("INSERT INTO marks VALUES (1)", ()), ("SELECT count(*) FROM marks", ()))
            assert store.connections > 1
            assert await store.run(("SELECT count(*) FROM marks", ())) == [(1,)]
        finally:
            await store.close()


@pytest.mark.slow
async def test_an_id_with_a_large_result_can_be_added_again_on_a_slow_line(shared, postgres_server, monkeypatch):
    async with proxy_to(f"tcp://127.0.0.1:{postgres_server.port}") as line:
        shared.url = shared.url.replace(f"127.0.0.1:{postgres_server.port}", line.address.removeprefix("tcp://"))
        opened, _ = await shared.open()
        await opened.add(job("x"))
        await opened.save(done := settled("x")._replace(outcome=bytes(600_000)))
        monkeypatch.setattr(postgres_store, "_IDLE_MS", 1000)
        line.bytes_per_s = 300_000
        again, new = await asyncio.gather(opened.add(job("x")), opened.add(job("y")))
        assert (again.outcome, new) == (done.outcome, None)
        await opened.close()


async def test_a_commit_whose_response_is_lost_is_not_repeated(queue_url, monkeypatch):
    store, execute = postgres_store.Postgres(queue_url), asyncpg.Connection.execute

    async def lose_the_response(connection, statement):
        response = await execute(connection, statement)
        if statement.startswith("COMMIT"):
            raise asyncpg.ConnectionDoesNotExistError("connection was closed in the middle of operation")
        return response

    try:
        await store.run(("CREATE TABLE marks (mark integer)", ()))
        with monkeypatch.context() as patch:
            patch.setattr(asyncpg.Connection, "execute", lose_the_response)
            with pytest.raises(OSError, match="connection was closed"):
                await store.run(("INSERT INTO marks VALUES (1)", ()))
        assert await store.run(("SELECT count(*) FROM marks", ())) == [(1,)]
    finally:
        await store.close()


@pytest.mark.parametrize(("is_pooled", "for_a_read", "for_a_write"), [(False, 1, 3), (True, 4, 4)])
async def test_round_trips(shared, postgres_server, monkeypatch, is_pooled, for_a_read, for_a_write):
    async def round_trips(*calls):
        before = line.turns
        await asyncio.gather(*calls)
        return (line.turns - before) / 2

    monkeypatch.setattr(JobStore, "_start_maintenance", lambda self: None)
    monkeypatch.setattr("peercore.postgres.session._STALL_S", 60)
    with pgbouncer(postgres_server, "transaction") if is_pooled else contextlib.nullcontext(postgres_server) as server:
        async with proxy_to(f"tcp://127.0.0.1:{server.port}") as line:
            shared.url = shared.url.replace(f"127.0.0.1:{postgres_server.port}", line.address.removeprefix("tcp://"))
            opened, _ = await shared.open()
            for job_id in ("prepares the statements", "x"):
                writes = await round_trips(opened.add(job(job_id))), await round_trips(opened.save(settled(job_id)))
                one = await round_trips(opened.get([job_id]))
                many = await round_trips(*(opened.get([str(number)]) for number in range(200)))
            assert (*writes, one, many) == (for_a_write, for_a_write, for_a_read, for_a_read)
            await opened.close()


async def test_a_read_holds_up_no_write_and_a_later_read_sees_the_write(shared, monkeypatch):
    opened, _ = await shared.open()
    await opened.add(job("x"))
    with monkeypatch.context() as patched:
        patched.setattr(table, "_COLUMNS", table._COLUMNS.replace("{extra}", "pg_sleep(600)"))
        slow, impatient = (asyncio.create_task(opened.get(["x"])) for _ in range(2))
        sleeper = "FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%pg_sleep(600)%'"
        await until(lambda: sql(shared.url, f"SELECT {sleeper}"))
    assert await opened.add(job("y")) is None
    await rounds_pass(opened)
    impatient.cancel()
    later = asyncio.create_task(opened.get(["y"]))
    await until(lambda: not sql(shared.url, f"SELECT pg_cancel_backend(pid) {sleeper}") and slow.done())
    assert isinstance(slow.exception(), OSError)
    assert list(await later) == ["y"]


async def test_reads_go_on_if_the_server_refuses_a_second_connection(shared, postgres_server, caplog):
    grants = "GRANT ALL ON SCHEMA public TO {0}", "ALTER ROLE {0} CONNECTION LIMIT 1"
    shared.url = new_role(new_database(postgres_server), *grants)[1]
    opened, _ = await shared.open()
    await opened.add(job("x"))
    assert [list(await opened.get(["x"])) for _ in range(2)] == [["x"], ["x"]]
    assert caplog.text.count("too many connections") == 1


async def test_the_second_connection_is_closed_while_nobody_reads(shared, monkeypatch):
    monkeypatch.setattr(postgres_store, "_READER_UNUSED_S", 0.01)
    opened, _ = await shared.open()
    for _ in range(2):
        [(process,)] = await opened._backend.read(("SELECT pg_backend_pid()", ()))
        await until(lambda pid=process: not sql(shared.url, f"SELECT FROM pg_stat_activity WHERE pid = {pid}"))


async def test_closing_ends_the_reads_that_wait(shared):
    opened, _ = await shared.open()
    reading = asyncio.create_task(opened.get(["x"]))
    await asyncio.sleep(0)
    await opened.close()
    with pytest.raises(NodeClosed):
        await reading


async def test_a_job_that_was_given_up_goes_only_to_a_member_that_wants_it_or_can_end_it(shared):
    (a, first), (b, second) = await shared.open("a", kinds=()), await shared.open("b")
    await asyncio.gather(*(a.add(job(each)) for each in ("x", "y", "z", "changed")))
    a.save(job("changed", attempt=1))
    assert await a.give_up(["x", "y", "z", "changed"])
    await rounds_pass(b)
    assert (first.jobs, second.jobs) == (dict.fromkeys("xyz", "lost"), {})
    b.take(["x", "changed"])
    await until(lambda: second.jobs)
    await b.request("y", "cancel")
    await until(lambda: list(second.jobs) == ["x", "y"])
    assert [each.id for each in await b.list_given_up()] == ["z"]


async def test_a_job_comes_back_if_giving_it_up_fails_and_goes_if_the_commit_lands_late(shared):
    opened, owner = await shared.open()
    await opened.add(job("x"))
    with patch.object(opened._takeover, "give_up", side_effect=OSError("cut")):
        await opened.give_up(["x"])
    await until(lambda: owner.jobs["x"] != "lost")
    await opened._takeover.give_up(["x"])
    await until(lambda: owner.jobs["x"] == "lost")


async def test_a_transaction_that_is_cancelled_before_its_first_step_leaves_no_coroutine_behind():
    session = postgres_store._JobSession(Mock(), {}, lock_timeout_s=5.0)
    before, operation = asyncio.all_tasks(), asyncio.sleep(0)
    running = asyncio.create_task(session.run(operation, max_idle_ms=1))
    await asyncio.sleep(0)
    for task in asyncio.all_tasks() - before:
        task.cancel()
    await asyncio.wait([running])
    assert operation.cr_frame is None
