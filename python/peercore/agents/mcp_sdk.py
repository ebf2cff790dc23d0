"""Runs an in-process MCP server as an agent: the official SDK's `MCPServer` or `Server`, or a FastMCP server.

Such a server has a *lifespan*, a context manager that opens its resources. Entering it for each call would be slow
and lose state, so it stays open while the agent is registered. Calls go straight to the SDK's dispatcher, and
sessions run the SDK's own message loop. `Host` imports this module on demand, because the SDK is optional.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from typing import Any, Self
from weakref import WeakValueDictionary

from peercore.agents import rpc
from peercore.agents.access import caller, logger
from peercore.agents.agent import Agent
from peercore.agents.masking import without_usual_secrets
from peercore.agents.mcp_client import pages
from peercore.agents.roots import Roots
from peercore.agents.rpc import Refused, RpcError
from peercore.agents.session import Session
from peercore.agents.slots import served_depth
from peercore.agents.stream import StreamClosed
from peercore.base.attempts import Attempts
from peercore.base.backoff import backoff_delay
from peercore.base.eager_task import start_eagerly
from peercore.base.extras import needs_extra
from peercore.base.loop_thread import user_errors
from peercore.base.waiting import is_set_within
from peercore.node.gate import Gate, awaited_by, work_for

with needs_extra("mcp", "MCP"):
    import anyio.to_thread
    import mcp_types as types
    from mcp.server import MCPServer, Server
    from mcp.server.connection import Connection
    from mcp.server.runner import modern_error_data, serve_dual_era_loop, serve_one
    from mcp.shared.exceptions import MCPError, NoBackChannelError
    from mcp.shared.message import SessionMessage
    from mcp.shared.transport_context import TransportContext
    from mcp_types.version import LATEST_HANDSHAKE_VERSION, MODERN_PROTOCOL_VERSIONS

_TOOLS_POLL_S = 1.0  # the tools are polled, because the SDK's `add_tool` sends no notification
_MAX_RETRY_DELAY_S = 60.0
_MAX_POLL_S = 60.0
_LIST_TIMEOUT_S = 60.0
_MAX_PAGES = 100
_RESPONSES = (types.JSONRPCResponse, types.JSONRPCError)


class _Lifespan:
    """One run of a server's lifespan, shared by the agents that it is registered as.

    One that fails is run again with back-off, or by the next call.
    """

    def __init__(self, server: Server[Any], previous: _Lifespan | None) -> None:
        self.agents = 0  # a reference count: the last agent to stop cancels `task`
        self.state: Any = None
        self.failure: str | None = None
        self.started = asyncio.Event()  # set once the current attempt has succeeded or failed
        self._wanted = asyncio.Event()  # cuts the backoff short
        self.task = asyncio.create_task(self._run(server, previous))

    async def settle(self) -> None:
        """Wait for the outcome of the start. If the last attempt has failed, retry immediately."""
        if self.failure and self.started.is_set() and not self.task.done():
            self.started.clear()
            self._wanted.set()
        await self.started.wait()

    async def _run(self, server: Server[Any], previous: _Lifespan | None) -> None:
        try:
            if previous is not None:  # its clean-up would close what this run opens
                await asyncio.wait([previous.task])
            async for _ in Attempts(1.0, _MAX_RETRY_DELAY_S, wake=self._wanted):
                self.started.clear()
                if await self._hold(server) or not self.agents:
                    return
                self.started.set()
        finally:
            self.started.set()

    async def _hold(self, server: Server[Any]) -> bool:
        """Run the lifespan until cancelled. Return False if it fails."""
        try:
            async with server.lifespan(server) as self.state:
                self.failure = None
                self.started.set()
                with suppress(asyncio.CancelledError):  # a lifespan's code after `yield` runs only on a normal exit
                    await asyncio.Event().wait()
        except user_errors() as error:
            logger.exception("The lifespan of the MCP server %r failed", server.name)
            self.failure = without_usual_secrets(f"{type(error).__name__}: {error}")
            return False
        return True


_lifespans: WeakValueDictionary[object, _Lifespan] = WeakValueDictionary()  # by server and event loop


class McpAgent(Agent):
    """An MCP server in this process. Its calls and sessions share one run of its lifespan."""

    kind = "mcp"
    has_lifespan = True
    _lifespan: _Lifespan
    _threads: anyio.CapacityLimiter

    def __init__(self, name: str, server: Any, roots: Roots, gate: Gate, max_calls: int) -> None:
        super().__init__(name)
        self._server = server
        self._roots = roots
        self._gate = gate
        self._max_calls = max_calls
        self._lowlevel: Server[Any] = server
        if not isinstance(server, Server):
            self._lowlevel = server._lowlevel_server if isinstance(server, MCPServer) else server._mcp_server
        self._was_used = asyncio.Event()
        self._work_by_caller: Counter[tuple[str | None, int]] = Counter()  # by peer id and call depth

    async def run(self) -> None:
        """Keep the lifespan open and the list of tools current, until cancelled."""
        await self._gate.until_parts_work()  # a lifespan may use the mesh
        if self._gate.is_closed:
            return

        key = (self._lowlevel, asyncio.get_running_loop())
        lifespan = _lifespans.get(key)
        if lifespan is None or not lifespan.agents:
            lifespan = _lifespans[key] = _Lifespan(self._lowlevel, lifespan)
        self._lifespan = lifespan
        self._threads = anyio.to_thread.current_default_thread_limiter()

        lifespan.agents += 1
        try:
            await lifespan.started.wait()
            await self._follow_tools(lifespan)
        finally:
            self.set_tools([])
            lifespan.agents -= 1
            if not lifespan.agents:
                lifespan.task.cancel()
                await lifespan.task

    async def _follow_tools(self, lifespan: _Lifespan) -> None:
        """Poll the names of the server's tools.

        That is cheap for an `MCPServer`. Other servers run code to list their tools, so polling backs off while they
        are idle.
        """
        self._was_used = asyncio.Event()
        idle_polls = 0
        while not lifespan.task.done():
            self._was_used.clear()
            with suppress(Exception):  # `tools/list` reports it
                self.set_tools([] if lifespan.failure else await self._tool_names(lifespan.state))
            self.set_tools(self.tools)  # marks the agent as started even if the listing has failed
            await asyncio.sleep(_TOOLS_POLL_S)
            if not isinstance(self._server, MCPServer):
                delay = backoff_delay(idle_polls, _TOOLS_POLL_S, _MAX_POLL_S)
                idle_polls = 0 if await is_set_within(self._was_used, delay) else idle_polls + 1

    async def _tool_names(self, state: Any) -> list[str]:
        if isinstance(self._server, MCPServer):
            return [tool.name for tool in await self._server.list_tools()]

        async with asyncio.timeout(_LIST_TIMEOUT_S):
            listed = pages(partial(self._call, state), "tools/list", _MAX_PAGES)
            return [tool["name"] async for page in listed for tool in page["tools"]]

    async def call(self, method: str, params: Any) -> Any:
        """Run a request in the version that its envelope names, or else in the latest version with a handshake."""
        return await self._call(await self._lifespan_state(), method, rpc.mcp_params(params))

    async def _call(self, state: Any, method: str, params: dict[str, Any]) -> Any:
        self._roots.screen({"params": params})
        meta = params["_meta"] if isinstance(params.get("_meta"), dict) else {}
        version = meta.get(types.PROTOCOL_VERSION_META_KEY)
        connection = Connection.from_envelope(
            version if version in MODERN_PROTOCOL_VERSIONS else LATEST_HANDSHAKE_VERSION,
            meta.get(types.CLIENT_INFO_META_KEY),
            meta.get(types.CLIENT_CAPABILITIES_META_KEY),
        )
        context: Any = _CallContext()
        scope = anyio.CancelScope()
        outcome = asyncio.get_running_loop().create_future()

        async def respond(call: object) -> None:
            work_for(call)
            try:
                with self._worker_threads(), scope:
                    result = await serve_one(
                        self._lowlevel, context, method, params, connection=connection, lifespan_state=state
                    )
                    if not outcome.done():
                        outcome.set_result(result)
            except user_errors() as error:
                if not outcome.done():
                    failure: types.ErrorData | RpcError
                    if isinstance(error, Exception):
                        failure = modern_error_data(error)
                    else:
                        failure = self.as_rpc_error(error, method)
                    outcome.set_exception(RpcError(failure.code, failure.message, failure.data))
            finally:
                outcome.cancel()  # has an effect only if the tool awaited something that was cancelled

        # The tool runs in its own task, which is cancelled through anyio. asyncio's cancellation would break anyio's
        # shields, and would not reach a tool's thread.
        work = start_eagerly(respond(asyncio.current_task()))
        try:
            return await outcome
        except asyncio.CancelledError:
            context.cancel_requested.set()
            scope.cancel()
            await asyncio.wait([work])
            raise

    async def serve(self, session: Session) -> None:
        """Run the SDK's own loop, in the protocol that the client opens with."""
        state = await self._lifespan_state()
        streams = _ServerStreams(session, self._roots)
        own_id = anyio.get_current_task().id  # the SDK starts a task for each request
        # If a tool stops the mesh, the gate must know which session is waiting for that tool.
        awaited_by.set(lambda: anyio.get_current_task().parent_id == own_id and session)
        with self._worker_threads():
            await serve_dual_era_loop(self._lowlevel, streams, streams, lifespan_state=state)

    async def _lifespan_state(self) -> Any:
        """Return the value that the lifespan has yielded, once it has started. Raises Refused if it fails."""
        self._was_used.set()
        if self.started.is_set():
            await self._lifespan.settle()
        else:
            await self.started.wait()
        if failure := self._lifespan.failure:
            raise Refused(rpc.INTERNAL_ERROR, f"the lifespan of the agent {self.name!r} failed: {failure}")
        return self._lifespan.state

    @contextmanager
    def _worker_threads(self) -> Iterator[None]:
        """Raise anyio's thread limit while this caller has work here.

        Synchronous tools share 40 threads by default, which a single peer could exhaust.
        """
        limiter = self._threads
        key = (caller(), served_depth())
        if key not in self._work_by_caller:
            limiter.total_tokens += self._max_calls
        self._work_by_caller[key] += 1
        try:
            yield
        finally:
            self._work_by_caller[key] -= 1
            if not self._work_by_caller[key]:
                del self._work_by_caller[key]
                limiter.total_tokens = max(limiter.total_tokens - self._max_calls, 1)


class _CallContext:
    """The SDK's `DispatchContext` for a call without a session: nothing but the response reaches the caller."""

    transport = TransportContext(kind="peercore", can_send_request=False)
    can_send_request = False
    request_id = 0
    progress_token = None
    message_metadata = None

    @cached_property
    def cancel_requested(self) -> anyio.Event:
        return anyio.Event()

    async def send_raw_request(self, method: str, params: Mapping[str, Any] | None, opts: object = None) -> Any:
        raise NoBackChannelError(method)

    async def notify(self, method: str, params: Mapping[str, Any] | None, opts: object = None) -> None:
        pass

    async def progress(self, progress: float, total: float | None = None, message: str | None = None) -> None:
        pass


class MessageStreams:
    """The SDK's read and write stream in one, with no task or queue in between."""

    async def receive(self) -> SessionMessage | Exception:
        """Return the next message, or why it cannot be read. Raises anyio.EndOfStream."""
        raise NotImplementedError

    async def aclose(self) -> None:
        """Do nothing: the session's owner closes it."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> SessionMessage | Exception:
        try:
            return await self.receive()
        except anyio.EndOfStream:
            raise StopAsyncIteration from None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        pass


class _ServerStreams(MessageStreams):
    """Adapts a `Session` to the streams that the SDK's server loop reads and writes."""

    def __init__(self, session: Session, roots: Roots) -> None:
        self._session = session
        self._roots = roots

    async def receive(self) -> SessionMessage:
        with suppress(StreamClosed):
            while True:
                message, _ = await self._session.receive()
                self._roots.screen(message)
                with suppress(ValueError):
                    return SessionMessage(types.jsonrpc_message_adapter.validate_python(message, by_name=False))
                if "method" in message and "id" in message:
                    await self._session.send_error(message["id"], Refused(rpc.INVALID_REQUEST, "not a request of MCP"))
        raise anyio.EndOfStream

    async def send(self, item: SessionMessage, /) -> None:
        message = item.message
        data = message.model_dump_json(by_alias=True, exclude_unset=True).encode()
        try:
            await self._session.send(data, message.id if isinstance(message, _RESPONSES) else None)
        except StreamClosed as error:
            raise anyio.BrokenResourceError from error
        except ValueError as error:
            raise MCPError(rpc.INVALID_REQUEST, str(error)) from None
