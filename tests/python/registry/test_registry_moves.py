"""Gossip and routing when the seed stops and agents move, with real nodes and HTTP servers on loopback."""

import asyncio
import contextlib
import sys
import time
from types import SimpleNamespace

import pytest
from aiohttp import web
from node_pairs import identity
from registry_baseline import baseline
from router_peers import router_for
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.multi_hop_router import MultiHopRouter

NOWHERE = "127.0.0.1:1"


@contextlib.asynccontextmanager
async def member(number, seed=None, agent=None):
    """A node that gossips and has registered its address, under its own id or that of an agent."""
    async with Node(identity(number), reusable_address()) as node:
        registry = DistributedRegistry(node.peer_id, transport=node, gossip_interval=0.01)
        await registry.register_local(agent or node.peer_id, "node", node.addresses[0], ["member"])
        if seed is not None:
            node.add_peer(seed.node.peer_id, seed.node.addresses[0])
        await registry.start()
        try:
            yield SimpleNamespace(node=node, registry=registry)
        finally:
            await registry.stop()
            await node.stop(0.05)


@contextlib.asynccontextmanager
async def server(got):
    """An HTTP server that takes every message; yields its URL."""

    async def take(request):
        got.append(await request.json())
        return web.json_response({"status": "received"})

    app = web.Application()
    app.router.add_post("/message", take)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@pytest.mark.parametrize("agents", [(None, None), ("billing", "search")], ids=["node ids", "agent ids"])
async def test_gossip_goes_on_without_the_seed(agents):
    async with contextlib.AsyncExitStack() as others:
        async with member(1) as seed:
            one, two = [await others.enter_async_context(member(2 + n, seed, agents[n])) for n in range(2)]
            await until(lambda: all(len(each.registry.find_by_capability("member")) == 3 for each in (one, two)))
            assert list(one.node.peers) == [seed.node.peer_id], "a broadcast goes to no more peers than before"
        await one.registry.register_local("newcomer", "N", "http://newcomer", [])
        await until(lambda: two.registry.get_entry("newcomer") is not None)


async def test_a_node_follows_a_peer_that_restarts_elsewhere():
    async with member(1) as seed, member(2, seed) as caller:
        async with member(3, seed) as first:
            moved = first.node.peer_id
            caller.node.add_peer(moved, first.node.addresses[0])
            await until(lambda: moved in caller.registry._links._addresses)
        async with member(3, seed) as second:
            second.node.on("where", lambda _: "second")
            assert await caller.node.request(moved, "where", timeout=20) == "second"


async def test_an_introduced_peer_that_has_left_is_removed_and_found_again_when_it_returns():
    async with contextlib.AsyncExitStack() as stays, contextlib.AsyncExitStack() as leaves:
        async with member(1) as seed:
            one, two = (
                await stays.enter_async_context(member(2, seed)),
                await leaves.enter_async_context(member(3, seed)),
            )
            await until(lambda: len(one.registry.find_by_capability("member")) == 3)
        gone, address = two.node.peer_id, two.node.addresses[0]
        await until(lambda: one.node.peers.get(gone) == address and gone in one.node.links)
        two.registry.unregister_local(gone)
        await until(lambda: one.registry.get_entry(gone) is None)
        await leaves.aclose()
        await until(lambda: list(one.node.peers) == [seed.node.peer_id])  # the seed was configured, and stays
        async with Node(identity(3), address):
            await until(lambda: gone in one.node.links)


async def test_gossip_over_http_reaches_a_peer_whose_configured_address_is_dead():
    got = []
    async with Node(identity(1)) as node, server(got) as url:
        node.add_peer("other", f"http://{NOWHERE}")
        registry, other = DistributedRegistry(node.peer_id, transport=node), DistributedRegistry("other")
        registry.merge_entry(await other.register_local("other", "Other", url, []))
        await registry._do_gossip_round()
        await until(lambda: any("gossip_digest" in str(message) for message in got))
        assert node.peers["other"] == url
        await registry.stop()


async def test_a_v1_2_node_learns_the_address_of_one_that_restarted_with_an_empty_memory():
    theirs, nodes = baseline().DistributedRegistry("old"), []
    theirs.add_gossip_callback(lambda _, message: nodes[-1].on_gossip("old", message))
    for endpoints in (["http://first"] * 3, ["http://second"]):
        nodes.append(DistributedRegistry("ours"))
        nodes[-1].add_gossip_callback(lambda _, message: theirs.on_gossip("ours", message))
        for endpoint in endpoints:
            await nodes[-1].register_local("x", "X", endpoint, [])
        for _ in range(2):
            await theirs._do_gossip_round()
        assert theirs.get_entry("x").endpoint == endpoints[0], (theirs.get_entry("x"), nodes[-1].get_entry("x"))


@pytest.mark.parametrize("strategy", ["anycast", "multicast"])
async def test_a_router_reaches_an_agent_at_its_new_link_address(strategy):
    agent = identity(2).peer_id
    async with Node(identity(1)) as node:
        router = router_for(node, agent)
        for _ in range(2):
            async with Node(identity(2)) as instance:
                instance.on("message", lambda _: None)
                router.registry.agents[0].endpoint = instance.addresses[0]
                result = await asyncio.wait_for(router.route_message({}, strategy, capability="cap"), 20)
                assert result.recipients == [agent]
            await until(lambda: not node.links)


async def test_a_router_leaves_an_old_instance_that_still_answers():
    old, new = [], []
    async with Node(identity(1)) as node, server(old) as old_url, server(new) as new_url:
        router = router_for(node, "agent")
        for url in (old_url, new_url):
            router.registry.agents[0].endpoint = url
            assert (await router.route_message({"to": url}, "anycast", capability="cap")).success
    assert (new_url in str(new), new_url in str(old)) == (True, False)


def registered(monkeypatch, endpoint):
    registry = SimpleNamespace(find_by_id=lambda _: SimpleNamespace(endpoint=endpoint))
    monkeypatch.setitem(sys.modules, "registry", SimpleNamespace(get_registry=lambda: registry))


async def test_a_next_hop_that_does_not_answer_is_tried_where_the_registry_lists_it(monkeypatch):
    service, got = SimpleNamespace(peers={"hop": f"http://{NOWHERE}"}), []
    monkeypatch.setitem(sys.modules, "peer_service", SimpleNamespace(get_service=lambda: service))
    router = MultiHopRouter("here")
    async with server(got) as url:
        registered(monkeypatch, url)
        await router.start()
        answers = [await router._sender.transport.send("hop", [b"{}"]) for _ in range(3)]
        await router.stop()
    assert answers == [["unreachable"], ["accepted"], ["accepted"]]


async def test_a_next_hop_is_followed_over_links(monkeypatch):
    async with Node(identity(1), give_up_after=0.2) as node, Node(identity(2)) as hop:
        node.add_peer(hop.peer_id, f"tcp://{NOWHERE}")
        registered(monkeypatch, hop.addresses[0])
        router = MultiHopRouter(node.peer_id, transport=node)
        await router.start()
        assert await router._sender.transport.send(hop.peer_id, [b"{}"]) == ["unreachable"]
        await until(lambda: node.peers[hop.peer_id] == hop.addresses[0])
        await router.stop()


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("order", ["new first", "old first"])
@pytest.mark.parametrize("new_is_behind_s", [0, 30])
async def test_an_agent_is_replaced_before_either_node_hears_of_the_other(order, new_is_behind_s, signed):
    now = [time.time()]
    options = {"identity": identity(1), "bootstrap": ["old", "new"]} if signed else {"bootstrap": ["old", "new"]}
    nodes = {
        name: DistributedRegistry(name, clock=lambda behind=behind: now[0] - behind, **options)
        for name, behind in (("old", 0), ("new", new_is_behind_s), ("caller", 0))
    }
    for name, node in nodes.items():
        node.add_gossip_callback(lambda to, message, name=name: nodes[to].on_gossip(name, message))

    async def gossip():
        for node in [*nodes.values()] * 3:
            await node._do_gossip_round()

    await nodes["old"].register_local("billing", "B", "http://old", [])
    await gossip()
    now[0] += 1
    if order == "old first":
        nodes["old"].unregister_local("billing")
    await nodes["new"].register_local("billing", "B", "http://new", [])
    now[0] += 1
    nodes["old"].unregister_local("billing")
    await gossip()
    assert nodes["new"].update_heartbeat("billing")
    assert [node.get_entry("billing").endpoint for node in nodes.values()] == ["http://new"] * 3
