"""A submitter in this process, with its workers in processes of their own."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from subprocess import PIPE
from tempfile import mkdtemp
from typing import Any

from benchmarks.tasks import member
from peercore import Mesh
from peercore.bench.child_environment import without_leak_check
from peercore.bench.queue_disk import on_disk
from peercore.bench.rounds import ResultsDiffer, Side
from peercore.bench.scale import Scale


class Cluster:
    """A submitter with a folder on disk, and the processes that end with it."""

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        self.stack, self.folder = stack, folder
        self.mesh = Mesh(folder / "submitter", create=True, **member.OVER_TCP)
        self._loop = asyncio.get_running_loop()

    def side(self, name: str, sample: Callable[[Mesh], Coroutine[Any, Any, float]]) -> Side:
        """Return a side that takes its samples on the submitter's loop. The rounds must run on another thread."""
        return Side(name, lambda: asyncio.run_coroutine_threadsafe(sample(self.mesh), self._loop).result())

    async def add_worker(self) -> None:
        """Start a worker of peercore."""
        await self.spawn(member.__name__, mkdtemp(dir=self.folder), await self.mesh.invite())

    async def spawn(self, *words: str) -> None:
        """Run a module with arguments, and wait until it prints that it is ready."""
        command = sys.executable, "-m", *words
        child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, env=without_leak_check())
        self.stack.push_async_callback(child.communicate, b"\n")  # without input, stdin would stay open
        if not child.stdout or not await child.stdout.readline():
            raise ResultsDiffer(f"a worker has exited with {await child.wait()}")


@asynccontextmanager
async def open_cluster(scale: Scale) -> AsyncIterator[Cluster]:
    """Start the submitter, without any worker."""
    async with AsyncExitStack() as stack:
        cluster = Cluster(stack, stack.enter_context(on_disk(memory_allowed=scale.quick)).folder)
        await stack.enter_async_context(cluster.mesh)
        yield cluster
