"""The tasks of an outbox's sends.

Each send has a task of its own, and with it its own context, timeout and cancellation. An ordinary task takes two
callbacks of the loop, one to start it and one to report its end, and they cost as much as a small message's delivery.
So the sends that become ready together start eagerly from one callback, and each task reports its own end.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
from collections import deque
from collections.abc import Callable
from typing import Any

from peercore._core import Lease
from peercore.outbox.life_cycle import LifeCycle, Work
from peercore.outbox.sender import GuardedTask

_MAX_TURN_S = 0.002
"""Sends that never wait follow each other without an iteration of the loop, but only for this long."""


class SendTasks:
    """Runs the sends of one outbox.

    `deliver` makes a send, and `on_end` is called after it, however it ends. `on_started` is called after each group of
    eager starts, in which some sends may have ended already.
    """

    def __init__(
        self,
        life: LifeCycle,
        deliver: Callable[[Lease], Work],
        on_end: Callable[[Lease], None],
        on_started: Callable[[], None],
    ) -> None:
        self.tasks: dict[Lease, GuardedTask] = {}  # of the sends in progress
        self.is_starting = False  # whether a group of eager starts is under way
        self._life = life
        self._deliver = deliver
        self._on_end = on_end
        self._on_started = on_started
        self._ready: deque[Lease] = deque()
        self._is_turn_due = False  # whether a call of `_start_ready` is scheduled or running

    def spawn(self, lease: Lease, work: Work, context: contextvars.Context | None = None) -> None:
        """Run `work` as the lease's send in an ordinary task, in a copy of `context` or else of the outbox's."""
        self.tasks[lease] = self._life.spawn(work, functools.partial(self._ended, lease), context)

    def start_soon(self, leases: list[Lease]) -> None:
        """Start to `deliver` these in the loop's next iteration, or in the turn that is under way."""
        if leases and not self._is_turn_due:
            self._is_turn_due = True
            self._life.loop.call_soon(self._start_ready)
        self._ready += leases

    def spawn_ready(self) -> None:
        """Give the sends that wait for their start a task, so that a shutdown waits for them."""
        while self._ready:
            lease = self._ready.popleft()
            self.spawn(lease, self._deliver(lease))

    def _start_ready(self) -> None:
        """Start the ready sends, and those to which they leave their slots by ending at once."""
        loop = self._life.loop
        until = loop.time() + _MAX_TURN_S
        try:
            while self._ready:
                self._start_group()
                if loop.time() >= until:
                    break
        finally:  # SystemExit passes through an eager start
            self._is_turn_due = bool(self._ready)
            if self._ready:
                loop.call_soon(self._start_ready)

    def _start_group(self) -> None:
        ready = self._ready
        loop = self._life.loop
        context = self._life.context
        self.is_starting = True
        try:
            for _ in range(len(ready)):
                if ready:  # a send may have stopped the outbox
                    GuardedTask(self._run(ready.popleft()), loop=loop, context=context.copy(), eager_start=True)
        finally:
            self.is_starting = False
            self._on_started()

    async def _run(self, lease: Lease) -> None:
        task: Any = asyncio.current_task()
        self.tasks[lease] = task
        self._life.tasks.add(task)
        try:
            await self._deliver(lease)
            self._ended(lease)
        except BaseException:
            self._life.watch(task, functools.partial(self._ended, lease))
            raise
        self._life.tasks.remove(task)

    def _ended(self, lease: Lease) -> None:
        if self.tasks.pop(lease, None) is not None:  # else `on_end` itself has failed
            self._on_end(lease)
