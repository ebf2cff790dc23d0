"""A request that is given up before it has left its node never runs."""

from __future__ import annotations

import asyncio
import os
from functools import partial

import pytest
from node_pairs import identity, pair
from onion_nodes import network
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.node.errors import Unconfirmed
from peercore.queue.offline_queue import PersistentOfflineQueue


def recording(node):
    """Return the list of the payloads with which the node's handlers are called."""
    ran = []
    node.on("*", lambda message: ran.append(message.payload))
    return ran


async def give_up(how, request):
    if how == "timeout":
        with pytest.raises((TimeoutError, Unconfirmed)):
            await request(timeout=0.02)
    else:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(request(timeout=30), 0.02)


@pytest.mark.parametrize("how", ["timeout", "cancellation"])
@pytest.mark.parametrize("linked_before", [False, True])
async def test_while_the_peer_is_down(how, linked_before):
    async with Node(identity(1)) as left, Node(identity(2), reusable_address()) as right:
        ran, peer, address = recording(right), right.peer_id, right.addresses[0]
        left.add_peer(peer, address)
        if linked_before:
            await left.dial(address, peer)
        await right.stop()
        await until(lambda: not left.links)
        kept = asyncio.ensure_future(left.request(peer, "charge", "kept"))
        payloads = [None, "compressed" * 1000, os.urandom(100_000), os.urandom(5_000_000)]
        for payload, priority in [(1, "urgent"), *((each, "normal") for each in payloads)]:
            await give_up(how, partial(left.request, peer, "charge", payload, priority=priority))
        sent = left.post(peer, "note", "sent")
        await right.start()
        await asyncio.gather(kept, sent)
        await until(lambda: not left.get_stats()["waiting_bytes"])
        assert ran == ["kept", "sent"]
        assert right.get_stats()["protocol_violations"] == right.get_stats()["messages_unhandled"] == 0


@pytest.mark.parametrize("max_queue_bytes", [1 << 16, 64 << 20], ids=["waits for room", "waits in the queue"])
async def test_while_a_busy_peer_holds_the_sender_back(max_queue_bytes):
    async with pair(max_handlers=1, max_queue_bytes=max_queue_bytes) as (left, right):
        ran, free = recording(right), asyncio.Event()
        right.on("work", lambda _: free.wait())
        right.on("fill", lambda _: None)
        await left.send(right.peer_id, "work")
        filling = asyncio.ensure_future(left.send_many(right.peer_id, "fill", [os.urandom(30_000)] * 100))
        await asyncio.sleep(0)
        await give_up("timeout", partial(left.request, right.peer_id, "charge", "late"))
        free.set()
        await filling
        await left.request(right.peer_id, "charge", "wanted")
        assert ran == ["wanted"]


async def test_beside_messages_that_wait_on_disk(tmp_path):
    queue = PersistentOfflineQueue(str(tmp_path / "spill.db"))
    async with (
        Node(identity(1), queue_policy="spill", queue=queue, give_up_after=0.2) as left,
        Node(identity(2), reusable_address()) as right,
    ):
        ran, peer, address = recording(right), right.peer_id, right.addresses[0]
        left.add_peer(peer, address)
        await right.stop()
        assert not await left.send(peer, "note", "from disk")
        await give_up("timeout", partial(left.request, peer, "charge", "late"))
        await right.start()
        await until(lambda: ran and not left.get_stats()["waiting_bytes"])
        assert ran == ["from disk"]
    await queue.close()


@pytest.mark.parametrize("how", ["timeout", "cancellation"])
@pytest.mark.parametrize("way", ["packets", "paced packets", "circuit"])
async def test_while_the_first_relay_is_down(how, way):
    async with network(3) as (alice, bob, relay):
        ran, path = recording(bob), [relay.peer_id]
        if way == "paced packets":
            alice.onion.keep_pace(100)
        await relay.stop()
        async with alice.onion.open_circuit(bob.peer_id, path=path) as circuit:

            def ask(payload, timeout):
                if way == "circuit":
                    return circuit.request("charge", payload, timeout=timeout)
                return alice.onion.request(bob.peer_id, "charge", payload, path=path, timeout=timeout)

            await give_up(how, partial(ask, "late"))
            await relay.start()
            await ask("wanted", 30)
        assert ran == ["wanted"]


async def test_while_the_link_under_a_circuit_is_lost():
    async with network(3) as (alice, bob, relay):
        ran, writers, target = recording(bob), [], int(relay.addresses[0].rpartition(":")[2])
        is_open = asyncio.Event()

        async def pipe(reader, writer):
            writers.append(writer)
            while data := await reader.read(65536):
                writer.write(data)

        async def carry(reader, writer):
            await is_open.wait()
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target)
            await asyncio.gather(pipe(reader, far_writer), pipe(far_reader, writer), return_exceptions=True)

        is_open.set()
        async with await asyncio.start_server(carry, "127.0.0.1", 0) as proxy:
            alice.add_peer(relay.peer_id, f"tcp://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
            async with alice.onion.open_circuit(bob.peer_id, path=[relay.peer_id]) as circuit:
                await circuit.request("charge", "before")
                is_open.clear()
                for writer in writers:
                    writer.close()
                await until(lambda: not alice.links)
                kept = asyncio.ensure_future(circuit.request("charge", "kept"))
                await give_up("timeout", partial(circuit.request, "charge", "late"))
                is_open.set()
                await kept
                await circuit.request("charge", "after")
            for writer in writers:
                writer.close()
        assert ran == ["before", "kept", "after"]


async def test_when_it_is_cancelled_in_the_turn_in_which_it_was_made():
    async with pair() as (left, right):
        ran = recording(right)
        await left.request(right.peer_id, "charge", "before")
        await asyncio.sleep(0)
        late = asyncio.ensure_future(left.request(right.peer_id, "charge", "late"))
        await asyncio.sleep(0)
        late.cancel()
        await left.request(right.peer_id, "charge", "after")
        assert ran == ["before", "after"]
