"""Nodes built from the released commits and nodes of today form one mesh. `make released` builds the former."""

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

from benchmarks.node.nat import Machine, internet, relay_in
from peercore import Identity, Node, Relay
from peercore.node import Protocol
from tests.python.release import mesh_member

pytestmark = pytest.mark.released

BUILT = Path(__file__).parents[3] / "build" / "released"
WAYS = ["request", "large", "send", "onion", "circuit", "multi-hop"]


@pytest.fixture(params=["0.5.9", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0"])
def release(request):
    """The folder in which a release is installed."""
    assert (BUILT / request.param).is_dir(), "`make released` builds it"
    return BUILT / request.param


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


@pytest.mark.parametrize("release", ["0.5.9", "0.6.0"], indirect=True)
async def test_a_released_node_answers_no_knock_and_takes_a_released_link_as_left(release):
    with released_member(release) as old:
        async with Node(Identity.create()) as node, Protocol(node) as protocol:
            with pytest.raises(ConnectionError, match="answers no knocks"):
                await protocol.knock(old["address"], old["peer_id"], b"")
            await node.dial(old["address"])
            assert protocol.release_link(old["peer_id"])
            await until(lambda: node.get_stats()["links_left"] == 1)
            await node.request(old["peer_id"], "members")


async def released_command(release, *words):
    command, environment = (
        [sys.executable, "-m", "peercore", "node", *words],
        {**os.environ, "PYTHONPATH": str(release)},
    )
    return await asyncio.create_subprocess_exec(*command, env=environment, stdout=subprocess.PIPE)


@pytest.mark.parametrize("release", ["0.5.9"], indirect=True)
async def test_a_released_node_calls_a_reservation_and_gets_no_offer(release):
    key = Identity.create()
    with Relay(allow=[key.peer_id]) as relay:
        async with Node(key, None, relays=relay.addresses) as node:
            node.on("ask", lambda message: [node.transports[message.sender], node._core.relay_of(message.sender)])
            old = await released_command(
                release, "send", relay.addresses[0], "ask", "--request", "--peer-id", key.peer_id
            )
            assert json.loads((await old.communicate())[0]) == ["relay", None]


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


@pytest.mark.parametrize("release", ["0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0"], indirect=True)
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


async def test_a_released_relay_carries_our_links_and_grants_no_reservation(release):
    async with Node(Identity.create()) as called:
        called.on("echo", lambda message: message.payload)
        old = await released_command(release, "relay", f"{called.peer_id}={called.addresses[0]}")
        try:
            addresses = json.loads(await old.stdout.readline())["addresses"]
            async with Node(Identity.create(), None, relays=addresses) as caller:
                caller.add_peer(called.peer_id, addresses)
                assert await caller.request(called.peer_id, "echo", 7) == 7
                assert caller.addresses == []
        finally:
            old.terminate()
            await old.communicate()
