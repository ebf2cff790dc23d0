"""A child process that exchanges lines of JSON on stdin and stdout, and does not outlive this one."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.base.log_throttle import LogThrottle

_EXIT_GRACE_S = 1.0
"""After the end of its input, and again after SIGTERM."""
_WATCHDOG = 'read line; kill -TERM -"$0"; sleep 1; kill -KILL -"$0"'
"""Ends a process group when its own input ends, as it does when this process is killed."""
_ID = rb'"id"\s*:\s*(-?\d{1,30}|"[^"\\]{0,200}")'
_LEADING_ID = re.compile(rb'\s*\{\s*(?:"jsonrpc"\s*:\s*"2.0"\s*,\s*)?' + _ID + rb'(?!\d|\s*,\s*"method")')
_TRAILING_ID = re.compile(_ID + rb'\s*(?:,\s*"jsonrpc"\s*:\s*"2.0"\s*)?\}\s*$')
_EDGE_BYTES = 300


class Process(asyncio.subprocess.SubprocessStreamProtocol):
    """A running stdio server, in a process group of its own."""

    stdin: asyncio.StreamWriter
    stdout: asyncio.StreamReader

    def __init__(self, name: str) -> None:
        loop = asyncio.get_running_loop()
        super().__init__(rpc.MAX_MESSAGE_BYTES + 1, loop)
        self.exited: asyncio.Future[None] = loop.create_future()
        self._name = name
        self._pid = 0
        self._noise = LogThrottle(5, 60.0)

    def connection_made(self, transport: Any) -> None:
        """Note the process group."""
        super().connection_made(transport)
        self._pid = transport.get_pid()

    def process_exited(self) -> None:
        """End its children too, which would keep its output open."""
        super().process_exited()
        self.signal(signal.SIGKILL)
        self.exited.set_result(None)

    def signal(self, number: int) -> None:
        """Send a signal to the process group, unless it has ended."""
        if self._pid and not self.exited.done():
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._pid, number)

    def write(self, message: bytes) -> bool:
        """Queue a message. Return False if the process cannot have read it."""
        if not self.stdin.is_closing():
            self.stdin.write(message.replace(b"\n", b" ").replace(b"\r", b" ") + b"\n")
        return not self.stdin.is_closing()

    async def drain(self) -> None:
        """Wait until the process has read most of its input, or has closed it."""
        with suppress(ConnectionError):
            await self.stdin.drain()

    async def messages(self) -> AsyncIterator[tuple[dict[str, Any], bytes]]:
        """Yield each message, parsed and as it came. Other output is logged and skipped."""
        with suppress(asyncio.IncompleteReadError):
            while True:
                line = (await self._read_line()).strip()
                try:
                    message = rpc.decode(line)
                except ValueError:
                    message = None
                if isinstance(message, dict) and "jsonrpc" in message:
                    yield message, line
                elif line and self._noise.admit() is not None:
                    logger.warning("The agent %r wrote what is not JSON-RPC: %r", self._name, line[:100])

    async def _read_line(self) -> bytes:
        """Return a line. In place of a response above the limit, return an error response."""
        size, head, tail = 0, b"", b""
        while not tail.endswith(b"\n"):
            try:
                part = await self.stdout.readuntil(b"\n")
                if not size and len(part) <= rpc.MAX_MESSAGE_BYTES + 1:
                    return part
            except asyncio.LimitOverrunError as error:
                part = await self.stdout.readexactly(error.consumed)
            size, head, tail = size + len(part), head or part[:_EDGE_BYTES], (tail + part[-_EDGE_BYTES:])[-_EDGE_BYTES:]
        if found := _LEADING_ID.match(head) or _TRAILING_ID.search(tail):
            with suppress(ValueError):
                return rpc.encode(rpc.error_response(rpc.decode(found[1]), rpc.Interrupted(rpc.too_large(size))))
        return head


@asynccontextmanager
async def running(name: str, command: list[str]) -> AsyncIterator[Process]:
    """Start a command, and end it as MCP prescribes: by closing its input, then by signals. Raises OSError."""
    transport, process = await asyncio.get_running_loop().subprocess_exec(
        lambda: Process(name), *command, stderr=None, start_new_session=True
    )
    watchdog = None
    try:
        watchdog = _watch(transport.get_pid())
        yield process
    finally:
        try:
            process.stdin.close()
            for number in (signal.SIGTERM, signal.SIGKILL, signal.SIGKILL):
                await asyncio.wait([process.exited], timeout=_EXIT_GRACE_S)
                process.signal(number)
        finally:
            process.signal(signal.SIGKILL)
            transport.close()
            if watchdog is not None:
                with watchdog:
                    watchdog.kill()


def _watch(group: int) -> subprocess.Popen[bytes] | None:
    with suppress(FileNotFoundError):  # an image without a shell
        return subprocess.Popen(
            ["/bin/sh", "-c", _WATCHDOG, str(group)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
    return None
