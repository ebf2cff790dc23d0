"""The plug-in of docs/examples/libp2p, with js-libp2p and on a bad day. test_every_transport.py has the rest."""

import asyncio
import json
import os
import socket
import threading
from pathlib import Path

import pytest
from node_pairs import identity
from waiting import until

from peercore import Mesh, Node

pytestmark = [pytest.mark.outside, pytest.mark.libp2p]

ROOT = Path(__file__).parents[3]
CLIENT = (ROOT / "tests/outside/libp2p_client.mjs").read_text()
ANY = "libp2p://127.0.0.1:0"


@pytest.fixture(autouse=True)
def _no_thread_is_left():
    yield
    assert "libp2p" not in [thread.name for thread in threading.enumerate()]


async def opening_of_a_link():
    """Return the first bytes that a node sends when it dials."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        async with Node(identity(1), None) as node:
            dial = asyncio.ensure_future(node.dial(f"tcp://127.0.0.1:{listener.getsockname()[1]}"))
            with (await asyncio.get_running_loop().sock_accept(listener))[0] as accepted:
                opening = await asyncio.get_running_loop().sock_recv(accepted, 65536)
            await asyncio.gather(dial, return_exceptions=True)
    return opening


async def test_js_libp2p_pings_a_node_under_its_own_key_and_begins_a_link():
    opening = await opening_of_a_link()
    async with Node(identity(2), [ANY, "tcp://127.0.0.1:0"]) as node:
        ports = {each.partition(":")[0]: each.rpartition(":")[2] for each in node.addresses}
        words = "--input-type=module", "-e", CLIENT, f"/ip4/127.0.0.1/tcp/{ports['libp2p']}", opening.hex()
        installed = ROOT / "build/outside"
        client = await asyncio.create_subprocess_exec(installed / "bin/node", *words, cwd=installed, stdout=-1)
        try:
            seen = json.loads((await asyncio.wait_for(client.communicate(), 60))[0])
        finally:
            if client.returncode is None:
                client.kill()
                await client.wait()
        reader, writer = await asyncio.open_connection("127.0.0.1", ports["tcp"])
        writer.write(opening)
        over_tcp = await reader.read(65536)
        writer.close()
    assert seen["key"] == identity(2).public_key.hex()
    assert seen["roundTrip"] >= 0
    response = bytes.fromhex(seen["response"])
    assert (response[:2], len(response)) == (over_tcp[:2], len(over_tcp))


async def test_a_mesh_runs_on_it_and_a_member_returns_at_its_port(tmp_path):
    async with Mesh(tmp_path / "ann", create=True, name="ann", listen=ANY) as ann:
        ticket, address = await ann.invite("ben"), ann.addresses[0]
    async with Mesh(tmp_path / "ann", listen=ANY) as ann, Mesh(None, join=ticket, listen=ANY) as ben:
        assert ann.addresses == [address]
        ann.register_agent("echo", lambda _, params: params)
        await until(lambda: ben.members["ann"].is_living)
        await ben.find_agents("echo")
        assert await ben.call("ann:echo", "run", {"n": 1}) == {"n": 1}
        assert ben.node.transports == {ann.node.peer_id: "libp2p"}


async def test_a_listener_that_stops_takes_its_leave():
    async with Node(identity(1), None) as left:
        async with Node(identity(2), ANY) as right:
            await left.dial(right.addresses[0])
            await until(lambda: right.links)
        await until(lambda: not left.get_stats()["connections"])
        assert (left.get_stats()["links_left"], left.get_stats()["links_lost"]) == (1, 0)


async def test_bad_addresses_and_a_taken_port_are_errors():
    async with Node(identity(2), ANY) as node:
        for address in ("libp2p://127.0.0.1", "libp2p://127.0.0.1:65536", "libp2p://127.0.0.1:1/path"):
            with pytest.raises(ValueError, match="expected libp2p://HOST:PORT"):
                node.add_peer(identity(1).peer_id, address)
        with pytest.raises(OSError, match="in use"):
            await Node(identity(1), node.addresses).start()


async def test_dials_that_fail_say_why_and_leave_no_descriptor():
    async with Node(identity(1), ANY, connection_timeout=1) as node, Node(identity(2), "tcp://127.0.0.1:0") as plain:
        before = len(os.listdir("/proc/self/fd"))
        with pytest.raises(OSError, match="does not speak /peercore/link/1"):
            await node.dial(plain.addresses[0].replace("tcp", "libp2p"))
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"libp2p://127.0.0.1:{silent.getsockname()[1]}"
            with pytest.raises(OSError, match="connection_timeout"):
                await node.dial(address)
        with pytest.raises(OSError, match="connect"):
            await node.dial(address)
        async with Node(identity(3), ANY) as other:
            await node.dial(other.addresses[0])
        await until(lambda: len(os.listdir("/proc/self/fd")) <= before)
