"""What is special about a queue on PostgreSQL: URLs, its tables, values that columns cannot hold, several hosts."""

import asyncio
import gc
import json
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path

import asyncpg
import pytest
import queue_command
from queue_files import TIMEOUT_S, pending, put
from queue_servers import new_schema, records_of, sql
from waiting import until

from benchmarks import servers
from peercore.bench.child_environment import without_leak_check
from peercore.queue.delivery import DeliveryWorker
from peercore.services.persistent_offline_queue import PersistentOfflineQueue, QueueFull, SchemaVersionError

SAMPLE = Path(__file__).parents[2] / "data/queue/postgres_v1.sql"


@pytest.fixture
def queue_path(queue_url):
    return queue_url


@pytest.fixture
def wall_clock():
    return None


@pytest.mark.parametrize(
    "url",
    [
        "mysql://me:hunter2@127.0.0.1/db",
        "postgresql+asyncpg://me:hunter2@127.0.0.1/db",
        "postgresql://me:hunter2/x@127.0.0.1/db",
        "postgresql://me:a@hunter2@127.0.0.1/db",
        "host=127.0.0.1 port=1 password=hunter2",
        "postgresql://me:hunter2",
        "postgresql://127.0.0.1/db?password=a&hunter2",
        Path("postgresql://me:hunter2@127.0.0.1/db"),
    ],
    ids=range(8),
)
def test_urls_that_are_refused(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ValueError, match=r"scheme|URL") as caught:
        PersistentOfflineQueue(url)
    assert "hunter2" not in str(caught.value)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("rest", ["me:hunter2@127.0.0.1:{}/x", "127.0.0.1:{}/x?password=hunter2&sslmode=no"])
async def test_a_failure_to_connect_shows_no_password(open_queue, postgres_server, rest):
    queue = open_queue("postgresql://" + rest.format(postgres_server.port))
    with pytest.raises(sqlite3.OperationalError) as caught:
        await put(queue)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value)) + repr(queue) + str(queue.db_path)


def test_a_missing_library_names_its_extra():
    code = "import sys; sys.modules['asyncpg'] = None\n"
    code += "from peercore.queue.offline_queue import PersistentOfflineQueue as Q; Q('postgresql://127.0.0.1/x')"
    assert "peercore[postgres]" in subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr


async def test_the_environment_replaces_only_the_default_path(queue_url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PEERCORE_QUEUE_URL", queue_url)
    async with PersistentOfflineQueue() as default, PersistentOfflineQueue("own.db") as own:
        await put(default, "there")
        await put(own, "here")
    assert [record["recipient_id"] for record in records_of(queue_url)] == ["there"]
    assert os.listdir() == ["own.db"]


async def test_many_make_the_tables_at_once(open_queue, queue_url):
    await asyncio.gather(*(put(open_queue()) for _ in range(8)))
    assert len(records_of(queue_url)) == 8


async def test_a_later_schema_is_refused(queue, queue_url):
    await queue.initialize()
    await queue.close()
    sql(queue_url, "UPDATE peercore_queue SET version = 2")
    with pytest.raises(SchemaVersionError, match="version 2"):
        await put(queue)


async def test_the_tables_of_version_1_open(queue, queue_url):
    for statement in SAMPLE.read_text().split(";\n")[:-1]:
        sql(queue_url, statement)
    first, second = await queue.mark_peer_online("b\0b")
    assert (first.payload, first.retry_count, second.priority) == ({"z": 2**70, "a": "\0"}, 1, "high")
    assert [each["error_message"] for each in await queue.attempts(first.message_id)] == ["busy"]


async def test_values_that_no_column_holds_come_back_in_the_order_of_the_file(open_queue, tmp_path):
    recipient, results = os.urandom(5000).hex() + "\0", []
    for queue in (open_queue(), open_queue(tmp_path / "queue.db")):
        for number, priority in enumerate(["low", 2**63 - 1, 2**63 - 2, "high", float("inf"), 1.5, None, -(2**63)]):
            payload = {"z": "\0\ud800", "a": 10**400}
            await queue.enqueue("\0", recipient, "", payload, priority, max_retries=2**62 + 1, message_id=f"\0{number}")
        await queue.mark_failed("\x005", "a\0b")
        messages = await queue.mark_peer_online(recipient)
        untimed = [{name: repr(value) for name, value in vars(each).items() if name[-3:] != "_at"} for each in messages]
        results.append((untimed, await queue.get_stats(), (await queue.attempts("\x005"))[0]["error_message"]))
    assert results[0] == results[1]


async def test_enqueues_share_a_commit_and_one_that_the_server_refuses_fails_alone(queue, queue_url):
    await asyncio.gather(*(put(queue) for _ in range(100)))
    # A writer that is awake already may take the first calls while the rest are still being made.
    assert sql(queue_url, "SELECT count(DISTINCT xmin::text) FROM peercore_messages")[0][0] <= 5
    sql(queue_url, "ALTER TABLE peercore_messages ADD CHECK (recipient_id <> '7')")
    results = await asyncio.gather(*(put(queue, f"{number}") for number in range(20)), return_exceptions=True)
    assert [type(each) for each in results] == [str] * 7 + [sqlite3.IntegrityError] + [str] * 12


async def test_a_limit_holds_for_all_hosts_together(open_queue):
    queues = [open_queue(max_messages=50) for _ in range(3)]
    results = await asyncio.gather(*(put(queue) for queue in queues * 30), return_exceptions=True)
    assert sorted(type(each) is QueueFull for each in results) == [False] * 50 + [True] * 40


@pytest.mark.slow
async def test_a_large_limit_holds_too(open_queue):
    queue = open_queue(max_messages_per_recipient=100_500)
    for _ in range(100):
        await asyncio.gather(*(put(queue) for _ in range(1000)))
    results = await asyncio.gather(*(put(queue) for _ in range(1000)), return_exceptions=True)
    assert [type(each) for each in results] == [str] * 500 + [QueueFull] * 500
    await put(queue, "another")


async def test_the_clock_of_a_host_does_not_count(queue, open_queue, monkeypatch):
    message_id = await put(queue, ttl_hours=1)
    real, sent = time.time, []
    monkeypatch.setattr(time, "time", lambda: real() + 86_400)
    async with DeliveryWorker(open_queue(), lambda message: not sent.append(message)) as worker:
        await worker.idle()
    assert [message.message_id for message in sent] == [message_id]
    assert abs(sent[0].created_at.timestamp() - real()) < TIMEOUT_S


async def test_workers_on_several_hosts_are_woken_and_keep_each_recipients_order(queue, open_queue):
    sent, sending = {f"{name}": [] for name in range(10)}, set()

    async def send(message):
        assert message.recipient_id not in sending
        sending.add(message.recipient_id)
        await asyncio.sleep(0)
        sent[message.recipient_id].append(message.payload)
        sending.remove(message.recipient_id)
        return True

    workers = [DeliveryWorker(open_queue(), send, poll_interval=3600, concurrency=3, per_recipient=4) for _ in range(3)]
    for worker in workers:
        await worker.start()
        await worker.idle()
    for number in range(30):
        await asyncio.gather(*(put(queue, name, number) for name in sent))
    await until(lambda: sum(worker.stats()["delivered"] for worker in workers) >= 300)
    await asyncio.gather(*(worker.stop() for worker in workers))
    assert sent == {name: list(range(30)) for name in sent}
    assert sum(worker.stats()["retried"] for worker in workers) == 0


async def test_a_recipient_that_another_claim_had_locked_is_looked_at_again(queue, queue_url):
    await put(queue)
    other = await asyncpg.connect(queue_url)
    await other.execute("SELECT pg_advisory_lock('peercore_queue'::regclass::int, hashtext('bob'))")
    async with DeliveryWorker(queue, lambda _: True, poll_interval=3600) as worker:
        await until(lambda: queue.counters["commits"] > 4)
        assert worker.stats()["claimed"] == 0
        await other.close()
        await until(lambda: worker.stats()["delivered"] == 1)


async def test_a_forked_child_leaves_the_parents_connections_alone(queue, queue_url):
    code = f"""if True:
        import asyncio, gc, os, sys
        from peercore.queue.offline_queue import PersistentOfflineQueue
        put = lambda queue: asyncio.run(queue.enqueue("alice", "bob", "note", 1))
        put(queue := PersistentOfflineQueue({queue_url!r}))
        if os.fork() == 0:
            try:
                put(queue)
            except RuntimeError:
                del queue
                gc.collect()
                put(PersistentOfflineQueue({queue_url!r}))
            sys.exit()
        os.wait()
        put(queue)"""
    environment = without_leak_check()  # CPython leaks its locks in a fork
    await asyncio.to_thread(
        subprocess.run, [sys.executable, "-c", code], check=True, timeout=TIMEOUT_S, env=environment
    )
    assert len(await pending(queue)) == 3


async def test_a_queue_that_nobody_closes_is_collected(queue_url):
    before = set(threading.enumerate())
    await put(PersistentOfflineQueue(queue_url))
    gc.collect()
    await until(lambda: set(threading.enumerate()) <= before)


async def test_a_move_there_and_back_keeps_attempts_and_offline_marks(open_queue, queue_url, tmp_path, capsys):
    def move(source, target):
        capsys.readouterr()
        assert queue_command.call("export", source) == 0
        (lines := tmp_path / "lines").write_text(capsys.readouterr().out)
        assert queue_command.call("import", target, lines) == queue_command.call("import", target, lines) == 0

    first, server, last = open_queue(tmp_path / "first.db"), open_queue(), open_queue(tmp_path / "last.db")
    for name in ("away\0", "back"):
        await first.enqueue("alice", name, "note", 1, message_id=name)
        await first.mark_failed(name, "busy\0")
        await first.mark_failed(name, "")
        await first.mark_peer_offline(name)
    await server.mark_peer_online("back")
    await asyncio.to_thread(move, first.db_path, queue_url)
    await asyncio.to_thread(move, queue_url, last.db_path)
    for queue in (server, last):
        assert await queue.attempts("away\0") == await first.attempts("away\0") != []
    assert await last._peers() == {"away\0": "offline"}


@pytest.mark.slow
async def test_tls_is_verified_as_the_url_asks(open_queue, authority):
    certificate, user = authority.issue("postgres"), "postgres" if os.geteuid() == 0 else None
    with servers.temporary_folder(user) as folder:
        for name, file in (("crt", certificate.certificate_file), ("key", certificate.key_file)):
            shutil.copy(file, folder / name)
            (folder / name).chmod(0o600)
            os.chown(folder / name, folder.stat().st_uid, -1)
        with servers.postgres("--ssl=on", f"--ssl_cert_file={folder}/crt", f"--ssl_key_file={folder}/key") as server:
            url = f"{server.url}?sslmode=verify-full"
            await put(open_queue(f"{url}&sslrootcert={authority.ca_file}"))
            tunnel = url.replace("127.0.0.1", "db.invalid") + f"&hostaddr=127.0.0.1&sslrootcert={authority.ca_file}"
            await put(open_queue(tunnel.replace("db.invalid", "localhost")))
            bound = f"{server.url}?sslmode=require&channel_binding=require"
            await put(open_queue(f"{bound}&sslrootcert={authority.ca_file}"))
            for doubting in (url, f"{url}&sslrootcert={type(authority)(folder).ca_file}", tunnel, bound):
                with pytest.raises(sqlite3.OperationalError, match="certificate"):
                    await put(open_queue(doubting))


def test_the_commands_move_a_queue_whole_and_work_on_it(postgres_server, tmp_path, capsys):
    def run(*arguments, code=0):
        assert queue_command.call(*arguments) == code
        output = capsys.readouterr()
        assert "hunter2" not in output.out + output.err
        return output.out

    def without_ids(text):
        return [{**record, "id": 0} for record in queue_command.lines(text)]

    url, file = new_schema(postgres_server).replace("@", ":hunter2@"), queue_command.mixed_file(tmp_path / "queue.db")
    with queue_command.database(file) as connection:
        queue_command.insert(connection, message_id="bad", payload=b"\xff\0", expires_at="soon", retry_count="x")
        queue_command.insert(connection, message_id="odd", priority=None, created_at=None, max_retries=None)
    (lines := tmp_path / "lines").write_text(run("export", file))
    run("stats", url, code=1)
    for misplaced in (["inspect", url], ["export", file, url], [url, "ls"], ["import", file, "-", url]):
        run(*misplaced, code=2)
    assert run("import", url, lines, "--dry-run") == "8 messages would be added, 0 already there.\n"
    assert run("import", url, lines) == "8 messages added, 0 already there.\n"
    assert run("import", url, lines) == "0 messages added, 8 already there.\n"
    assert without_ids(run("export", url)) == without_ids(lines.read_text())
    for command, *rest in (["ls"], ["inspect", "f1"], ["replay", "--all"], ["purge", "--older-than=9d", "--compact"]):
        assert run(command, url, *rest) == run(command, file, *rest)
    ours, theirs = (json.loads(run("stats", where, "--json")) | {"file": "", "bytes": 0} for where in (url, file))
    assert ours == theirs
