"""Calls a store that may be failing, and logs each outage once as it begins and once as it ends."""

from __future__ import annotations

import asyncio
import functools
import logging
from collections import Counter
from collections.abc import Awaitable, Callable

from peercore.base.backoff import backoff_delay
from peercore.outbox.errors import drop_tracebacks
from peercore.outbox.sender import ends_task

backoff_s = functools.partial(backoff_delay, initial=0.05, maximum=5.0)
"""The delay before the next call, given the number of earlier failures."""


class StoreCalls:
    """Turns the exceptions of a store's calls into None, so a call that succeeds must return something else.

    `log` takes the arguments of `Logger.log`. The future `aborted` ends all retries.
    """

    def __init__(self, counters: Counter[str], log: Callable[..., None], aborted: asyncio.Future[None]) -> None:
        self.failing: set[str] = set()  # the operations whose last call failed
        self._counters = counters
        self._log = log
        self._aborted = aborted

    async def attempt[T](self, operation: str, call: Awaitable[T]) -> T | None:
        """Return the result of a call, or None if it failed. `operation` completes "the queue cannot"."""
        try:
            result = await call
        except (Exception, asyncio.CancelledError) as error:
            if ends_task(error):
                raise
            self._counters["queue_errors"] += 1
            if not self.failing:
                text = "the queue cannot %s (%s: %s); trying again until it can"
                self._log(logging.WARNING, text, operation, type(error).__name__, error)
            self.failing.add(operation)
            drop_tracebacks(error)
            return None
        if operation in self.failing:
            self.failing.remove(operation)
            if not self.failing:
                self._log(logging.WARNING, "the queue works again")
        return result

    async def retry[T](self, operation: str, call: Callable[[], Awaitable[T]]) -> T | None:
        """Repeat a call until it succeeds. Returns None if the outbox is aborted first."""
        failures = 0
        while (result := await self.attempt(operation, call())) is None and not self._aborted.done():
            await asyncio.wait([self._aborted], timeout=backoff_s(failures))
            failures += 1
        return result
