"""Lets the official `mcp.Client` talk to an agent over a session.

The SDK expects a read stream and a write stream of its own message objects. `transport` adapts a `Stream` to them,
for `P2PNode.mcp_transport` and `Mesh.mcp_transport`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from peercore.agents import rpc
from peercore.agents.lines import is_response
from peercore.agents.mcp_sdk import MessageStreams
from peercore.agents.rpc import RpcError
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.extras import needs_extra

with needs_extra("mcp", "MCP"):
    import anyio
    import mcp_types as types
    from mcp.shared._error_metadata import ErrorMetadata
    from mcp.shared.exceptions import ConnectionClosedError, MCPError
    from mcp.shared.message import SessionMessage


class _ClientStreams(MessageStreams):
    """The client's streams. Every request gets its response, or an error that says why there is none.

    Once its read stream ends, the SDK reports only "Connection closed". After a session is lost, the read stream
    therefore stays open until at least one request has failed with the real cause.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._may_have_run: dict[Any, bool] = {}  # pending request id -> whether it was sent
        self._request_added = asyncio.Event()
        self._has_reported_cause = False
        self._has_ended = False

    async def send(self, item: SessionMessage, /) -> None:
        if self._has_ended:
            raise anyio.BrokenResourceError
        message = item.message
        request_id = None
        data = message.model_dump_json(by_alias=True, exclude_unset=True).encode()
        if isinstance(message, types.JSONRPCRequest):
            request_id = message.id
            self._may_have_run[request_id] = False
        elif isinstance(message, types.JSONRPCNotification) and message.method == "notifications/cancelled":
            self._forget((message.params or {}).get("requestId"))
        try:
            await self._stream.send(data)
        except StreamClosed as error:
            if request_id is None:
                raise anyio.BrokenResourceError from error
            self._request_added.set()  # `receive` fails the request with the cause
        except BaseException as error:
            self._forget(request_id)
            if isinstance(error, ValueError):
                raise MCPError(rpc.INVALID_REQUEST, str(error)) from None
            raise
        else:
            if request_id is not None:
                self._may_have_run[request_id] = True

    async def receive(self) -> SessionMessage | Exception:
        try:
            data = await self._stream.receive()
        except StreamClosed as closed:
            return await self._fail_next_request(closed)
        try:
            message = types.jsonrpc_message_adapter.validate_json(data, by_name=False)
        except ValueError as error:
            damaged = rpc.salvage(data)
            if not is_response(damaged) or not self._forget(damaged.get("id")):
                return error
            text = f"the agent's response is not valid in MCP: {data[:200]!r}"
            return _failure(damaged["id"], rpc.PARSE_ERROR, text, True, ErrorMetadata(error_type=MCPError, cause=error))
        if isinstance(message, types.JSONRPCResponse | types.JSONRPCError):
            self._forget(message.id)
        return SessionMessage(message)

    async def _fail_next_request(self, closed: StreamClosed) -> SessionMessage:
        """Return an error response for one pending request. Raises anyio.EndOfStream after the last."""
        while not self._may_have_run and not self._has_reported_cause:
            self._request_added.clear()
            await self._request_added.wait()
        if not self._may_have_run:
            self._has_ended = True
            raise anyio.EndOfStream
        request_id, may_have_run = self._may_have_run.popitem()
        self._has_reported_cause = True
        metadata = ErrorMetadata(error_type=ConnectionClosedError, cause=closed)
        return _failure(request_id, types.CONNECTION_CLOSED, f"Connection closed: {closed}", may_have_run, metadata)

    def _forget(self, request_id: Any) -> bool:
        """Stop tracking a request, and return whether it was pending."""
        return rpc.is_id(request_id) and self._may_have_run.pop(request_id, None) is not None


def _failure(request_id: Any, code: int, text: str, may_have_run: bool, metadata: ErrorMetadata) -> SessionMessage:
    error = types.ErrorData(code=code, message=text, data={"may_have_run": may_have_run})
    return SessionMessage(types.JSONRPCError(jsonrpc="2.0", id=request_id, error=error), metadata)


@asynccontextmanager
async def transport(open_session: Callable[[], Awaitable[Stream]]) -> AsyncIterator[tuple[Any, Any]]:
    """Yield the two streams of a new session. Raises MCPError if there is none."""
    try:
        stream = await open_session()
    except RpcError as error:
        raise MCPError(error.code, error.message, error.data) from None
    try:
        streams = _ClientStreams(stream)
        yield streams, streams
    finally:
        stream.close()
