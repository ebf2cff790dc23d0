"""The catalog's session with one agent, on behalf of one host.

The host and the agent may speak different versions of MCP, and several agents may send requests to the same host.
`Upstream` negotiates the version with its agent, and renumbers the agent's requests so that their ids are unique.
`CatalogSession` creates one when a host first uses an agent, and replaces it once it has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.mcp_client import DISCOVER_TIMEOUT_S, McpClient, meta_of
from peercore.agents.mcp_setup import LIST_CHANGES, cancellation
from peercore.agents.rpc import Refused, RpcError
from peercore.agents.slots import MAX_CALLS
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.task_group import TaskGroup
from peercore.mesh.gateway.listing import Json
from peercore.mesh.gateway.session_lists import SessionLists

_SILENCE_S = 7.0  # how long server/discover may go unanswered before the handshake is tried too
_HANDSHAKE_TIMEOUT_S = 60.0
_MAX_AGENT_REQUESTS = 1000


class Upstream(McpClient):
    """An MCP client that uses the host's protocol version if the agent supports it, and otherwise the other one.

    `to_host` forwards the agent's progress notifications and its requests, which get new ids from `host_request_ids`.
    Cancelling `tasks` ends the session.
    """

    _stream: Stream
    _reading: asyncio.Task[None] | None = None
    _discovery: asyncio.Task[None] | None = None

    def __init__(
        self,
        to_host: Callable[[Json], Awaitable[None]],
        host_request_ids: Iterator[int],
        tasks: TaskGroup,
        lists: SessionLists,
    ) -> None:
        super().__init__()
        self.lists = lists
        self._failure: str | None = None
        self._to_host = to_host
        self._host_request_ids = host_request_ids
        self._tasks = tasks
        self._ready = asyncio.Event()  # set once opening the session has succeeded or failed
        self._slots = asyncio.Semaphore(MAX_CALLS)  # queues the requests that the agent's member would refuse
        self._agent_request_ids: dict[int, Any] = {}  # id shown to the host -> the agent's original id
        self._progress_tokens: list[Any] = []
        self._host_accepts_requests = False
        self._may_be_stateless = False  # true while server/discover has had no response

    @property
    def has_ended(self) -> bool:
        """Whether requests need a new session."""
        return self._ready.is_set() and self._failure is not None

    def start(self, open_session: Callable[[], Awaitable[Stream]], handshake: Json | None) -> None:
        """Open the session. `handshake` is the params of the host's `initialize`, if it has sent one."""
        self._host_accepts_requests = handshake is not None
        self._tasks.spawn(self._open(open_session, handshake))

    async def request(self, method: str, params: Json) -> Any:
        """Return the agent's result. Raises RpcError: a Refused only if the request has not run."""
        await self._ready.wait()
        if self._may_be_stateless and (self._discovery is None or self._discovery.done()):
            self._discovery = self._tasks.spawn(self._retry_discovery())
        async with self._slots:
            token = meta_of(params).get("progressToken")
            self._progress_tokens.append(token)
            try:
                return await super().request(method, params)
            finally:
                self._progress_tokens.remove(token)

    def from_host(self, message: Json) -> None:
        """Pass on a notification or response of the host's, if it concerns this agent."""
        if (host_id := rpc.find_id(message.get("id"), self._agent_request_ids)) is not None:
            self._send_soon(message | {"id": self._agent_request_ids.pop(host_id)})
        elif message.get("method") == "notifications/roots/list_changed" and self._ready.is_set():
            self._send_soon(message)

    async def _open(self, open_session: Callable[[], Awaitable[Stream]], handshake: Json | None) -> None:
        """Connect and negotiate the version. A failure is stored, and each request is then refused with it."""
        try:
            await self._connect(open_session)
            if handshake is None:
                await self._prefer_stateless(open_session)
            else:
                await asyncio.wait_for(self.initialize(handshake), _HANDSHAKE_TIMEOUT_S)
                match self._initialize_result:
                    case {"capabilities": {"tools": {"listChanged": True}}} if handshake.get("capabilities"):
                        # The tools may depend on the host's capabilities, and over HTTP an early change is lost.
                        self.lists.report("tools")
        except (TimeoutError, RpcError) as error:
            self._failure = str(error) or f"no response to initialize within {_HANDSHAKE_TIMEOUT_S:g} s"
            if self._reading:
                self._stream.close(self._failure)
        finally:
            self._ready.set()

    async def _connect(self, open_session: Callable[[], Awaitable[Stream]]) -> None:
        """Open a new session, after closing the current one, if any."""
        if self._reading:
            self._stream.close()
            await self._reading

        stream = self._stream = await open_session()
        self._failure = None
        self._initialize_result = None
        self._reading = self._tasks.spawn(self._read())
        self._reading.add_done_callback(lambda _: stream.close())  # also if it is cancelled before it runs
        following = self._tasks.spawn(self.lists.follow(self.request))
        self._reading.add_done_callback(lambda _: following.cancel())

    async def _prefer_stateless(self, open_session: Callable[[], Awaitable[Stream]]) -> None:
        """Negotiate for a stateless host: try ``server/discover``, and fall back to the handshake."""
        discovery = self._tasks.spawn(self.discover())
        is_initialized = False
        try:
            await asyncio.wait([discovery], timeout=_SILENCE_S)
            if not discovery.done():
                # The server may still be starting, or may ignore unknown methods. A response to the handshake proves
                # that it has started, so the timeout for discovery begins only then.
                with suppress(RpcError):
                    await asyncio.wait_for(self.initialize(), _HANDSHAKE_TIMEOUT_S)
                    is_initialized = True
                await asyncio.wait([discovery], timeout=DISCOVER_TIMEOUT_S)
            is_stateless = discovery.result() if discovery.done() else None
        finally:
            discovery.cancel()

        self._may_be_stateless = is_stateless is None and self._failure is None
        if is_stateless and self._initialize_result is not None:
            # The handshake has bound this session to the older protocol.
            await self._connect(open_session)
        elif not (is_stateless or is_initialized):
            await self._connect(open_session)  # some servers do not survive a request before the handshake
            await asyncio.wait_for(self.initialize(), _HANDSHAKE_TIMEOUT_S)

    async def _retry_discovery(self) -> None:
        """Try ``server/discover`` again. No request waits for this, since an older server may never respond."""
        is_stateless = await self.discover(DISCOVER_TIMEOUT_S)
        self._may_be_stateless = is_stateless is None
        if is_stateless:
            self._initialize_result = None

    def _error_in(self, response: Json) -> RpcError:
        """Return a response's error, as `Refused` if the request has not run and may fail over."""
        match response["error"]:  # this can be trusted: the agent's member sets it to false only in its own refusals
            case {"code": int(code), "message": str(reason), "data": {"may_have_run": False}}:
                return Refused(code, reason)
        return super()._error_in(response)

    async def _read(self) -> None:
        try:
            while True:
                data = await self._stream.receive()
                try:
                    message = rpc.decode(data)
                except ValueError:
                    message = rpc.salvage(data)
                with suppress(ValueError):  # it cannot be encoded again
                    await self._from_agent(message)
        except StreamClosed as error:
            self._failure = str(error)
        self._on_end()
        await self._cancel_at_host(list(self._agent_request_ids))

    async def _from_agent(self, message: Any) -> None:
        """Handle one message from the agent. Notifications that are not matched here are dropped."""
        match message:
            case {"method": "ping", "id": agent_id}:
                await self._try_send(rpc.result_response(agent_id, {}))
            case {"method": _, "id": agent_id} if (
                self._host_accepts_requests and len(self._agent_request_ids) < _MAX_AGENT_REQUESTS
            ):
                host_id = next(self._host_request_ids)
                self._agent_request_ids[host_id] = agent_id
                await self._to_host(message | {"id": host_id})
            case {"method": _, "id": agent_id}:
                await self._try_send(
                    rpc.error_response(agent_id, RpcError(rpc.METHOD_NOT_FOUND, "the host does not accept requests"))
                )
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                await self._cancel_at_host(
                    [host_id for host_id, each in self._agent_request_ids.items() if each == given]
                )
            case {"method": "notifications/progress", "params": {"progressToken": token}}:
                if token is not None and token in self._progress_tokens:
                    await self._to_host(message)
            case {"method": "notifications/elicitation/complete"} if self._host_accepts_requests:
                await self._to_host(message)
            case {"method": str(method)} if method in LIST_CHANGES:
                self.lists.report(LIST_CHANGES[method])
            case {"id": _}:
                self._on_response(message)

    async def _cancel_at_host(self, host_ids: list[int]) -> None:
        """Tell the host that the agent no longer waits for these requests."""
        for host_id in host_ids:
            self._agent_request_ids.pop(host_id, None)
            await self._to_host(cancellation(host_id))

    async def _try_send(self, message: Json) -> None:
        with suppress(Refused):
            await self._send(message)

    def _send_soon(self, message: Json) -> None:
        self._tasks.spawn(self._try_send(message))

    async def _send(self, message: Json) -> None:
        if self._failure is not None:
            raise Refused(rpc.INTERNAL_ERROR, self._failure)
        try:
            await self._stream.send(rpc.encode({"jsonrpc": "2.0"} | message))
        except (StreamClosed, ValueError) as error:
            raise Refused(rpc.INTERNAL_ERROR, str(error)) from None

    async def _cause(self) -> str:
        return self._failure or "the session was closed"
