"""HTTP agents whose jobs end when the test says so, for the tests of the balancer."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest
from aiohttp import web
from waiting import until

from peercore.base import clock
from peercore.pool.errors import ServerError, StatusError
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter

DOWN = "http://127.0.0.1:1"


class Fleet:
    """Agents on one server. A job runs until `finish`, unless it or its agent has another response."""

    def __init__(self, pool):
        self.pool = pool
        self.url = ""
        self.responses = {}  # agent -> a function of the number of its running jobs, which may return None
        self.job_responses = {}  # job -> likewise, at any agent
        self.requests = []
        self.running = {}  # job -> its agent and the event that ends it
        self.tasks = []

    async def handle(self, request):
        agent, job = request.path[1:], (await request.json())["job"]
        self.requests.append((agent, job))
        load = sum(each == agent for each, _ in self.running.values())
        respond = self.job_responses.get(job) or self.responses.get(agent)
        if respond and (response := respond(load)) is not None:
            return response
        self.running[job] = agent, (done := asyncio.Event())
        try:
            await done.wait()
        finally:
            del self.running[job]
        return web.json_response(agent)

    async def router(self, agents, anycast="ranked", **options):
        """`agents` has the capabilities of each agent."""
        router = MessageRouter(HttpPeerService(self.pool, **options), anycast=anycast)
        router.registry = DistributedRegistry("gateway")
        for agent, capabilities in agents.items():
            await self.register(router, agent, capabilities)
        return router

    async def register(self, router, agent, capabilities):
        await router.registry.register_local(agent, agent, f"{self.url}/{agent}", list(capabilities))

    async def submit(self, router, job, capability="x", wait=None, **options):
        """Begin a call, which has chosen an agent or joined the line by the time that this returns."""
        call = router.call({"job": job}, capability=capability, wait=wait, **options)
        self.tasks.append(asyncio.ensure_future(call))
        await asyncio.sleep(0)
        return self.tasks[-1]

    async def agent_of(self, job):
        await until(lambda: job in self.running)
        return self.running[job][0]

    async def finish(self, job):
        await self.agent_of(job)
        self.running[job][1].set()
        await until(lambda: job not in self.running)


@pytest.fixture
async def fleet():
    async with PooledConnectionManager() as pool:
        fleet = Fleet(pool)
        runner = web.ServerRunner(web.Server(fleet.handle, handler_cancellation=True), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        fleet.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        yield fleet
        for task in fleet.tasks:
            task.cancel()
        await asyncio.gather(*fleet.tasks, return_exceptions=True)
        await runner.cleanup()


@pytest.fixture
def router_time(monkeypatch):
    """Stop the router's clock. Setting `now` moves it."""
    stopped = SimpleNamespace(now=1000.0)
    monkeypatch.setattr(clock, "monotonic", lambda: stopped.now)
    return stopped


def always(status, **headers):
    return lambda _: web.json_response({}, status=status, headers=headers)


def while_busy(status, **headers):
    return lambda load: web.Response(status=status, headers=headers) if load else None


def retry_after(seconds):
    return {"Retry-After": str(seconds)}


async def outcomes_of(router, count):
    """Return the status of each of so many calls, one after the other."""
    statuses = []
    for _ in range(count):
        try:
            await router.call({"job": 0}, capability="x")
            statuses.append(200)
        except (StatusError, ServerError) as error:
            statuses.append(error.status)
    return Counter(statuses)
