"""The processes of an act: starting them, reading their output, killing them and cleaning up.

No child may outlive the demo, even after Ctrl-C, so each runs inside a context manager that kills its process group.
The children use `reporting` to print status lines, which the parent separates from their other output.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from peercore.demo.stage import Figures, Stage

_STOP_S = 20.0
_POLL_S = 0.02
_STATUS_S = 0.2
_STATUS = re.compile(r"^now (.*)\n", re.MULTILINE)
"""A line of `reporting`, which is for the live view and no part of the process's output."""


class ProcessFailed(Exception):
    """A process of the act ended unexpectedly; the text is its standard error."""


class Process:
    """One process of the act, whose output goes to a file: what it has written there outlives it.

    state: a word for the live view while it runs; the act may change it."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path, errors: IO[bytes]) -> None:
        self.state = "running"
        self._process = process
        self._output = output
        self._errors = errors
        self._expected = 0  # the exit code that `finish` accepts

    def output(self) -> str:
        """Return what the process has written so far."""
        return _STATUS.sub("", self._output.read_text(encoding="utf-8"))

    def figures(self) -> Figures:
        """Return the process's state, and the figures that it printed last."""
        status = _STATUS.findall(self._output.read_text(encoding="utf-8"))
        if self._process.poll() is not None:
            state = "killed" if self._expected else "exited"
        else:
            state = self.state if status or self.output() else "starting"
        return {"state": state, **(json.loads(status[-1]) if status else {})}

    def wait_for(self, text: str, timeout: float = math.inf) -> None:
        """Wait until the process has written `text`. Raises ProcessFailed when it ends before, or the time is up."""
        deadline = time.monotonic() + timeout
        while text not in self.output():
            self.check()
            if time.monotonic() > deadline:
                raise ProcessFailed(f"{self._output.stem} did not print {text!r} within {timeout:g} s\n{self.log()}")
            time.sleep(_POLL_S)

    def check(self) -> None:
        """Raise ProcessFailed if the process is gone."""
        if self._process.poll() is not None:
            raise self._failed()

    def write_line(self, line: str) -> None:
        """Write a line to its standard input, which stays open."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()

    def kill(self) -> None:
        """End the process as a crash would: SIGKILL."""
        self._expected = -signal.SIGKILL
        self._process.kill()

    def finish(self, last_input: str = "") -> list[str]:
        """Write `last_input`, end standard input, wait; return the lines it has written. Raises ProcessFailed."""
        try:
            self._process.communicate(last_input.encode(), _STOP_S)
        except subprocess.TimeoutExpired:
            raise ProcessFailed(f"{self._output.stem} did not exit within {_STOP_S:g} s") from None
        if self._process.returncode != self._expected:
            raise self._failed()
        return self.output().splitlines()

    def log(self) -> str:
        """Return what the process has written to standard error so far."""
        self._errors.seek(0)
        return self._errors.read().decode("utf-8", "replace").strip()

    def _failed(self) -> ProcessFailed:
        return ProcessFailed(self.log() or f"{self._output.stem}: exit code {self._process.returncode}")


@contextmanager
def spawned(
    stage: Stage, name: str, module: str, *arguments: str | Path, pass_fds: Sequence[int] = ()
) -> Iterator[Process]:
    """Run ``peercore.demo.<module>`` for the duration of the context.

    The live view lists it under `name`. If that name was used before, its state is shown as "restarted".
    """
    command = [sys.executable, "-m", f"peercore.demo.{module}", *map(str, arguments)]
    with started(stage.folder / f"{name}.out", command, pass_fds=pass_fds) as process:
        if name in stage.cast:
            process.state = "restarted"
        stage.cast[name] = process.figures
        yield process


@contextmanager
def started(output: Path, command: Sequence[str], **options: Any) -> Iterator[Process]:
    """Run a command while the context lasts, in a session of its own: Ctrl-C reaches only this process.

    options: those of `subprocess.Popen`."""
    with output.open("wb") as lines, tempfile.TemporaryFile() as errors, ExitStack() as stack:
        with deferred_interrupt():
            child = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=lines, stderr=errors, start_new_session=True, **options
            )
            stack.callback(_end, child)
        yield Process(child, output, errors)


def _end(child: subprocess.Popen[bytes]) -> None:
    if child.poll() is None:
        with suppress(PermissionError):  # macOS refuses if the whole group has just exited
            os.killpg(child.pid, signal.SIGKILL)  # with its workers
    child.communicate()


@contextmanager
def deferred_interrupt() -> Iterator[None]:
    """Defer Ctrl-C until the context ends: during a process's start it would leak that process."""
    interrupts = []
    before = signal.signal(signal.SIGINT, lambda *_: interrupts.append(True))
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
        if interrupts:
            signal.raise_signal(signal.SIGINT)


@asynccontextmanager
async def reporting(figures: Callable[[], Figures]) -> AsyncIterator[None]:
    """In a process of an act: print its figures for the live view, a few times a second while the context lasts."""

    def report() -> None:
        print("now", json.dumps(figures()), flush=True)

    async def keep_reporting() -> None:
        while True:
            report()
            await asyncio.sleep(_STATUS_S)

    task = asyncio.create_task(keep_reporting())
    try:
        yield
    finally:
        task.cancel()
        report()
