"""Schedules on real databases. tests/sim/mesh/test_schedule_scenarios.py covers their behaviour over time."""

import asyncio
import json
import math
import re
import subprocess
import sys
from contextlib import nullcontext
from datetime import timedelta, timezone
from pathlib import Path
from typing import ClassVar

import pytest
from mesh_commands import output_of, own_folders  # noqa: F401
from queue_servers import pgbouncer, sql
from stream_proxy import proxy_to
from waiting import SAFETY_S, until

from peercore import Mesh, SyncMesh
from peercore.mesh.tasks.store.schedule_table import ScheduleRow, ScheduleTable
from peercore.mesh.tasks.store.table import JobTable, Record, backend_for
from peercore.tasks import Task
from tests.python.queue.test_postgres_deployments import new_database, new_role

SAMPLE = Path(__file__).parents[2] / "data/jobs/schedules_1.sql"


class Sweep(Task):
    paths: object = None
    runs: ClassVar[list[str]] = []

    async def process(self):
        self.runs.append(self.id)
        return self.paths


@pytest.fixture(autouse=True)
def no_runs():
    Sweep.runs.clear()


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.integration)])
def url(request):
    return request.getfixturevalue("queue_url") if request.param == "postgres" else None


@pytest.fixture
async def connect(tmp_path):
    backends = []

    async def connect(url, owner="ann"):
        backend = backend_for(tmp_path, url)
        backends.append(backend)
        await backend.run(("SELECT 1", ()))
        return JobTable(backend, b"mesh", owner)

    yield connect
    for backend in backends:
        await backend.close()


async def sweeping(meshes, url):
    mesh = await meshes.found(tasks_url=url)
    mesh.tasks.serve(Sweep)
    mesh.tasks.schedule(Sweep(), id="sweep", every=0.05)
    return mesh


async def until_more_runs():
    goal = len(Sweep.runs) + 2
    await until(lambda: len(Sweep.runs) >= goal)
    assert len(set(Sweep.runs)) == len(Sweep.runs)


@pytest.mark.parametrize("kind", [Mesh, SyncMesh])
def test_bad_values_are_rejected_before_the_start(kind, tmp_path):
    tasks = kind(tmp_path, create=True).tasks
    bad_intervals = (0, -1, 1e-9, 1e300, math.nan, True, "5m", timedelta(0))
    cases = [
        ({}, "needs every= or cron="),
        ({"every": 1, "cron": "* * * * *"}, "not both"),
        ({"every": 1, "timezone": "UTC"}, "only to cron="),
        *(({"every": each}, "every must be") for each in bad_intervals),
        *(({"cron": each}, "five fields") for each in ("", "@reboot", "* * * * * *")),
        ({"cron": "0 24 * * *"}, "Bad hour"),
        ({"cron": "0 0 */31 * MON#2"}, "matches no date"),
        *(({"cron": "* * * * *", "timezone": each}, "unknown timezone") for each in ("Berlin", "Europe", "")),
        *(({"every": 1, "id": each}, "1 to 175 printable") for each in ("", "\n", "x" * 176)),
        *(({"every": 1, name: -1}, name) for name in ("priority", "retries", "retry_delay", "timeout")),
    ]
    for options, message in cases:
        with pytest.raises(ValueError, match=message):
            tasks.schedule(Sweep(), **{"id": "sweep"} | options)
    for option in ("delay", "after"):
        with pytest.raises(TypeError, match=option):
            tasks.schedule(Sweep(), id="sweep", every=1, **{option: 1})
    with pytest.raises(TypeError, match="an instance of a Task"):
        tasks.schedule(Sweep, id="sweep", every=1)
    with pytest.raises(TypeError, match="ZoneInfo"):
        tasks.schedule(Sweep(), id="sweep", cron="@daily", timezone=timezone(timedelta(hours=1)))


def test_an_id_that_is_declared_again_warns_only_for_another_class(tmp_path, caplog):
    class Mop(Sweep):
        pass

    tasks = Mesh(tmp_path, create=True).tasks
    for task in (Sweep("hall"), Sweep("stairs"), Mop()):
        tasks.schedule(task, id="nightly", cron="@daily")
    [warning] = caplog.messages
    assert "Mop instead of Sweep" in warning


async def test_a_schedule_keeps_its_fields_and_applies_to_each_start(meshes, url):
    mesh = await meshes.found(tasks_url=url)
    await mesh.stop()
    paths = ["x" * 200_000]
    mesh.tasks.serve(Sweep)
    mesh.tasks.schedule(Sweep(paths), id="x" * 175, every=timedelta(seconds=0.05), where=iter(["server"]))
    paths.clear()
    for _ in range(2):
        async with mesh:
            await until_more_runs()
            job = await mesh.tasks.get(Sweep.runs[-1])
            assert await job.result() == ["x" * 200_000]


FORKING = """
import os, queue, sys
from peercore import SyncMesh
from peercore.tasks import Task

class Tick(Task):
    name: str
    def process(self):
        runs[self.name].put(self.id)

runs = {"before": queue.Queue(), "after": queue.Queue()}
mesh = SyncMesh("state", create=True, listen="tcp://127.0.0.1:0")
mesh.tasks.serve(Tick)
mesh.tasks.schedule(Tick("before"), id="before", every=0.05)
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
with mesh:
    mesh.tasks.schedule(Tick("after"), id="after", every=0.05)
    for name in runs:
        assert runs[name].get(timeout=float(sys.argv[1])).startswith(name + "@")
"""


@pytest.mark.integration
def test_a_sync_mesh_takes_schedules_before_a_fork_and_after_its_start(tmp_path):
    subprocess.run([sys.executable, "-c", FORKING, str(SAFETY_S)], cwd=tmp_path, check=True)


async def test_the_sample_table_is_read_and_pruned(connect, url):
    jobs = await connect(url)
    await jobs.backend.run(*((statement, ()) for statement in SAMPLE.read_text().split(";")[:-1]))
    table = ScheduleTable(jobs)
    last_job = ("cleanup@2027-01-15T08:00:00Z", 1800000000000, "ab" * 32)
    row = ScheduleRow("cleanup", "Cleanup", "every 300 s", 1800000300000, 1800000600000, *last_job, revision=7)
    assert await table.all() == [row]
    assert await ScheduleTable(JobTable(jobs.backend, b"other", "ann")).all() == []
    assert await table.overdue(1e9) == []
    assert await table.write(row._replace(next_ms=0))
    await table.delete(row)  # its revision is outdated
    [overdue] = await table.overdue(1e9)
    await table.delete(overdue)
    assert await table.all() == []


@pytest.mark.integration
@pytest.mark.parametrize("has_pooler", [False, True])
async def test_one_of_many_concurrent_members_wins_each_write(connect, queue_url, postgres_server, has_pooler):
    with pgbouncer(postgres_server, "transaction") if has_pooler else nullcontext(postgres_server) as server:
        url = queue_url.replace(postgres_server.url, server.url)
        tables = [ScheduleTable(await connect(url, f"member {number}")) for number in range(6)]
        assert await asyncio.gather(*(table.get("sweep") for table in tables)) == [None] * 6  # each creates the table
        row = ScheduleRow("sweep", "Sweep", "every 1 s", 0, 1000)
        for occurrence in range(5):
            # Members whose clocks differ propose different jobs.
            jobs = [Record(f"{occurrence}.{number}", "Sweep", b"spec") for number in range(6)]
            pairs = zip(tables, jobs, strict=True)
            wins = await asyncio.gather(*(table.write_with_job(row._replace(job=job.id), job) for table, job in pairs))
            row = await tables[0].get("sweep")
            assert wins == [job.id == row.job for job in jobs]
        assert len(sql(queue_url, "SELECT id FROM peercore_jobs")) == 5


@pytest.mark.integration
async def test_a_role_without_create_is_told_what_to_run(meshes, connect, postgres_server, caplog):
    admin = new_database(postgres_server)
    await connect(admin)
    grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"
    role, url = new_role(admin, "REVOKE CREATE ON SCHEMA public FROM PUBLIC", grant)
    mesh = await sweeping(meshes, url)
    await until(lambda: "peercore_schedules" in caplog.text)
    assert await (await mesh.tasks.submit(Sweep("submitted"))).result() == "submitted"
    sql(admin, re.search("`(CREATE TABLE IF NOT EXISTS peercore_schedules .*)`", caplog.text)[1])
    sql(admin, grant.format(role))
    await until_more_runs()


@pytest.mark.integration
async def test_a_schedule_survives_an_outage_that_loses_its_table(meshes, queue_url, postgres_server, caplog):
    address = f"127.0.0.1:{postgres_server.port}"
    async with proxy_to(f"tcp://{address}") as proxy:
        mesh = await sweeping(meshes, queue_url.replace(address, proxy.address.removeprefix("tcp://")))
        await until_more_runs()
        proxy.refusing = True
        proxy.cut()
        await until(lambda: "The schedule 'sweep' is delayed" in caplog.text)
        await asyncio.to_thread(sql, queue_url, "DROP TABLE peercore_schedules")
        proxy.refusing = False
        await until_more_runs()
        await mesh.stop()


@pytest.mark.integration
async def test_the_command_lists_the_last_and_the_next_run(meshes, monkeypatch, url):
    monkeypatch.setenv("PEERCORE_TASKS_URL", url or "")
    monkeypatch.setenv("PEERCORE_HOME", "server")
    mesh = await meshes.found(tasks_url=url)
    await mesh.tasks.submit(Sweep())
    assert json.loads(await output_of("schedules --json")) == []
    mesh.tasks.schedule(Sweep(), id="sweep", every=0.05)
    await until(lambda: mesh.tasks.get_stats()["submitted"] == 2)
    await mesh.tasks._store.schedules.write(ScheduleRow("removed", "Old", "every 1 s", 0, 1000))
    await mesh.stop()

    _, sweep = json.loads(await output_of("schedules --json"))
    assert sweep["last_run"] < sweep["next_run"]
    rows = [re.split("  +", line) for line in (await output_of("schedules")).splitlines()]
    assert rows[1] == ["removed", "Old", "every 1 s", "-", "-", "1970-01-01T00:00:01Z (overdue)"]
    assert rows[2][:5] == ["sweep", "Sweep", "every 0.05 s", sweep["last_job"].removeprefix("sweep@"), "waiting"]
