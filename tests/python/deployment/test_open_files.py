"""Servers under a low limit on open files."""

import asyncio
import json
import resource
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from mesh_commands import own_folders  # noqa: F401
from waiting import SAFETY_S, until

from peercore import Identity, Mesh, Node
from peercore.tasks import Task

pytestmark = pytest.mark.integration

SOFT, HARD = 128, resource.getrlimit(resource.RLIMIT_NOFILE)[1]
HERE = "tcp://127.0.0.1:0"
TASKS = """
import resource
from peercore.tasks import Task

class FileLimit(Task):
    def process(self):
        return resource.getrlimit(resource.RLIMIT_NOFILE)
"""


class FileLimit(Task):
    def process(self): ...


@contextmanager
def command(line, *words):
    """Yield the process and its first line. Its log is the file `log`."""
    program = ["prlimit", f"--nofile={SOFT}:", sys.executable, "-m", "peercore", *line.split(), *words]
    with Path("log").open("w") as log, subprocess.Popen(program, stdout=subprocess.PIPE, stderr=log) as process:
        try:
            first = process.stdout.readline()
            assert first, Path("log").read_text()
            yield process, json.loads(first)
        finally:
            process.kill()


@pytest.mark.parametrize(
    "line", ["mesh up --create --hub", "node", f"node relay --allow {Identity.from_seed(bytes(32)).peer_id}", "onion"]
)
def test_a_command_that_serves_raises_its_limit(line):
    with command(f"{line} --listen {HERE}") as (process, _):
        assert resource.prlimit(process.pid, resource.RLIMIT_NOFILE) == (HARD, HARD)


async def test_an_mcp_server_gets_the_original_limit():
    with command(f"mesh up --create --listen {HERE} --serve", "x=sh -c 'ulimit -Sn >new; mv new limit'") as (_, first):
        async with Mesh(None, join=first["ticket"], listen=None) as mesh:
            await asyncio.gather(mesh.call(f"{first['name']}:x", "tools/list"), return_exceptions=True)
    assert int(await asyncio.to_thread(Path("limit").read_text)) == SOFT


@pytest.mark.linux_only("processes=True")
async def test_a_tasks_child_process_gets_the_original_limit(tmp_path):
    (tmp_path / "work.py").write_text(TASKS)
    async with Mesh(None, create=True, listen=HERE) as mesh:
        worker = command(f"mesh worker work --processes --listen {HERE} --join {await mesh.invite()}")
        await asyncio.to_thread(worker.__enter__)
        try:
            assert await asyncio.wait_for((await mesh.tasks.submit(FileLimit())).result(), SAFETY_S) == [SOFT, HARD]
        finally:
            worker.__exit__(None, None, None)


@pytest.mark.parametrize("address", [HERE, "ws://127.0.0.1:0", "pipe://files/node"])
async def test_a_listener_without_files_logs_the_cause_and_accepts_later(address, tmp_path, monkeypatch):
    monkeypatch.setenv("PEERCORE_PIPE_BASE", str(tmp_path / "pipes"))
    with command(f"node --listen {address}") as (process, first):
        resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (3, HARD))
        async with Node(Identity.create()) as client:
            dial = asyncio.create_task(client.dial(first["addresses"][0]))
            await until(lambda: "Too many open files. Raise the limit" in (tmp_path / "log").read_text())
            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (HARD, HARD))
            assert await dial == first["peer_id"]
    assert (tmp_path / "log").read_text().count("Too many open files") < 100  # not one for each place in the backlog
