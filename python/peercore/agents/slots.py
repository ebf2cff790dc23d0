"""How many calls one caller may run on a node.

A call that an agent makes is one deeper than the call that the agent serves. It never waits for a slot that a less deep
call holds, so calls that call back cannot deadlock.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import ref

from peercore.agents import rpc
from peercore.agents.access import current_caller
from peercore.agents.rpc import Refused
from peercore.base import clock

MAX_CALLS = MAX_SESSIONS = MAX_LISTENS = 100
MAX_DEPTH = 8
"""All deeper calls share their slots, and so must not wait."""
LONG_WAIT_S = 5.0
_MAX_WAITING_BYTES = 64 << 20
_WAITING_OVERHEAD = 8192  # a task and its frames

served: ContextVar[tuple[int, ref[asyncio.Task[Any]]] | None] = ContextVar("peercore.agents.served", default=None)
"""The depth and the task of the call or session to which the running code belongs."""


def served_depth() -> int:
    """Return the depth of the call that is served here.

    One that has ended holds no slot. If it counted, agents that take turns in the background would get ever deeper.
    """
    return call[0] if (call := served.get()) and (task := call[1]()) and not task.done() else 0


def next_depth() -> int:
    """Return the depth of a call that is made here."""
    return 0 if current_caller.get() is None else served_depth() + 1


def read_depth(value: object) -> int:
    """Return the depth that a caller has stated, which is untrusted."""
    return min(value, MAX_DEPTH + 1) if type(value) is int and value > 0 else 0


class _Wait(NamedTuple):
    warn_at: float
    is_callback: bool


class Quota:
    """The slots of one peer at one depth. `asyncio.Semaphore` is too slow to pass for each call."""

    def __init__(self, limit: int = MAX_CALLS, depth: int = 0, on_long_wait: Callable[[], object] = bool) -> None:
        self.free_calls = limit
        self.free_sessions = MAX_SESSIONS
        self.free_listens = MAX_LISTENS
        self._limit = limit
        self._may_wait = depth <= MAX_DEPTH
        self._on_long_wait = on_long_wait
        self._waiters: OrderedDict[asyncio.Future[bool], _Wait] = OrderedDict()
        self._waiting_bytes = 0
        self._watch: asyncio.TimerHandle | None = None

    async def wait_for_call(self, size: int, is_callback: bool = False) -> bool:
        """Take the slot of a call that ends, for `size` bytes. Raises Refused if the call cannot wait.

        Return False if `dismiss_waiters` has ended the wait without a slot.
        """
        if not self._may_wait:
            raise self.busy(f"a call that is more than {MAX_DEPTH} calls deep does not wait")
        if self._waiting_bytes > _MAX_WAITING_BYTES:
            raise self.busy()
        loop = asyncio.get_running_loop()
        self._waiting_bytes += size + _WAITING_OVERHEAD
        waiter: asyncio.Future[bool] = loop.create_future()
        self._waiters[waiter] = _Wait(clock.monotonic() + LONG_WAIT_S, is_callback)
        self._watch = self._watch or loop.call_later(LONG_WAIT_S, self._check_oldest)
        try:
            return await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and waiter.result():
                self.end_call()
            raise
        finally:
            self._waiters.pop(waiter, None)
            self._waiting_bytes -= size + _WAITING_OVERHEAD
            if self._watch and not self._waiters:
                self._watch.cancel()
                self._watch = None

    def end_call(self) -> None:
        """Give a call's slot to the first that waits, if any."""
        while self._waiters:
            if not (waiter := self._waiters.popitem(last=False)[0]).cancelled():
                return waiter.set_result(True)
        self.free_calls += 1

    def dismiss_waiters(self, keep_callbacks: bool) -> None:
        """End the waits for a slot."""
        for waiter, wait in list(self._waiters.items()):
            if not waiter.cancelled() and not (keep_callbacks and wait.is_callback):
                del self._waiters[waiter]
                waiter.set_result(False)

    def busy(self, advice: str = "wait for one to end") -> Refused:
        """Return the error for a call that gets no slot."""
        text = f"the caller has {self._limit} calls running on this node, which is its max_calls: {advice}"
        return Refused(rpc.INTERNAL_ERROR, text)

    def _check_oldest(self) -> None:
        self._watch = None
        if not self._waiters:
            return
        if (left := next(iter(self._waiters.values())).warn_at - clock.monotonic()) > 0:
            self._watch = asyncio.get_running_loop().call_later(left, self._check_oldest)
        else:
            self._on_long_wait()
