"""The message router when agents fail, hang or leave."""

import asyncio
import contextlib
import time
from types import SimpleNamespace

import pytest
from manual_clock import ManualClock
from node_pairs import identity
from router_peers import DiscoveringPeers, Peers, refuse, router_for
from v12_servers import v12_server
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.routing import added_peers
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import MessageRouter
from peercore.services.registry import ServiceRegistry

AGENT = identity(2).peer_id
NOWHERE = "tcp://127.0.0.1:1"


def only_for(peer, failure):
    async def act(target):
        if target == peer:
            await failure(target)

    return act


async def anycast(router):
    return await router.route_message({}, "anycast", capability="cap")


async def cancelled_anycast(router):
    sending = asyncio.create_task(anycast(router))
    await asyncio.sleep(0)  # lets the send begin
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(sending, 0)


# -- anycast


async def test_anycast_avoids_an_agent_whose_error_reached_the_caller():
    router = router_for(Peers("a", "b", act=only_for("a", refuse)), "a", "b", raise_transport_errors=True)
    for _ in range(5):
        with pytest.raises(ConnectionError):
            await anycast(router)
        assert (await anycast(router)).recipients == ["b"]
    assert (await anycast(router)).recipients == ["b"]


async def test_anycast_prefers_a_registered_agent_to_failing_peers():
    router = router_for(DiscoveringPeers(*"abc", down=tuple("abc")), *"abcd")
    for _ in range(2):
        await anycast(router)
    result = await anycast(router)
    assert (result.recipients, result.failed_recipients) == (["d"], [])


async def test_unreachable_registered_agents_leave_an_attempt_for_a_recovered_peer():
    service = DiscoveringPeers("a", down=tuple("abcdefgh"))
    router = router_for(service, *"abcdefgh")
    await anycast(router)
    service.down.remove("a")
    assert (await anycast(router)).recipients == ["a"]


# -- broadcast over a node


@pytest.fixture
async def caller(tmp_path):
    clock = ManualClock(time.time())
    async with Node(identity(1)) as node:
        router = MessageRouter(node, use_routing_table=True)
        router.registry = ServiceRegistry(tmp_path, auto_save=False, clock=clock)
        yield SimpleNamespace(node=node, router=router, registry=router.registry, clock=clock)
        await node.stop(0)


@contextlib.asynccontextmanager
async def running_agent(caller):
    async with Node(identity(2), reusable_address()) as agent:
        agent.on("message", lambda _: None)
        caller.registry.register(AGENT, "Agent", agent.addresses[0], ["cap"])
        yield agent
    await until(lambda: not caller.node.links)


async def peers_after_broadcast_began(caller):
    sending = asyncio.ensure_future(caller.router.route_message({}, "broadcast"))
    await asyncio.sleep(0)
    sending.cancel()
    await asyncio.wait([sending])
    return list(caller.node.peers)


async def broadcast(caller):
    return await asyncio.wait_for(caller.router.route_message({}, "broadcast"), 10)


@pytest.fixture
def short_timeout(monkeypatch):
    monkeypatch.setattr(added_peers, "UNREGISTERED_TIMEOUT_S", 0.01)


@pytest.mark.usefixtures("short_timeout")
@pytest.mark.parametrize("how", ["unregistered", "crashed"])
@pytest.mark.parametrize(
    ("strategy", "target"), [("broadcast", AGENT), ("direct", AGENT), ("anycast", AGENT), ("direct", "behind it")]
)
async def test_an_agent_that_has_left_is_forgotten_until_it_returns(caller, how, strategy, target):
    caller.router.add_route("behind it", AGENT)
    async with running_agent(caller):
        assert (await anycast(caller.router)).success
    if how == "unregistered":
        caller.registry.unregister(AGENT)
    else:
        caller.clock.advance(61)
        assert await peers_after_broadcast_began(caller) == []
    result = await broadcast(caller)
    assert (result.failed_recipients, list(caller.node.peers)) == ([], [])
    async with running_agent(caller):
        caller.clock.advance(61)  # it sends no heartbeats
        assert (await caller.router.route_message({}, strategy, target)).recipients == [target]


@pytest.mark.usefixtures("short_timeout")
async def test_an_agent_that_dialled_first_is_forgotten_too(caller):
    async with running_agent(caller) as agent:
        await agent.dial(caller.node.addresses[0])
        await until(lambda: caller.node.links)
        assert (await anycast(caller.router)).success
    caller.registry.unregister(AGENT)
    await broadcast(caller)
    assert list(caller.node.peers) == []


async def test_a_running_agent_without_heartbeats_gets_broadcasts_after_its_link_has_closed(caller):
    async with running_agent(caller) as agent:
        assert (await anycast(caller.router)).success
        address = agent.addresses[0]
    caller.clock.advance(300)
    async with Node(identity(2), address) as agent:
        agent.on("message", lambda _: None)
        for _ in range(2):
            assert (await caller.router.route_message({}, "broadcast")).recipients == [AGENT]


@pytest.mark.usefixtures("short_timeout")
async def test_agents_that_were_never_reached_are_forgotten_and_few_are_watched(caller, monkeypatch):
    monkeypatch.setattr(added_peers, "MAX_DEPARTED", 2)
    registry = caller.router.registry = DistributedRegistry("here")
    for number in range(2, 6):
        agent = identity(number).peer_id
        await registry.register_local(agent, "Agent", NOWHERE, ["cap"])
        await cancelled_anycast(caller.router)
        assert await peers_after_broadcast_began(caller) == [agent]
        registry.unregister_local(agent)
        await broadcast(caller)
        assert list(caller.node.peers) == []
    assert len(caller.router._registry_peers) == 2


async def test_an_unregistered_agent_gets_broadcasts_while_its_link_is_open(caller):
    async with running_agent(caller):
        await anycast(caller.router)
        caller.registry.unregister(AGENT)
        assert (await caller.router.route_message({}, "broadcast")).recipients == [AGENT]


async def unregistered_agent(caller):
    """Leave the node with a peer from the registry that has neither an entry nor a link. Return its address."""
    async with running_agent(caller) as agent:
        assert (await anycast(caller.router)).success
        address = agent.addresses[0]
    caller.registry.unregister(AGENT)
    return address


@pytest.mark.parametrize("is_first_cancelled", [False, True])
async def test_an_unregistered_agent_that_runs_gets_broadcasts_after_its_link_has_closed(caller, is_first_cancelled):
    async with Node(identity(2), await unregistered_agent(caller)) as agent, Node(identity(3)) as other:
        got = []
        agent.on("message", got.append)
        other.on("message", lambda _: None)
        caller.node.add_peer(other.peer_id, other.addresses[0])
        if is_first_cancelled:
            assert AGENT in await peers_after_broadcast_began(caller)
        assert set((await broadcast(caller)).recipients) == {AGENT, other.peer_id}
        assert len(got) == 1 + is_first_cancelled


async def test_a_node_whose_broadcast_cannot_exclude_peers_still_forgets_an_unregistered_agent(caller, monkeypatch):
    async def broadcast_message(message_type, payload):
        return dict.fromkeys(caller.node.peers, False)

    await unregistered_agent(caller)
    await until(lambda: not caller.node.links)
    monkeypatch.setattr(caller.node, "broadcast_message", broadcast_message)
    assert ((await broadcast(caller)).failed_recipients, list(caller.node.peers)) == ([], [])


@pytest.mark.usefixtures("short_timeout")
async def test_an_unregistered_agent_is_forgotten_although_every_broadcast_is_cancelled(caller):
    await unregistered_agent(caller)
    await peers_after_broadcast_began(caller)
    await until(lambda: not caller.node.peers)


@pytest.mark.usefixtures("short_timeout")
@pytest.mark.parametrize("kept_by", ["the registry", "the application"])
async def test_an_agent_that_is_wanted_again_during_a_broadcast_gets_the_usual_time(caller, kept_by):
    address = await unregistered_agent(caller)
    sending = asyncio.ensure_future(caller.router.route_message({}, "broadcast"))
    await asyncio.sleep(0)
    if kept_by == "the registry":
        caller.registry.register(AGENT, "Agent", address, ["cap"])
    else:
        caller.node.add_peer(AGENT, address)
    await asyncio.sleep(0.05)  # longer than the short timeout
    async with Node(identity(2), address) as agent:
        agent.on("message", lambda _: None)
        assert (await asyncio.wait_for(sending, 10)).recipients == [AGENT]


async def test_a_payload_that_cannot_be_encoded_removes_no_unregistered_agent(caller):
    await unregistered_agent(caller)
    result = await caller.router.route_message({"value": object()}, "broadcast")
    assert result.errors[-1].startswith("TypeError")
    assert list(caller.node.peers) == [AGENT]


async def test_an_unregistered_v1_2_service_gets_broadcasts_until_it_stops(caller):
    async with v12_server("peer") as old:
        caller.registry.register("old", "Old", old.url, ["cap"])
        assert (await anycast(caller.router)).success
        caller.registry.unregister("old")
        assert (await broadcast(caller)).recipients == ["old"]
    await broadcast(caller)
    assert list(caller.node.peers) == []


@pytest.mark.parametrize("added", ["before", "afterwards"])
async def test_a_peer_that_the_application_added_stays(caller, added):
    async with running_agent(caller) as agent:
        if added == "before":
            caller.node.add_peer(AGENT, agent.addresses[0])
        assert (await anycast(caller.router)).success
        if added == "afterwards":
            caller.node.add_peer(AGENT, agent.addresses[0])
    caller.registry.unregister(AGENT)
    assert await peers_after_broadcast_began(caller) == [AGENT]
