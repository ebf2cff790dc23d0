"""Races staggered attempts against each other, as Happy Eyeballs (RFC 8305) does.

Trying addresses one by one is slow if the first does not respond, and trying all at once is wasteful. Each attempt
therefore gets a head start before the next one joins it. An attempt reports failure by returning None.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from peercore.base.task_group import TaskGroup


async def first_success[Candidate, Result](
    candidates: Iterable[Candidate],
    attempt: Callable[[Candidate], Coroutine[Any, Any, Result | None]],
    head_start_s: float,
) -> Result | None:
    """Return the first result of ``attempt(candidate)`` that is not None, and cancel the others. An exception ends all.

    The next attempt begins when one has failed, or after `head_start_s`.
    """
    waiting = deque(candidates)
    tasks = TaskGroup()
    pending: set[asyncio.Task[Result | None]] = set()
    try:
        while waiting or pending:
            if waiting:
                pending.add(task := tasks.spawn(attempt(waiting.popleft())))
                task.add_done_callback(lambda each: each.cancelled() or each.exception())  # or the loop would log it
            timeout = head_start_s if waiting else None
            done, pending = await asyncio.wait(pending, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if (result := task.result()) is not None:
                    return result
        return None
    finally:
        await tasks.stop()
