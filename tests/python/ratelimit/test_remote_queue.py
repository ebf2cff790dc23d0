"""Callers of `acquire` on Redis share round trips, and still return in their order of arrival."""

import asyncio
import random
import threading

import pytest
from limiter_stores import command, limiter_on
from waiting import until

from benchmarks import servers
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

pytestmark = pytest.mark.integration


@pytest.fixture
def server():
    with servers.redis() as server:
        yield server


def script_calls(server):
    return int(command(server, "INFO", "commandstats").split(b"cmdstat_evalsha:calls=")[1].split(b",")[0])


def line_up(limiter, costs, served):
    """Start a caller for each cost. Each appends its number to `served` when it has its tokens."""

    async def call(number, cost):
        await limiter.acquire("k", cost)
        served.append(number)

    return [asyncio.create_task(call(number, cost)) for number, cost in enumerate(costs)]


async def cancel(tasks):
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


async def tokens_left(limiter):
    await limiter.allow("another key")  # a round trip, after which cancelled callers have given their tokens back
    allowed, info = await limiter.check_rate_limit("k")
    return info["remaining"] + allowed


async def test_callers_that_a_full_bucket_covers_need_two_round_trips(server):
    limiter, served = limiter_on(server.url, 1000, max_waiters=0), []
    await limiter.allow("warm")
    before = script_calls(server)
    await asyncio.gather(*line_up(limiter, [3] * 200, served))
    assert script_calls(server) - before == 2
    assert served == list(range(200))
    assert (await limiter.get_stats())["allowed"] == 201
    assert await tokens_left(limiter) == 400


@pytest.mark.parametrize("limit", ["burst", "window"])
async def test_nobody_asks_behind_a_caller_that_is_not_covered(server, limit):
    config = RateLimitConfig(0.001, 10) if limit == "burst" else RateLimitConfig(10, 100, window_seconds=3600)
    limiter = TokenBucketRateLimiter(config, store=server.url, store_timeout=30, enforce_window=limit == "window")
    served, asked, ask = [], [], limiter._remote.ask
    limiter._remote.ask = lambda limiter, key, cost: asked.append(cost) or ask(limiter, key, cost)
    tasks = line_up(limiter, [2, 3, 4, 5, 1], served)
    await until(lambda: limiter._waiting.count == 2)
    assert served == [0, 1, 2]
    assert 1 not in asked
    await cancel(tasks)


async def test_a_caller_gives_its_tokens_back_if_another_process_took_those_of_one_ahead(server):
    limiter, other = (limiter_on(server.url, 10, name="shared") for _ in range(2))
    served, ask = [], limiter._remote.ask

    async def ask_and_lose_tokens(limiter, key, cost):
        reply = await ask(limiter, key, cost)
        if cost == 1:
            assert await other.allow("k", 6)
        return reply

    limiter._remote.ask = ask_and_lose_tokens
    tasks = line_up(limiter, [1, 5, 2], served)
    await until(lambda: limiter._waiting.count == 2)
    assert served == [0]
    await limiter.refund("k", 2)  # enough for the 5 only if the 2 came back
    await tasks[1]
    assert served == [0, 1]
    await limiter.refund("k", 2)
    await tasks[2]
    stats = await limiter.get_stats()
    assert (stats["allowed"], stats["denied"]) == (3, 0)
    assert await tokens_left(limiter) == 0


@pytest.mark.parametrize("ending", ["served", "cancelled"])
async def test_a_caller_whose_reply_is_early_holds_its_tokens_until_its_turn(server, ending):
    limiter = limiter_on(server.url, 10)
    served, answered, ask, resume = [], [], limiter._remote.ask, asyncio.Event()

    async def ask_slowly(limiter, key, cost):
        if cost == 2:
            await resume.wait()
        reply = await ask(limiter, key, cost)
        answered.append(cost)
        return reply

    limiter._remote.ask = ask_slowly
    tasks = line_up(limiter, [1, 2, 3], served)
    await until(lambda: answered == [1, 3])
    assert served == [0]
    if ending == "cancelled":
        await cancel([tasks.pop()])
    resume.set()
    await asyncio.gather(*tasks)
    assert served == list(range(len(tasks)))
    assert await tokens_left(limiter) == {"served": 4, "cancelled": 7}[ending]


@pytest.mark.parametrize("seed", range(5))
async def test_order_and_tokens_are_exact_among_cancellations_and_another_process(server, seed):
    chance = random.Random(seed)
    limiter, other = (limiter_on(server.url, 10_000, name="shared") for _ in range(2))
    assert await other.allow("k", 9900)
    costs, served, supplied = [chance.randint(1, 9) for _ in range(200)], [], 100
    tasks = line_up(limiter, costs, served)
    while not all(task.done() for task in tasks):
        chance.choice(tasks).cancel()
        refund, taken = chance.randint(1, 60), chance.randint(1, 40)
        await limiter.refund("k", refund)
        for _ in range(chance.randint(0, 8)):
            await asyncio.sleep(0)
        supplied += refund - taken * await other.allow("k", taken)
    assert served == sorted(served) == [number for number, task in enumerate(tasks) if not task.cancelled()]
    assert await tokens_left(limiter) == supplied - sum(costs[number] for number in served)
    assert (limiter._waiting.count, limiter._wait_queues) == (0, {})


async def test_callers_on_several_loops_take_exactly_their_tokens(server):
    limiter, ready = limiter_on(server.url, 1000), threading.Barrier(4)

    async def callers():
        ready.wait()
        await asyncio.gather(*line_up(limiter, [2] * 100, []))

    await asyncio.gather(*(asyncio.to_thread(asyncio.run, callers()) for _ in range(4)))
    assert await tokens_left(limiter) == 200


@pytest.mark.parametrize(("policy", "count"), [("local", 11), ("allow", 20), ("deny", 1)])
async def test_an_outage_among_covered_callers_keeps_their_order(server, policy, count):
    limiter = limiter_on(server.url, 10, on_store_error=policy, store_timeout=0.5)
    served, ask = [], limiter._remote.ask

    async def ask_and_stop_the_server(limiter, key, cost):
        limiter._remote.ask = ask
        reply = await ask(limiter, key, cost)
        server.kill()
        return reply

    limiter._remote.ask = ask_and_stop_the_server
    tasks = line_up(limiter, [1] * 20, served)
    await until(lambda: len(served) + limiter._waiting.count == 20)
    assert served == list(range(count))
    await cancel(tasks)
