"""The archive of failed jobs, in SQLite and in PostgreSQL, and the commands that use it."""

import asyncio
import json
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import ClassVar
from unittest.mock import patch

import pytest
from mesh_commands import output_of, own_folders, run  # noqa: F401
from queue_servers import sql
from typer.testing import CliRunner
from waiting import until

from peercore.base import clock
from peercore.base.waiting import end_task
from peercore.cli.mesh.commands import app
from peercore.cli.mesh.reruns import Selection, repeat_failed
from peercore.mesh.tasks.store import JobStore, Record, archive
from peercore.tasks import Task
from tests.python.mesh.test_job_store import Owner
from tests.python.queue.test_postgres_deployments import new_database, new_role

SAMPLES = Path(__file__).parents[2] / "data/jobs"
DAY = 86400
DROP_ARCHIVE = "DROP TABLE peercore_failed_jobs"  # 0.14.0 created a store without it
NO_CREATE = "REVOKE CREATE ON SCHEMA public FROM PUBLIC"
GRANT_ROWS = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.integration)])
def url(request):
    return request.getfixturevalue("queue_url") if request.param == "postgres" else None


@pytest.fixture
async def open_store(tmp_path, monkeypatch):
    """Open stores that prune only when a test tells them to."""
    monkeypatch.setattr(JobStore, "_start_maintenance", lambda _: None)
    stores = []

    async def open_store(url=None, mesh=b"mesh"):
        store = JobStore(tmp_path, url)
        stores.append(store)
        await store.open(mesh, "a", Owner({"a"}, ()))
        return store

    yield open_store
    for store in stores:
        await store.close()


@pytest.fixture
async def store(open_store, url):
    return await open_store(url)


async def end(store, job_id, status="failed", after=(), spec=b"spec", outcome=b"outcome"):
    """Store a job unless it exists, and settle it."""
    await asyncio.sleep(0.002)  # jobs with one id differ in `submitted_at`, which has milliseconds
    record = Record(job_id, "Add", spec, extra=b"extra")
    await store.add(record, after)
    await store.save(record._replace(status=status, outcome=outcome, is_settled=True))


async def age(store, days):
    # Real jobs cannot age in the middle of a member's own pruning.
    if pruning := store._tasks.get(store._prune_periodically):
        await end_task(pruning)
    seconds = days * DAY
    await store._backend.run(("UPDATE peercore_jobs SET settled_at = settled_at - ?", [seconds]))
    if await store._backend.has_table("peercore_failed_jobs"):
        update = "UPDATE peercore_failed_jobs SET settled_at = settled_at - ?, kept_from = kept_from - ?"
        await store._backend.run((update, [seconds, seconds]))


async def pass_days(store, days):
    await age(store, days)
    await store._prune()


async def listed(store):
    return [job["id"] for job in await store.archive.summaries(1000)]


async def restore(store, job_id):
    await store.archive.restore(job_id, (await store.archive.get([job_id]))[job_id].submitted_at)


async def test_a_failed_job_and_its_inputs_are_kept_for_a_month(store):
    ids = ["quote", "bill", "done", "cancelled"]
    await end(store, "quote", "done")
    await end(store, "bill", after=["quote"])
    await end(store, "done", "done")
    await end(store, "cancelled", "cancelled")
    for days in (2, 27):
        await pass_days(store, days)
        assert await store.get(ids) == {}
        assert set(await store.archive.get(ids)) == {"quote", "bill"}
        assert await listed(store) == ["bill"]
    await pass_days(store, 2)
    assert await store.archive.get(ids) == {}


async def test_a_restored_job_is_unchanged_and_survives_pruning(store):
    await end(store, "quote", "done", spec=b"q" * 200_000)
    await end(store, "bill", after=["quote"], spec=b"b" * 200_000)
    before = await store.get(["quote", "bill"])
    await pass_days(store, 2)
    await restore(store, "bill")
    await store._prune()
    assert await store.get(["quote", "bill"]) == before
    assert await listed(store) == []
    await pass_days(store, 2)
    assert await listed(store) == ["bill"]


async def test_a_chain_can_be_repaired_on_different_days(store):
    await end(store, "quote", "done")
    await end(store, "bill", after=["quote"])
    await age(store, 0.7)
    await end(store, "ship", after=["bill"])
    for _ in range(2):  # "bill" outlives its input in the table of jobs, because "ship" needs it
        await pass_days(store, 0.7)
    await restore(store, "bill")
    assert await store.get(["quote"])
    await end(store, "bill", "done", outcome=b"paid")
    await pass_days(store, 2)
    assert await listed(store) == ["ship"]
    await restore(store, "ship")
    assert (await store.get(["bill"]))["bill"].outcome == b"paid"


async def test_a_reused_id_is_remembered_after_its_new_job_is_deleted(store):
    await end(store, "bill")
    await end(store, "ship", after=["bill"])
    await pass_days(store, 2)
    await end(store, "bill", "done")
    with pytest.raises(LookupError, match="'bill'"):
        await restore(store, "ship")
    for _ in range(2):
        failures = await store.archive.failures_within(9 * DAY)
        assert {each.id: each.is_reused for each in failures} == {"bill": True, "ship": False}
        await pass_days(store, 2)


@pytest.mark.parametrize(("limit", "value"), [("MAX_JOBS", 2), ("MAX_BYTES", 3500)])
async def test_the_oldest_jobs_make_room_and_a_shared_input_counts_once(store, monkeypatch, caplog, limit, value):
    monkeypatch.setattr(archive, limit, value)
    await end(store, "quote", "done", outcome=bytes(1000))
    for job_id in "abcde":
        await end(store, job_id, after=["quote"], spec=bytes(1000))
    await pass_days(store, 2)
    assert await listed(store) == ["e", "d"]
    assert await store.archive.get(["quote"])
    assert "3 oldest jobs" in caplog.text


async def test_an_outage_at_any_step_loses_nothing(store):
    async def run_until_the_outage(*statements):
        if next(steps, None) is None:
            raise OSError("connection reset")
        return await run_statements(*statements)

    run_statements = store._backend.run
    for count in range(100):
        ids = [f"quote {count}", f"bill {count}"]
        await end(store, ids[0], "done")
        await end(store, ids[1], after=ids[:1])
        await age(store, 2)
        steps = iter(range(count))
        with patch.object(store._backend, "run", run_until_the_outage):
            [error] = await asyncio.gather(store._prune(), return_exceptions=True)
        await store._prune()
        await restore(store, ids[1])
        assert list(await store.get(ids)) == ids
        if error is None:
            break
    assert error is None


async def test_a_full_disk_is_still_pruned(open_store, caplog):
    store = await open_store()
    await store._prune()
    await end(store, "bill", outcome=bytes(500_000))
    await age(store, 2)
    await store._backend.run(("PRAGMA max_page_count = 1", ()))  # which means the current size
    await store._prune()
    assert await store.get(["bill"]) == {}
    assert "cannot be archived" in caplog.text


@pytest.mark.integration
async def test_a_full_disk_of_a_server_is_still_pruned(open_store, queue_url, caplog):
    store = await open_store(queue_url)
    await end(store, "bill")
    await store._prune()
    await age(store, 2)
    sql(queue_url, "CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'")
    sql(queue_url, "CREATE TRIGGER no_room BEFORE INSERT ON peercore_failed_jobs EXECUTE FUNCTION no_room()")
    await store._prune()
    assert await store.get(["bill"]) == {}
    assert "cannot be archived" in caplog.text


async def test_a_clock_that_jumps_ahead_expires_nothing(open_store, monkeypatch):
    store = await open_store()
    await end(store, "bill")
    await pass_days(store, 2)
    wall = clock.wall
    monkeypatch.setattr(clock, "wall", lambda: wall() + 365 * DAY)
    await store.close()
    store = await open_store()
    await store._prune()
    assert [each.id for each in await store.archive.failures_within(3 * DAY)] == ["bill"]


@pytest.mark.integration
async def test_members_of_other_meshes_archive_what_they_prune(open_store, queue_url):
    store = await open_store(queue_url)
    others = [await open_store(queue_url, mesh) for mesh in (b"second", b"third")]
    await end(store, "quote", "done")
    await asyncio.gather(*(end(store, str(number), after=["quote"]) for number in range(300)))
    await age(store, 2)
    await asyncio.gather(*(each._prune() for each in others))
    assert [await each.archive.count() for each in (store, *others)] == [300, 0, 0]
    await restore(store, "299")
    assert await store._table.counts() == {"done": 1, "failed": 1}


@pytest.mark.integration
async def test_a_new_store_has_the_archive_for_a_role_without_create(open_store, postgres_server):
    admin_url = new_database(postgres_server)
    await open_store(admin_url)
    _, url = new_role(admin_url, NO_CREATE, GRANT_ROWS)
    store = await open_store(url)
    await end(store, "bill")
    await pass_days(store, 2)
    assert await listed(store) == ["bill"]


@pytest.mark.integration
@pytest.mark.parametrize("obstacle", [DROP_ARCHIVE, "REVOKE ALL ON peercore_failed_jobs FROM {0}"])
async def test_a_role_that_cannot_archive_lets_another_go_first(open_store, postgres_server, obstacle):
    admin_url = new_database(postgres_server)
    admin = await open_store(admin_url)
    _, url = new_role(admin_url, NO_CREATE, GRANT_ROWS, obstacle)
    store = await open_store(url)
    await end(store, "quote", status="done")
    await end(store, "bill", after=["quote"])
    await age(admin, 24.9 / 24)
    await store._prune()
    await admin._prune()
    assert await store.get(["quote", "bill"]) == {}
    assert set(await admin.archive.get(["quote", "bill"])) == {"quote", "bill"}


@pytest.mark.integration
async def test_a_role_without_create_still_prunes_and_is_told_what_to_run(open_store, postgres_server, caplog):
    async def fail_and_prune():
        await end(store, "bill")
        await age(admin, 2)
        await store._prune()
        assert await store.get(["bill"]) == {}
        return await listed(store)

    admin_url = new_database(postgres_server)
    admin = await open_store(admin_url)
    role, url = new_role(admin_url, DROP_ARCHIVE, NO_CREATE, GRANT_ROWS)
    store = await open_store(url)
    assert await fail_and_prune() == []
    sql(admin_url, re.search("`(CREATE TABLE .*)`", caplog.text)[1])
    assert await fail_and_prune() == []
    sql(admin_url, GRANT_ROWS.format(role))
    assert await fail_and_prune() == ["bill"]


@pytest.mark.integration
@pytest.mark.parametrize(("tables", "kept"), [("ALL TABLES", []), ("TABLE peercore_jobs", ["bill"])])
async def test_the_archive_is_not_added_to_a_publication(open_store, postgres_server, caplog, tables, kept):
    url = new_database(postgres_server)
    store = await open_store(url)
    sql(url, DROP_ARCHIVE)
    sql(url, f"CREATE PUBLICATION reports FOR {tables}")
    await end(store, "bill")
    await age(store, 2)
    await store._prune()
    assert await listed(store) == kept
    assert ("publication reports" in caplog.text) == (not kept)


async def test_the_sample_table_is_restored(open_store, tmp_path):
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as db:
        for name in ("sqlite_1.sql", "failed_jobs_1.sql"):
            db.executescript((SAMPLES / name).read_text())
    store = await open_store()
    assert await listed(store) == ["bill"]
    await restore(store, "bill")
    jobs = await store.get(["quote", "bill"])
    assert [(job.status, job.outcome) for job in jobs.values()] == [("done", b"3"), ("failed", b"error")]


# -- the command line


class Charge(Task):
    cents: int
    is_down: ClassVar[bool] = False

    async def process(self):
        if self.is_down:
            raise OSError("the provider is down")
        return self.cents + sum(self.inputs)


@pytest.mark.integration
async def test_fridays_failures_are_listed_shown_and_repeated_on_monday(meshes, monkeypatch, url):
    async def finished(job_id, cents, *after):
        job = await tasks.submit(Charge(cents), id=job_id, after=after)
        await until(lambda: not tasks._submitter.jobs and not tasks._store._changes)
        return job

    monkeypatch.setenv("PEERCORE_TASKS_URL", url or "")
    monkeypatch.setenv("PEERCORE_HOME", "server")
    tasks = (await meshes.found(tasks_url=url)).tasks
    tasks.serve(Charge)
    with patch.object(Charge, "is_down", True):
        await finished("old", 7)
    await pass_days(tasks._store, 7)
    quote = await finished("quote", 1)
    with patch.object(Charge, "is_down", True):
        await finished("ship", 100, await finished("bill", 10, quote))
        await finished("reused", 2)
        await pass_days(tasks._store, 2.5)
        await finished("new", 3)
    await finished("reused", 4)

    lines = (await output_of("jobs")).splitlines()
    assert [line.split()[0] for line in lines[1:-1]] == ["new", "ship", "bill", "old", "reused"]
    assert "4 failed" in lines[-1]
    shown = json.loads(await output_of("jobs show bill"))
    assert (shown["fields"], shown["error"]["type"]) == ({"cents": 10}, "OSError")

    code, output, errors = await run("jobs repeat --failed --since 3d")
    assert (code, output) == (0, "3 to repeat, 1 skipped\n")
    assert "Skipping 'reused'" in errors
    assert [await (await tasks.get(each)).result() for each in ("ship", "new", "reused")] == [111, 3, 4]
    with pytest.raises(KeyError):
        await tasks.get("old")
    await run("jobs repeat old")
    assert await (await tasks.get("old")).result() == 7


async def test_a_job_that_another_command_has_just_repeated_runs_only_once(store, monkeypatch, capsys):
    async def get_and_then_succeed(ids):
        records = await get(ids)
        await store._backend.run(("UPDATE peercore_jobs SET status = 'done', request = NULL", ()))
        return records

    table = store._table
    get = table.get
    await end(store, "bill")
    await table.request("bill", "repeat")
    monkeypatch.setattr(table, "get", get_and_then_succeed)
    await repeat_failed(table, Selection(DAY))
    assert await table.requested() == set()
    assert capsys.readouterr().out == "1 to repeat, 0 skipped\n"


class Post(Task):
    posted: ClassVar[list[str] | None] = None

    async def process(self):
        if self.posted is None:
            raise OSError("the ledger is down")
        self.posted.append(self.id)


@pytest.mark.integration
@pytest.mark.parametrize("selection", ["--failed --since 7d", "sunday saturday friday"])
async def test_archived_and_live_jobs_of_a_key_are_repeated_in_order(meshes, monkeypatch, url, selection):
    monkeypatch.setenv("PEERCORE_TASKS_URL", url or "")
    tasks = (await meshes.found(tasks_url=url)).tasks
    tasks.serve(Post)
    days = ["friday", "saturday", "sunday"]
    for day in days:
        await tasks.submit(Post(), id=day, key="account")
        await until(lambda: not tasks._submitter.jobs and not tasks._store._changes)
        if day != "sunday":
            await pass_days(tasks._store, 1.1)

    monkeypatch.setattr(Post, "posted", [])
    await run(f"jobs repeat {selection} --home server")
    await until(lambda: len(Post.posted) == len(days))
    assert Post.posted == days


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("repeat --failed", "requires --since"),
        ("repeat --failed --since friday", "'friday'"),
        ("repeat bill --failed --since 3d", "not both"),
        ("repeat bill --since 3d", "--failed"),
        ("repeat --failed --since 3d --status done", "--status"),
        ("cancel --failed --since 3d", "only repeat"),
        ("repeat --failed --since 3d --limit 0", "--limit"),
        ("repeat bill --dry-run", "requires `repeat --failed`"),
        ("cancel bill --dry-run", "requires `repeat --failed`"),
        ("repeat bill --latest", "requires `repeat --failed`"),
        ("list --task Charge", "requires `repeat --failed`"),
    ],
)
def test_an_ambiguous_selection_is_rejected(line, message):
    result = CliRunner().invoke(app, ["jobs", *line.split()])
    assert result.exit_code == 2
    assert message in result.output
