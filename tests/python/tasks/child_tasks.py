"""A task that a worker's child process can import."""

import asyncio
import atexit
import ctypes
import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from peercore import SyncMesh
from peercore.errors import DoNotRetry, RetryLater
from peercore.tasks import Task

NEVER_SET = asyncio.Event()
"""It is global, because the garbage collector destroys a task that waits for an unreachable event."""


class Act(Task):
    """Calls its method `what`."""

    what: str
    path: str = ""

    def process(self):
        return getattr(self, self.what)()

    def import_a_broken_package(self):
        import broken_package  # noqa: F401

    def pid(self):
        return os.getpid()

    def describe(self):
        return [self.id, self.attempt, self.submitter, self.inputs, Decimal("1.5")]

    def crash(self):
        if self.attempt == 1:
            ctypes.string_at(0)

    def fail_with_a_cause(self):
        try:
            json.loads("<html>")
        except ValueError as error:
            raise LookupError(self.path) from error

    def postpone_once(self):
        if self.attempt == 1:
            raise RetryLater(0)
        return self.attempt

    def postpone_and_vanish(self):
        self.postpone_once()
        self.vanish()

    def give_up(self):
        raise DoNotRetry(f"attempt {self.attempt}")

    def note_the_exit(self):
        atexit.register(Path(self.path, str(os.getpid())).touch)
        return os.getpid()

    def vanish(self):
        os._exit(3)

    def leave(self):
        sys.exit(4)

    def use_mesh(self):
        return self.mesh.name

    def start_and_end_a_program(self):
        with subprocess.Popen(["sleep", "600"]) as program:
            program.terminate()
        return program.returncode == -signal.SIGTERM

    def wait(self):
        """Run with a program of its own until the file that names both is deleted."""
        program, path = subprocess.Popen(["sleep", "600"]), Path(self.path)
        path.write_text(f"{os.getpid()} {program.pid}")
        self.progress(0.5)
        while path.exists():
            time.sleep(0.01)
        program.kill()
        return self.attempt

    async def later(self):
        await self.progress(0.5)
        return "awaited"

    async def fail(self):
        await asyncio.wait_for(asyncio.sleep(0.001), 600)
        raise LookupError

    async def use_the_executor(self):
        return await asyncio.to_thread(os.getpid)

    async def leave_a_task(self):
        async def linger():
            try:
                await NEVER_SET.wait()
            finally:
                await asyncio.to_thread(Path(self.path).touch)

        await asyncio.gather(linger(), self.fail())

    async def leave_a_timer(self):
        asyncio.get_running_loop().call_later(600, print)
        raise LookupError

    async def leave_work_in_the_executor(self):
        asyncio.get_running_loop().run_in_executor(None, time.sleep, 600)
        raise LookupError

    def leave_a_thread(self):
        threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
        raise LookupError

    def leave_an_alarm(self):
        signal.alarm(600)
        raise LookupError

    def leave_an_orphan(self):
        subprocess.run(["sh", "-c", "sleep 600 &"], check=True)
        raise LookupError

    def close_the_loop(self):
        with closing(asyncio.get_event_loop()) as loop:
            return loop.run_until_complete(self.use_the_executor())

    def unset_the_loop(self):
        return asyncio.run(self.use_the_executor())

    def leave_a_program(self):
        os.posix_spawnp("sleep", ["sleep", "600"], os.environ)
        raise LookupError


class Halve(Task):
    amount: Decimal

    def process(self) -> Decimal:
        return self.amount / 2


class Emit(Task):
    def process(self):
        for number in range(2000):
            self.emit({"z": number, "a": None})
        return "all"


class Yield(Task):
    def process(self):
        yield from ({"z": number, "a": None} for number in range(2000))
        return "all"


class AsyncYield(Task):
    async def process(self):
        for number in range(2000):
            yield {"z": number, "a": None}


@dataclass
class Delta:
    text: str
    cost: Decimal


class EmitDataclass(Task):
    def process(self):
        self.emit(Delta("a", Decimal("1.5")))
        yield {"z": (Delta("b", Decimal(2)),), "a": b"raw"}


class Delegate(Task):
    """Waits for a job that nobody serves, through a member of its own."""

    def process(self):
        with SyncMesh(None, create=True, listen=None) as mesh:
            self.progress(0.5)
            job = mesh.tasks.submit(Emit())
            with suppress(TimeoutError):
                job.result(timeout=0)
            job.cancel()
        while not self.cancelled:
            time.sleep(0.01)
