"""The tasks that a started registry runs: gossip, anti-entropy, cleanup."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from peercore.registry.callbacks import logger

if TYPE_CHECKING:
    from peercore.registry.distributed import DistributedRegistry


_STEP_S = 60.0
"""A clock that gains this much between two cleanups has jumped."""
_SILENT_S = 120.0
"""An agent without a heartbeat for this long has expired."""


class Upkeep:
    """Starts and ends the tasks; each does its work once in its interval, whatever the last time raised."""

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def running(self) -> bool:
        """Whether the tasks are there, none is cancelled and their loop is open."""
        tasks = self._tasks.values()
        return bool(tasks) and not any(task.done() or task.get_loop().is_closed() for task in tasks)

    def task(self, name: str) -> asyncio.Task[None] | None:
        return self._tasks.get(name)

    def start(self, registry: DistributedRegistry) -> None:
        if self.running:
            return
        self._end_later(list(self._tasks.values()))

        self._loop = loop = asyncio.get_running_loop()
        looked, woke = registry._clock(), -math.inf

        async def cleanup() -> None:
            nonlocal looked, woke
            before, looked = looked, registry._clock()
            if looked - before >= registry.cleanup_interval + _STEP_S:
                woke = loop.time()
            # After a step of the clock, or a suspend, agents look expired before they could send a heartbeat.
            # One of this node that is removed would not come back with its next heartbeat.
            if loop.time() - woke >= _SILENT_S:
                registry.cleanup_expired()

        work: dict[str, tuple[str, Callable[[], Awaitable[None]]]] = {
            "gossip": ("gossip_interval", registry._do_gossip_round),
            "anti-entropy": ("anti_entropy_interval", registry._do_anti_entropy),
            "cleanup": ("cleanup_interval", cleanup),
        }
        self._tasks = {
            name: loop.create_task(
                self._repeat(registry, name, interval, do), name=f"registry {name} of {registry.node_id}"
            )
            for name, (interval, do) in work.items()
        }
        for task in self._tasks.values():
            # Nothing is lost if the loop or the interpreter ends while these run, so asyncio need not warn.
            task._log_destroy_pending = False  # type: ignore[attr-defined]

    async def stop(self) -> None:
        tasks, self._tasks = list(self._tasks.values()), {}
        if self._loop is not asyncio.get_running_loop():
            self._end_later(tasks)
            return
        others = [task for task in tasks if task is not asyncio.current_task()]
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    def _end_later(self, tasks: list[asyncio.Task[None]]) -> None:
        """Have tasks of any loop end when that loop runs next, without waiting for it."""
        for task in tasks:
            with contextlib.suppress(RuntimeError):  # the loop is closed, so nothing runs
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _repeat(
        self, registry: DistributedRegistry, name: str, interval: str, do: Callable[[], Awaitable[None]]
    ) -> None:
        while True:
            await asyncio.sleep(getattr(registry, interval))
            try:
                await do()
            except Exception:
                logger.exception(
                    "Registry %s of %s failed", name, registry.node_id, extra={"node_id": registry.node_id}
                )
            if asyncio.current_task() not in self._tasks.values():
                return  # stopped from inside
