"""The example's gateway with a good tenant beside one that is over its quota, sends bad jobs, or has a backlog.

Each bad tenant has a gateway and agents of its own, and all run at once, since they mostly wait.
"""

import asyncio
import itertools
import random
from collections import Counter
from contextlib import AsyncExitStack, chdir, suppress
from functools import partial

import pytest
from aiohttp import web
from dispatcher_ledger import Gateway, configure, serve

from peercore.pool.errors import ClientError
from peercore.services.message_router import HttpPeerService
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig

AGENTS, SLOTS = 2, 3
DURATION_S = 12


class Agent:
    """A job's text is its number, and then its duration or the status with which it fails."""

    def __init__(self):
        self.runs = Counter()
        self.running = self.most_running = 0

    async def serve(self, request):
        text = (await request.json())["text"]
        outcome = text.split()[1]
        if outcome == "429":
            return web.Response(status=429, headers={"Retry-After": "60"})
        self.runs[text] += 1
        if outcome.isdigit():
            return web.Response(status=int(outcome))
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        try:
            await asyncio.sleep(float(outcome))
        finally:
            self.running -= 1
        return web.json_response({"text": text})


class Tenants:
    """One gateway, without its server."""

    def __init__(self, folder):
        folder.mkdir()
        with chdir(folder):
            self.gateway = gateway = Gateway(configure(folder, ["east"], [])["east"]).module
        gateway.queue = PersistentOfflineQueue(str(folder / "jobs.db"))
        gateway.results = PersistentOfflineQueue(str(folder / "results.db"))
        gateway.limiter.set_config("bad", RateLimitConfig(requests_per_minute=10**8, burst_size=10**8))
        gateway.limiter.set_config("good", RateLimitConfig(requests_per_minute=10**8, burst_size=10**8))
        # With the default breaker, which five errors open.
        gateway.router.peer_service = HttpPeerService(gateway.pool, max_connections=SLOTS)
        self.agents = [Agent() for _ in range(AGENTS)]
        self.bad_jobs = 0
        self._numbers = itertools.count()

    def submit(self, tenant, outcome):
        return self.gateway.submit(self.gateway.Job(kind="upper", text=f"{next(self._numbers)} {outcome}"), tenant)

    async def submit_bad(self, outcome):
        self.bad_jobs += 1
        with suppress(ClientError):
            await self.submit("bad", outcome)

    async def good_replies(self, max_s, seed):
        """Send jobs of up to `max_s` at a third of the capacity, and return what each caller is told."""
        chance, mean_s = random.Random(seed), 0.75 * max_s
        calls = []
        for _ in range(int(DURATION_S * AGENTS * SLOTS / 3 / mean_s)):
            await asyncio.sleep(3 * mean_s / (AGENTS * SLOTS))
            calls.append(asyncio.create_task(self.submit("good", f"{chance.uniform(max_s / 2, max_s):.3f}")))
        return await asyncio.gather(*calls, return_exceptions=True)

    async def run(self, bad_tenant, max_s, seed):
        """Return how the good tenant's calls have ended. A queued job is one whose call has failed."""
        async with AsyncExitStack() as stack, self.gateway.lifespan(self.gateway.app):
            for number, agent in enumerate(self.agents):
                await self.gateway.registry.register_local(str(number), "", await serve(stack, agent.serve), ["upper"])
            misbehaving = asyncio.create_task(bad_tenant(self))
            replies = await self.good_replies(max_s, seed)
            assert not misbehaving.done()
            misbehaving.cancel()
            await asyncio.wait([misbehaving])
            await self.gateway.queue.purge()
        assert self.bad_jobs >= 3
        assert max(sum((agent.runs for agent in self.agents), Counter()).values()) == 1
        assert max(agent.most_running for agent in self.agents) <= SLOTS
        return {repr(reply) if isinstance(reply, Exception) else next(iter(reply)) for reply in replies}


async def ten_a_second(outcome, tenants):
    async with asyncio.TaskGroup() as calls:
        while True:
            calls.create_task(tenants.submit_bad(outcome))
            await asyncio.sleep(0.1)


async def from_loops(count, outcome, tenants):
    async def loop():
        while True:
            await tenants.submit_bad(outcome)
            await asyncio.sleep(0.005)  # a client's round trip; it also leaves some CPU time to the other gateways

    await asyncio.gather(*(loop() for _ in range(count)))


async def with_a_backlog(tenants):
    """Queue more work than the test has time for."""
    for number in range(100):
        payload = {"job": {"kind": "upper", "text": f"queued-{number} 1.5"}, "trace": {}}
        await tenants.gateway.queue.enqueue("bad", "upper/bad", "upper", payload, max_retries=1)
        tenants.bad_jobs += 1
    await asyncio.Event().wait()


BAD_TENANTS = {
    **{f"{status}, ten a second": partial(ten_a_second, status) for status in (429, 404, 500)},
    **{
        f"{status}, {count} loops": partial(from_loops, count, status) for status in (429, 404, 500) for count in (1, 8)
    },
    "a backlog": with_a_backlog,
}
# Priorities tell a flood of live calls only from a tenant that sends fewer, as the good one does with long jobs.
FLOOD = {"a flood of good jobs": partial(ten_a_second, 1.5)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("max_s", "tenants"),
    [(2, BAD_TENANTS | FLOOD), pytest.param(0.2, BAD_TENANTS, marks=pytest.mark.extended)],
    ids=["long jobs", "short jobs"],
)
async def test_a_good_tenants_calls_all_succeed_beside_any_bad_one(tmp_path, max_s, tenants):
    gateways = [Tenants(tmp_path / str(number)) for number in range(len(tenants))]
    runs = [each.run(bad, max_s, seed) for seed, (each, bad) in enumerate(zip(gateways, tenants.values(), strict=True))]
    ends = dict(zip(tenants, await asyncio.gather(*runs), strict=True))
    assert ends == {name: {"text"} for name in tenants}
