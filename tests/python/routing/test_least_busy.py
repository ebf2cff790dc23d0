"""The default anycast, and `call`, prefer the least busy agent."""

import asyncio
import contextlib
from collections import Counter

import pytest
from node_pairs import identity
from router_peers import DecliningPeers, DiscoveringPeers, Peers, hang, router_for

from peercore import Node


async def by_anycast(router):
    await router.route_message({}, "anycast", capability="cap")


async def by_call(router):
    with contextlib.suppress(ConnectionError):
        await router.call({}, capability="cap")


@pytest.fixture(params=[by_anycast, by_call])
def send(request):
    return request.param


@contextlib.asynccontextmanager
async def running(*sends):
    tasks = [asyncio.ensure_future(each) for each in sends]
    await asyncio.sleep(0)
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


class Addressed(Peers):
    """Takes the registry's address. Unlike `DiscoveringPeers`, it acts on every send, and reports failure as False."""

    async def send_message(self, target_id, message_type, payload, registry_address=None):
        await super().send_message(target_id, message_type, payload)
        return target_id not in self.down


@pytest.mark.parametrize("make", [lambda: Peers(*"abc"), Addressed, lambda: Addressed("b")])
async def test_idle_agents_take_turns_and_share_a_burst(send, make):
    service = make()
    router = router_for(service, *"abc")
    for _ in range(6):
        await send(router)
    assert service.targets == [*"abcabc"]
    service.act = hang
    async with running(*(send(router) for _ in range(30))):
        assert Counter(service.targets) == dict.fromkeys("abc", 12)


@pytest.mark.parametrize("is_local", [False, True])
async def test_a_direct_send_makes_an_agent_busy_until_it_ends(send, is_local):
    service = Peers("a", "b")
    router = router_for(service, "a", "b")
    release = asyncio.Event()

    async def act(peer):
        if peer == "a":
            await release.wait()

    service.act = act
    if is_local:
        router.register_agent("a", lambda message: Peers.send_message(service, "a", "", message))
    direct = asyncio.ensure_future(router.route_message({}, target="a"))
    await asyncio.sleep(0)
    for _ in range(3):
        await send(router)
    release.set()
    await direct
    await send(router)
    assert service.targets == [*"abbba"]


async def test_without_registry_addresses_a_busy_peer_wins_over_an_unknown_agent_and_a_failed_peer(send):
    service = DecliningPeers("failed", "busy", down=("failed",))
    router = router_for(service, "unknown", "failed", "busy")
    await send(router)
    service.act = hang
    async with running(*(send(router) for _ in range(5))):
        assert service.targets == ["failed", *["busy"] * 6]


async def test_a_failover_goes_to_the_agent_that_is_least_busy_by_then(send):
    release = asyncio.Event()
    service = DiscoveringPeers(*"abc", down=("a",), act=lambda peer: release.wait() if peer == "a" else hang(peer))
    router = router_for(service, *"abc")
    async with running(send(router), router.route_message({}, target="b")):
        release.set()
        await asyncio.sleep(0)
        assert service.targets == [*"abc"]


async def test_an_anycast_does_not_spend_its_attempts_on_agents_that_registered_together():
    ids = [f"agent-{number}" for number in range(30)]
    routers = [router_for(DiscoveringPeers(down=ids[:3]), *ids) for _ in range(50)]
    results = [await router.route_message({}, "anycast", capability="cap") for router in routers]
    assert sum(result.success for result in results) > 40  # one in 406 fails


async def test_a_node_that_has_the_capability_itself_skips_its_own_turn(send):
    async with Node(identity(1)) as node, Node(identity(2)) as agent:
        got = asyncio.Queue()
        agent.on("message", got.put_nowait)
        router = router_for(node, node.peer_id, agent.peer_id)
        for entry, each in zip(router.registry.agents, (node, agent), strict=True):
            entry.endpoint = each.addresses[0]
        for _ in range(3):
            await asyncio.wait_for(send(router), 10)
            await asyncio.wait_for(got.get(), 10)
