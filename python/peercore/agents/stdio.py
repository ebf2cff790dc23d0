"""Any stdio MCP server as an agent. This needs no SDK: the JSON passes through."""

from __future__ import annotations

import asyncio
import itertools
import time
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.agents.agent import Agent
from peercore.agents.process import Process, running
from peercore.agents.roots import Roots
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.session import Session
from peercore.agents.stream import StreamClosed
from peercore.base.backoff import backoff_delay
from peercore.base.waiting import end_task, wait_for

_START_TIMEOUT_S = 60.0  # `npx` and `uvx` download first
_STABLE_S = 10.0
"""A process that ends sooner is started again with back-off, or by the next call."""
_MAX_TOOL_PAGES = 100
_CLIENT = {"name": "peercore", "version": str(rpc.VERSION)}
_HANDSHAKE = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": _CLIENT}
_ENVELOPE = {
    "io.modelcontextprotocol/protocolVersion": "2026-07-28",
    "io.modelcontextprotocol/clientCapabilities": {},
    "io.modelcontextprotocol/clientInfo": _CLIENT,
}


class _NotSent(Refused):
    """The process had ended before the request."""


class _Client:
    """The node's own session with a process, which all calls outside a session share."""

    def __init__(self, name: str, process: Process) -> None:
        self.tools_changed = asyncio.Event()
        self._name, self._process = name, process
        self._ids = itertools.count(1)
        self._pending: dict[int, asyncio.Future[dict[str, Any] | None]] = {}
        self._greeting: Any = None  # the result of `initialize`; None if the server has only the later protocol
        self._has_ended = False

    async def initialize(self) -> None:
        try:
            self._greeting = await self._exchange("initialize", _HANDSHAKE)
        except (Refused, Interrupted):
            raise
        except RpcError:
            return
        self._write({"method": "notifications/initialized"})

    async def request(self, method: str, params: dict[str, Any]) -> Any:
        if self._greeting is None:
            meta = params.get("_meta")
            params = params | {"_meta": _ENVELOPE | (meta if isinstance(meta, dict) else {})}
        elif method == "initialize":
            return self._greeting
        return await self._exchange(method, params)

    async def list_tools(self) -> list[str]:
        names: list[str] = []
        params: dict[str, Any] = {}
        with suppress(RpcError, LookupError, TypeError):  # it has no tools, or a malformed list
            for _ in range(_MAX_TOOL_PAGES):
                page = await self.request("tools/list", params)
                names += [
                    name for tool in page["tools"] if isinstance(name := tool["name"], str) and name.isprintable()
                ]
                if not page["nextCursor"]:
                    break
                params = {"cursor": page["nextCursor"]}
        return names

    async def read(self) -> None:
        """Pass on responses until the output ends."""
        try:
            async for message, _ in self._process.messages():
                match message:
                    case {"method": "notifications/tools/list_changed"}:
                        self.tools_changed.set()
                    case {"method": "ping", "id": int() | str() as request_id}:
                        self._write(rpc.result_response(request_id, {}))
                    case {"method": _, "id": int() | str() as request_id}:
                        error = RpcError(rpc.METHOD_NOT_FOUND, "a call without a session takes no requests")
                        self._write(rpc.error_response(request_id, error))
                    case {"id": int(request_id)} if (waiter := self._pending.get(request_id)) and not waiter.done():
                        waiter.set_result(message)
        finally:
            self._has_ended = True
            for waiter in self._pending.values():
                if not waiter.done():
                    waiter.set_result(None)

    async def _exchange(self, method: str, params: dict[str, Any]) -> Any:
        await self._process.drain()  # so that a process that hangs piles up nothing
        request_id = next(self._ids)
        if not self._write({"id": request_id, "method": method, "params": params}):
            raise _NotSent(rpc.INTERNAL_ERROR, f"the process of the agent {self._name!r} has ended")
        waiter = self._pending[request_id] = asyncio.get_running_loop().create_future()
        try:
            response = await waiter
        except asyncio.CancelledError:
            self._write({"method": "notifications/cancelled", "params": {"requestId": request_id}})
            raise
        finally:
            del self._pending[request_id]
        if response is None:
            raise Interrupted(f"the process of the agent {self._name!r} has ended without a response")
        if "result" not in response:
            raise RpcError.from_json(response.get("error"))
        return response["result"]

    def _write(self, message: dict[str, Any]) -> bool:
        return not self._has_ended and self._process.write(rpc.encode({"jsonrpc": "2.0"} | message))


class StdioAgent(Agent):
    """A command. Each session has a process of its own, and calls outside a session share one."""

    def __init__(self, name: str, command: list[str], roots: Roots) -> None:
        super().__init__(name)
        self._command, self._roots = command, roots
        self._client: _Client | None = None
        self._waiters: list[asyncio.Future[_Client | str]] = []  # get the next process, or why there is none
        self._wanted = asyncio.Event()

    async def run(self) -> None:
        """Keep the shared process running."""
        self._wanted, failures = asyncio.Event(), 0
        while True:
            began = time.monotonic()
            try:
                async with running(self.name, self._command) as process:
                    await self._use(process)
                logger.warning("The process of the agent %r has ended, and is started again", self.name)
            except (OSError, RpcError, asyncio.TimeoutError) as error:
                reason = str(error) or f"no response to initialize within {_START_TIMEOUT_S:g} s"
                logger.error("The agent %r cannot start: %s", self.name, reason)
                self._wake(f"the agent {self.name!r} cannot start: {reason}")
                self.set_tools([])
            failures = failures + 1 if time.monotonic() - began < _STABLE_S else 0
            with suppress(asyncio.TimeoutError):
                await wait_for(self._wanted.wait(), backoff_delay(failures, 0.1, 30.0))

    async def _use(self, process: Process) -> None:
        """Return when the process's output ends."""
        client = _Client(self.name, process)
        tasks = [asyncio.create_task(client.read())]
        try:
            await wait_for(client.initialize(), _START_TIMEOUT_S)
            tasks.append(asyncio.create_task(self._follow_tools(client)))
            self._client = client
            self._wake(client)
            await tasks[0]
        finally:
            self._client = None
            for task in tasks:
                await end_task(task)

    async def _follow_tools(self, client: _Client) -> None:
        while True:
            client.tools_changed.clear()
            self.set_tools(await client.list_tools())
            await client.tools_changed.wait()

    def _wake(self, outcome: _Client | str) -> None:
        self._wanted.clear()
        while self._waiters:
            if not (waiter := self._waiters.pop(0)).done():
                waiter.set_result(outcome)

    async def call(self, method: str, params: Any) -> Any:
        """Send a request to the shared process; if that has ended, to its successor."""
        params = rpc.mcp_params(params)
        self._roots.screen({"params": params})
        if self._client is not None:
            with suppress(_NotSent):
                return await self._client.request(method, params)
        self._waiters.append(waiter := asyncio.get_running_loop().create_future())
        self._wanted.set()
        if isinstance(outcome := await waiter, str):
            raise Refused(rpc.INTERNAL_ERROR, outcome)
        return await outcome.request(method, params)

    async def serve(self, session: Session) -> None:
        """Connect the session to a new process, until either ends."""

        async def feed(process: Process) -> None:
            with suppress(StreamClosed):
                while True:
                    message, data = await session.receive()
                    self._roots.screen(message)
                    if not process.write(rpc.encode(message) if self._roots.passes is False else data):
                        break
                    await process.drain()
            process.stdin.close()

        async with running(self.name, self._command) as process:
            feeding = asyncio.create_task(feed(process))
            try:
                async for message, line in process.messages():
                    await session.send(line, None if "method" in message else message.get("id"))
            finally:
                await end_task(feeding)
