"""The lives of a simulated process."""

from __future__ import annotations

import asyncio
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peercore.base import loop_io
from tests.sim.mesh.disk import WRITEBACK_S, Disk
from tests.sim.mesh.network import Network, Port
from tests.sim.mesh.world import Loop, Stuck, running_loop

_STOP_S = 120.0


@dataclass
class Life:
    """What a member's code finds through its loop. A life that `is_over` can reach nobody, and nobody hears it."""

    network: Network
    port: Port
    disk: Disk
    is_over: bool = False
    finishing: asyncio.Task[None] | None = None


class Process(ABC):
    """The process of one host, over all of its lives. clock_error: by how many seconds its wall clock is ahead."""

    loop: Loop

    def __init__(
        self, host: str, name: str, folder: str | None, network: Network, wrong: Callable[[str], None]
    ) -> None:
        self.host, self.name, self.folder = host, name, folder
        self.is_running, self.ended_lives = False, 0
        self.disk, self.clock_error = Disk(network.world, name), 0.0
        self._network, self._wrong, self._first_folder = network, wrong, folder
        self._write_back()

    def _write_back(self) -> None:
        if self.folder:
            self.disk.write_back(Path(self.folder))
            self._network.world.at(self._network.world.now + WRITEBACK_S, self._write_back)

    @property
    def listen(self) -> str:
        """The address at which to listen on this host."""
        return f"sim://{self._network.addresses.get(self.host, self.host)}:0"

    def begin(self) -> None:
        """Begin a life, with a loop on which nothing runs yet."""
        loop = self.loop = Loop(self._network.world, self.name)
        loop.life = Life(self._network, self._network.plug_in(self.host, loop), self.disk)
        loop.clock_error = lambda: self.clock_error
        self.is_running = True

    @abstractmethod
    async def _wind_up(self) -> None:
        """Stop what runs in this life. It is called on that life's loop."""

    async def stop(self) -> None:
        """End this life in good order, unless a kill comes first."""
        if self.is_running:
            await self._finish(loop := self.loop)
            if not loop.life.is_over:
                self._network.unplug(loop.life.port, silently=False)
                self.is_running = False
                self.ended_lives += 1

    def kill(self, *, loses_power: bool = False) -> Coroutine[Any, Any, None]:
        """End this life at once, as a crash would, and return the coroutine that clears its remains away.

        The next life gets a copy of the folder as it is now. The old objects are cut off and then stopped, since
        merely dropping them would run their clean-up at some later time, in another member's turn.
        """

        async def clear_away() -> None:
            await self._finish(loop)
            if folder:
                shutil.rmtree(folder)

        loop, folder = self.loop, self.folder
        loop.life.is_over, self.is_running = True, False
        self._network.unplug(loop.life.port, silently=loses_power)
        self.ended_lives += 1
        if folder:
            self.folder = f"{self._first_folder}.{self.ended_lives}"
            self.disk.copy(Path(folder), Path(self.folder), only_synced=loses_power)
        loop.life.disk = Disk(self._network.world, self.name)
        return clear_away()

    async def _finish(self, loop: Loop) -> None:
        async def finish() -> None:
            await self._wind_up()
            await asyncio.sleep(0)
            for left in asyncio.all_tasks() - {asyncio.current_task()}:
                self._wrong(f"{self.name}: a task is left: {left!r}")

        loop.thaw()
        task = loop.life.finishing = loop.life.finishing or loop.create_task(finish())
        if not task.done():
            task.add_done_callback((done := running_loop().create_future()).set_result)
            await asyncio.wait([done], timeout=_STOP_S)
        if not task.done():
            raise Stuck(f"{self.name} has not stopped in {_STOP_S:g} s\n{waits_of(loop)}")
        task.result()
        loop.close()
        loop_io.sweep()


def waits_of(loop: Loop) -> str:
    """Return a line for each task of a loop, with the calls in which it waits."""
    lines = []
    for task in asyncio.all_tasks(loop):
        calls, waiting = [], task.get_coro()
        while frame := getattr(waiting, "cr_frame", None):
            calls.append(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}")
            waiting = waiting.cr_await
        lines.append("  " + " > ".join(calls))
    return "\n".join(sorted(lines))
