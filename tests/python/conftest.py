"""Fixtures of the queue's and the connection pool's tests."""

import pytest
import pytest_asyncio
from queue_files import WallClock


@pytest.fixture
def wall_clock():
    """Epoch seconds that only the test moves."""
    return WallClock()


@pytest.fixture
def queue_path(tmp_path):
    """Where the queue's file is to be."""
    return tmp_path / "queue.db"


@pytest_asyncio.fixture
async def open_queue(queue_path, wall_clock):
    """Makes queues on one file and one clock, and closes them afterwards."""
    from peercore.services.persistent_offline_queue import PersistentOfflineQueue

    made = []

    def make(path=None, **options):
        made.append(PersistentOfflineQueue(str(path or queue_path), **{"clock": wall_clock, **options}))
        return made[-1]

    yield make
    for queue in made:
        await queue.close()


@pytest_asyncio.fixture
async def queue(open_queue):
    """A queue with every option at its default, on a clock that the test moves."""
    return open_queue()


@pytest.fixture
def delays(monkeypatch):
    """The delays between the attempts of HTTP requests, which nobody waits for."""
    from pool_managers import Delays

    from peercore.pool import attempts

    made = Delays()
    monkeypatch.setattr(attempts, "asyncio", made)
    return made


@pytest.fixture(scope="session")
def postgres_server():
    """PostgreSQL for the tests that leave it running."""
    from benchmarks.servers import postgres

    with postgres("--fsync=off") as server:
        yield server


@pytest.fixture
def queue_url(postgres_server):
    """Where a queue is to be on PostgreSQL: in a schema of its own."""
    from queue_servers import new_schema

    return new_schema(postgres_server)
