"""Nodes in networks of their own with a bad line between them: slow, lossy, out of order, and cut at times."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time

import pytest
from bad_line import bad_line, refusal
from node_pairs import identity
from node_process import NodeProcess
from privileges import skip_unprivileged
from waiting import until

from peercore import Node

WATCHFUL = {"keep_alive_interval": 0.5, "answer_timeout": 0.5, "connection_timeout": 0.5}
"""Options of a node that gives a link up after a second of silence, and tries again soon."""


@pytest.fixture(scope="module", autouse=True)
def _networks_allowed():
    if reason := refusal():
        skip_unprivileged(reason)


@contextlib.asynccontextmanager
async def far_apart(loss=0.02, **options):
    """A node, the id of another one in a process and a network of its own, and both networks."""
    with bad_line(loss=loss) as (here, there):
        with there.inside():
            other = NodeProcess(2, f"tcp://{there.host}:0")
        with other, here.inside():
            async with Node(identity(1), f"tcp://{here.host}:0", **options) as node:
                node.add_peer(other.peer_id, other.address)
                yield node, other.peer_id, here, there


@pytest.mark.parametrize("cuts", [[1.2], pytest.param([tenth / 10 for tenth in range(30)], marks=pytest.mark.soak)])
@pytest.mark.slow
async def test_everything_arrives_once_and_in_order(cuts):
    numbers = list(range(10_000))
    heard = []
    async with far_apart(max_queue_bytes=70_000, **WATCHFUL) as (node, other, here, _):
        node.on("number", lambda message: heard.append(message.payload))
        order = {"peers": {node.peer_id: node.addresses[0]}, "count": len(numbers)}
        for cut in cuts:
            heard.clear()
            telling = asyncio.ensure_future(node.request(other, "tell", order))
            sending = asyncio.ensure_future(node.send_many(other, "number", numbers))
            await until(lambda: heard)
            here.plug(False)
            answers = [asyncio.ensure_future(node.request(other, "echo", number)) for number in range(50)]
            await asyncio.sleep(cut)
            assert not telling.done()
            assert node.get_stats()["memory_bytes"] < 500_000
            here.plug(True)
            assert await asyncio.gather(*answers) == numbers[:50]
            assert await telling
            assert await sending
            assert heard == numbers
        assert node.get_stats()["links_opened"] > 1
        assert await node.request(other, "heard") == {node.peer_id: numbers * len(cuts)}


def sends_again_every_second():
    """Whether the system can be told to (TCP_RTO_MAX_MS, Linux 6.15)."""
    with socket.socket() as one:
        try:
            one.setsockopt(socket.IPPROTO_TCP, 44, 1000)
        except OSError:
            return False
    return True


AS_IT_COMES = pytest.param(
    {}, 6.0, marks=pytest.mark.skipif(not sends_again_every_second(), reason="before Linux 6.15")
)


@pytest.mark.parametrize(
    ("options", "cut"), [(WATCHFUL, 1.2), AS_IT_COMES, pytest.param(WATCHFUL, 20.0, marks=pytest.mark.soak)]
)
@pytest.mark.slow
async def test_a_peer_that_is_back_is_found_within_two_seconds(options, cut):
    async with far_apart(loss=0, **options) as (node, other, _, there):
        assert await node.request(other, "echo", 1) == 1
        there.plug(False)
        request = asyncio.ensure_future(node.request(other, "echo", 2))
        await asyncio.sleep(cut)
        there.plug(True)
        back = time.monotonic()
        assert await request == 2
        assert time.monotonic() - back < 2.0


@pytest.mark.slow
async def test_many_small_messages_take_no_longer_than_their_bytes_alone():
    payloads = [os.urandom(200) for _ in range(10_000)]
    async with far_apart(loss=0) as (node, other, _, there):
        assert await node.request(other, "echo", 1) == 1
        before, start = node.get_stats()["bytes_sent"], time.monotonic()
        assert await node.send_many(other, "number", payloads)
        took = time.monotonic() - start
        plain = await plain_tcp(there, node.get_stats()["bytes_sent"] - before)
        assert took < 2 * plain, f"{len(payloads) / took:.0f} messages/s"


async def plain_tcp(there, count):
    """Seconds that so many bytes take over a new connection, and a byte back."""
    with there.inside():
        listener = socket.create_server((there.host, 0))

    async def swallow(reader, writer):
        while await reader.read(1 << 20):
            pass
        writer.write(b"\n")
        writer.close()

    async with await asyncio.start_server(swallow, sock=listener):
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        start = time.monotonic()
        writer.write(bytes(count))
        writer.write_eof()
        assert await reader.read() == b"\n"
        writer.close()
        return time.monotonic() - start
