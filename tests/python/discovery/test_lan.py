"""Two hosts, with every default: mDNS, and listening on 0.0.0.0."""

import json
import subprocess
import sys

import pytest

from benchmarks.namespaces import FAR, NEAR, connect, hosts, pair

pytestmark = pytest.mark.integration

AGENT = """
import asyncio, json, sys
from peercore import Identity, Node
from peercore.discovery import Discovery

async def main():
    async with Node(Identity.create(), "tcp://0.0.0.0:7400", network_key={key!r}) as node:
        node.on("hello", lambda message: "hi")
        async with Discovery(node, capabilities=["ocr"], lan=True) as discovery:
            if sys.argv[1] == "wait":
                print(flush=True)
                await asyncio.to_thread(sys.stdin.read)
                return
            while not (found := await discovery.find("ocr")):
                await asyncio.sleep(0.1)
            print(json.dumps([found[0].addresses, await node.request(found[0].peer_id, "hello")]))

asyncio.run(main())
"""


@pytest.mark.parametrize("key", [None, pytest.param(b"k" * 32, marks=pytest.mark.slow)])
def test_nodes_on_a_lan_find_each_other_without_a_seed(namespaces: None, key: bytes | None) -> None:
    command = [sys.executable, "-W", "error", "-c", AGENT.format(key=key)]
    with (
        pair() as (near, far),
        subprocess.Popen(near.command(*command, "wait"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first,
    ):
        assert first.stdout is not None
        assert first.stdout.readline()
        second = subprocess.run(far.command(*command, "find"), capture_output=True, text=True, timeout=60)
    assert (second.stderr, first.returncode) == ("", 0)
    assert json.loads(second.stdout) == [[f"tcp://{NEAR}:7400", "tcp://127.0.0.1:7400"], "hi"]


@pytest.mark.slow
def test_nodes_that_start_before_their_network_find_each_other(namespaces: None) -> None:
    early = AGENT.format(key=None).replace("while not (found", "print(flush=True)\n            while not (found")
    command, pipes = [sys.executable, "-c", early], {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        hosts(2) as (near, far),
        subprocess.Popen(near.command(*command, "wait"), **pipes) as first,
        subprocess.Popen(far.command(*command, "find"), **pipes) as second,
    ):
        try:
            assert first.stdout.readline() == second.stdout.readline() == b"\n"
            connect("late0", near, NEAR, far, FAR)
            assert json.loads(second.communicate(timeout=60)[0])[1] == "hi"
        finally:
            second.kill()


@pytest.mark.slow
def test_container_bridges_do_not_use_up_the_multicast_memberships(namespaces: None) -> None:
    command = [sys.executable, "-c", AGENT.format(key=None)]
    bridges = "".join(f"link add br{n} up type bridge\naddress add 172.17.{n}.1/24 dev br{n}\n" for n in range(30))
    with hosts(2) as (near, far):
        near.run("ip -batch -", bridges)
        connect("lan0", near, NEAR, far, FAR)
        with subprocess.Popen(near.command(*command, "wait"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
            assert first.stdout.readline()
            second = subprocess.run(far.command(*command, "find"), capture_output=True, text=True, timeout=60)
    assert json.loads(second.stdout)[1] == "hi"


ALONE = """
import asyncio, socket, subprocess, sys
from peercore.dht import Dht
from peercore.discovery.lan import on_lan

async def main():
    with socket.socket(type=socket.SOCK_DGRAM) as other_program:
        if sys.argv[1] == "port taken":
            other_program.bind(("", 5353))
        else:
            subprocess.run("ip address flush dev lo".split(), check=True)
        async with Dht("udp://[::]:0") as first, on_lan(first), Dht("udp://[::]:0") as second, on_lan(second):
            other_program.close()
            subprocess.run("ip address replace 127.0.0.1/8 dev lo".split(), check=True)
            while not first.get_stats()["contacts"]:
                await asyncio.sleep(0.1)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["no address", "port taken"])
def test_a_search_that_cannot_start_is_logged_and_tried_again(namespaces: None, obstacle: str) -> None:
    with hosts(1) as (host,):
        command = host.command(sys.executable, "-c", ALONE, obstacle)
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr.count("mDNS discovery on the local network failed")) == (0, 2), done.stderr
