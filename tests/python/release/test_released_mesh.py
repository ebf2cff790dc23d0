"""A member of the last release works in one mesh with ours. `make released` builds it."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest
from waiting import SAFETY_S, until

from peercore.tasks import Task

pytestmark = pytest.mark.slow

RELEASE = Path(__file__).parents[3] / "build/released/0.7.0"
MEMBER = """
import asyncio, sys, peercore
from peercore.tasks import Task

class Double(Task):
    number: int

    async def process(self):
        return 2 * self.number

async def main(folder, ticket):
    async with peercore.Mesh(folder, join=ticket, listen="tcp://127.0.0.1:0") as mesh:
        @mesh.on("ping")
        async def ping(message):
            plan = await mesh.space("plan")
            await plan.sync()
            plan.map("owners")["b"] = plan.map("owners")["a"] + " and old"
            await mesh.send(message.sender, "pong", peercore.__file__)

        mesh.tasks.serve(Double)
        print(flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main(*sys.argv[1:]))
"""


class Double(Task):
    number: int


async def test_it_joins_and_shares_mail_a_space_and_tasks(meshes, tmp_path):
    own, answers = await meshes.found(), []
    own.on("pong", answers.append)
    owners = (await own.space("plan")).map("owners")
    owners["a"] = "new"
    words = [sys.executable, "-c", MEMBER, tmp_path / "old", await own.invite("old")]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    old = await asyncio.create_subprocess_exec(*words, env={**os.environ, "PYTHONPATH": str(RELEASE)}, **pipes)
    try:
        assert await old.stdout.readline()
        await own.send("old", "ping", None)
        await until(lambda: answers and owners.get("b") == "new and old")
        assert Path(answers[0].payload).is_relative_to(RELEASE)
        assert await asyncio.wait_for((await own.tasks.submit(Double(21))).result(), SAFETY_S) == 42
    finally:
        old.stdin.close()
        await old.wait()
    assert old.returncode == 0
