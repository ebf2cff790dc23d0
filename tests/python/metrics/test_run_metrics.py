"""``run --metrics``: the objects of an unchanged program, summed over its workers."""

import asyncio
import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest
from limiter_stores import shared_memory
from meshes import meshes  # noqa: F401
from prometheus_client.parser import text_string_to_metric_families
from stack_process import python

import peercore
from benchmarks.servers import free_port
from peercore.metrics.components import COMPONENTS

pytestmark = [pytest.mark.integration, pytest.mark.linux_only("run --metrics")]

APPLICATION = """
import os
from services.persistent_offline_queue import PersistentOfflineQueue
from services.rate_limiter import EndpointRateLimiter
from services.registry import ServiceRegistry

limiter, registry, never_used = EndpointRateLimiter(), ServiceRegistry(), PersistentOfflineQueue()
registry.register("a", "A", "http://a", [])

async def app(scope, receive, send):
    if scope["type"] == "http":
        await limiter.check("client", "/")
        await send({"type": "http.response.start", "status": 200, "headers": [(b"connection", b"close")]})
        await send({"type": "http.response.body", "body": b"%d" % os.getpid()})
"""
SERVERS = {
    "uvicorn": "-m uvicorn application:app --workers 2 --lifespan off --port {}",
    "gunicorn": "-m gunicorn application:app -w 2 --preload -k uvicorn_worker.UvicornWorker -b 127.0.0.1:{}",
}


def eventually(attempt):
    end = time.monotonic() + 60
    while time.monotonic() < end:
        with contextlib.suppress(httpx.TransportError):
            if result := attempt():
                return result
        time.sleep(0.02)
    raise TimeoutError


def sample_values(text, name):
    families = text_string_to_metric_families(text)
    return [sample.value for family in families for sample in family.samples if sample.name == name]


@pytest.mark.parametrize("server", ["uvicorn", pytest.param("gunicorn", marks=pytest.mark.slow)])
def test_counts_of_all_workers_are_summed_and_outlive_them(tmp_path, server):
    (tmp_path / "application.py").write_text(APPLICATION)
    port, metrics_port = free_port(), free_port()
    command = f"-m peercore run --metrics {metrics_port} {SERVERS[server].format(port)}"
    served_by = []

    def both_have_served():
        served_by.append(int(client.get(f"http://127.0.0.1:{port}").text))
        return len(set(served_by)) == 2

    with (
        httpx.Client(base_url=f"http://127.0.0.1:{metrics_port}", timeout=60) as client,
        subprocess.Popen([sys.executable, *command.split()], cwd=tmp_path) as program,
    ):
        try:
            eventually(both_have_served)
            text = client.get("/metrics").text
            assert sum(sample_values(text, "peercore_rate_limiter_checks_total")) == len(served_by)
            assert sample_values(text, "peercore_rate_limiter_buckets") == [2]
            assert sample_values(text, "peercore_service_registry_agents") == [1, 0]
            assert 'limiter="application:7"' in text
            assert client.get("/health").json()["status"] == "healthy"
            assert client.get("/other").status_code == 404

            os.kill(served_by[0], signal.SIGKILL)
            eventually(lambda: sample_values(client.get("/metrics").text, "peercore_rate_limiter_buckets") == [1])
            text = client.get("/metrics").text
            assert sum(sample_values(text, "peercore_rate_limiter_checks_total")) == len(served_by)
        finally:
            program.terminate()

    def is_free():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", metrics_port))

    eventually(is_free)


def test_a_forked_worker_does_not_count_again_what_its_parent_did_and_a_frozen_one_is_named():
    code = """if True:
        import asyncio, json, os, signal, sys, urllib.request
        from services.rate_limiter import TokenBucketRateLimiter
        os.environ.clear()  # the collector is known by now
        limiter = TokenBucketRateLimiter()
        asyncio.run(limiter.check_rate_limit("key"))
        reader, writer = os.pipe()
        if (child := os.fork()) == 0:
            asyncio.run(limiter.check_rate_limit("key"))
            os.write(writer, b".")
            signal.pause()
        os.read(reader, 1)
        def health():
            return json.load(urllib.request.urlopen(f"http://127.0.0.1:{sys.argv[1]}/health"))
        try:
            print([each["figures"]["allowed"] for each in health()["components"].values()])
            os.kill(child, signal.SIGSTOP)
            os.waitpid(child, os.WUNTRACED)
            print(health()["reasons"] == [f"process {child} does not respond"])
        finally:
            os.kill(child, signal.SIGKILL)
    """
    port = free_port()
    done = python("-m", "peercore", "run", f"--metrics=localhost:{port}", "-c", code, port)
    assert done.stdout.split() == ["[2]", "True"], done.stderr


def test_a_pool_without_peers_is_up():
    code = """if True:
        import sys, urllib.request
        from services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
        pools = PooledConnectionManager(), WebSocketConnectionPool()
        print(urllib.request.urlopen(f"http://127.0.0.1:{sys.argv[1]}/metrics").read().decode())
    """
    done = python("-m", "peercore", "run", f"--metrics={(port := free_port())}", "-c", code, port)
    assert sample_values(done.stdout, "peercore_up") == [1, 1], done.stderr


def test_buckets_in_shared_memory_count_once_and_a_decorator_is_named_after_its_line():
    code = """if True:
        import os, signal, sys, urllib.request
        from services.rate_limiter import rate_limit
        limited = rate_limit(store=sys.argv[2])(lambda: None)
        limited.rate_limiter.allow_now("key")
        reader, writer = os.pipe()
        if (child := os.fork()) == 0:
            os.write(writer, b".")
            signal.pause()
        os.read(reader, 1)
        try:
            print(urllib.request.urlopen(f"http://127.0.0.1:{sys.argv[1]}/metrics").read().decode())
        finally:
            os.kill(child, signal.SIGKILL)
    """
    with shared_memory() as store:
        done = python("-m", "peercore", "run", f"--metrics={(port := free_port())}", "-c", code, port, store)
    assert 'peercore_rate_limiter_buckets{limiter="__main__:4"} 1.0' in done.stdout, done.stderr


def test_a_port_that_is_taken_or_none_is_refused_before_the_program_runs():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for address, cause in ((taken.getsockname()[1], "already in use"), ("http", "needs PORT or HOST:PORT")):
            done = python("-m", "peercore", "run", "--metrics", address, "-c", "print('ran')")
            assert (done.returncode, done.stdout) == (2, "")
            assert cause in done.stderr


def test_every_class_with_metrics_is_monitored():
    sources = "".join(path.read_text(encoding="utf-8") for path in Path(peercore.__file__).parent.rglob("*.py"))
    known = {name for component in COMPONENTS.values() for name in component.classes}
    assert known - set(re.findall(r"@monitored\nclass (\w+)", sources)) == {"EndpointRateLimiter"}  # by the one inside


async def test_the_manuals_command_serves_a_mesh_workers_metrics(tmp_path, meshes, monkeypatch):  # noqa: F811
    monkeypatch.setenv("PEERCORE_TICKET", await (await meshes.found()).invite("worker"))
    monkeypatch.setenv("PEERCORE_HOME", str(tmp_path / "worker"))
    (tmp_path / "my_tasks.py").write_text(
        "from peercore.tasks import Task\nclass Idle(Task):\n    def process(self): pass"
    )
    page = (Path(__file__).parents[3] / "docs/advanced/monitoring.md").read_text()
    [command] = re.findall(r"^python (.* mesh worker .*)$", page, re.M)
    port = free_port()
    arguments = [*command.replace("9100", str(port)).split(), "--listen=tcp://127.0.0.1:0"]

    def metrics_of_the_mesh():
        text = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=60).text
        return text if sample_values(text, "peercore_mesh_worker_tasks") else None

    program = await asyncio.create_subprocess_exec(sys.executable, *arguments, cwd=tmp_path)
    try:
        text = await asyncio.to_thread(eventually, metrics_of_the_mesh)
    finally:
        program.terminate()
        await program.wait()
    assert sample_values(text, "peercore_mesh_jobs_ended_total") == [0, 0, 0]
    assert set(sample_values(text, "peercore_mesh_member_stuck_work")) == {0}
