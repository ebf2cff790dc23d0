"""The members' tasks. A child process imports this module, and writes to its worker's journal."""

from __future__ import annotations

import asyncio
import os
import signal
import time

from peercore.errors import TaskFailed
from peercore.tasks import Task
from tests.soak.journal import WRONG, tell
from tests.soak.mesh.jobs import CRASHING, DONE, ENDED, RUNNING
from tests.soak.mesh.ways import Id, way_of_jobs


class Work(Task):
    """Takes long enough for faults to hit it. With `stumbles`, its first attempt fails, and with `is_doomed` all do."""

    seconds: float
    stumbles: bool
    is_doomed: bool = False

    async def process(self) -> str:
        parent, sender = os.getppid(), Id.read(self.id).sender
        self._tell(RUNNING)
        if self.submitter != sender:
            self._tell(WRONG, f"is said to be from {self.submitter}")
        await self.progress(0.5)
        await asyncio.sleep(self.seconds)
        self._tell(RUNNING)
        if os.getppid() != parent:
            self._tell(WRONG, "has outlived its worker")
        if self.is_doomed or (self.stumbles and self.attempt == 1):
            self._fail()
        return self.id

    async def success(self, result: str) -> None:
        if result != self.id:
            self._tell(WRONG, f"has the result of {result}")
        self._tell(ENDED, DONE)

    async def failure(self, error: TaskFailed) -> None:
        self._tell(ENDED, error.type, error.text)

    def _fail(self) -> None:
        raise ValueError("stumbled")

    def _tell(self, mark: str, *words: str) -> None:
        tell(mark, way_of_jobs(Id.read(self.id).sender), self.id, time.monotonic(), *words)


class ChildWork(Work):
    """Runs in a child process, and fails by ending that."""

    def _fail(self) -> None:
        self._tell(CRASHING)
        if Id.read(self.id).number % 2:
            os._exit(0)
        signal.raise_signal(signal.SIGKILL)
