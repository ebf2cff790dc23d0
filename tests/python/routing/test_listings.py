"""When the router asks its registry again, and how it learns the size of each agent."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from router_peers import Agents, DiscoveringPeers, Peers
from waiting import until

from peercore.errors import NoAgentAvailable
from peercore.routing import fleets
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.registry import ServiceRegistry

pytestmark = pytest.mark.usefixtures("router_time")


@pytest.fixture(params=["distributed", "service"])
async def listed(request, tmp_path):
    """A router that has listed the agents a and b, with the methods of its registry under the same names."""
    router = MessageRouter(service := DiscoveringPeers())
    if request.param == "service":
        registry = router.registry = ServiceRegistry(tmp_path)
        add, remove, beat, lifetime_s = registry.register_async, registry.unregister, registry.heartbeat, 60
    else:
        registry = router.registry = DistributedRegistry("gateway")
        add, remove, beat = registry.register_local, registry.unregister_local, registry.update_heartbeat
        lifetime_s = 120

    async def addresses():
        service.addresses.clear()
        for _ in range(6):
            await router.call({}, capability="cap")
        return set(service.addresses)

    def register(agent, endpoint=None, capability="cap"):
        return add(agent, agent, endpoint or agent, [capability])

    await register("a")
    await register("b")
    assert await addresses() == {"a", "b"}
    return SimpleNamespace(
        router=router,
        registry=registry,
        register=register,
        remove=remove,
        beat=beat,
        addresses=addresses,
        lifetime_s=lifetime_s,
    )


async def test_a_change_through_the_registrys_methods_counts_at_once(listed):
    await listed.register("c")
    assert await listed.addresses() == {"a", "b", "c"}
    await listed.register("a", "moved")
    assert await listed.addresses() == {"moved", "b", "c"}
    await listed.register("b", capability="other")
    assert await listed.addresses() == {"moved", "c"}
    listed.remove("c")
    assert await listed.addresses() == {"moved"}


async def test_heartbeats_and_repeated_registrations_cause_no_listing(listed):
    with patch.object(fleets.Fleets, "refresh", side_effect=AssertionError):
        listed.beat("a")
        await listed.register("b")
        assert await listed.addresses() == {"a", "b"}


async def test_a_change_in_place_counts_soon(listed, router_time):
    first, second = listed.registry.find_by_capability("cap")
    first.capabilities.remove("cap")
    second.endpoint = "moved"
    router_time.now += 0.25
    assert await listed.addresses() == {"moved"}


async def test_a_listing_ends_with_its_first_expiry(listed, router_time):
    first, _ = listed.registry.find_by_capability("cap")
    first.last_heartbeat = datetime.now(UTC) - timedelta(seconds=listed.lifetime_s - 0.1)
    router_time.now += 0.25
    await listed.addresses()
    await until(lambda: len(listed.registry.find_by_capability("cap")) == 1)
    router_time.now += 0.1
    assert await listed.addresses() == {"b"}


async def test_a_heartbeat_soon_brings_an_expired_agent_back(listed, router_time):
    first, _ = listed.registry.find_by_capability("cap")
    first.last_heartbeat = datetime.now(UTC) - timedelta(seconds=listed.lifetime_s + 1)
    router_time.now += 0.25
    assert await listed.addresses() == {"b"}
    listed.beat("a")
    router_time.now += 0.25
    assert await listed.addresses() == {"a", "b"}


@pytest.mark.parametrize("owner", [type, lambda registry: registry], ids=["class", "instance"])
async def test_a_patched_search_counts_at_once_and_for_each_job(listed, owner):
    with patch.object(owner(listed.registry), "find_by_capability", return_value=Agents("c").agents) as find:
        assert (await listed.addresses(), find.call_count) == ({"http://c"}, 6)
    assert await listed.addresses() == {"a", "b"}


async def test_a_change_of_the_services_peers_counts_at_once(listed):
    service = listed.router.peer_service = Peers("a")
    for peers in {"a": "url"}, {"b": "url"}:
        service.peers = peers
        for _ in range(2):
            assert (await listed.router.route_message({}, "anycast", capability="cap")).recipients == [*peers]
    service.peers["a"] = "url"
    assert (await listed.router.route_message({}, "anycast", capability="cap")).recipients == ["a"]


async def test_another_workers_change_counts_at_once(tmp_path):
    router = MessageRouter(DiscoveringPeers())
    router.registry, other = ServiceRegistry(tmp_path), ServiceRegistry(tmp_path)
    await other.register_async("a", "a", "a", ["cap"])
    await router.call({}, capability="cap")
    other.unregister("a")
    with pytest.raises(NoAgentAvailable):
        await router.call({}, capability="cap")


# -- slots


async def expect_loads(fleet, router, jobs, **loads):
    """Submit jobs, and check that so many run at each agent, while all others wait."""
    for job in jobs:
        await fleet.submit(router, job)
    await until(lambda: Counter(agent for agent, _ in fleet.running.values()) == loads)
    assert router._call_figures()["running_calls"]["x"] == sum(loads.values())


async def test_each_agent_gets_its_own_number_of_jobs(fleet):
    def slots(entry):
        asked.append(entry.entity_id)
        return None if entry.entity_name == entry.entity_id else int(entry.entity_name)

    asked = []
    router = await fleet.router({"default": "x"}, max_connections=2, slots=slots)
    for agent, size in ("large", 12), ("small", 1):
        await router.registry.register_local(agent, str(size), f"{fleet.url}/{agent}", ["x"])
    await expect_loads(fleet, router, range(20), default=2, large=12, small=1)
    router.registry.update_heartbeat("large")
    await router.registry.register_local("small", "3", f"{fleet.url}/small", ["x"])
    await expect_loads(fleet, router, [20], default=2, large=12, small=3)
    assert asked == ["default", "large", "small", "small"]


async def test_slots_run_once_for_each_entry_of_another_registry(fleet):
    asked = []
    router = await fleet.router({}, slots=lambda entry: asked.append(entry.size) or entry.size)
    router.registry = Agents("a", capability="x")
    vars(router.registry.agents[0]).update(endpoint=f"{fleet.url}/a", size=1)
    await expect_loads(fleet, router, range(3), a=1)
    router.registry.agents[0].size = 2
    await expect_loads(fleet, router, [3], a=2)
    assert asked == [1, 2]


@pytest.mark.parametrize("slots", [lambda _: 0, lambda _: "8", lambda _: 1 / 0], ids=["zero", "text", "error"])
async def test_a_wrong_size_is_logged_and_gives_the_default(fleet, slots, caplog):
    router = await fleet.router({"a": "x"}, max_connections=2, slots=slots)
    await expect_loads(fleet, router, range(3), a=2)
    assert caplog.text.count("Agent 'a' gets the default max_connections") == 1


async def test_slots_must_be_a_function(fleet):
    with pytest.raises(TypeError, match="slots must be a function"):
        HttpPeerService(fleet.pool, slots=4)
