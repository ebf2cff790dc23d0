"""Nodes in real processes: killed, brought back, stopped for a while."""

from __future__ import annotations

import asyncio
import signal
import time
from contextlib import ExitStack

import pytest
from node_pairs import identity
from node_process import NodeProcess
from waiting import until

from benchmarks.servers import free_port, reusable_address
from peercore import Node
from peercore.node import errors

pytestmark = pytest.mark.integration


async def test_two_processes_ask_each_other():
    with NodeProcess(2) as other:
        async with Node(identity(1)) as node:
            assert await node.dial(other.address) == other.peer_id
            assert await node.request(other.peer_id, "pid") == other.process.pid
            payload = {"text": "x" * 200, "numbers": list(range(50))}
            for _ in range(100):
                assert await node.request(other.peer_id, "echo", payload) == payload


async def test_a_killed_peer_is_found_again_and_gets_what_it_had_not_acknowledged():
    with NodeProcess(2, reusable_address()) as other:
        async with Node(identity(1)) as node:
            node.add_peer(other.peer_id, other.address)
            assert await node.send(other.peer_id, "line", 0)
            assert other.read() == 0
            other.kill()
            waiting = [asyncio.ensure_future(node.send(other.peer_id, "line", number)) for number in range(1, 101)]
            await asyncio.sleep(0.3)  # it tries in vain meanwhile
            assert not any(each.done() for each in waiting)
            other.start(other.address)
            back = time.monotonic()
            assert await asyncio.gather(*waiting) == [True] * 100
            assert time.monotonic() - back < 2.0
            assert [other.read() for _ in range(100)] == list(range(1, 101))
            assert node.get_stats()["links_opened"] == 2


async def test_what_kills_the_handler_was_not_delivered():
    with NodeProcess(2) as other:
        async with Node(identity(1), give_up_after=0.3) as node:
            node.add_peer(other.peer_id, other.address)
            assert await node.request(other.peer_id, "echo", 1) == 1
            with pytest.raises(errors.LinkLost):
                await node.send(other.peer_id, "die")


async def test_a_request_to_a_peer_that_is_killed_fails_when_the_peer_stays_away():
    with NodeProcess(2) as other:
        async with Node(identity(1), give_up_after=0.3) as node:
            node.add_peer(other.peer_id, other.address)
            assert await node.request(other.peer_id, "echo", 1) == 1
            other.process.send_signal(signal.SIGSTOP)
            request = asyncio.ensure_future(node.request(other.peer_id, "echo", 2))
            await asyncio.sleep(0.05)
            other.kill()
            with pytest.raises(errors.LinkLost):
                await request


async def test_a_peer_that_stands_still_is_given_up():
    with NodeProcess(2) as other:
        async with Node(identity(1), keep_alive_interval=0.1, answer_timeout=0.2, give_up_after=0.5) as node:
            node.add_peer(other.peer_id, other.address)
            assert await node.request(other.peer_id, "echo", 1) == 1
            other.process.send_signal(signal.SIGSTOP)
            await until(lambda: node.get_stats()["peers_silent"] >= 1)
            other.process.send_signal(signal.SIGCONT)
            assert await node.request(other.peer_id, "echo", 2) == 2


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"], ids=["left for shared memory", "TCP throughout"])
@pytest.mark.slow
async def test_eight_nodes_of_which_one_stands_still_and_one_is_killed(host):
    count = 300
    with ExitStack() as stack:
        others = [stack.enter_context(NodeProcess(number, f"tcp://{host}:{free_port()}")) for number in range(2, 10)]
        addresses = {each.peer_id: each.address for each in others}
        still, killed = others[2], others[5]
        async with Node(identity(1), None) as node:
            telling = {}
            for each in others:
                node.add_peer(each.peer_id, each.address)
                peers = {peer_id: address for peer_id, address in addresses.items() if peer_id != each.peer_id}
                order = {"peers": peers, "count": count}
                telling[each.peer_id] = asyncio.ensure_future(node.request(each.peer_id, "tell", order, timeout=60))
            await asyncio.sleep(0.05)
            still.process.send_signal(signal.SIGSTOP)
            killed.kill()
            await asyncio.sleep(0.3)
            still.process.send_signal(signal.SIGCONT)
            killed.start(killed.address)
            done = dict(zip(telling, await asyncio.gather(*telling.values(), return_exceptions=True), strict=True))
            done.pop(killed.peer_id)  # it had answered, or died before
            assert list(done.values()) == [True] * 7
            for each in others:
                heard = await node.request(each.peer_id, "heard")
                for sender in done.keys() - {each.peer_id}:
                    numbers = heard.get(sender, [])
                    # Once and in order; in its second life the killed one needs no more than what the first had not.
                    assert numbers == list(range(count - len(numbers), count)), f"{sender} to {each.peer_id}"
                    assert len(numbers) == count or each is killed
