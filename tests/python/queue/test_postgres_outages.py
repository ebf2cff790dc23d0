"""A queue whose server refuses the login, is killed, or is frozen."""

import asyncio
import collections
import contextlib
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from queue_files import TIMEOUT_S, put
from queue_servers import sql
from waiting import until

from benchmarks.servers import postgres
from peercore.metrics import Monitor
from peercore.services.persistent_offline_queue import DeliveryWorker

pytestmark = pytest.mark.integration

HOST = Path(__file__).with_name("postgres_host.py")


@pytest.fixture(scope="module")
def server():
    """With these settings a kill loses every commit that was not synchronous."""
    with postgres("--synchronous_commit=off", "--wal_writer_delay=10s", password="hunter2") as running:
        yield running


async def test_a_wrong_password_is_reported_as_that(server, open_queue):
    with pytest.raises(sqlite3.OperationalError, match="password authentication failed") as caught:
        await put(open_queue(server.url.replace("hunter2", "hunter3")))
    assert "hunter" not in str(caught.value)


async def test_queue_worker_and_health_go_on_after_a_kill(server, open_queue, caplog):
    queue, sent, monitor = open_queue(server.url, clock=None), [], Monitor()
    monitor.add(queue=queue)
    worker = DeliveryWorker(open_queue(server.url, clock=None), lambda each: not sent.append(each), poll_interval=3600)
    async with worker:
        await worker.idle()
        await queue.mark_peer_offline("carol")
        await put(queue, "carol")
        server.kill()
        with pytest.raises(sqlite3.OperationalError):
            await put(queue)
        assert monitor.health()["status"] == "unhealthy"
        await asyncio.to_thread(server.start)
        for count in (1, 2):
            await put(queue)
            await until(lambda count=count: len(sent) == count)
    assert (await queue.purge(recipient_id="carol")) == {"pending": 1}
    await until(lambda: monitor.health()["status"] == "healthy")
    metrics = {sample.name: sample for family in monitor.collect() for sample in family.samples}
    assert metrics["peercore_queue_file_bytes"].value > 0
    assert "hunter2" not in caplog.text + str(metrics)


@pytest.mark.slow
async def test_health_does_not_report_a_freeze_that_is_over(server, open_queue):
    queue, monitor = open_queue(server.url), Monitor()
    monitor.add(queue=queue)
    await queue.get_stats()
    server.freeze()
    try:
        assert monitor.health()["status"] == "unhealthy"
        with pytest.raises(sqlite3.OperationalError, match="does not respond"):
            await queue.get_stats()
    finally:
        server.thaw()
    assert monitor.health()["status"] != "unhealthy"


@pytest.mark.slow
async def test_the_ledger_balances_though_the_server_is_killed_and_frozen(server, tmp_path):
    sql(server.url, "CREATE SCHEMA ledger")
    (ledger := tmp_path / "ledger").touch()

    def start(command):
        return subprocess.Popen(command, stdin=subprocess.PIPE)

    def entries(kind):
        return [line.split()[1:] for line in ledger.read_text().splitlines() if line.startswith(kind)]

    async def more(kind, count):
        goal = len(entries(kind)) + count
        await asyncio.wait_for(_slowly_until(lambda: len(entries(kind)) >= goal), TIMEOUT_S)

    with contextlib.ExitStack() as stack:
        commands = [[sys.executable, HOST, f"{server.url}?search_path=ledger", name, ledger] for name in "abc"]
        hosts = [stack.enter_context(start(each)) for each in commands]
        for host in hosts:
            stack.callback(host.kill)
        await until(lambda: len({recipient for recipient, _ in entries("stored")}) == 12)
        for fault, repair in [(server.kill, server.start), (server.freeze, server.thaw)] * 2:
            await more("sent", 300)
            fault()
            await more("raised", 12)
            repair()
        await more("sent", 300)
        for host in hosts:
            host.stdin.close()
        assert [host.wait(TIMEOUT_S) for host in hosts] == [0, 0, 0]
    stored, sent = collections.defaultdict(list), collections.defaultdict(list)
    for kind, numbers in (("stored", stored), ("sent", sent)):
        for recipient, number in entries(kind):
            numbers[recipient].append(number)
    assert sent == stored
    assert max(float(seconds) for seconds, _ in entries("raised")) < 10


async def _slowly_until(condition):
    while not condition():
        await asyncio.sleep(0.1)
