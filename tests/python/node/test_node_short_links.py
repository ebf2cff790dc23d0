"""Links that last for a moment: however they end, a node and its process keep nothing of them."""

from __future__ import annotations

import asyncio
import os

import pytest
from node_pairs import identity
from noise_peer import NoisePeer
from resident_memory import resident_bytes
from waiting import until

from peercore import Node
from peercore.node import errors

pytestmark = pytest.mark.integration

AT_A_TIME = 20
OTHERS = 60
"""Who comes and goes, again and again: more than the node remembers."""
REMEMBERED = 50


async def visit(node, number):
    """Somebody dials the node, asks it once, and leaves."""
    async with Node(identity(number), None) as guest:
        peer_id = await guest.dial(node.addresses[0])
        assert await guest.request(peer_id, "echo", number) == number


async def break_off(node, number):
    """Somebody dials the node, and is gone somewhere in the handshake."""
    host, port = node.addresses[0].removeprefix("tcp://").split(":")
    await shake_hands(number, True, *await asyncio.open_connection(host, int(port)))


async def be_broken_off(node, number):
    """The node dials somebody who is gone somewhere in the handshake."""
    async with await asyncio.start_server(lambda *streams: shake_hands(number, False, *streams), "127.0.0.1") as server:
        host, port = server.sockets[0].getsockname()
        with pytest.raises(errors.HandshakeError):
            await node.dial(f"tcp://{host}:{port}")


async def shake_hands(number, initiator, reader, writer):
    """Take part in the first messages of a handshake, from none to all three, and cut the connection."""
    other = NoisePeer(initiator, identity=bytes([number]) * 32, static=bytes([number + 1]) * 32)
    for turn in range(number % 4):
        if initiator == (turn % 2 == 0):
            writer.write(other.write())
        else:
            length = await reader.readexactly(2)
            other.read(length + await reader.readexactly(int.from_bytes(length, "big")))
    writer.transport.abort()


async def growth(meet, times):
    """Let `meet` happen so often. Return by how many bytes this process has grown; nothing else may be left."""

    async def meetings(count):
        for first in range(0, count, AT_A_TIME):
            await asyncio.gather(*(meet(node, number % OTHERS) for number in range(first, first + AT_A_TIME)))
        await until(lambda: node.get_stats()["connections"] == 0)

    def kept():
        stats = node.get_stats()
        counts = {name: stats[name] for name in ("peers", "linked", "handshakes", "waiting_bytes")}
        return {**counts, **{name: len(os.listdir(f"/proc/self/{name}")) for name in ("fd", "task")}}

    async with Node(identity(200), max_peers=REMEMBERED) as node:
        node.on("echo", lambda message: message.payload)
        await meetings(2 * OTHERS)
        resident, before = resident_bytes(), kept()
        await meetings(times)
        assert {name: count for name, count in kept().items() if count > before[name]} == {}
        return resident_bytes() - resident


@pytest.mark.parametrize("meet", [visit, break_off, be_broken_off])
async def test_short_lived_links_leave_nothing(meet):
    await growth(meet, 120)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("meet", "megabytes"),
    # A node that starts has a new key, whose signature is remembered: 250 bytes each, for the last 10,000.
    [(visit, 4), (break_off, 1), (be_broken_off, 1)],
)
async def test_ten_thousand_short_lived_links_take_no_memory(meet, megabytes):
    assert await growth(meet, 10_000) < megabytes << 20
