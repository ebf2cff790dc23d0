"""Topics beside a node of release 0.6.0, which speaks version 1 of their wire. `make released` builds it."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest
from waiting import until

from peercore import Identity, Node
from peercore.topics import Topics

RELEASE = Path(__file__).parents[3] / "build/released/0.6.0"
OLD = """
import asyncio, sys, peercore
from peercore.topics import Topics

async def main():
    async with peercore.Node(peercore.Identity.create()) as node, Topics(node):
        print(node.peer_id, node.addresses[0], flush=True)
        while address := await asyncio.to_thread(sys.stdin.readline):
            await node.dial(address.strip())

asyncio.run(main())
"""


@pytest.mark.released
@pytest.mark.parametrize("meeting", ["we dial", "it dials", "linked long before"])
async def test_both_versions_are_named(meeting, caplog):
    assert (RELEASE / "peercore").is_dir()
    command, environ = [sys.executable, "-c", OLD], {**os.environ, "PYTHONPATH": str(RELEASE)}
    pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
    with subprocess.Popen(command, env=environ, text=True, **pipes) as old:  # noqa: ASYNC220
        peer_id, address = (await asyncio.to_thread(old.stdout.readline)).split()
        async with Node(Identity.create()) as node:
            if meeting == "linked long before":
                await node.dial(address)
                await until(lambda: node.get_stats()["messages_unhandled"])
            async with Topics(node) as topics:
                if meeting == "we dial":
                    node.add_peer(peer_id, address)
                elif meeting == "it dials":
                    print(node.addresses[0], file=old.stdin, flush=True)
                text = f"{peer_id} speaks version 1 of the topics protocol, and its peer version 2"
                await until(lambda: text in caplog.text)
                assert topics.neighbours == []
