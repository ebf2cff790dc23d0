"""The router with agents that are full, refuse jobs, are broken, or are many."""

import asyncio
import contextlib
import gc
import json
import weakref
from collections import Counter
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from aiohttp import web
from http_fleet import DOWN, always, outcomes_of, retry_after, while_busy
from router_peers import Agents, DiscoveringPeers, Peers, hang, router_for
from waiting import until

from peercore.errors import NoAgentAvailable, RetryLater
from peercore.routing import fleets
from peercore.services.connection_pool import CircuitBreakerOpenError
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import MessageRouter
from peercore.services.registry import ServiceRegistry

# -- the line


async def test_jobs_wait_in_order_for_the_first_agent_with_room(fleet):
    router = await fleet.router({"a": "x", "b": "x"}, max_connections=1)
    for job in range(5):
        await fleet.submit(router, job)
    for job in range(1, 4):
        await fleet.finish(job)
        assert await fleet.agent_of(job + 1) == "b"
    assert fleet.running.keys() == {0, 4}


async def test_a_free_slot_goes_to_the_oldest_call_that_its_agent_can_serve(fleet):
    router = await fleet.router({"a": "x", "b": "y", "both": "xy"}, max_connections=1)
    for job, capability in enumerate("xxy" + "xyx"):
        await fleet.submit(router, job, capability)
    assert [await fleet.agent_of(job) for job in range(3)] == ["a", "both", "b"]
    await fleet.finish(2)
    assert await fleet.agent_of(4) == "b"
    await fleet.finish(1)
    assert await fleet.agent_of(3) == "both"
    assert 5 not in fleet.running


async def test_a_waiting_job_takes_an_agent_that_registers_and_not_one_that_has_left(fleet):
    router = await fleet.router({"a": "x", "b": "x"}, max_connections=1)
    for job in range(3):
        await fleet.submit(router, job)
    router.registry.unregister_local("a")
    await fleet.finish(0)
    await fleet.register(router, "new", "x")
    assert await fleet.agent_of(2) == "new"


async def test_waiting_jobs_give_up_when_the_last_agent_leaves(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1)
    await fleet.submit(router, 0)
    waiting = await fleet.submit(router, 1)
    router.registry.unregister_local("a")
    with pytest.raises(NoAgentAvailable, match="no agent has the capability"):
        await waiting


async def test_the_wait_ends_after_connect_timeout_and_shortens_the_retry_delay(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1, connect_timeout=0.3)
    await fleet.submit(router, 0)
    await fleet.agent_of(0)
    with pytest.raises(NoAgentAvailable, match=r"had room within 0\.3 s") as raised:
        await router.call({"job": 1}, capability="x")
    assert raised.value.seconds <= 4.7
    result = await router.route_message({"job": 2}, "anycast", capability="x")
    assert (result.success, result.errors[-1]) == (False, str(raised.value))
    assert fleet.requests == [("a", 0)]


async def test_the_wait_does_not_use_up_total_timeout(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1, total_timeout=0.5)
    stuck, waiting = await fleet.submit(router, 0), await fleet.submit(router, 1)
    with pytest.raises(TimeoutError):
        await stuck
    await fleet.finish(1)
    assert await waiting == "a"


async def test_an_anycast_and_a_direct_send_share_the_room_and_the_line(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1, connect_timeout=None)
    router.peer_service.peers["a"] = f"{fleet.url}/a"
    for job, how in enumerate([{"target": "a"}, {"strategy": "anycast", "capability": "x"}]):
        fleet.tasks.append(asyncio.ensure_future(router.route_message({"job": job}, **how)))
    await fleet.submit(router, 2)
    for job in range(3):
        await fleet.finish(job)
    direct, anycast, reply = await asyncio.gather(*fleet.tasks)
    assert (direct.recipients, anycast.recipients, reply) == (["a"], ["a"], "a")


async def test_a_local_agent_always_has_room(fleet):
    router = await fleet.router({"local": "x"}, max_connections=1)
    router.register_agent("local", lambda message: fleet.requests.append(message) or hang(""))
    for job in range(3):
        await fleet.submit(router, job)
    assert len(fleet.requests) == 3


@pytest.mark.parametrize("turns_before_cancel", [0, 1, 2])
async def test_no_slot_is_lost_to_a_cancellation(fleet, turns_before_cancel):
    router = await fleet.router({"a": "x"}, max_connections=1)
    running, next_in_line, _ = [await fleet.submit(router, job) for job in range(3)]
    running.cancel()
    for _ in range(turns_before_cancel):
        await asyncio.sleep(0)
    next_in_line.cancel()
    assert await fleet.agent_of(2) == "a"


async def test_a_failing_registry_does_not_strand_the_waiting_jobs(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1)
    await fleet.submit(router, 0)
    await fleet.submit(router, 1)
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
    with patch.object(router.registry, "find_by_capability", side_effect=OSError):
        await until(lambda: errors)
    await fleet.register(router, "b", "x")
    assert await fleet.agent_of(1) == "b"


@pytest.mark.parametrize(("wait", "error"), [(-1, ValueError), (float("nan"), ValueError), ("5", TypeError)])
async def test_a_wrong_wait_is_named(wait, error):
    with pytest.raises(error, match="wait"):
        await router_for(Peers("a"), "a").call({}, capability="cap", wait=wait)


async def test_waiting_jobs_are_not_sent_once_the_pool_is_stopped(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1)
    for job in range(3):
        await fleet.submit(router, job)
    await fleet.agent_of(0)
    await fleet.pool.stop()
    for waiting in fleet.tasks[1:]:
        with pytest.raises(NoAgentAvailable, match="the pool was stopped"):
            await waiting
    assert fleet.requests == [("a", 0)]


async def test_jobs_wait_while_a_breaker_admits_only_probes(fleet):
    fleet.responses["a"] = always(500)
    router = await fleet.router({"a": "x"}, failure_threshold=1, recovery_timeout=0.5, half_open_max_calls=1)
    assert await outcomes_of(router, 1) == {500: 1}
    del fleet.responses["a"]
    for job in range(3):
        await fleet.submit(router, job)
    for job in range(3):
        await fleet.finish(job)
    assert await asyncio.gather(*fleet.tasks) == ["a"] * 3


# -- refusals


@pytest.mark.usefixtures("router_time")
@pytest.mark.parametrize(
    ("response", "options"),
    [
        (while_busy(429, **retry_after(1)), {}),
        (while_busy(503, **retry_after(1)), {}),
        (while_busy(503), {"busy_statuses": [503]}),
        (while_busy(429), {"busy_statuses": [429]}),
    ],
)
async def test_a_refused_job_keeps_its_place_and_the_breaker_stays_closed(fleet, response, options):
    fleet.responses["a"] = response
    router = await fleet.router({"a": "x"}, failure_threshold=1, **options)
    await fleet.submit(router, 0)
    await fleet.agent_of(0)
    for job in range(1, 4):
        await fleet.submit(router, job)
    await until(lambda: router._line._waiting["x"] == 3)
    fleet.requests.clear()
    for job in range(4):
        await fleet.finish(job)
    assert await asyncio.gather(*fleet.tasks) == ["a"] * 4
    assert fleet.requests == [("a", 1), ("a", 2), ("a", 3)]


@pytest.mark.parametrize(
    ("headers", "seconds"), [(retry_after(3), 3), (retry_after(0), 0.1), (retry_after(999), 60), ({}, 0.5)]
)
async def test_an_idle_agent_that_refuses_is_left_alone_for_its_retry_after(fleet, router_time, headers, seconds):
    fleet.responses["a"] = always(503, **headers)
    router = await fleet.router({"a": "x"}, busy_statuses=[503])
    for passed, requests in [(0, 1), (seconds - 0.01, 1), (0.02, 2)]:
        router_time.now += passed
        with pytest.raises(NoAgentAvailable):
            await router.call({"job": 0}, capability="x", wait=0)
        assert len(fleet.requests) == requests


async def test_a_refusal_after_the_wait_ends_the_call(fleet, router_time):
    def refuse_slowly(_):
        router_time.now += 0.3
        return web.Response(status=429, headers=retry_after(1))

    fleet.responses = dict.fromkeys("abcdefgh", refuse_slowly)
    router = await fleet.router(dict.fromkeys(fleet.responses, "x"))
    with pytest.raises(NoAgentAvailable, match="had room within 1 s"):
        await router.call({"job": 0}, capability="x", wait=1)
    assert len(fleet.requests) == 5


async def test_a_job_waits_for_a_model_to_load(fleet):
    fleet.responses["a"] = lambda _: web.Response(
        status=503 if len(fleet.requests) < 3 else 200, headers=retry_after(0)
    )
    router = await fleet.router({"a": "x"})
    await router.call({"job": 0}, capability="x", wait=None)
    assert len(fleet.requests) == 3


@pytest.mark.parametrize("anycast", ["first", "round_robin"])
async def test_the_ordered_policies_pass_a_refusing_agent_without_waiting(fleet, anycast):
    fleet.responses = {"a": always(503, **retry_after(60)), "b": always(429, **retry_after(60))}
    router = await fleet.router({"a": "x", "b": "x"}, anycast)
    with pytest.raises(NoAgentAvailable):
        await router.call({"job": 0}, capability="x", wait=None)
    assert fleet.requests == [("a", 0), ("b", 0)]


# -- broken agents


@pytest.mark.parametrize("status", [302, 401, 403, 404, 405, 429, 500])
async def test_a_broken_agent_is_ejected_and_jobs_wait_for_the_others(fleet, router_time, status, caplog):
    fleet.responses["broken"] = always(status)
    router = await fleet.router({"good": "x", "broken": "x"}, max_connections=1, failure_threshold=100)
    await fleet.submit(router, "long")
    assert await outcomes_of(router, 5) == {status: 5}
    assert "Jobs for 'x' avoid 'broken' for 1 s" in caplog.text
    await fleet.submit(router, "next")
    await fleet.finish("long")
    assert await fleet.agent_of("next") == "good"
    del fleet.responses["broken"]
    await fleet.submit(router, "last")
    router_time.now += 1
    assert await fleet.agent_of("last") == "broken"


async def test_bad_jobs_and_cancelled_calls_eject_nobody(fleet):
    fleet.responses["a"] = always(422)
    router = await fleet.router({"a": "x", "b": "x", "c": "x"})
    await fleet.submit(router, "cancelled")
    fleet.responses["c"] = always(200)
    for job in range(8):
        fleet.tasks.append(asyncio.ensure_future(router.call({"job": job}, capability="x")))
    await until(lambda: len(fleet.requests) == 9)
    for task in fleet.tasks:
        task.cancel()
    await asyncio.wait(fleet.tasks)
    assert not router._fleets.ejections._errors


@pytest.mark.usefixtures("router_time")
async def test_at_most_half_of_the_agents_are_ejected(fleet):
    fleet.responses = dict.fromkeys("abcd", always(404)) | {"good": always(200)}
    router = await fleet.router(dict.fromkeys(fleet.responses, "x"))
    await outcomes_of(router, 25)
    assert await outcomes_of(router, 10) == {404: 5, 200: 5}


@pytest.mark.usefixtures("router_time")
async def test_no_agent_stays_ejected_once_all_are_failing(fleet):
    fleet.responses = {"a": always(404), "b": always(200)}
    router = await fleet.router({"a": "x", "b": "x"})
    await outcomes_of(router, 10)
    fleet.responses = {"a": always(200), "b": always(404)}
    assert await outcomes_of(router, 3) == {404: 3}
    assert await outcomes_of(router, 1) == {200: 1}


async def test_an_ejected_agent_gets_no_job_while_the_other_restarts(fleet):
    fleet.responses = {"a": always(404), "b": always(200)}
    router = await fleet.router({"a": "x", "b": "x"})
    await outcomes_of(router, 10)
    await router.registry.register_local("b", "b", DOWN, ["x"])
    for _ in range(10):
        with pytest.raises(NoAgentAvailable):
            await router.call({"job": 0}, capability="x")


@pytest.mark.usefixtures("router_time")
async def test_an_agent_with_unreadable_replies_is_ejected_until_it_moves(fleet):
    fleet.responses = {"a": lambda _: web.Response(text="<", content_type="application/json"), "b": always(200)}
    router = await fleet.router({"a": "x", "b": "x"})
    for _ in range(20):
        with contextlib.suppress(json.JSONDecodeError):
            await router.call({"job": 0}, capability="x")
    assert fleet.requests.count(("a", 0)) == 5
    await router.registry.register_local("a", "a", f"{fleet.url}/moved", ["x"])
    await fleet.submit(router, 1)
    assert await fleet.agent_of(1) == "moved"


async def test_an_ejection_holds_for_one_capability(fleet):
    fleet.responses = {"a": always(404), "b": always(200)}
    router = await fleet.router({"a": "xy", "b": "xy"})
    await outcomes_of(router, 10)
    del fleet.responses["a"]
    await fleet.submit(router, 1, "y")
    assert await fleet.agent_of(1) == "a"


async def test_a_failed_call_keeps_no_message_alive(fleet):
    class Job(dict):
        pass

    def decline(_):
        raise RetryLater(1)

    fleet.responses["b"] = always(200)
    router = await fleet.router({"a": "x", "b": "x"}, anycast="first")
    router.register_agent("a", decline)
    job = Job(job=0)
    reference = weakref.ref(job)
    gc.disable()
    try:
        await router.call(job, capability="x")
        del job
        assert reference() is None
    finally:
        gc.enable()


# -- large fleets


@pytest.fixture(params=["distributed", "service"])
def large(request, tmp_path):
    """A router among 1,000 agents, with functions that register and unregister one."""
    router = MessageRouter(DiscoveringPeers())
    if request.param == "service":
        registry = router.registry = ServiceRegistry(tmp_path, auto_save=False)
    else:
        registry = router.registry = DistributedRegistry("gateway")

    async def register(agent, capability="cap"):
        if request.param == "service":
            registry.register(agent, agent, f"http://{agent}", [capability])
        else:
            await registry.register_local(agent, agent, f"http://{agent}", [capability])

    def unregister(agent):
        if request.param == "service":
            registry.unregister(agent)
        else:
            registry.unregister_local(agent)

    async def serve(jobs):
        router.peer_service.reached.clear()
        for _ in range(jobs):
            await router.call({}, capability="cap")
        return Counter(router.peer_service.reached)

    async def fill():
        for number in range(1000):
            await register(f"agent-{number}")

    return SimpleNamespace(router=router, register=register, unregister=unregister, serve=serve, fill=fill)


async def test_32_agents_take_turns_without_a_listing_for_each_job(large, router_time):
    await large.fill()
    with patch.object(fleets.Fleets, "refresh", autospec=True, side_effect=fleets.Fleets.refresh) as refresh:
        assert Counter((await large.serve(320)).values()) == {10: 32}
        router_time.now += 60
        await large.serve(100)
    assert refresh.call_count == 2


async def test_each_router_has_its_own_rotation(large):
    await large.fill()
    first = await large.serve(32)
    other = MessageRouter(service := DiscoveringPeers())
    other.registry = large.router.registry
    for _ in range(32):
        await other.call({}, capability="cap")
    assert len(first.keys() & service.reached) < 12


@pytest.mark.usefixtures("router_time")
async def test_an_agent_that_has_left_a_large_fleet_gets_no_further_job(large):
    await large.fill()
    gone, retrained, *_ = await large.serve(32)
    large.unregister(gone)
    await large.register(retrained, "other")
    served = await large.serve(64)
    assert len(served) == 32
    assert served.keys().isdisjoint([gone, retrained])


async def test_a_large_fleet_that_is_busy_uses_a_new_agent(large, router_time):
    await large.fill()
    service = large.router.peer_service
    service.down = {f"agent-{number}" for number in range(1000)}
    service.act = hang
    busy = asyncio.gather(*(large.router.call({}, capability="cap") for _ in range(1000)))
    await until(lambda: len(service.sent) == 1000)
    await large.register("new")
    router_time.now += 0.25
    assert await large.serve(1) == {"new": 1}
    busy.cancel()
    await asyncio.wait([busy])
    busy.exception()


async def test_an_override_of_the_search_is_asked_for_every_job(large):
    await large.fill()
    await large.serve(1)
    registry = large.router.registry
    registry.__class__ = type("Filtered", (type(registry),), {"find_by_capability": lambda *_: agents.agents})
    agents = Agents(*(f"other-{number}" for number in range(100)))
    large.router.registry = registry
    await large.serve(1)
    agents = Agents("only")
    assert await large.serve(1) == {"only": 1}


@pytest.mark.usefixtures("router_time")
async def test_agents_with_an_open_breaker_are_not_tried_and_do_not_count(fleet):
    fleet.responses["up"] = always(200)
    router = await fleet.router({}, failure_threshold=1, recovery_timeout=600)
    for number in range(80):
        await router.registry.register_local(f"down-{number}", "Down", DOWN, ["x"])
    for tried in (32, 64, 80, 80):
        with pytest.raises(NoAgentAvailable):
            await router.call({"job": 0}, capability="x")
        metrics = (await fleet.pool.get_metrics()).values()
        assert sum(each["total_requests"] + each["circuit_breaks"] for each in metrics) == tried


async def test_the_open_breakers_of_another_service_do_not_count_either():
    def send_message(peer, *_, registry_address):
        if peer != "up":
            raise CircuitBreakerOpenError(peer)
        return peer

    router = router_for(SimpleNamespace(peers={}, send_message=send_message), *map(str, range(100)), "up")
    assert await router.call({}, capability="cap") == "up"


async def test_the_balancer_forgets_agents_that_are_gone():
    class Id(str):
        __slots__ = ("__weakref__",)

    router = router_for(DiscoveringPeers(), first := Id("first"))
    reference = weakref.ref(first)
    del first
    for number in range(2000):
        await router.call({}, capability="cap")
        router.peer_service = DiscoveringPeers()
        router.registry = Agents(f"agent-{number}")
    assert reference() is None
