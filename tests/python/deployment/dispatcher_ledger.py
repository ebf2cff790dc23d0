"""The example's gateway in the test's own process, with HTTP agents whose jobs end only when the test lets them."""

import asyncio
import importlib.util
import itertools
import os
import runpy
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from pathlib import Path
from types import ModuleType
from unittest import mock

import httpx
import uvicorn
from aiohttp import web
from deployments import EXAMPLES
from prometheus_client import CollectorRegistry
from waiting import SAFETY_S, until

from benchmarks.servers import free_port
from peercore.pool.errors import ClientError
from peercore.services.message_router import HttpPeerService

MAX_CONNECTIONS = 2
FULL = "full"
"""An agent that takes every job, so only the router's `max_connections` limits it."""
REFUSALS = {
    "429 with Retry-After": (429, {"Retry-After": "1"}),
    "503 with Retry-After": (503, {"Retry-After": "1"}),
    "busy status": (503, {}),
}
"""Agents with one slot, and the response with which they refuse a second job."""
FAILURES = {"500": 500, "404": 404, "bare 429": 429, "disconnect": None}
"""Broken agents, and the status with which they fail each job after starting it."""


def configure(folder: Path, gateways: list[str], agents: list[str]) -> dict[str, dict[str, str]]:
    """Return the environment variables that the example's run.py gives to each process."""
    ports = [free_port() for _ in range(2 * len(gateways) + len(agents))]
    return runpy.run_path(str(EXAMPLES / "dispatcher/run.py"))["configure"](folder, gateways, agents, ports)


class Gateway:
    """A new copy of the example's gateway, with its data in the working directory."""

    def __init__(self, settings: dict[str, str]) -> None:
        self.settings = settings
        self.port = int(settings["UVICORN_PORT"])
        self.as_agent = {"Authorization": f"Bearer {settings['AGENT_TOKEN']}"}
        with (
            mock.patch.dict(os.environ, settings),
            mock.patch("peercore.metrics.prometheus.REGISTRY", CollectorRegistry()),
        ):
            self.cluster = _load("cluster")
            sys.modules.update(cluster=self.cluster, fairness=_load("fairness"))
            try:
                self.module = _load("gateway")
            finally:
                del sys.modules["cluster"], sys.modules["fairness"]

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Gateway]:
        """Run it under uvicorn. `client` sends the requests of the tenant acme."""
        server = uvicorn.Server(uvicorn.Config(self.module.app, port=self.port, log_config=None, ws="none"))
        server.capture_signals = nullcontext
        serving = asyncio.create_task(server.serve())
        try:
            await until(lambda: server.started or serving.done())
            options = {"headers": {"X-Tenant": "acme"}, "timeout": SAFETY_S, "trust_env": False}
            async with httpx.AsyncClient(base_url=self.settings["URL"], **options) as self.client:
                yield self
        finally:
            server.should_exit = True
            await serving

    async def register(self, name: str, url: str, models=("shouter",), slots: int = 10) -> None:
        agent = {"url": url, "models": models, "slots": slots, "kinds": ["upper"]}
        response = await self.client.put(f"/agents/{name}", json=agent, headers=self.as_agent)
        assert response.status_code == 204

    async def until_metric(self, name: str, value: int, *labels: str) -> None:
        """Wait until a sample of /metrics that has these label values has this value."""
        async with asyncio.timeout(SAFETY_S):
            while True:
                for line in (await self.client.get("/metrics")).text.splitlines():
                    is_sample = line.startswith(f"{name}{{") and all(f'"{label}"' in line for label in labels)
                    if is_sample and float(line.split()[-1]) == value:
                        return
                await asyncio.sleep(0.02)


def _load(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, EXAMPLES / f"dispatcher/{name}.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


async def serve(stack: AsyncExitStack, handler) -> str:
    """Start a server that cancels `handler` when its connection closes, and return its URL."""
    runner = web.ServerRunner(web.Server(handler, handler_cancellation=True, access_log=None), shutdown_timeout=0.1)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return f"http://127.0.0.1:{runner.addresses[0][1]}"


class Model:
    """An agent whose streams never end. It `sends` "nothing", "headers", "a length", "a token" or "a flood"."""

    def __init__(self, sends: str) -> None:
        self.sends = sends
        self.started = self.running = self.flooded = 0

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        self.started += 1
        self.running += 1
        try:
            response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
            if self.sends == "a length":
                response.content_length = 1_000_000
            if self.sends != "nothing":
                await response.prepare(request)
            if self.sends == "a token":
                await response.write(b"data: token\n\n")
            while self.sends == "a flood":
                await response.write(b"data: token\n\n" * 10_000)
                self.flooded += 1
            await asyncio.Event().wait()
        except ConnectionError:
            pass
        finally:
            self.running -= 1
        return response

    async def until_blocked(self) -> None:
        """Wait until a flood has filled all buffers on its way."""
        seen = None
        while seen != self.flooded:
            seen = self.flooded
            await asyncio.sleep(0.1)


class Agent:
    """An agent of one of the kinds above. `runs` has every job that it has started."""

    def __init__(self, kind: str, may_finish: asyncio.Event) -> None:
        self.kind = kind
        self.slots = MAX_CONNECTIONS if kind == FULL else int(kind in REFUSALS)
        self.runs: list[str] = []
        self.running: list[str] = []
        self.refusals = 0
        self._may_finish = may_finish

    async def serve(self, request: web.BaseRequest) -> web.Response:
        text = (await request.json())["text"]
        if self.kind in REFUSALS and self.running:
            self.refusals += 1
            status, headers = REFUSALS[self.kind]
            return web.Response(status=status, headers=headers)
        self.runs.append(text)
        if self.kind in FAILURES:
            if (failure := FAILURES[self.kind]) is None:
                request.transport.abort()
            return web.Response(status=failure or 500)
        self.running.append(text)
        try:
            await self._may_finish.wait()
        finally:
            self.running.remove(text)
        return web.json_response({"text": text.upper()})


class Ledger:
    """Submits jobs, and compares what their callers were told with what the agents did."""

    def __init__(self, gateway: ModuleType, stack: AsyncExitStack) -> None:
        self.agents: list[Agent] = []
        self.callers: dict[str, asyncio.Task] = {}
        self.may_finish = asyncio.Event()
        self._gateway, self._stack, self._numbers = gateway, stack, itertools.count()

    async def add_agents(self, *kinds: str) -> None:
        for kind in kinds:
            self.agents.append(agent := Agent(kind, self.may_finish))
            name, url = f"agent-{len(self.agents)}", await serve(self._stack, agent.serve)
            await self._gateway.router.registry.register_local(name, name, url, ["upper"])

    def submit(self, count: int) -> list[str]:
        """Begin `count` calls, each for a tenant of its own so that no rate limit applies, and return their jobs."""
        texts = [f"job {next(self._numbers)}" for _ in range(count)]
        for text in texts:
            job = self._gateway.Job(kind="upper", text=text)
            self.callers[text] = asyncio.create_task(self._gateway.submit(job, text))
        return texts

    def runs(self) -> Counter[str]:
        return Counter(text for agent in self.agents for text in agent.runs)

    def running(self) -> list[str]:
        return [text for agent in self.agents for text in agent.running]

    async def until_full(self) -> None:
        """Wait until every slot has a job, and the callers of all other jobs have their responses."""

        def is_full() -> bool:
            waiting = {text for text, caller in self.callers.items() if not caller.done()} - set(self.running())
            return not waiting and all(len(agent.running) >= agent.slots for agent in self.agents)

        await until(is_full)

    async def settle(self) -> dict[str, str]:
        """Let all jobs finish, check that each has ended properly, and return the outcomes."""
        self.may_finish.set()
        await until(lambda: all(caller.done() for caller in self.callers.values()))
        async with asyncio.timeout(SAFETY_S):
            while (await self._gateway.queue.get_stats()).pending:
                await asyncio.sleep(0.02)
        outcomes, runs = {text: await self._outcome(text) for text in self.callers}, self.runs()
        assert set(outcomes.values()) <= {"reply", "delivered", "error", "failed", "cancelled"}
        assert [text for text, count in runs.items() if count > 1] == []
        assert [text for text, end in outcomes.items() if end != "cancelled" and not runs[text]] == []
        broken = {text for agent in self.agents if agent.kind in FAILURES for text in agent.runs}
        cancelled = {text for text, end in outcomes.items() if end == "cancelled"}
        assert {text for text, end in outcomes.items() if end in ("error", "failed")} == broken - cancelled
        return outcomes

    async def _outcome(self, text: str) -> str:
        caller = self.callers[text]
        if caller.cancelled():
            return "cancelled"
        if isinstance(caller.exception(), ClientError):
            return "error"
        if "queued" in (reply := caller.result()):
            job = await self._gateway.queued_job(reply["queued"], text)
            assert job.get("result") == ({"text": text.upper()} if job["status"] == "delivered" else None)
            return job["status"]
        assert reply == {"text": text.upper()}
        return "reply"


@asynccontextmanager
async def running_ledger(gateway: ModuleType) -> AsyncIterator[Ledger]:
    """Run the gateway without a server. A job is queued after waiting for a second."""
    gateway.router.peer_service = HttpPeerService(
        gateway.pool, busy_statuses=[503], max_connections=MAX_CONNECTIONS, connect_timeout=1
    )
    async with AsyncExitStack() as agents, gateway.lifespan(gateway.app):
        ledger = Ledger(gateway, agents)
        try:
            yield ledger
        finally:
            ledger.may_finish.set()  # the gateway's shutdown waits for running jobs
            await asyncio.gather(*ledger.callers.values(), return_exceptions=True)
