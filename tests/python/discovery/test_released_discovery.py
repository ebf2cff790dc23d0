"""The DHT and topics beside a node of release 0.6.0, the first that has them. `make released` builds it."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest
from dht_nodes import ANY_PORT
from topic_nodes import collect, member
from waiting import until

from peercore.discovery import Discovery

RELEASE = Path(__file__).parents[3] / "build/released/0.6.0"
ECHO = """
import asyncio, sys, peercore
from peercore.discovery import Discovery
from peercore.topics import Topics

async def main():
    async with peercore.Node(peercore.Identity.create()) as node, Topics(node) as topics:
        async with Discovery(node, "udp://127.0.0.1:0", [sys.argv[1]], ["echo"]) as discovery:
            await discovery.dht.set("file", peercore.__file__)
            await topics.publish("state", "old", retain=True)
            await topics.subscribe("in", lambda message: topics.publish("out", message.payload))
            print(*(each.peer_id for each in await discovery.find("call")), flush=True)
            await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@pytest.mark.slow
async def test_a_released_node_shares_the_dht_and_topics(caplog):
    async with member() as own, Discovery(own.node, ANY_PORT, [], ["call"]) as discovery:
        command, environ = [sys.executable, "-c", ECHO, discovery.address], {**os.environ, "PYTHONPATH": str(RELEASE)}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command, env=environ, text=True, **pipes) as old:  # noqa: ASYNC220
            assert (await asyncio.to_thread(old.stdout.readline)).split() == [own.node.peer_id]
            assert Path(await discovery.dht.get("file")).is_relative_to(RELEASE)
            (record,) = await discovery.find("echo")
            own.node.add_peer(record.peer_id, record.addresses)
            got = await collect(own)
            own._overlay.send(record.peer_id, ["gone", [bytes(40), 0, 1, 0.0, 0.0]])
            assert await own.publish("in", 1, qos=1)
            await until(lambda: {(each.topic, each.payload) for each in got} >= {("state", "old"), ("out", 1)})
            assert (await asyncio.to_thread(old.communicate))[1] == ""
    assert caplog.text == ""
