"""A schedule goes on without a key where PostgreSQL does not let it use the table of keys."""

import pytest
from queue_servers import new_role, sql
from waiting import until

from peercore.mesh.tasks.store import key_table
from peercore.tasks import Task
from tests.python.queue.test_postgres_deployments import new_database

pytestmark = pytest.mark.integration

WARNING = "Scheduled jobs get no key"
LAST_KIND = "SELECT kind FROM peercore_jobs ORDER BY number DESC LIMIT 1"


class Payout(Task):
    async def process(self):
        return None


async def run_three_more(tasks):
    done = tasks.get_stats()["done"]
    await until(lambda: tasks.get_stats()["done"] >= done + 3)


async def test_a_schedule_adds_no_table_to_a_publication_and_uses_it_once_it_exists(meshes, postgres_server, caplog):
    url = new_database(postgres_server)
    tasks = (await meshes.found(tasks_url=url)).tasks
    sql(url, "CREATE PUBLICATION reports FOR ALL TABLES")
    tasks.serve(Payout)
    tasks.schedule(Payout(), id="payout", every=0.1)
    await run_three_more(tasks)
    assert not await tasks._store._backend.has_table("peercore_job_keys")
    assert caplog.text.count(WARNING) == 1
    assert "CREATE TABLE IF NOT EXISTS peercore_job_keys" in caplog.text

    sql(url, key_table._CREATE)
    await run_three_more(tasks)
    assert sql(url, LAST_KIND)[0][0] == "Payout+keyed"


@pytest.mark.parametrize("has_waiting_job", [False, True])
async def test_a_schedule_goes_on_when_its_role_loses_the_table(meshes, postgres_server, caplog, has_waiting_job):
    admin = new_database(postgres_server)
    role, url = new_role(admin, "GRANT CREATE ON SCHEMA public TO {0}")
    mesh = await meshes.found(tasks_url=url)
    if not has_waiting_job:
        mesh.tasks.serve(Payout)
    mesh.tasks.schedule(Payout(), id="payout", every=0.1)
    await until(lambda: mesh.tasks.get_stats()["submitted"])
    sql(admin, f"REVOKE ALL ON peercore_job_keys FROM {role}")
    if has_waiting_job:
        await mesh.stop()
        await mesh.start()
        mesh.tasks.serve(Payout)
    await run_three_more(mesh.tasks)
    assert sql(admin, LAST_KIND)[0][0] == "Payout"
    assert caplog.text.count(WARNING) == 1
