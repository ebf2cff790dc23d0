"""The example's gateway in the test's own process, with HTTP agents whose jobs end only when the test lets them."""

import asyncio
import importlib.util
import itertools
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from types import ModuleType, SimpleNamespace

from aiohttp import web
from deployments import EXAMPLES
from fastapi import HTTPException
from waiting import SAFETY_S, until

from peercore.services.distributed_registry import DistributedRegistry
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
            runner = web.ServerRunner(web.Server(agent.serve, handler_cancellation=True, access_log=None))
            await runner.setup()
            self._stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            name, url = f"agent-{len(self.agents)}", f"http://127.0.0.1:{runner.addresses[0][1]}"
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
        if isinstance(error := caller.exception(), HTTPException) and error.status_code == 502:
            return "error"
        if "queued" in (reply := caller.result()):
            return (await self._gateway.queued_job(reply["queued"]))["status"]
        assert reply == {"text": text.upper()}
        return "reply"


def _load_gateway() -> ModuleType:
    """Import a new copy of the gateway, whose registry does not gossip."""
    spec = importlib.util.spec_from_file_location("gateway", EXAMPLES / "dispatcher/gateway.py")
    gateway = importlib.util.module_from_spec(spec)
    sys.modules["cluster"] = SimpleNamespace(joined_registry=lambda: nullcontext(DistributedRegistry("gateway")))
    try:
        spec.loader.exec_module(gateway)
    finally:
        del sys.modules["cluster"]
    return gateway


@asynccontextmanager
async def running_gateway() -> AsyncIterator[Ledger]:
    """Run the gateway, with its queue in the working directory. A job is queued after waiting for a second."""
    gateway = _load_gateway()
    gateway.router.peer_service = HttpPeerService(
        gateway.pool, path="/run", busy_statuses=[503], max_connections=MAX_CONNECTIONS, connect_timeout=1
    )
    async with AsyncExitStack() as agents, gateway.lifespan(gateway.app):
        ledger = Ledger(gateway, agents)
        try:
            yield ledger
        finally:
            ledger.may_finish.set()  # the gateway's shutdown waits for running jobs
            await asyncio.gather(*ledger.callers.values(), return_exceptions=True)
