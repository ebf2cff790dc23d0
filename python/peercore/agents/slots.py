"""Limits how many calls one caller may run concurrently on a node.

Each running call holds a *slot*, and further calls wait in order. With a single pool of slots, agents that call each
other could deadlock: the outer calls would hold every slot while they wait for the inner ones. Each call therefore
has a *depth*, which is 0 outside an agent, and otherwise one more than that of the call being served. `Server` keeps
a separate `Quota` for each peer and depth.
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

MAX_CALLS = 100
MAX_SESSIONS = 100
MAX_LISTENS = 100  # MCP's subscriptions/listen requests
MAX_DEPTH = 8
"""The greatest depth with its own slots. All deeper calls share one quota, and are refused instead of waiting."""
LONG_WAIT_S = 5.0  # a longer wait for a slot is logged
_MAX_WAITING_BYTES = 64 << 20
_WAITING_OVERHEAD = 8192  # the approximate memory of a waiting task and its stack frames

served: ContextVar[tuple[int, ref[asyncio.Task[Any]]] | None] = ContextVar("peercore.agents.served", default=None)
"""The depth and the task of the call or session to which the running code belongs."""


def served_depth() -> int:
    """Return the depth of the call that the current code serves, or 0 if that call has ended.

    An ended call holds no slot. If it counted, agents that start each other in the background would get ever deeper.
    """
    call = served.get()
    if not call:
        return 0
    depth, task_ref = call
    task = task_ref()
    return depth if task and not task.done() else 0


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
    """The slots of one peer at one depth.

    `asyncio.Semaphore` is too slow for every call. To take a slot, decrement `free_calls` directly, or await
    `wait_for_call` if it is 0. Release the slot with `end_call`.
    """

    def __init__(self, limit: int = MAX_CALLS, depth: int = 0, on_long_wait: Callable[[], object] = bool) -> None:
        self.free_calls = limit
        self.free_sessions = MAX_SESSIONS
        self.free_listens = MAX_LISTENS
        self._limit = limit
        self._may_wait = depth <= MAX_DEPTH
        self._on_long_wait = on_long_wait
        self._waiters: OrderedDict[asyncio.Future[bool], _Wait] = OrderedDict()
        self._waiting_bytes = 0
        self._warning_timer: asyncio.TimerHandle | None = None

    async def wait_for_call(self, size: int, is_callback: bool = False) -> bool:
        """Wait for a slot. `size` is the length of the call's params. Raises Refused if the call may not wait.

        Return False if `dismiss_waiters` has ended the wait without a slot.
        """
        if not self._may_wait:
            raise self.busy(f"a call that is more than {MAX_DEPTH} calls deep cannot wait for a free slot")
        if self._waiting_bytes > _MAX_WAITING_BYTES:
            raise self.busy()

        loop = asyncio.get_running_loop()
        self._waiting_bytes += size + _WAITING_OVERHEAD
        waiter: asyncio.Future[bool] = loop.create_future()
        self._waiters[waiter] = _Wait(clock.monotonic() + LONG_WAIT_S, is_callback)
        self._warning_timer = self._warning_timer or loop.call_later(LONG_WAIT_S, self._check_oldest)
        try:
            return await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and waiter.result():
                self.end_call()  # the slot was granted just before the cancellation, so pass it on
            raise
        finally:
            self._waiters.pop(waiter, None)
            self._waiting_bytes -= size + _WAITING_OVERHEAD
            if self._warning_timer and not self._waiters:
                self._warning_timer.cancel()
                self._warning_timer = None

    def end_call(self) -> None:
        """Release a slot, and hand it to the oldest waiter, if any."""
        while self._waiters:
            waiter, _ = self._waiters.popitem(last=False)
            if not waiter.cancelled():
                return waiter.set_result(True)
        self.free_calls += 1

    def dismiss_waiters(self, keep_callbacks: bool) -> None:
        """Wake the waiters without a slot, for a shutdown. Callbacks, which `Server` defines, may be left waiting."""
        for waiter, wait in list(self._waiters.items()):
            if not waiter.cancelled() and not (keep_callbacks and wait.is_callback):
                del self._waiters[waiter]
                waiter.set_result(False)

    def busy(self, advice: str = "wait for one to end") -> Refused:
        """Return the error for a call that gets no slot."""
        text = f"the caller has {self._limit} calls running on this node, which is its max_calls: {advice}"
        return Refused(rpc.INTERNAL_ERROR, text)

    def _check_oldest(self) -> None:
        """Report a long wait if the oldest waiter is overdue, or else set the timer for that waiter."""
        self._warning_timer = None
        if not self._waiters:
            return
        oldest = next(iter(self._waiters.values()))
        remaining_s = oldest.warn_at - clock.monotonic()
        if remaining_s > 0:
            self._warning_timer = asyncio.get_running_loop().call_later(remaining_s, self._check_oldest)
        else:
            self._on_long_wait()
