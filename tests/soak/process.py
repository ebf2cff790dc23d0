"""An agent as the soak sees it: a process that is started, stopped, killed and asked, over all of its lives."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from peercore.bench.child_environment import without_leak_check
from tests.soak.disk import Disk
from tests.soak.journal import ANSWER, WRONG
from tests.soak.ledger import Ledger

_ANSWER_S = 60.0
_STOP_S = 40.0
_LONGEST_LINE = 1 << 22


class Process:
    """Runs `command` with the task as JSON, and enters its journal in the ledger.

    task: a dataclass with `name` and `life`. wrong: called with a text for whatever must not happen.
    """

    def __init__(
        self, command: Sequence[str], task: Any, log: Path, ledger: Ledger, wrong: Callable[[str], None]
    ) -> None:
        self.task = task
        self._command = command
        self._log = log
        self._ledger = ledger
        self._wrong = wrong
        self._answers: asyncio.Queue[Any] = asyncio.Queue()
        self._process: asyncio.subprocess.Process | None = None
        self._listening: asyncio.Task[None] | None = None

    @property
    def name(self) -> str:
        """For people."""
        return self.task.name

    @property
    def pid(self) -> int:
        """The id of the running process, or of the last one."""
        assert self._process is not None
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether a life has begun and has not ended."""
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Begin a life; return when the agent answers."""
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *(*self._command, json.dumps(asdict(self.task))),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=_LONGEST_LINE,
                env=without_leak_check(),
                start_new_session=True,
            )
        self._listening = asyncio.create_task(self._listen(self._process, self.task.life))
        await self.ask("look")

    async def _listen(self, process: asyncio.subprocess.Process, life: int) -> None:
        assert process.stdout is not None
        while (line := await process.stdout.readline()).endswith(b"\n"):
            mark, _, rest = line.decode().rstrip("\n").partition(" ")
            if mark == ANSWER:
                self._answers.put_nowait(json.loads(rest))
            elif mark == WRONG:
                self._wrong(f"{self.name}, life {life}: {rest}")
            else:
                self._ledger.note(self.name, life, mark, *rest.split(" "))

    async def ask(self, *order: Any) -> Any:
        """Give an order, see `journal.obey`, and return the answer. Raises TimeoutError, or OSError if it is gone."""
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(order).encode() + b"\n")
        answer = asyncio.ensure_future(self._answers.get())
        ended = asyncio.ensure_future(self._process.wait())
        await asyncio.wait([answer, ended], timeout=_ANSWER_S, return_when=asyncio.FIRST_COMPLETED)
        ended.cancel()
        if answer.done():
            return answer.result()
        answer.cancel()
        if self._process.returncode is None:
            self._process.send_signal(signal.SIGUSR1)  # its log then says where it stands
            raise TimeoutError(f"{self.name} does not answer to {order}; see {self._log}")
        raise OSError(f"{self.name} ended by itself with {self._process.returncode}; see {self._log}")

    def signal(self, number: signal.Signals) -> None:
        """Send a signal."""
        assert self._process is not None
        self._process.send_signal(number)

    async def kill(self) -> None:
        """End this life as a crash would; `start` begins the next one."""
        assert self._process is not None
        self._process.kill()
        await self._end_life()

    async def stop(self) -> None:
        """End in good order, and say when it was none."""
        if self._process is None or self._process.returncode is not None:
            return
        self._process.terminate()
        try:
            await asyncio.wait_for(self._process.wait(), _STOP_S)
        except TimeoutError:
            self._wrong(f"{self.name} does not end within {_STOP_S:g} s; see {self._log}")
            self._process.send_signal(signal.SIGUSR1)
            await asyncio.sleep(1)
            self._process.kill()
        await self._end_life()
        if self._process.returncode or self._answers.empty():
            self._wrong(f"{self.name} ended with {self._process.returncode}; see {self._log}")
        self._answers = asyncio.Queue()

    async def _end_life(self) -> None:
        assert self._process is not None
        assert self._listening is not None
        await self._process.wait()
        await self._listening
        self.task = replace(self.task, life=self.task.life + 1)


class AgentProcess(Process):
    """An agent with all services of v1.2, and its disk."""

    def __init__(self, task: Any, disk: Disk, log: Path, ledger: Ledger, wrong: Callable[[str], None]) -> None:
        super().__init__([sys.executable, "-m", "tests.soak.agent"], task, log, ledger, wrong)
        self.disk = disk
