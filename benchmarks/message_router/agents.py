"""Request and response between two agents of one process, beside what one writes by hand for it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from time import thread_time_ns
from typing import Any

from peercore.bench.harness import PEERCORE
from peercore.bench.message_router import PEER, Message, RouterBench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, interleave

ALONE = "its handler awaited directly"
BY_HAND = "a queue for the agent and a future for the reply"


class Inboxes:
    """Agents with a task and an inbox each: how plain asyncio lets them reply to each other."""

    def __init__(self) -> None:
        self._inbox: asyncio.Queue[tuple[Message, asyncio.Future[Any]]] = asyncio.Queue()
        self._task = asyncio.get_running_loop().create_task(self._serve())

    async def _serve(self) -> None:
        while True:
            message, reply = await self._inbox.get()
            reply.set_result(await handle(message))

    async def request(self, agent_id: str, message: Message) -> Any:
        """Put the message into the agent's inbox and wait for its reply."""
        reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._inbox.put_nowait((message, reply))
        return await reply

    def close(self) -> None:
        """End the agent."""
        self._task.cancel()


async def handle(message: Message) -> int:
    """Reply as an agent that need not wait does."""
    return len(message)


async def drive_requests(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for one request and its reply each."""
    inboxes = None if hasattr(router, "request") else Inboxes()
    target = inboxes or router
    start = thread_time_ns()
    for message in messages:
        if await target.request(PEER, message) != 3:
            raise ResultsDiffer("a request had the wrong reply")
    taken = thread_time_ns() - start
    if inboxes is not None:
        inboxes.close()
    return taken


async def drive_handler(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for awaiting the handler itself, with no router: the least that a request can take."""
    start = thread_time_ns()
    for message in messages:
        if await handle(message) != 3:
            raise ResultsDiffer("the handler gave the wrong reply")
    return thread_time_ns() - start


def request_rows(bench: RouterBench) -> list[Row]:
    """`request` of a handler that does not wait."""

    def make() -> Any:
        router = bench.router(bench.native, [])
        router.register_agent(PEER, handle)
        return router

    count = bench.messages // 5
    sides = [
        bench.side(PEERCORE, drive_requests, make, bench.native, count),
        bench.side(ALONE, drive_handler, object, bench.native, count),
        bench.side(BY_HAND, drive_requests, object, bench.native, count),
    ]
    samples = interleave(sides, bench.rounds)
    return [compared("request and reply between two agents of a process", side, samples) for side in (BY_HAND, ALONE)]
