"""The router guide's dispatcher and agent, as separate processes under the page's own commands."""

import asyncio
import json
import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing

import httpx
import pytest
from manual_examples import ROOT, files_of
from waiting import SAFETY_S, until

from benchmarks.servers import free_port
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.integration

PAGE = ROOT / "docs/services/message_router.md"
FILES = files_of(PAGE)
SERVERS = re.findall(r"^\w+ agent:app .*", PAGE.read_text(), re.M)
RUN_MAIN = "asyncio.run(main())\n"
RENEW = re.findall(r"```py\n(.*?)```", PAGE.read_text(), re.S)[0]

# An agent that holds every job until the file `finish` exists.
HOLDING_AGENT = """
import asyncio
from pathlib import Path
from fastapi import FastAPI

app = FastAPI()

@app.post("/run")
async def run(job: dict):
    Path(f"began-{job['name']}").touch()
    while not Path("finish").exists():
        await asyncio.sleep(0.01)
    return {"done": job["name"]}
"""


def server_program():
    """Return `dispatcher.py` with the fragments of "Queue jobs" and "Stop gracefully"."""
    sections = PAGE.read_text().partition("## Queue jobs")[2]
    fragments = re.findall(r"```py\n(.*?)```", sections, re.S)
    return "\n".join([FILES["dispatcher.py"].removesuffix(RUN_MAIN), RENEW, *fragments])


def gateway_program():
    """Return `dispatcher.py` with the fragment of "Queue jobs" and the gateway, whose lifespan runs the worker."""
    page = PAGE.read_text()
    queueing, gateway = (
        re.findall(r"```py\n(.*?)```", page.partition(heading)[2], re.S)[0]
        for heading in ("## Queue jobs", "## Bytes and streams")
    )
    [with_worker] = re.findall(r"`(async with pool, .*?)`", page)
    setup = FILES["dispatcher.py"].partition("async def main")[0]
    return "\n".join([setup, RENEW, queueing, gateway.replace("async with pool", with_worker)])


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Processes:
    """Runs the page's programs in a directory, on free ports instead of 8000 and 8001."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.stack = stack
        self.dispatcher_port, self.agent_port = free_port(), free_port()

    def start(self, *arguments, **options):
        ports = {"8000": self.dispatcher_port, "8001": self.agent_port}
        command = [re.sub("|".join(ports), lambda port: str(ports[port[0]]), each) for each in arguments]
        process = subprocess.Popen([sys.executable, *command], cwd=self.directory, text=True, **options)
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        return process

    async def start_agent(self, source, command=SERVERS[0]):
        (self.directory / "agent.py").write_text(source)
        environment = {**os.environ, "HOME": str(self.directory)}  # gunicorn puts a socket there
        self.start("-m", *command.split(), env=environment)
        await until(lambda: is_listening(self.agent_port))

    async def start_dispatcher(self):
        process = self.start("-W", "error", "-c", server_program() + RUN_MAIN)
        await until(lambda: is_listening(self.dispatcher_port) or process.poll() is not None)
        return process

    async def submit(self, job):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.dispatcher_port)
        with closing(writer):
            writer.write(json.dumps(job).encode() + b"\n")
            return json.loads(await asyncio.wait_for(reader.read(), SAFETY_S))

    def statuses(self):
        with closing(sqlite3.connect(self.directory / "data/jobs.db")) as database:
            return [status for (status,) in database.execute("SELECT status FROM messages")]


@pytest.fixture
def processes(tmp_path):
    with ExitStack() as stack:
        yield Processes(tmp_path, stack)
        (tmp_path / "finish").touch()


@pytest.mark.parametrize("command", SERVERS, ids=lambda command: command.split()[0])
async def test_the_first_call_prints_what_its_comment_says(command, processes):
    await processes.start_agent(FILES["agent.py"], command)
    dispatcher = processes.start("-W", "error", "-c", FILES["dispatcher.py"], stdout=subprocess.PIPE)
    assert dispatcher.communicate(timeout=SAFETY_S)[0] == "{'sum': 3}\n"
    assert dispatcher.returncode == 0


async def test_a_job_is_queued_until_the_agent_is_up_and_refused_jobs_wait(processes):
    await processes.start_dispatcher()
    assert "queued" in await processes.submit({"kind": "sum", "numbers": [1]})

    await processes.start_agent(FILES["agent.py"])
    await until(lambda: processes.statuses() == ["delivered"])
    replies = await asyncio.gather(*(processes.submit({"kind": "sum", "numbers": [1, n]}) for n in range(4)))
    assert replies == [{"sum": 1 + n} for n in range(4)]
    assert await processes.submit({"kind": "sum", "numbers": [1] * 100_000}) == {"sum": 100_000}


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
async def test_a_signal_lets_direct_and_queued_jobs_finish(number, processes, tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "data/jobs.db")) as queue:
        await queue.enqueue("acme", "sum/acme", "job", {"kind": "sum", "name": "queued"}, max_retries=1)
    await processes.start_agent(HOLDING_AGENT)
    dispatcher = await processes.start_dispatcher()
    direct = asyncio.create_task(processes.submit({"kind": "sum", "name": "direct"}))
    await until(lambda: len(list(tmp_path.glob("began-*"))) == 2)

    dispatcher.send_signal(number)
    await until(lambda: not is_listening(processes.dispatcher_port))
    dispatcher.send_signal(number)
    (tmp_path / "finish").touch()

    assert await direct == {"done": "direct"}
    assert dispatcher.wait(SAFETY_S) == 0
    assert processes.statuses() == ["delivered"]


async def test_under_uvicorn_sigterm_lets_direct_and_queued_jobs_finish(processes, tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "data/jobs.db")) as queue:
        await queue.enqueue("acme", "sum/acme", "job", {"kind": "sum", "name": "queued"}, max_retries=1)
    await processes.start_agent(HOLDING_AGENT)
    source = gateway_program().replace("8001", str(processes.agent_port))
    (tmp_path / "gateway.py").write_text(source)
    gateway = processes.start("-m", "uvicorn", "gateway:app", "--port", "8000")
    await until(lambda: is_listening(processes.dispatcher_port))
    async with httpx.AsyncClient(trust_env=False, timeout=SAFETY_S) as client:
        url = f"http://127.0.0.1:{processes.dispatcher_port}/sum"
        direct = asyncio.create_task(client.post(url, json={"name": "direct"}))
        await until(lambda: len(list(tmp_path.glob("began-*"))) == 2)

        gateway.terminate()
        await until(lambda: not is_listening(processes.dispatcher_port))
        (tmp_path / "finish").touch()

        assert (await direct).json() == {"done": "direct"}
    gateway.wait(SAFETY_S)
    assert processes.statuses() == ["delivered"]
