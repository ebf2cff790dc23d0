"""The DHT beside a node of the last release."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest
from dht_nodes import ANY_PORT

from benchmarks import last_release
from peercore import Identity, Node
from peercore.discovery import Discovery

ECHO = """
import asyncio, sys, peercore
from peercore.discovery import Discovery

async def main():
    async with peercore.Node(peercore.Identity.create()) as node:
        async with Discovery(node, "udp://127.0.0.1:0", [sys.argv[1]], ["echo"]) as discovery:
            await discovery.dht.set("file", peercore.__file__)
            print(*(each.peer_id for each in await discovery.find("call")), flush=True)
            await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@pytest.mark.released
async def test_a_released_node_shares_the_dht(caplog):
    release = last_release.FOLDER
    async with Node(Identity.create()) as node, Discovery(node, ANY_PORT, [], ["call"]) as discovery:
        command, environ = [sys.executable, "-c", ECHO, discovery.address], {**os.environ, "PYTHONPATH": str(release)}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command, env=environ, text=True, **pipes) as old:  # noqa: ASYNC220
            assert (await asyncio.to_thread(old.stdout.readline)).split() == [node.peer_id]
            assert Path(await discovery.dht.get("file")).is_relative_to(release)
            (record,) = await discovery.find("echo")
            assert await node.dial(record.addresses[0]) == record.peer_id
            assert (await asyncio.to_thread(old.communicate))[1] == ""
    assert caplog.text == ""
