"""Keys in real databases. The simulator's scenarios cover their rules."""

import asyncio
import re
from pathlib import Path

import pytest
from queue_servers import sql
from task_steps import Step
from waiting import until

from peercore.mesh.tasks import keys
from peercore.mesh.tasks.store.key_table import KeyChanges, KeyTable
from peercore.mesh.tasks.store.table import backend_for
from peercore.tasks import Task
from tests.python.queue.test_postgres_deployments import new_database, new_role

SAMPLE = Path(__file__).parents[2] / "data/jobs/keys_1.sql"


@pytest.mark.parametrize(
    ("key", "error"), [("", ValueError), ("k" * 201, ValueError), ("\0", ValueError), (7, TypeError)]
)
async def test_an_invalid_key_is_rejected(team, key, error):
    with pytest.raises(error, match="key must"):
        await team.submit("a", key=key)


async def test_members_that_submit_at_once_run_each_key_in_commit_order(team, queue_url, monkeypatch):
    monkeypatch.setattr(keys, "_POLL_S", 0.005)
    log = {key: [] for key in "abc"}

    class Logged(Task):
        key: str

        async def process(self):
            log[self.key].append(self.id)
            await asyncio.sleep(0.002)
            log[self.key].append(self.id)

    async def submit(member):
        return [await member.tasks.submit(Logged(key), key=key) for key in "abc" * 8]

    team.tasks.serve(Logged, concurrency=9)
    members = [await team.meshes.join(team.boss, name, tasks_url=queue_url) for name in ("one", "two", "three")]
    for jobs in await asyncio.gather(*map(submit, members)):
        await asyncio.gather(*(job.result() for job in jobs))
    stored = [row[0] for row in sql(queue_url, "SELECT id FROM peercore_jobs ORDER BY number")]
    for seen in log.values():
        assert len(seen) == 48
        assert seen[::2] == seen[1::2] == [each for each in stored if each in seen]
    await asyncio.gather(*(member.stop() for member in members))
    assert sql(queue_url, "SELECT * FROM peercore_job_keys") == []


async def test_a_holder_yields_and_a_duplicate_id_takes_no_key(team, queue_url):
    tasks = (await team.meshes.join(team.boss, "one", tasks_url=queue_url)).tasks
    await team.worker()
    first = await tasks.submit(Step("a"), id="a", key="k")
    await tasks.submit(Step("b", fails=1), id="b", key="k", after=[first], retries=1, retry_delay=600)
    await tasks.submit(Step("b"), id="b", key="other")
    await until(lambda: tasks._submitter.jobs["b"].failures)
    assert sql(queue_url, "SELECT key, job FROM peercore_job_keys") == [("k", "b")]
    await first.repeat()
    await first.result()
    assert team.starts == ["a", "b", "a"]


@pytest.mark.integration
async def test_a_role_without_the_table_is_told_what_to_run_and_its_other_jobs_work(team, postgres_server):
    admin = new_database(postgres_server)
    await team.worker(tasks_url=admin)
    grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {0}"
    role, url = new_role(admin, "REVOKE CREATE ON SCHEMA public FROM PUBLIC", grant)
    tasks = (await team.meshes.join(team.boss, "web", tasks_url=url)).tasks
    with pytest.raises(OSError, match="CREATE TABLE") as refusal:
        await tasks.submit(Step("a"), key="k")
    sql(admin, re.search("`(.*)`", str(refusal.value))[1])
    submissions = tasks.submit(Step("b"), key="k"), tasks.submit(Step("plain"))
    error, plain = await asyncio.gather(*submissions, return_exceptions=True)
    assert isinstance(error, PermissionError)
    await plain.result()
    sql(admin, grant.format(role))
    await (await tasks.submit(Step("c"), key="k")).result()
    assert team.starts == ["plain", "c"]


async def test_the_first_submissions_share_one_timeout_during_an_outage(team, monkeypatch):
    tries = []

    async def time_out(name):
        tries.append(name)
        await asyncio.sleep(0)
        raise OSError("no response")

    await team.worker()
    with monkeypatch.context() as outage:
        outage.setattr(team.tasks._store._backend, "has_table", time_out)
        errors = await asyncio.gather(*(team.submit(name, key=name) for name in "abc"), return_exceptions=True)
    assert (list(map(str, errors)), len(tries)) == (["no response"] * 3, 1)
    await team.run("d", key="a")
    assert team.starts == ["d"]


async def test_the_sample_is_read():
    backend = backend_for(None, None)
    try:
        await backend.run(*((each, ()) for each in SAMPLE.read_text().split(";")))
        table = KeyTable(backend, b"mesh".hex(), "owner")
        for leaving, holder in ([], "holder"), (["holder"], "repeated"), (["repeated"], "next"):
            assert (await table.update(["chat-7"], KeyChanges(leaving=leaving)))["chat-7"].job_id == holder
    finally:
        await backend.close()
