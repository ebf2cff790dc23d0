"""Runs a stdio MCP server as a child process, and makes sure that it does not outlive this process.

A server is often started by a launcher such as ``npx``, and may have children. It therefore gets its own process
group, which is signalled as a whole. A small shell watchdog ends that group if this process is killed.

`Process` implements `Connection` for `StdioAgent`. lines.py parses the output, and pending.py matches the responses.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
import subprocess
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.agents.launch import Launch, Stderr, redacted
from peercore.agents.lines import LineDecoder, Output, is_response
from peercore.agents.masking import Mask
from peercore.agents.pending import PendingRequests
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.open_files import limit_restorer

_EXIT_GRACE_S = 2.0
"""How long a server may take to exit after its stdin closes, and again after SIGTERM, as in the official SDKs."""
_LAST_OUTPUT_S = 0.1
"""How long the output of a dead server is read, if a child of it holds the pipe open."""
_POLL_S = 0.01
_UNCERTAIN_POLL_S = 0.2
_MAX_CHUNKS = 4  # reading from stdout pauses while this many chunks are buffered
_WATCHDOG = 'read line; sleep "$1"; kill -TERM -"$0" && sleep "$1" && kill -KILL -"$0"'
"""Ends the process group $0, with grace periods of $1 s, once its stdin closes. That happens when this process dies."""


class Process(asyncio.SubprocessProtocol):
    """A stdio server, with its launcher and its children in a process group of their own. Its owner calls `close`."""

    _transport: Any
    _stdin: asyncio.WriteTransport
    _stdout: asyncio.ReadTransport

    def __init__(self, name: str, mask: Mask) -> None:
        self.pending = PendingRequests()
        self.ending: asyncio.Task[None] | None = None
        """The shutdown task, or None before the shutdown. It is done once the process group has ended."""
        self.has_responded = False
        self._name = name
        self._loop = asyncio.get_running_loop()
        self._chunks: deque[bytes] = deque()
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()
        self._output_is_open = True
        self._has_reader = True
        self._has_died = False
        self._was_signalled = False
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._mask = mask
        self._stderr = Stderr(mask)
        self._noise_throttle = LogThrottle(5, 60.0)

    @staticmethod
    async def start(name: str, command: list[str], launch: Launch) -> Process:
        """Start a server. Raises OSError."""
        _, process = await asyncio.get_running_loop().subprocess_exec(
            lambda: Process(name, launch.mask),
            *command,
            env=launch.environment(),
            cwd=launch.cwd,
            start_new_session=True,
            preexec_fn=limit_restorer(),
        )
        try:
            process._watchdog = _start_watchdog(process._transport.get_pid())
        except OSError:
            process.close()
            raise
        return process

    # -- messages

    def write(self, message: dict[str, Any], data: bytes) -> bool:
        """Queue a message, given parsed and as JSON. Return False if the server cannot have read it."""
        if self._stdin.is_closing():
            return False
        self._stdin.write(data.replace(b"\n", b" ").replace(b"\r", b" ") + b"\n")
        if self._stdin.is_closing():  # the pipe has refused the first byte
            return False
        self.pending.on_sent(message)
        return True

    async def drain(self) -> None:
        """Wait until the server has read most of its input, or will read no more."""
        while not self._writable.is_set() and self.ending is None:
            await self._writable.wait()

    async def messages(self) -> AsyncIterator[Output]:
        """Yield each message until the server has ended. Other output is logged and skipped."""
        decoder = LineDecoder(self._log_noise, lambda error: self.write(error, rpc.encode(error)))
        is_last = False
        while not is_last:
            if (data := await self._read()) is not None:
                is_last = not data
                for decoded in decoder.feed(data):
                    if output := self.pending.on_output(decoded, clock.monotonic()):
                        self.has_responded = self.has_responded or is_response(output.message)
                        yield redacted(output, self._mask)
            if self.pending.uncertain and not self._chunks:
                for output in self.pending.overdue(math.inf if is_last else clock.monotonic()):
                    yield redacted(output, self._mask)

    async def _read(self) -> bytes | None:
        """Return the next chunk, b"" at the end, or None when it is time to check the uncertain responses."""
        while not self._chunks:
            if not self._output_is_open:
                return b""
            self._stdout.resume_reading()
            self._readable.clear()
            if self._has_died:
                self._loop.call_later(_LAST_OUTPUT_S, self._end_output)
            elif self.pending.uncertain:
                timer = self._loop.call_later(_UNCERTAIN_POLL_S, self._readable.set)
                await self._readable.wait()
                timer.cancel()
                return None
            await self._readable.wait()
        return self._chunks.popleft()

    def _log_noise(self, line: bytes) -> None:
        if self._noise_throttle.admit() is not None:
            line = self._mask(line.decode(errors="surrogateescape")).encode(errors="surrogateescape")
            logger.warning("The agent %r wrote output that is not JSON-RPC: %r", self._name, line[:100])

    # -- shutdown

    async def cause(self) -> str:
        """Stop the server, and return an error message that says how it has ended unexpectedly."""
        self.stop()
        await poll(self._has_exited, _EXIT_GRACE_S)  # its pipes close a moment before it exits
        if (code := self._transport.get_returncode()) is None or self._was_signalled:
            how = "has closed its input or output"
        elif code < 0:
            how = f"was killed by signal {-code} ({signal.strsignal(-code)})"
        else:
            how = f"has exited with code {code}"
        if stderr := self._transport.get_pipe_transport(2):
            await poll(stderr.is_closing, _LAST_OUTPUT_S)
        return f"the process of the agent {self._name!r} {how}{self.stderr_tail()}"

    def stderr_tail(self) -> str:
        """Return the last lines of the server's stderr as a suffix for an error message."""
        self._stderr.feed(b"\n")
        return self._stderr.tail()

    def stop(self) -> asyncio.Task[None]:
        """Begin to end the server as MCP prescribes: by closing its input, then by signals. Return `ending`."""
        if self.ending is None:
            self._stdin.close()
            self._writable.set()
            self.ending = self._loop.create_task(self._terminate())
            self.ending.add_done_callback(self._release)
        return self.ending

    def close(self) -> None:
        """Stop the server, and discard its output from now on, so that a full pipe does not keep it from saving."""
        self._has_reader = False
        self._chunks.clear()
        if self.stop().done():
            self._transport.close()
        else:
            self._stdout.resume_reading()

    async def _terminate(self) -> None:
        """Wait for the server to exit, and escalate to SIGTERM and then SIGKILL."""
        # A launcher may exit before the server behind it, which has ended only when the output has.
        await poll(lambda: self._has_exited() and self._stdout.is_closing(), _EXIT_GRACE_S)
        self._was_signalled = not self._has_exited()
        if self._signal(signal.SIGTERM):
            await poll(lambda: not self._signal(0), _EXIT_GRACE_S)
        if self._signal(signal.SIGKILL):
            await poll(self._has_exited, _EXIT_GRACE_S)
        self._has_died = True
        self._readable.set()

    def _release(self, ending: asyncio.Task[None]) -> None:
        """Release the pipes and the watchdog after the shutdown."""
        if ending.cancelled():  # the event loop ends
            self._signal(signal.SIGKILL)
        if ending.cancelled() or not self._has_reader:  # a remaining reader still needs the last messages
            self._transport.close()
        if self._watchdog is not None:
            with self._watchdog:
                self._watchdog.kill()

    def _has_exited(self) -> bool:
        return self._transport.get_returncode() is not None

    def _signal(self, number: int) -> bool:
        """Signal the process group, and return whether that succeeded. Signal 0 only checks that the group exists."""
        try:
            os.killpg(self._transport.get_pid(), number)
        except ProcessLookupError, PermissionError:
            return False
        return True

    def _end_output(self) -> None:
        self._output_is_open = False
        self._readable.set()

    # -- asyncio's protocol callbacks, in which fd 1 is stdout and fd 2 is stderr

    def connection_made(self, transport: Any) -> None:
        """Keep the pipes."""
        self._transport = transport
        self._stdin = transport.get_pipe_transport(0)
        self._stdout = transport.get_pipe_transport(1)

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        """Buffer stdout for `messages`, with backpressure if the reader is slow."""
        if fd == 2:
            self._stderr.feed(data)
        elif self._has_reader:
            self._chunks.append(data)
            self._readable.set()
            if len(self._chunks) >= _MAX_CHUNKS:
                self._stdout.pause_reading()

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        """End a server that has closed its input or output."""
        if fd == 2:
            self._stderr.feed(b"\n")
            return
        if fd == 1:
            self._end_output()
        self.stop()

    def process_exited(self) -> None:
        """End the rest of the group, unless this was a launcher that has left the pipes to the server."""
        if self._transport.get_returncode() != 0 or self.has_responded:
            self._has_died = True
            self._readable.set()
            self.stop()

    def pause_writing(self) -> None:
        """Make `drain` wait."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Let `drain` return."""
        self._writable.set()


async def poll(condition: Callable[[], bool], timeout: float) -> bool:
    """Return whether a condition comes true in time."""
    deadline = clock.monotonic() + timeout
    while not condition() and clock.monotonic() < deadline:  # noqa: ASYNC110  # nothing tells of a process group's end
        await asyncio.sleep(_POLL_S)
    return condition()


def _start_watchdog(group: int) -> subprocess.Popen[bytes] | None:
    with suppress(FileNotFoundError):  # an image without a shell
        return subprocess.Popen(
            ["/bin/sh", "-c", _WATCHDOG, str(group), str(math.ceil(_EXIT_GRACE_S))],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
    return None
