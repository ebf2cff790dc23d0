"""The other services over a node's links: forwarding over several hops, gossip between registries."""

from __future__ import annotations

import asyncio
import json
import re
import time
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from node_pairs import identity, serving
from waiting import until

from peercore import Node
from peercore.node.errors import RequestFailed
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import MessageRouter
from peercore.services.multi_hop_router import MultiHopRouter

OPERATIONS = (Path(__file__).parents[3] / "docs/services/production.md").read_text()


async def line(stack: AsyncExitStack, count: int) -> list[Node]:
    """Nodes of which each knows the next."""
    nodes = [await stack.enter_async_context(Node(identity(number))) for number in range(1, count + 1)]
    for node, after in pairwise(nodes):
        node.add_peer(after.peer_id, after.addresses[0])
    return nodes


async def test_messages_cross_several_hops_over_links():
    async with AsyncExitStack() as stack:
        nodes = await line(stack, 4)
        ids = [node.peer_id for node in nodes]
        routers = [MultiHopRouter(node.peer_id, transport=node) for node in nodes]
        for place, router in enumerate(routers):
            await router.start()
            stack.push_async_callback(router.stop)
            if place < 3:
                router.add_route(ids[3], ids[place + 1], 3 - place, ids[place + 1 :], place == 2)
            if place > 0:
                router.add_route(ids[0], ids[place - 1], place, ids[:place], place == 1)
        got = []
        routers[3].register_handler("note", got.append)
        sent = [await routers[0].send_message_ex(ids[3], {"type": "note", "n": number}) for number in range(200)]
        assert all(await asyncio.gather(*(each.confirmation for each in sent)))
        assert [payload["n"] for payload in got] == list(range(200))
        assert routers[1].get_stats()["messages_forwarded"] >= 200


async def test_a_relay_passes_payloads_on_as_they_came():
    async with AsyncExitStack() as stack:
        sender, relay, last = await line(stack, 3)
        router = MultiHopRouter(relay.peer_id, transport=relay)
        await router.start()
        stack.push_async_callback(router.stop)
        router.add_route(last.peer_id, last.peer_id, 1, [last.peer_id], True)
        got = []
        last.on("multi_hop", lambda message: got.extend(message.payload) or ["queued"] * len(message.payload))

        def message(number, payload):
            forward = {"final_destination": last.peer_id, "path": [sender.peer_id]}
            return f'{{"message_id": "{number}", "payload": {payload}, "forward": {json.dumps(forward)}}}'.encode()

        payload = '{ "type":"note", "text": "\\u00fc",  "n": 1.0e2 }'
        messages = [message(number, text) for number, text in enumerate([payload, "[1]", '"{}"', "null"])]
        assert await sender.request(relay.peer_id, "multi_hop", messages) == ["queued", *["malformed"] * 3]
        await until(lambda: got)
        assert payload.encode() in got[0]
        with pytest.raises(RequestFailed, match="JSONDecodeError"):
            await sender.request(relay.peer_id, "multi_hop", [message(5, '{"type": }')])


@pytest.mark.parametrize("compat", ["native", "v1.2"])
async def test_a_next_hop_without_links_is_reached_by_http(compat):
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(Node(identity(1), None))
        router, old = MultiHopRouter(first.peer_id, transport=first, compat=compat), MultiHopRouter("old")
        for each in (router, old):
            await each.start()
            stack.push_async_callback(each.stop)
        got = []
        old.register_handler("note", got.append)
        first.add_peer("old", await stack.enter_async_context(serving(old.asgi_app())))
        router.add_route("old", "old", 1, ["old"], True)
        assert await router.send_message("old", {"type": "note"})
        await until(lambda: got)


async def test_routes_are_learnt_over_links():
    async with AsyncExitStack() as stack:
        nodes = await line(stack, 3)
        ids = [node.peer_id for node in nodes]
        options = {"learn_routes": 0.1, "resolver": lambda _: None}  # not the process's registry, which makes a folder
        routers = [MultiHopRouter(node.peer_id, transport=node, **options) for node in nodes]
        for place, router in enumerate(routers):
            await router.start()
            stack.push_async_callback(router.stop)
            for other in {place - 1, place + 1} & {0, 1, 2}:
                router.add_route(ids[other], ids[other], 1, [ids[other]], True)
        await until(lambda: routers[0].get_route(ids[2]) is not None)
        assert routers[0].get_route(ids[2]).next_hop == ids[1]


async def test_registries_agree_over_links():
    async with AsyncExitStack() as stack:
        nodes = await line(stack, 4)
        registries = [DistributedRegistry(node.peer_id, gossip_interval=0.05, transport=node) for node in nodes]
        for number, registry in enumerate(registries):
            await registry.start()
            stack.push_async_callback(registry.stop)
            await registry.register_local(f"agent-{number}", f"Agent {number}", f"http://agent-{number}", ["work"])
        await until(lambda: all(len(registry.find_by_capability("work")) == 4 for registry in registries))
        registries[0].unregister_local("agent-0")
        await until(lambda: all(len(registry.find_by_capability("work")) == 3 for registry in registries))


async def test_a_registry_does_not_wait_for_nodes_that_are_away():
    async with Node(identity(1), None) as node:
        node.add_peer(identity(2).peer_id, "unix:///nobody/is/there")
        registry = DistributedRegistry(node.peer_id, gossip_interval=0.001, transport=node)
        await registry.register_local("agent", "Agent", "http://agent", ["work"])
        await registry.start()
        await until(lambda: registry.get_stats()["gossip_round"] > 50)
        assert node.get_stats()["waiting_bytes"] < 16_000, "they are told once they are back"
        began = time.monotonic()
        await registry.stop()
        assert time.monotonic() - began < 5


async def test_a_message_router_may_ask_the_registry_that_nodes_share():
    async with Node(identity(1)) as node, Node(identity(2)) as other:
        got = []
        other.on("message", lambda message: got.append(message.payload["n"]))
        registry = DistributedRegistry(node.peer_id, transport=node)
        await registry.register_local(other.peer_id, "other", other.addresses[0], ["sum"])
        router = MessageRouter(node)
        router.registry = registry
        assert (await router.route_message({"n": 1}, "anycast", capability="sum")).success
        assert got == [1]


@pytest.mark.parametrize("url", ["", "http://127.0.0.1:1"])
async def test_a_message_for_whoever_can_do_something_does_not_go_to_the_node_itself(url):
    async with Node(identity(1)) as node:
        router, registry = MessageRouter(node), DistributedRegistry(node.peer_id, transport=node)
        router.registry = registry
        await registry.register_local(node.peer_id, "Alone", url or node.addresses[0], ["sum"])
        sent = await asyncio.wait_for(router.route_message({}, "anycast", capability="sum"), 10)
        assert (sent.success, sent.failed_recipients) == (False, [node.peer_id])
        assert node.peer_id not in node.peers


async def test_the_service_in_the_documents_sends_what_tells_that_a_message_comes_again(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    service: dict[str, Any] = {}
    exec(re.findall(r"```python\n(.*?)```", OPERATIONS, re.S)[0], service)
    got = []
    async with Node(identity(2)) as other, service["queue"] as queue, service["node"] as node, service["worker"]:
        other.on("order", lambda message: got.append(message.payload))
        node.add_peer(other.peer_id, other.addresses[0])
        message_id = await queue.enqueue("shop", other.peer_id, "order", {"n": 1})
        await until(lambda: got)
    assert got == [{"n": 1, "message_id": message_id}]
