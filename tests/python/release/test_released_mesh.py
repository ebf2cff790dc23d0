"""A member of release 0.7.0 works in one mesh with ours. `make released` builds it."""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from waiting import SAFETY_S, until

from peercore.tasks import Task

pytestmark = pytest.mark.released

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


@asynccontextmanager
async def released(program, *arguments):
    """Run a program of release 0.7.0, and yield its first line."""
    words = [sys.executable, "-c", program, *arguments]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    old = await asyncio.create_subprocess_exec(*words, env={**os.environ, "PYTHONPATH": str(RELEASE)}, **pipes)
    try:
        line = await old.stdout.readline()
        assert line
        yield line.decode()
    finally:
        old.stdin.close()
        await old.wait()
    assert old.returncode == 0


async def test_it_joins_and_shares_mail_a_space_and_tasks(meshes, tmp_path):
    own, answers = await meshes.found(), []
    own.on("pong", answers.append)
    owners = (await own.space("plan")).map("owners")
    owners["a"] = "new"
    async with released(MEMBER, tmp_path / "old", await own.invite("old")):
        await own.send("old", "ping", None)
        await until(lambda: answers and owners.get("b") == "new and old")
        assert Path(answers[0].payload).is_relative_to(RELEASE)
        assert await asyncio.wait_for((await own.tasks.submit(Double(21))).result(), SAFETY_S) == 42


OLD_HUB = """
import asyncio, sys, peercore

async def main():
    listen = ["ws://127.0.0.1:0", "tcp://127.0.0.1:0"]
    async with peercore.Mesh(None, create=True, name="hub", hub=True, listen=listen) as mesh:
        print(await mesh.invite("new"), flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


async def test_its_hub_is_not_taken_for_a_relay_at_a_websocket(meshes):
    async with released(OLD_HUB) as ticket:
        own = await meshes.start("new", join=ticket, listen=None)
        await until(lambda: own.addresses)
        assert [each.partition(":")[0] for each in own.addresses] == ["relay"]


async def test_it_exchanges_mail_with_a_member_behind_a_hub_that_has_only_a_websocket(meshes, tmp_path):
    hub = await meshes.found(hub=True, listen="ws://127.0.0.1:0/mesh")
    own, answers = await meshes.join(hub, "new", listen=None), []
    own.on("pong", answers.append)
    (await hub.space("plan")).map("owners")["a"] = "new"
    async with released(MEMBER.replace('"tcp://127.0.0.1:0"', "None"), tmp_path / "old", await hub.invite("old")):
        await until(lambda: "old" in own.members)
        await own.send("old", "ping", None)
        await until(lambda: answers)
