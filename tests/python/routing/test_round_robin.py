"""Anycast by round robin."""

import asyncio
from collections import Counter

import pytest
from router_peers import DecliningPeers, router_for


def round_robin(agents, **options):
    service = DecliningPeers(*agents, **options)
    return service, router_for(service, *agents, anycast="round_robin")


async def send(router, capability="cap"):
    router.registry.capability = capability
    return await router.route_message({}, "anycast", capability=capability)


async def test_each_capability_has_its_own_turn():
    service, router = round_robin("ab")
    for capability in "xyxyxy":
        await send(router, capability)
    assert service.reached == list("aabbaa")


@pytest.mark.parametrize("at_once", [1, 60])
@pytest.mark.parametrize("down", ["b", "bd", "abc", "bcde"])
async def test_the_share_of_failed_agents_is_spread_evenly_until_they_are_back(down, at_once):
    service, router = round_robin("abcdef", down=down, act=lambda _: asyncio.sleep(0))
    for _ in range(6):  # it learns which ones fail
        await send(router)
    for alive in (set("abcdef") - set(down), set("abcdef")):
        service.reached.clear()
        for _ in range(360 // at_once):
            await asyncio.gather(*(send(router) for _ in range(at_once)))
        assert Counter(service.reached) == dict.fromkeys(alive, 360 // len(alive))
        service.down.clear()


@pytest.mark.parametrize("agents", ["a", "ab", "abcde"])
async def test_a_message_tries_up_to_three_different_agents(agents):
    service, router = round_robin(agents, down=agents)
    result = await send(router)
    assert not result.success
    assert len(result.failed_recipients) == len(service.targets) == min(3, len(agents))


async def test_the_agent_whose_turn_it_is_may_have_left():
    service, router = round_robin("ab")
    await send(router)
    router.registry.agents.pop()
    await send(router)
    assert service.reached == list("aa")
