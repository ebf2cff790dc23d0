"""The five services together, in the workers of gunicorn and of Celery."""

import glob
import json
import os
import secrets
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
from agents import stored_ids
from celery import Celery
from waiting import SAFETY_S, until

from benchmarks import servers
from peercore.base.shared_memory import path_of
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.integration

NAMES = [f"job{number}" for number in range(24)]
BURST = 10
SERVICE_USER = "nobody"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")


@pytest.fixture(scope="module")
def redis():
    with servers.redis() as server:
        yield server


@pytest.fixture
def stack(redis, asgi_server):
    """Makes servers for `served_services`."""
    shared = f"served{secrets.token_hex(4)}"
    stores = [f"shm://{shared}", redis.url]

    def server(folder, port, *arguments, is_ready=None, **settings):
        settings |= {"peer": asgi_server.url, "burst": BURST, "stores": stores, "name": shared}
        environment = {"SERVED": json.dumps(settings), "PYTHONPATH": str(Path(__file__).parent)}
        command = [sys.executable, "-m", *arguments]
        return servers.Server(command, folder, port, "", environment=environment, is_ready=is_ready)

    yield SimpleNamespace(server=server, redis=redis)
    for path in glob.glob(path_of(f"{shared}.*")):
        os.unlink(path)


def check_results(results, user):
    allowed = [result.pop("allowed") for result in results]
    common = {"routed": True, "queued": True, "heard": True, "save_error": None, "user": user}
    assert results == [{**common, "found": [name]} for name in NAMES]
    assert [sum(each[store] for each in allowed) for store in ("shm", "redis")] == [BURST, BURST]


async def check_files(server):
    agents = {"server"} | {f"{name}{how}" for name in NAMES for how in ("", "-async", "-on-loop")}
    await until(lambda: set(stored_ids(server.folder / "agents")) == agents)
    async with PersistentOfflineQueue(str(server.folder / "queue.db")) as queue:
        assert sorted(each.message_id for each in await queue.mark_peer_online("absent")) == sorted(NAMES)
    assert "Traceback" not in (log := (server.folder / "server.log").read_text()), log


@pytest.mark.parametrize("user", [None, pytest.param(SERVICE_USER, marks=needs_root)])
@pytest.mark.parametrize("preload", [False, True], ids=["late", "preload"])
@pytest.mark.parametrize("worker", ["sync", pytest.param("gthread", marks=pytest.mark.soak), "gevent"])
async def test_gunicorn(stack, worker, preload, user):
    port = servers.free_port()
    arguments = ["gunicorn", "served_services:app", "-c", "python:gunicorn_settings", "--no-control-socket"]
    arguments += ["--bind", f"127.0.0.1:{port}", "--workers", "2", "--timeout", str(SAFETY_S), "-k", worker]
    arguments += ["--threads", "4"] * (worker == "gthread") + ["--preload"] * preload + ["--user", user] * bool(user)

    def ask(name):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{name}", timeout=SAFETY_S) as response:
            return json.load(response)

    with servers.temporary_folder(user) as folder:
        (folder / "agents").mkdir()
        os.chown(folder / "agents", folder.stat().st_uid, -1)
        with stack.server(folder, port, *arguments, greenlets=worker == "gevent") as server:
            try:
                with ThreadPoolExecutor(8) as clients:
                    check_results(list(clients.map(ask, NAMES)), folder.stat().st_uid)
            finally:
                print((folder / "server.log").read_text())
            await check_files(server)


@pytest.mark.parametrize("options", [[], ["--max-tasks-per-child", "1"]], ids=["lasting", "a child for each task"])
async def test_celery_with_its_prefork_pool(stack, options):
    broker = f"{stack.redis.url}/{1 + bool(options)}"
    arguments = ["celery", "-A", "served_services:celery", "worker", "--pool", "prefork", "--concurrency", "2"]
    arguments += ["--without-mingle", "--without-gossip", *options]
    with (
        servers.temporary_folder() as folder,
        stack.server(folder, 0, *arguments, is_ready=lambda: True, greenlets=False, broker=broker) as server,
        Celery(broker=broker, backend=broker, set_as_current=False) as client,
    ):
        try:
            sent = [client.send_task("use", [name]) for name in NAMES]
            check_results([each.get(timeout=SAFETY_S) for each in sent], os.geteuid())
        finally:
            print((folder / "server.log").read_text())
        await check_files(server)
