"""Enforces an entry's tool filter and timeouts, and redacts its secrets from a server's errors and logs.

These rules must hold for both calls and sessions. Both use a `Connection`, so servers.py wraps that in `Guarded`.
After a timeout, `Guarded` pings the server, and closes the connection if the server stays silent.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from peercore.agents import rpc
from peercore.agents.connection import Connection
from peercore.agents.launch import redacted
from peercore.agents.lines import Output, is_response
from peercore.agents.masking import Mask
from peercore.agents.rpc import RpcError
from peercore.agents.stdio import START_TIMEOUT_S
from peercore.agents.stdio_session import as_json
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within
from peercore.mesh.servers.config import Entry
from peercore.mesh.servers.outputs import Outputs

_PROBE_S = 5.0
_JSON_RPC_KEYS = ("jsonrpc", "id", "method", "params", "result", "error")


class Guarded:
    """A `Connection` that wraps another, and applies an entry's rules to the messages in both directions."""

    def __init__(self, name: str, inner: Connection, entry: Entry, mask: Mask) -> None:
        self._name = name
        self._inner = inner
        self._entry = entry
        self._mask = mask
        self._running: dict[Any, asyncio.TimerHandle | None] = {}  # each pending request's timer, by id
        self._outputs = Outputs()
        self._message_received = asyncio.Event()
        self._probing = TaskGroup()
        self._is_hung = False
        self._reading = asyncio.create_task(self._read())

    @property
    def ending(self) -> asyncio.Task[None] | None:
        """The inner connection's shutdown task, if it is shutting down."""
        return self._inner.ending

    @property
    def has_responded(self) -> bool:
        """Whether the server itself has responded."""
        return self._inner.has_responded

    def write(self, message: dict[str, Any], data: bytes) -> bool:
        """Pass a message on and begin its timeout, or refuse a tool that is switched off."""
        if self._entry.limits_tools:
            message = _without_ambiguous_keys(message)
            params = message.get("params")
            data = as_json(message)  # serialized again, so that the server reads exactly what is checked here
            tool = params.get("name") if isinstance(params, dict) else None
            if message.get("method") == "tools/call" and not self._entry.offers(tool):
                error = RpcError(rpc.INVALID_PARAMS, f"the agent {self._name!r} has no tool {tool!r:.200}")
                self._outputs.fail(message.get("id"), error)
                return True

        if not self._inner.write(message, data):
            return False
        match message:
            case {"method": method, "id": request_id}:
                seconds = self._timeout_of(method)
                later = asyncio.get_running_loop().call_later
                self._running[request_id] = later(seconds, self._expire, request_id, seconds) if seconds else None
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                self._end_request(rpc.find_id(given, self._running))
        return True

    async def drain(self) -> None:
        """Wait until the server can take more input, and the reader has taken the queued messages."""
        await self._outputs.drain()
        await self._inner.drain()

    def messages(self) -> AsyncIterator[Output]:
        """Yield the server's messages, and the errors that stand in for its responses."""
        return self._outputs.read()

    def stderr_tail(self) -> str:
        """Return the last lines of the server's stderr."""
        return self._inner.stderr_tail()

    async def cause(self) -> str:
        """Return why it has ended."""
        if self._is_hung:
            return f"the server of the agent {self._name!r} is unresponsive after a timeout"
        return await self._inner.cause()

    def stop(self) -> asyncio.Task[None]:
        """Stop the inner connection."""
        return self._inner.stop()

    def close(self) -> None:
        """Close the inner connection, and end all timers."""
        self._inner.close()
        self._reading.cancel()
        self._probing.cancel()
        self._outputs.end()
        for request_id in list(self._running):
            self._end_request(request_id)

    async def _read(self) -> None:
        """Forward the server's messages, except responses to requests that have timed out or were cancelled."""
        try:
            async for output in self._inner.messages():
                self._message_received.set()
                request_id = output.message.get("id")
                if not is_response(output.message):
                    self._outputs.put(self._filter_output(output))
                elif rpc.is_id(request_id) and request_id in self._running:
                    self._end_request(request_id)
                    self._outputs.put(self._filter_output(output))
                await self._outputs.drain()
        finally:
            self._outputs.end()

    def _filter_output(self, output: Output) -> Output:
        """Redact secrets from errors, logs and progress, and hide disabled tools. Other results are unchanged."""
        if self._entry.url:  # a `Process` does this itself
            output = redacted(output, self._mask)
        match message := output.message:
            case {"result": {"tools": list(tools)}} if self._entry.limits_tools:
                kept = [tool for tool in tools if isinstance(tool, dict) and self._entry.offers(tool.get("name"))]
                return Output(message | {"result": message["result"] | {"tools": kept}})
        return output

    def _timeout_of(self, method: str) -> float | None:
        if method in ("initialize", "server/discover"):
            return self._entry.start_timeout or START_TIMEOUT_S
        if method == "subscriptions/listen":
            return None
        return self._entry.timeout

    def _end_request(self, request_id: Any) -> None:
        if timer := self._running.pop(request_id, None):
            timer.cancel()

    def _expire(self, request_id: Any, seconds: float) -> None:
        """Fail a request that has timed out, cancel it on the server, and check whether the server hangs."""
        self._end_request(request_id)
        self._outputs.fail(request_id, rpc.TimedOut(self._name, seconds))
        self._send_to_server(method="notifications/cancelled", params={"requestId": request_id})
        if not self._probing:
            self._probing.spawn(self._probe())

    async def _probe(self) -> None:
        """Ping the server, and close the connection if it stays silent. Any message counts, even an error."""
        self._message_received.clear()
        self._send_to_server(id="peercore-probe", method="ping")
        await self._outputs.drain()  # a slow reader must not make the server look silent
        timeout = _PROBE_S if self.has_responded else self._timeout_of("initialize")
        if not await is_set_within(self._message_received, timeout):
            self._is_hung = True
            self.close()

    def _send_to_server(self, **members: Any) -> None:
        message = {"jsonrpc": "2.0", **members}
        self._inner.write(message, as_json(message))


def _without_ambiguous_keys(message: dict[str, Any]) -> dict[str, Any]:
    """Drop keys that could bypass the tool filter, such as "Name", which servers in Go and C# read as "name"."""
    kept = {key: message[key] for key in _JSON_RPC_KEYS if key in message}
    if isinstance(params := kept.get("params"), dict):
        kept["params"] = {key: value for key, value in params.items() if key == "name" or key.casefold() != "name"}
    return kept
