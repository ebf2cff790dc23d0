"""Sends one message to several peers concurrently, but creates no task while no send has to wait.

A task costs more than a whole send that returns at once. The caller's own task therefore sends to one peer after the
other. When a send suspends for the first time, worker tasks take over the remaining peers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from functools import partial
from operator import length_hint
from time import monotonic
from typing import Any

from peercore.routing.delivery import Outcome

OnWait = Callable[[], None] | None
Send = Callable[[str, Any, str, OnWait], Awaitable[Outcome]]
"""Takes the recipient, the message, the peer to hand it to, and a callback for the send's first suspension."""

_MAX_BUSY_S = 0.005
"""How long sends that never wait may block the event loop."""


async def fan_out(send: Send, message: Any, peers: Collection[str], concurrency: int) -> dict[str, Outcome]:
    """Send to `peers`, and return the outcomes in their order. An exception from `send` cancels all other sends."""
    outcomes: dict[str, Outcome] = {}
    pending = iter(peers)
    workers: list[asyncio.Task[None]] = []
    add_workers = partial(_add_workers, workers, send, message, peers, pending, outcomes, concurrency - 1)
    yield_at = monotonic() + _MAX_BUSY_S
    try:
        for peer in pending:
            outcomes[peer] = await send(peer, message, peer, add_workers)
            if workers:
                # One more takes the place of the caller's task, which only watches for exceptions from here on.
                _add_workers(workers, send, message, peers, pending, outcomes, concurrency)
                done, _ = await asyncio.wait(workers, return_when=asyncio.FIRST_EXCEPTION)
                for worker in done:
                    worker.result()
            elif monotonic() > yield_at:
                yield_at = await _yield_to_loop()
    except BaseException as error:
        for worker in workers:
            worker.cancel()
        if workers and not isinstance(error, GeneratorExit):
            await asyncio.gather(*workers, return_exceptions=True)
        raise
    return outcomes


def _add_workers(
    workers: list[asyncio.Task[None]],
    send: Send,
    message: Any,
    peers: Collection[str],
    pending: Iterator[str],
    outcomes: dict[str, Outcome],
    max_count: int,
) -> None:
    """Start workers for the pending peers, until there are `max_count` workers."""
    yield_at = monotonic() + _MAX_BUSY_S

    async def work() -> None:
        nonlocal yield_at
        for peer in pending:
            outcomes[peer] = await send(peer, message, peer, None)
            if monotonic() > yield_at:
                yield_at = await _yield_to_loop()

    count = min(max_count - len(workers), length_hint(pending))
    if count and (loop := asyncio._get_running_loop()):  # under another async library the sends stay sequential
        for peer in peers:  # fix the order of the outcomes, since the sends may end in any order
            outcomes.setdefault(peer, False)
        workers.extend(loop.create_task(work()) for _ in range(count))


async def _yield_to_loop() -> float:
    """Let other tasks run, and return the time at which to do so again."""
    if asyncio._get_running_loop() is not None:
        await asyncio.sleep(0)
    return monotonic() + _MAX_BUSY_S
