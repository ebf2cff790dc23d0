"""The lives of a simulated process, and a member of the soak as such a process."""

from __future__ import annotations

import asyncio
import inspect
import shutil
import signal
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from peercore.base import loop_io
from tests.sim.mesh.disk import WRITEBACK_S, Disk
from tests.sim.mesh.network import Network, Port
from tests.sim.mesh.world import Loop, Stuck, running_loop
from tests.soak.mesh.member import Member, Part

_ANSWER_S = 600.0
"""A start can wait for other faults to end."""
_STOP_S = 40.0


@dataclass
class Life:
    """What a member's code finds through its loop. A life that `is_over` can reach nobody, and nobody hears it."""

    network: Network
    port: Port
    disk: Disk
    part: Part | None = None
    is_over: bool = False


class BaseProcess(ABC):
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
        """End this life in good order."""
        if self.is_running:
            await self._finish()
            self._network.unplug(self.loop.life.port, silently=False)
            self.is_running = False
            self.ended_lives += 1

    async def kill(self, *, loses_power: bool = False) -> None:
        """End this life as a crash would.

        The next life gets a copy of the folder as it is now. The old objects are cut off and then stopped, since
        merely dropping them would run their clean-up at some later time, in another member's turn.
        """
        life, folder = self.loop.life, self.folder
        life.is_over, self.is_running = True, False
        self._network.unplug(life.port, silently=loses_power)
        self.ended_lives += 1
        if folder:
            self.folder = f"{self._first_folder}.{self.ended_lives}"
            self.disk.copy(Path(folder), Path(self.folder), only_synced=loses_power)
        life.disk = Disk(self._network.world, self.name)
        await self._finish()
        if folder:
            shutil.rmtree(folder)

    async def _finish(self) -> None:
        async def finish() -> None:
            await self._wind_up()
            await asyncio.sleep(0)
            for left in asyncio.all_tasks() - {asyncio.current_task()}:
                self._wrong(f"{self.name}: a task is left: {left!r}")

        self.loop.thaw()
        await self._within(_STOP_S, "stop", finish)
        self.loop.close()
        loop_io.sweep()

    async def _within(self, seconds: float, what: str, work: Callable[[], Awaitable[Any]]) -> Any:
        """Run something on the member's loop, and wait for it on the caller's."""
        done, task = running_loop().create_future(), self.loop.create_task(_call(work))
        task.add_done_callback(done.set_result)
        await asyncio.wait([done], timeout=seconds)
        if not done.done():
            raise Stuck(f"{self.name} has not finished '{what}' in {seconds:g} s\n{waits_of(self.loop)}")
        return task.result()


class Process(BaseProcess):
    """A member of the soak, with the methods of the soak's `Process`."""

    def __init__(self, host: str, task: Part, network: Network, wrong: Callable[[str], None]) -> None:
        super().__init__(host, task.name, task.folder, network, wrong)
        self._first_task = task

    @property
    def task(self) -> Part:
        """The part of the present life, or else of the next."""
        return replace(self._first_task, life=self._first_task.life + self.ended_lives, folder=self.folder)

    async def start(self) -> None:
        """Begin a life, and return when the member runs."""
        self.begin()
        loop = self.loop
        part = loop.life.part = replace(self.task, listen=self.listen)
        self._started, self._stopping = loop.create_future(), loop.create_future()
        self._main = loop.create_task(self._live(part, self._started, self._stopping))
        await self._within(_ANSWER_S, "start", lambda: _first_of(self._started, self._main))

    async def _live(self, part: Part, started: asyncio.Future[Member], stopping: asyncio.Future[None]) -> None:
        member = Member(part)
        async with member.running():
            started.set_result(member)
            await stopping

    async def _wind_up(self) -> None:
        self._stopping.set_result(None)
        await self._main

    async def ask(self, name: str, *arguments: Any) -> Any:
        """Give an order, and return the answer."""

        async def obey() -> Any:
            result = getattr(await self._started, f"do_{name}")(*arguments)
            return await result if inspect.isawaitable(result) else result

        return await self._within(_ANSWER_S, name, obey)

    def signal(self, number: signal.Signals) -> None:
        """Freeze or thaw it."""
        (self.loop.freeze if number == signal.SIGSTOP else self.loop.thaw)()


async def _call(work: Callable[[], Awaitable[Any]]) -> Any:
    return await work()


async def _first_of(*futures: asyncio.Future[Any]) -> None:
    for each in (await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED))[0]:
        each.result()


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
