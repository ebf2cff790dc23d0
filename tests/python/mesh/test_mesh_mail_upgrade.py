"""One folder goes back and forth between release 0.7.0 and ours. `make released` builds that release."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest
from waiting import until

pytestmark = pytest.mark.released

RELEASE = Path(__file__).parents[3] / "build/released/0.7.0"
PROGRAM = """
import asyncio, os, sys, peercore

async def main(folder, ticket, *words):
    assert peercore.__file__.startswith(os.environ["PYTHONPATH"])
    async with peercore.Mesh(folder, join=ticket, listen="tcp://127.0.0.1:0") as mesh:
        for word in words:
            await mesh.send("server", "note", word)
        os._exit(0)

asyncio.run(main(*sys.argv[1:]))
"""


async def test_no_letter_is_lost_between_the_releases(meshes, tmp_path):
    server, got = await meshes.found(), []
    ticket = await server.invite("ann")

    async def send_as_released(*words):
        command = sys.executable, "-c", PROGRAM, tmp_path / "ann", ticket, *words
        environment = {**os.environ, "PYTHONPATH": str(RELEASE)}
        process = await asyncio.create_subprocess_exec(*command, env=environment, stderr=subprocess.PIPE)
        return (await process.communicate())[1].decode(), process.returncode

    assert (await send_as_released("a", "b"))[1] == 0
    ann = await meshes.start("ann")
    await ann.send("server", "note", "c")
    await ann.stop()
    assert "handled.cbor cannot be read (it has version 3" in (await send_as_released("refused"))[0]
    (tmp_path / "ann/mail/handled.cbor").unlink()
    assert (await send_as_released("d"))[1] == 0
    server.on("note", lambda message: got.append(message.payload))
    ann = await meshes.start("ann")
    await until(lambda: not ann.get_stats()["mail_waiting"])
    assert (got, ann.get_stats()["mail_found"]) == (list("abcd"), 4)
