"""Nodes of the last release and of this one form one network."""

import ast
import asyncio
import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from waiting import until

from benchmarks import last_release
from benchmarks.node.nat import Machine, internet, relay_in
from peercore import Identity, Node
from peercore.node import Protocol
from tests.python.release import mesh_member

pytestmark = pytest.mark.released

WAYS = ["request", "large", "send", "onion", "circuit", "multi-hop"]


@pytest.fixture
def release():
    """The folder in which the last release is installed."""
    assert last_release.FOLDER.is_dir(), "`make released` builds it"
    return last_release.FOLDER


@contextmanager
def released_member(release):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    command, environment = [sys.executable, mesh_member.__file__], {**os.environ, "PYTHONPATH": str(release)}
    with subprocess.Popen(command, env=environment, **pipes) as process:
        package, introduction = ast.literal_eval(process.stdout.readline())
        assert Path(package).is_relative_to(release)
        yield introduction


async def test_released_nodes_and_ours_reach_and_relay_for_each_other(release):
    with released_member(release) as old, released_member(release) as other_old:
        async with mesh_member.member() as own, mesh_member.member() as other_own:
            new, other_new = mesh_member.introduction(own.node), mesh_member.introduction(other_own.node)
            members = [old, other_old, new, other_new]
            await mesh_member.every_way(own.node, own.router, members, None, None)
            await mesh_member.every_way(other_own.node, other_own.router, members, None, None)

            async def ask(source, target=None, via=None):
                route = {"target": target and target["peer_id"], "via": via and via["peer_id"]}
                return await own.node.request(source["peer_id"], "try", {"members": members, **route})

            await ask(old)
            await ask(other_old)
            for route in ((old, new, other_old), (old, other_old, new), (other_new, old, other_old)):
                assert sorted(await ask(*route)) == sorted(WAYS)

            everyone = sorted(each["peer_id"] for each in members)

            async def converged():
                for each in (old, other_new):
                    while await own.node.request(each["peer_id"], "members") != everyone:
                        await asyncio.sleep(0.05)

            await asyncio.wait_for(converged(), 20)


async def released_command(release, *words):
    command, environment = (
        [sys.executable, "-m", "peercore", "node", *words],
        {**os.environ, "PYTHONPATH": str(release)},
    )
    return await asyncio.create_subprocess_exec(*command, env=environment, stdout=subprocess.PIPE)


_PUNCHER = """
import asyncio, sys
from peercore import Identity, Node

async def main(key, relay, peer_id):
    async with Node(Identity.load_or_create(key), None, relays=None if peer_id else relay) as node:
        node.on("scheme", lambda message: node.transports[message.sender])
        if peer_id:
            await node.dial(relay, peer_id)
        print(flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("old_calls", [True, False])
@pytest.mark.linux_only("QUIC")
def test_a_released_node_and_one_on_quic_punch_by_tcp(release, old_calls, namespaces, tmp_path):
    old, own = Identity.load_or_create(tmp_path / "old.pem"), Identity.create()

    async def ask():
        if not old_calls:
            await node.dial(relay.addresses[0], old.peer_id)
        await until(lambda: node.transports == {old.peer_id: "tcp"})
        return await node.request(old.peer_id, "scheme")

    with internet() as net, relay_in(net, old.peer_id, own.peer_id) as relay, Machine(net.hosts[0]) as machine:
        node = Node(own, "quic://0.0.0.0:0", relays=relay.addresses)
        words = [sys.executable, "-c", _PUNCHER, str(tmp_path / "old.pem"), *relay.addresses, own.peer_id * old_calls]
        pipes, environment = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}, {"PYTHONPATH": str(release)}
        with machine.running(node):
            machine.run(until(lambda: relay.addresses[0] in node.addresses))
            with subprocess.Popen(net.hosts[1].command(*words), env=os.environ | environment, **pipes) as process:
                process.stdout.readline()
                machine.run(until(lambda: relay.get_stats()["reservations"] == 2 - old_calls))
                assert machine.run(ask()) == "tcp"


async def test_a_released_node_reaches_a_relaying_node_and_those_behind_it(release):
    async with Node(Identity.create()) as hub, Protocol(hub) as protocol:
        protocol.serve_as_relay()
        async with Node(Identity.create(), None, relays=hub.addresses[0].replace("tcp", "relay")) as hidden:
            await until(lambda: hidden.addresses)
            for node in (hub, hidden):
                node.on("ask", lambda message: 7)
                words = "send", node.addresses[0], "ask", "--request", "--peer-id", node.peer_id
                old = await released_command(release, *words)
                assert json.loads((await old.communicate())[0]) == 7
