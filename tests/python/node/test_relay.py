"""peercore.Relay: links between nodes that cannot reach each other."""

from __future__ import annotations

import asyncio
import ctypes
import os
import select
import struct
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from node_pairs import identity
from node_process import NodeProcess
from stack_process import run_code
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node, Relay
from peercore.node import errors


async def test_nodes_that_know_only_the_relay():
    async with Node(identity(1), None) as left, Node(identity(2)) as right:
        right.on("whoami", lambda message: [message.sender, message.verified])
        with Relay(peers={right.peer_id: right.addresses[0]}) as relay:
            assert relay.addresses[0].startswith("relay://127.0.0.1:")
            left.add_peer(right.peer_id, relay.addresses[0])
            asked = [left.request(right.peer_id, "whoami") for _ in range(100)]
            assert await asyncio.gather(*asked) == [[left.peer_id, True]] * 100
            notes = []
            left.on("note", notes.append)
            assert await right.send(left.peer_id, "note", 7), "a link goes both ways"
            await until(lambda: notes)
            assert relay.get_stats()["opened"] == 1
            assert relay.get_stats()["bytes"] > 0


async def test_over_two_relays_and_unix_sockets(tmp_path):
    async with Node(identity(1), None) as left, Node(identity(2), f"unix://{tmp_path}/right") as right:
        right.on("echo", lambda message: message.payload)
        with (
            Relay(f"unix://{tmp_path}/far", {right.peer_id: right.addresses[0]}) as far,
            Relay(f"unix://{tmp_path}/near", {right.peer_id: far.addresses[0]}) as near,
        ):
            assert await left.dial(near.addresses[0], right.peer_id) == right.peer_id
            assert await left.request(right.peer_id, "echo", b"x" * 3_000_000) == b"x" * 3_000_000


async def test_a_relay_that_comes_back():
    async with Node(identity(1), None) as left, Node(identity(2)) as right:
        got = []
        right.on("note", lambda message: got.append(message.payload))
        peers = {right.peer_id: right.addresses[0]}
        with Relay(reusable_address(), peers) as relay:
            address = relay.addresses[0]
            left.add_peer(right.peer_id, address)
            assert await left.send(right.peer_id, "note", 0)
        sending = [asyncio.ensure_future(left.send(right.peer_id, "note", number)) for number in range(1, 50)]
        await asyncio.sleep(0.05)
        with Relay(address.replace("relay://", "tcp://"), peers):
            assert all(await asyncio.gather(*sending))
            assert got == list(range(50))


async def test_whom_it_does_not_know():
    async with Node(identity(1), None) as left, Node(identity(2)) as right:
        with Relay() as relay:
            with pytest.raises(errors.HandshakeError, match=f"{relay.addresses[0]} does not know the peer"):
                await left.dial(relay.addresses[0], right.peer_id)
            with pytest.raises(ValueError, match="peer_id is missing"):
                await left.dial(relay.addresses[0])
            relay.add_peer(right.peer_id, right.addresses[0])
            assert await left.dial(relay.addresses[0], right.peer_id) == right.peer_id
            relay.remove_peer(right.peer_id)
            assert await left.send_message(right.peer_id, "note", 1), "links that there are go on"
            assert relay.get_stats()["refused"] == 1


def test_what_a_relay_refuses():
    for wrong in ({"listen": "tls://127.0.0.1:0"}, {"peers": {"bob": "tcp://127.0.0.1:1"}}, {"max_passages": 0}):
        with pytest.raises(ValueError, match=r"listens on|peer id|above zero"):
            Relay(**wrong)
    relay = Relay()
    relay.close()
    relay.close()
    with pytest.raises(RuntimeError, match="closed"):
        relay.get_stats()


def test_closing_it_while_other_threads_ask():
    def ask(relay, asked):
        while relay.get_stats():
            asked.set()

    with ThreadPoolExecutor(3) as threads:
        for _ in range(20):
            relay, asked = Relay(), threading.Event()
            asking = [threads.submit(ask, relay, asked) for _ in range(3)]
            assert asked.wait(30)
            relay.close()
            for each in asking:
                with pytest.raises(RuntimeError, match="closed"):
                    each.result(30)


def test_the_end_of_the_interpreter_while_daemon_threads_ask():
    printed = run_code(
        """
        import threading
        from peercore import Relay

        def ask(asked):
            while relay.get_stats():
                asked.set()

        relay = Relay()
        for _ in range(4):
            asked = threading.Event()
            threading.Thread(target=ask, args=[asked], daemon=True).start()
            asked.wait()
        print("end", flush=True)
        """,
        environ={"ASAN_OPTIONS": "detect_leaks=0"},  # what a daemon thread holds when the interpreter ends looks lost
    )
    assert printed == "end\n"


def test_a_forked_child_leaves_it_to_its_parent():
    with Relay() as relay:
        child = os.fork()
        if child == 0:
            try:
                relay.get_stats()
            except RuntimeError:
                relay.close()
                os._exit(0)
            os._exit(1)
        assert os.waitpid(child, 0)[1] == 0
        assert relay.get_stats()["passages"] == 0


async def test_many_links_over_one_relay():
    async with Node(identity(100)) as hub:
        hub.on("echo", lambda message: message.payload)
        with Relay(peers={hub.peer_id: hub.addresses[0]}) as relay:
            nodes = [Node(identity(number), None) for number in range(1, 41)]
            for node in nodes:
                await node.start()
                node.add_peer(hub.peer_id, relay.addresses[0])
            answers = await asyncio.gather(*(node.request(hub.peer_id, "echo", i) for i, node in enumerate(nodes)))
            assert answers == list(range(40))
            assert relay.get_stats()["passages"] == 40
            await asyncio.gather(*(node.stop() for node in nodes))
            await until(lambda: relay.get_stats()["passages"] == 0)


ASKER = """
import asyncio, sys
from peercore import Identity, Node

async def main():
    async with Node(Identity.create(), None) as node:
        peer_id = await node.dial(*sys.argv[1:])
        print(await node.request(peer_id, "echo", "through"), flush=True)

input()
asyncio.run(main())
"""


@pytest.mark.integration
def test_a_chain_of_relays_forwards_while_their_process_holds_the_gil():
    libc = ctypes.PyDLL(None)  # its calls keep the GIL
    with (
        NodeProcess(2) as last,
        Relay(peers={last.peer_id: last.address}) as far,
        Relay(peers={last.peer_id: far.addresses[0]}) as near,
    ):
        command = [sys.executable, "-c", ASKER, near.addresses[0], last.peer_id]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as asker:
            answer = ctypes.create_string_buffer(struct.pack("ihh", asker.stdout.fileno(), select.POLLIN, 0))
            libc.write(asker.stdin.fileno(), b"\n", 1)
            assert libc.poll(answer, 1, 60_000) == 1
            assert asker.communicate()[0] == b"through\n"
