"""What one caller's refusals, errors and backlog mean for the others, and how calls outlast an agent's restart."""

import asyncio
from unittest.mock import Mock

import pytest
from aiohttp import web
from http_fleet import DOWN, always, outcomes_of, retry_after, while_busy
from router_peers import DiscoveringPeers, hang, router_for
from waiting import until

from peercore.errors import NoAgentAvailable
from peercore.pool.errors import ServerError, TooManyRequests
from peercore.services.message_router import HttpPeerService

OVER_QUOTA = always(429, **retry_after(60))


def waiting(router):
    return router._call_figures()["waiting_calls"].get("x", 0)


def ejected(router, capability="x"):
    return router._call_figures()["ejected_agents"][capability]


def attempts(fleet, job):
    return [agent for agent, each in fleet.requests if each == job]


# -- 429


async def test_a_job_over_its_quota_tries_each_agent_and_limits_none(fleet):
    fleet.job_responses = {"greedy": OVER_QUOTA, "good": always(200)}
    router = await fleet.router({"a": "x", "b": "xy"})
    with pytest.raises(NoAgentAvailable, match="had room") as raised:
        await router.call({"job": "greedy"}, capability="x", wait=0.3)
    assert isinstance(raised.value.__cause__, TooManyRequests)
    for capability in "xxy":
        await router.call({"job": "good"}, capability=capability, wait=0)
    assert (attempts(fleet, "greedy"), attempts(fleet, "good")) == ([*"ab"], [*"abb"])


async def test_a_429_among_busy_statuses_limits_the_agent(fleet):
    fleet.job_responses["first"] = OVER_QUOTA
    router = await fleet.router({"a": "x"}, busy_statuses=[429])
    for job in "first", "second":
        with pytest.raises(NoAgentAvailable):
            await router.call({"job": job}, capability="x", wait=0)
    assert fleet.requests == [("a", "first")]


async def test_a_throttled_job_tries_32_agents(fleet):
    fleet.job_responses["greedy"] = OVER_QUOTA
    router = await fleet.router({f"agent-{number}": "x" for number in range(40)})
    await fleet.submit(router, "greedy")
    await until(lambda: waiting(router))
    assert len(attempts(fleet, "greedy")) == len(set(attempts(fleet, "greedy"))) == 32


async def test_a_throttled_job_returns_after_its_retry_after(fleet):
    fleet.responses["a"] = lambda _: web.Response(
        status=429 if len(fleet.requests) < 3 else 200, headers=retry_after(0)
    )
    await (await fleet.router({"a": "x"})).call({"job": 0}, capability="x")
    assert len(fleet.requests) == 3


@pytest.mark.parametrize("agent", ["a", "b"], ids=["moved", "new"])
async def test_throttled_jobs_return_for_another_agent(fleet, agent):
    fleet.responses["a"] = OVER_QUOTA
    router = await fleet.router({"a": "x"})
    for job in range(3):
        await fleet.submit(router, job)
    await until(lambda: waiting(router) == 3)
    await router.registry.register_local(agent, agent, f"{fleet.url}/other", ["x"])
    assert [await fleet.agent_of(job) for job in range(3)] == ["other"] * 3


async def test_a_throttled_job_takes_an_agent_whose_refusal_has_ended(fleet):
    fleet.responses["a"] = OVER_QUOTA
    fleet.responses["b"] = lambda _: (
        web.Response(status=503, headers=retry_after(0)) if len(fleet.requests) < 3 else None
    )
    await fleet.submit(await fleet.router({"a": "x", "b": "x"}), 0)
    assert (await fleet.agent_of(0), attempts(fleet, 0)) == ("b", [*"abb"])


@pytest.mark.parametrize("is_stream", [False, True])
async def test_a_free_slot_goes_to_a_throttled_job_before_the_callers_next(fleet, is_stream):
    async def one_after_the_other():
        for job in "first", "next":
            reply = await router.call({"job": job}, capability="x", read_response=not is_stream)
            if is_stream:
                await reply.read()

    fleet.responses["a"] = while_busy(429, **retry_after(60))
    router = await fleet.router({"a": "x"})
    fleet.tasks.append(asyncio.create_task(one_after_the_other()))
    await fleet.agent_of("first")
    await fleet.submit(router, "throttled")
    await until(lambda: waiting(router))
    for job in "first", "throttled", "next":
        await fleet.finish(job)
    assert [job for _, job in fleet.requests[:3]] == ["first", "throttled", "throttled"]


async def test_a_429_that_crosses_a_reply_does_not_miss_the_free_slot(fleet):
    class SlowToRefuse(HttpPeerService):
        async def send_message(self, *arguments, **keywords):
            try:
                return await super().send_message(*arguments, **keywords)
            except TooManyRequests:
                await asyncio.wait([first])
                raise

    fleet.responses["a"] = while_busy(429, **retry_after(60))
    router = await fleet.router({"a": "x"})
    router.peer_service = SlowToRefuse(fleet.pool)
    first = await fleet.submit(router, "first")
    await fleet.agent_of("first")
    await fleet.submit(router, "second")
    await until(lambda: attempts(fleet, "second"))
    await fleet.finish("first")
    await fleet.finish("second")


async def test_a_job_over_its_quota_is_not_sent_again_for_every_success_of_others(fleet):
    fleet.job_responses = {"greedy": OVER_QUOTA, "good": always(200)}
    router = await fleet.router({"a": "x"})
    await fleet.submit(router, "greedy")
    for _ in range(10):
        await until(lambda: waiting(router))
        await router.call({"job": "good"}, capability="x")
    assert len(attempts(fleet, "greedy")) == 4


async def test_a_throttled_job_gives_up_when_its_agent_leaves(fleet):
    fleet.responses["a"] = OVER_QUOTA
    router = await fleet.router({"a": "x"})
    call = await fleet.submit(router, 0)
    await until(lambda: waiting(router))
    router.registry.unregister_local("a")
    with pytest.raises(NoAgentAvailable):
        await call


@pytest.mark.parametrize("status", [429, 503])
async def test_a_call_without_a_limit_ends_when_its_pool_stops(fleet, status):
    fleet.responses["a"] = always(status, **retry_after(60))
    router = await fleet.router({"a": "x"})
    call = await fleet.submit(router, 0, wait=None)
    await until(lambda: waiting(router))
    await fleet.pool.stop()
    with pytest.raises(NoAgentAvailable, match="the pool was stopped"):
        await call


async def test_a_call_that_is_connecting_does_not_restart_a_stopped_pool(fleet):
    router = await fleet.router({"a": "x", "b": "x"})
    call = await fleet.submit(router, 0)
    await fleet.pool.stop()
    await asyncio.wait([call])
    assert call.exception()
    assert await fleet.pool.get_metrics() == {}


# -- priorities


async def test_a_lower_priority_goes_first_and_equal_ones_in_order(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1)
    await fleet.submit(router, "running", priority=9)
    for job, priority in [("last", 10**30), ("nine", 9), ("five", 5), ("first", -1), ("four", 4)]:
        await fleet.submit(router, job, priority=priority)
    await fleet.submit(router, "default")
    await fleet.submit(router, "five again", priority=5)
    for job in "running", "first", "four", "five", "default", "five again", "nine", "last":
        await fleet.finish(job)


async def test_a_cancelled_backlog_of_any_size_frees_its_slot(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1)
    running = await fleet.submit(router, "running")
    backlog = [asyncio.ensure_future(router.call({}, capability="x")) for _ in range(5000)]
    await fleet.submit(router, "last")
    for call in running, *backlog:
        call.cancel()
    assert await fleet.agent_of("last") == "a"
    await asyncio.wait(backlog)


# -- errors


async def test_an_ejection_after_a_status_is_short_and_doubles(fleet, router_time, caplog):
    fleet.responses = {"a": always(404), "b": always(200)}
    router = await fleet.router({"a": "x", "b": "x"})
    await outcomes_of(router, 10)
    for seconds in 1, 2, 4:
        assert f"avoid 'a' for {seconds} s" in caplog.text
        router_time.now += seconds - 0.01
        assert await outcomes_of(router, 2) == {200: 2}
        router_time.now += 0.02
        assert await outcomes_of(router, 2) == {200: 1, 404: 1}


@pytest.mark.parametrize("fault", ["status", "cancellation"])
async def test_one_caller_cannot_eject_the_last_reachable_agent(fleet, router_time, fault):
    fleet.job_responses[0] = always(404) if fault == "status" else None
    router = await fleet.router({"a": "x"}, failure_threshold=1, recovery_timeout=600)
    await router.registry.register_local("b", "b", DOWN, ["x"])
    await fleet.submit(router, "first")
    await fleet.submit(router, "second")  # one of the two finds that b is down
    for job in "first", "second":
        await fleet.finish(job)
    for _ in range(12):
        router_time.now += 1.05
        await (outcomes_of(router, 1) if fault == "status" else cancel_after(router, router_time, 1))
    assert ejected(router) == 0
    await fleet.submit(router, "good")
    assert waiting(router) == 1
    router_time.now += 1.05
    assert await fleet.agent_of("good") == "a"


async def test_calls_wait_for_a_breaker_that_responses_have_opened(fleet):
    fleet.job_responses["bad"] = always(500)
    router = await fleet.router({"a": "x"}, failure_threshold=1, recovery_timeout=0.3, half_open_max_calls=1)
    with pytest.raises(ServerError):
        await router.call({"job": "bad"}, capability="x")
    await fleet.submit(router, "bad", priority=8)
    await fleet.submit(router, "good", priority=0)
    await fleet.agent_of("good")
    assert attempts(fleet, "bad") == ["a"]


async def test_no_call_waits_for_a_breaker_that_failed_connections_have_opened(fleet):
    router = await fleet.router({}, failure_threshold=1, recovery_timeout=600)
    await router.registry.register_local("a", "a", DOWN, ["x"])
    for text in "took the message", "open circuit breaker":
        with pytest.raises(NoAgentAvailable, match=text):
            await router.call({"job": 0}, capability="x", wait=None)


async def cancel_after(router, router_time, seconds, overlapping=1):
    calls = [asyncio.ensure_future(router.call({"job": 0}, capability="x", key="a's")) for _ in range(overlapping)]
    await asyncio.sleep(0)
    router_time.now += seconds
    for call in calls:
        call.cancel()
    await asyncio.wait(calls)


@pytest.mark.parametrize(("seconds", "overlapping", "rounds"), [(1, 1, 5), (1, 8, 5), (0.9, 1, None)])
async def test_an_agent_that_hangs_until_its_callers_give_up_is_ejected(
    fleet, router_time, caplog, seconds, overlapping, rounds
):
    router = await fleet.router({"a": "x", "b": "x"})
    for done in range(1, 6):
        await cancel_after(router, router_time, seconds, overlapping)
        assert ejected(router) == (done == rounds)
    assert ("for 10 s, after 5 consecutive errors" in caplog.text) == bool(rounds)


async def test_an_anycast_also_learns_of_a_hung_agent(router_time):
    service = DiscoveringPeers(
        "hung", "good", down=("hung",), act=lambda peer: hang(peer) if peer == "hung" else asyncio.sleep(0)
    )
    router = router_for(service, "hung", "good")
    for _ in range(14):
        sending = asyncio.ensure_future(router.route_message({}, "anycast", capability="cap"))
        for _ in range(3):
            await asyncio.sleep(0)
        router_time.now += 1
        sending.cancel()
        await asyncio.wait([sending])
    assert service.targets.count("hung") == 5


@pytest.mark.usefixtures("router_time")
async def test_an_error_asks_the_balancer_nothing_about_the_other_failing_agents(fleet):
    agents = [f"agent-{number}" for number in range(20)]
    fleet.responses = dict.fromkeys(agents, always(404)) | {"good": always(200)}
    router = await fleet.router(dict.fromkeys(fleet.responses, "x"))
    await outcomes_of(router, 105)
    assert ejected(router) == 11
    router._fleets.ejections._balancer = balancer = Mock(wraps=router._balancer)
    assert await outcomes_of(router, 1) == {404: 1}
    assert len(balancer.mock_calls) <= 5


# -- restarts


@pytest.mark.parametrize("anycast", ["ranked", "round_robin"])
async def test_an_explicit_wait_lasts_until_the_first_agent_registers(fleet, anycast):
    router = await fleet.router({}, anycast, max_connections=1)
    for job in range(3):
        await fleet.submit(router, job, wait=30)
    for wait in ..., None, float("inf"), 0:
        with pytest.raises(NoAgentAvailable, match="no agent has the capability"):
            await router.call({}, capability="x", wait=wait)
    await fleet.register(router, "a", "x")
    for job in range(3):
        await fleet.finish(job)
    assert fleet.requests == [("a", 0), ("a", 1), ("a", 2)]


async def test_an_explicit_wait_outlasts_a_restart_in_order(fleet):
    router = await fleet.router({"a": "x"}, max_connections=1)
    await fleet.submit(router, "running")
    impatient = await fleet.submit(router, "impatient")
    await fleet.submit(router, 0, wait=30)
    await router.registry.register_local("a", "a", DOWN, ["x"])
    await fleet.finish("running")
    with pytest.raises(NoAgentAvailable):
        await impatient
    await fleet.submit(router, 1, wait=30)
    await until(lambda: waiting(router) == 2)
    await fleet.register(router, "a", "x")
    for job in range(2):
        await fleet.finish(job)
    assert fleet.requests == [("a", "running"), ("a", 0), ("a", 1)]


async def test_an_explicit_wait_ends_and_leaves_nothing_behind(fleet):
    router = await fleet.router({})
    with pytest.raises(NoAgentAvailable, match=r"'x' was registered and reachable within 0\.05 s"):
        await router.call({}, capability="x", wait=0.05)
    assert (router._line._timer, router._balancer.stamps) == (None, {})


@pytest.mark.parametrize("predecessor", ["refuses", "fails", "is down"])
async def test_an_agent_with_a_new_endpoint_starts_afresh(fleet, predecessor):
    fleet.responses["a"] = always(503, **retry_after(60)) if predecessor == "refuses" else always(500)
    router = await fleet.router({"a": "xy"}, failure_threshold=1, recovery_timeout=600)
    if predecessor == "is down":
        await router.registry.register_local("a", "a", DOWN, ["x", "y"])
    with pytest.raises((NoAgentAvailable, ServerError)):
        await router.call({"job": 0}, capability="x", wait=0)
    await router.registry.register_local("a", "a", f"{fleet.url}/successor", ["x", "y"])
    await fleet.submit(router, 1, "y", wait=0)
    assert await fleet.agent_of(1) == "successor"


async def test_a_successor_is_not_blamed_for_a_late_refusal(fleet):
    fleet.responses = {"a": always(503, **retry_after(60)), "successor": always(200)}
    router = await fleet.router({"a": "x"})
    late = await fleet.submit(router, "late")
    await router.registry.register_local("a", "a", f"{fleet.url}/successor", ["x"])
    await router.call({"job": "next"}, capability="x")
    await late
    assert attempts(fleet, "late") == ["a", "successor"]
