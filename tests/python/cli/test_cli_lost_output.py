"""Commands that run for long, and whose output nobody reads any more."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from contextlib import contextmanager

import plain_server
import pytest
from waiting import SAFETY_S, until

from peercore import Mesh
from peercore.tasks import Task

pytestmark = pytest.mark.integration

HERE = "--listen tcp://127.0.0.1:0"
PEER = "0" * 64
HUB = f"mesh up --create --hub --ephemeral {HERE}"
SERVERS = [
    HUB,
    f"mesh worker tasks.py --home home {HERE}",
    f"mailbox serve mail.db --identity key.pem --allow {PEER} {HERE}",
    "dht serve --listen 127.0.0.1:0",
    f"node relay --allow {PEER} {HERE}",
    f"agent serve plain {HERE} -- {sys.executable} {plain_server.__file__}",
]
TASKS = """
from peercore.tasks import Task

class Chatter(Task):
    def process(self):
        print("hello", flush=True)
"""


def journal():
    return [each.detach() for each in socket.socketpair()]


@contextmanager
def abandoned(words, make_ends):
    """Start a command with both outputs on one file, read its first line of JSON, and close the reading end."""
    reader, writer = make_ends()
    with subprocess.Popen([sys.executable, "-m", "peercore", *words.split()], stdout=writer, stderr=writer) as process:
        try:
            os.close(writer)
            with open(reader, encoding="utf-8") as output:
                assert json.loads(next(line for line in output if line.startswith("{")))
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(("words", "make_ends"), [*((each, journal) for each in SERVERS), (HUB, os.openpty)])
async def test_a_server_outlasts_its_journal_or_terminal(words, make_ends, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "tasks.py").write_text(TASKS)
    async with Mesh("home", create=True, listen=None):
        pass
    with abandoned(words, make_ends) as server:
        await until(lambda: {os.readlink(f"/proc/{server.pid}/fd/{each}") for each in (1, 2)} == {os.devnull})
        assert server.poll() is None
        server.terminate()
        assert server.wait(SAFETY_S) == 0


@pytest.mark.linux_only("processes=True")
async def test_a_child_of_a_worker_may_print_when_the_journal_has_gone(tmp_path, monkeypatch):
    class Chatter(Task):
        def process(self): ...

    monkeypatch.chdir(tmp_path)
    (tmp_path / "tasks.py").write_text(TASKS)
    reader, writer = socket.socketpair()
    async with Mesh(None, create=True, listen="tcp://127.0.0.1:0") as boss:
        words = f"-m peercore mesh worker tasks.py --processes --ephemeral --join {await boss.invite()} {HERE}".split()
        worker = await asyncio.create_subprocess_exec(sys.executable, *words, stdout=writer, stderr=writer)
        try:
            with reader, writer:
                await asyncio.wait_for((await boss.tasks.submit(Chatter())).result(), SAFETY_S)
            assert await asyncio.wait_for((await boss.tasks.submit(Chatter())).result(), SAFETY_S) is None
        finally:
            worker.terminate()
            await worker.wait()


@pytest.mark.parametrize(("words", "make_ends"), [(HUB, os.pipe), (f"topic sub news {HERE}", journal)])
def test_a_pipeline_ends_with_its_reader_and_so_does_a_command_that_only_prints(words, make_ends):
    with abandoned(words, make_ends) as command:
        assert command.wait(SAFETY_S) == 0
