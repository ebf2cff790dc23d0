"""The PostgreSQL tables that the job store creates at first use get the grants of `peercore_jobs`."""

import asyncio

import pytest
from queue_servers import new_role, sql

from peercore.mesh.tasks.store import key_table, schedule_table, schema
from peercore.mesh.tasks.store.postgres import Postgres
from tests.python.queue.test_postgres_deployments import new_database

pytestmark = pytest.mark.integration

LATER_TABLES = {
    "peercore_failed_jobs": schema.CREATE_ARCHIVE,
    "peercore_job_keys": key_table._CREATE,
    "peercore_schedules": schedule_table._CREATE,
}
ROW_PRIVILEGES = ["SELECT", "INSERT", "UPDATE", "DELETE"]
GRANT_ROWS = f"GRANT {', '.join(ROW_PRIVILEGES)} ON ALL TABLES IN SCHEMA public TO {{0}}"
MAY_CREATE = "GRANT CREATE ON SCHEMA public TO {0}"


@pytest.fixture
async def connect():
    backends = []

    async def connect(url):
        """The first call creates the store, as a release that added the archive at first use did."""
        backends.append(backend := Postgres(url))
        await backend.run(("DROP TABLE peercore_failed_jobs" if len(backends) == 1 else "SELECT 1", ()))
        return backend

    yield connect
    for backend in backends:
        await backend.close()


@pytest.fixture
def admin(postgres_server):
    return new_database(postgres_server)


async def add_tables(backend):
    for name, statement in LATER_TABLES.items():
        await backend.create_table(name, statement)


def privileges(url, role):
    """Return the role's privileges on the later tables, which must be the same on all of them."""
    checks = ", ".join(f"has_table_privilege('{role}', name, '{each}')" for each in ROW_PRIVILEGES)
    [row] = sql(url, f"SELECT DISTINCT {checks} FROM unnest(ARRAY{list(LATER_TABLES)}) AS name")
    return [name for name, has in zip(ROW_PRIVILEGES, row, strict=True) if has]


async def test_every_role_gets_what_it_has_on_the_jobs(admin, connect):
    owner, owner_url = new_role(admin, MAY_CREATE)
    await connect(owner_url)
    backup, _ = new_role(admin, "GRANT SELECT ON ALL TABLES IN SCHEMA public TO {0}")
    members = [new_role(admin, MAY_CREATE, GRANT_ROWS) for _ in range(2)]
    stranger, _ = new_role(admin)
    backends = [await connect(url) for _, url in members]
    await asyncio.gather(*map(add_tables, backends))
    for role in (owner, *(name for name, _ in members)):
        assert privileges(admin, role) == ROW_PRIVILEGES
    assert privileges(admin, backup) == ["SELECT"]
    assert privileges(admin, stranger) == []


@pytest.mark.parametrize(
    "lock_out", ["ALTER TABLE peercore_jobs ENABLE ROW LEVEL SECURITY", "REVOKE ALL ON peercore_jobs FROM {0}"]
)
async def test_a_role_that_is_locked_out_of_the_jobs_gets_nothing(admin, connect, lock_out):
    backend = await connect(admin)
    visitor, _ = new_role(admin, GRANT_ROWS, "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {0}", lock_out)
    await add_tables(backend)
    assert privileges(admin, visitor) == []


async def test_the_grants_of_an_existing_table_stay(admin, connect):
    backend = await connect(admin)
    await add_tables(backend)
    on_jobs, _ = new_role(admin, "GRANT SELECT ON peercore_jobs TO {0}")
    on_others, _ = new_role(admin, f"GRANT SELECT ON {', '.join(LATER_TABLES)} TO {{0}}")
    await add_tables(backend)
    assert privileges(admin, on_jobs) == []
    assert privileges(admin, on_others) == ["SELECT"]
