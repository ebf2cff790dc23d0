"""The official MCP SDK on the mesh: an `MCPServer` as an agent, and a transport for `mcp.Client`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.agents.agent import Agent
from peercore.agents.rpc import Refused, RpcError
from peercore.agents.session import Session
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.extras import needs_extra

with needs_extra("mcp", "MCP"):
    import anyio
    import mcp_types as types
    from mcp.server import MCPServer
    from mcp.server.connection import Connection
    from mcp.server.runner import modern_error_data, serve_dual_era_loop, serve_one
    from mcp.shared.exceptions import MCPError, NoBackChannelError
    from mcp.shared.message import SessionMessage
    from mcp.shared.transport_context import TransportContext
    from mcp_types.version import LATEST_HANDSHAKE_VERSION, MODERN_PROTOCOL_VERSIONS

_TOOLS_POLL_S = 1.0  # `add_tool` tells nobody
_RESPONSES = (types.JSONRPCResponse, types.JSONRPCError)


class McpAgent(Agent):
    """An `MCPServer` in this process. Its calls and sessions share one run of its lifespan."""

    def __init__(self, name: str, server: MCPServer[Any]) -> None:
        super().__init__(name)
        self._server, self._lowlevel = server, server._lowlevel_server
        self._state: Any = None
        self._failure: str | None = None

    async def run(self) -> None:
        """Hold the lifespan, and follow the server's tools."""
        try:
            async with self._lowlevel.lifespan(self._lowlevel) as self._state:
                self._failure = None
                with suppress(asyncio.CancelledError):  # a lifespan's code after `yield` runs only on a normal exit
                    while True:
                        self.tools = [tool.name for tool in await self._server.list_tools()]
                        self.started.set()
                        await asyncio.sleep(_TOOLS_POLL_S)
        except Exception as error:
            logger.exception("The lifespan of the agent %r failed", self.name)
            self._failure = f"the lifespan of the agent {self.name!r} failed: {type(error).__name__}: {error}"
        finally:
            self.tools = []
            self.started.set()

    async def call(self, method: str, params: Any) -> Any:
        """Run a request in the last protocol with a handshake, unless it has the envelope of a later one."""
        await self._wait_until_started()
        if not isinstance(params, dict):
            raise Refused(
                rpc.INVALID_PARAMS, f"the params of an MCP request are an object, not {type(params).__name__}"
            )
        meta = params["_meta"] if isinstance(params.get("_meta"), dict) else {}
        version = meta.get(types.PROTOCOL_VERSION_META_KEY)
        connection = Connection.from_envelope(
            version if version in MODERN_PROTOCOL_VERSIONS else LATEST_HANDSHAKE_VERSION,
            meta.get(types.CLIENT_INFO_META_KEY),
            meta.get(types.CLIENT_CAPABILITIES_META_KEY),
        )
        context: Any = _CallContext()
        try:
            return await serve_one(
                self._lowlevel, context, method, params, connection=connection, lifespan_state=self._state
            )
        except Exception as error:
            failure = modern_error_data(error)
            raise RpcError(failure.code, failure.message, failure.data) from None

    async def serve(self, session: Session) -> None:
        """Run the SDK's own loop, in the protocol that the client opens with."""

        async def receive() -> types.JSONRPCMessage:
            while True:
                message, _ = await session.receive()
                try:
                    return types.jsonrpc_message_adapter.validate_python(message, by_name=False)
                except ValueError:
                    if "method" in message and "id" in message:
                        await session.send_error(message["id"], Refused(rpc.INVALID_REQUEST, "not a request of MCP"))

        await self._wait_until_started()
        streams = _Messages(receive, session.send)
        await serve_dual_era_loop(self._lowlevel, streams, streams, lifespan_state=self._state)

    async def _wait_until_started(self) -> None:
        await self.started.wait()
        if self._failure:
            raise Refused(rpc.INTERNAL_ERROR, self._failure)


class _CallContext:
    """The SDK's `DispatchContext` for a call without a session: nothing but the response reaches the caller."""

    transport = TransportContext(kind="peercore", can_send_request=False)
    can_send_request = False
    request_id = 0
    progress_token = message_metadata = None

    @property
    def cancel_requested(self) -> anyio.Event:
        return anyio.Event()  # never set: the task is cancelled instead

    async def send_raw_request(self, method: str, params: Mapping[str, Any] | None, opts: object = None) -> Any:
        raise NoBackChannelError(method)

    async def notify(self, method: str, params: Mapping[str, Any] | None, opts: object = None) -> None:
        pass

    async def progress(self, progress: float, total: float | None = None, message: str | None = None) -> None:
        pass


class _Messages:
    """The SDK's read and write stream in one, with no task or queue in between."""

    def __init__(
        self, receive: Callable[[], Awaitable[types.JSONRPCMessage]], send: Callable[[bytes, Any], Awaitable[None]]
    ) -> None:
        self._receive, self._send = receive, send

    async def receive(self) -> SessionMessage | Exception:
        try:
            return SessionMessage(await self._receive())
        except StreamClosed:
            raise anyio.EndOfStream from None
        except ValueError as error:
            return error

    async def send(self, item: SessionMessage, /) -> None:
        message = item.message
        data = message.model_dump_json(by_alias=True, exclude_unset=True).encode()
        try:
            await self._send(data, message.id if isinstance(message, _RESPONSES) else None)
        except StreamClosed as error:
            raise anyio.BrokenResourceError from error
        except ValueError as error:
            raise MCPError(rpc.INVALID_REQUEST, str(error)) from None

    async def aclose(self) -> None:
        """The stream's owner closes it."""

    def __aiter__(self) -> _Messages:
        return self

    async def __anext__(self) -> SessionMessage | Exception:
        try:
            return await self.receive()
        except anyio.EndOfStream:
            raise StopAsyncIteration from None

    async def __aenter__(self) -> _Messages:
        return self

    async def __aexit__(self, *exception: object) -> None:
        pass


@asynccontextmanager
async def transport(open_session: Callable[[], Awaitable[Stream]]) -> AsyncIterator[tuple[Any, Any]]:
    """Yield the two streams of a new session. Raises MCPError if there is none."""
    try:
        stream = await open_session()
    except RpcError as error:
        raise MCPError(error.code, error.message, error.data) from None

    async def receive() -> types.JSONRPCMessage:
        return types.jsonrpc_message_adapter.validate_json(await stream.receive(), by_name=False)

    try:
        streams = _Messages(receive, lambda data, response_to: stream.send(data))
        yield streams, streams
    finally:
        stream.close()
