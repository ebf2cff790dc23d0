"""The catalog's session with one agent, on behalf of one host."""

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
from peercore.base.waiting import wait_for
from peercore.mesh.gateway.listing import Json
from peercore.mesh.gateway.session_lists import SessionLists

_SILENCE_S = 7.0
_HANDSHAKE_TIMEOUT_S = 60.0
_MAX_QUESTIONS = 1000


class Upstream(McpClient):
    """Speaks the host's protocol version if the agent does, and otherwise the other one.

    The agent's progress and its own requests (questions) go `to_host`, the latter with ids from `question_ids`.
    Cancelling the `tasks` ends the session.
    """

    _stream: Stream
    _reading: asyncio.Task[None] | None = None
    _asking: asyncio.Task[None] | None = None

    def __init__(
        self,
        to_host: Callable[[Json], Awaitable[None]],
        question_ids: Iterator[int],
        tasks: TaskGroup,
        lists: SessionLists,
    ) -> None:
        super().__init__()
        self.lists = lists
        self._failure: str | None = None
        self._to_host = to_host
        self._question_ids = question_ids
        self._tasks = tasks
        self._ready = asyncio.Event()
        self._slots = asyncio.Semaphore(MAX_CALLS)
        self._questions: dict[int, Any] = {}  # the host's id -> the agent's
        self._progress_tokens: list[Any] = []
        self._host_takes_questions = False
        self._may_be_stateless = False  # the handshake was made only because the agent has not said so

    @property
    def has_ended(self) -> bool:
        """Whether requests need a new session."""
        return self._ready.is_set() and self._failure is not None

    def start(self, open_session: Callable[[], Awaitable[Stream]], handshake: Json | None) -> None:
        """Open the session. `handshake` is the params of the host's `initialize`, if it has sent one."""
        self._host_takes_questions = handshake is not None
        self._tasks.spawn(self._open(open_session, handshake))

    async def request(self, method: str, params: Json) -> Any:
        """Return the agent's result. Raises RpcError: a Refused only if the request has not run."""
        await self._ready.wait()
        if self._may_be_stateless and (self._asking is None or self._asking.done()):
            self._asking = self._tasks.spawn(self._ask_again())
        async with self._slots:
            self._progress_tokens.append(token := meta_of(params).get("progressToken"))
            try:
                return await super().request(method, params)
            finally:
                self._progress_tokens.remove(token)

    def from_host(self, message: Json) -> None:
        """Pass on a notification or response of the host's, if it concerns this agent."""
        if (host_id := rpc.find_id(message.get("id"), self._questions)) is not None:
            self._send_soon(message | {"id": self._questions.pop(host_id)})
        elif message.get("method") == "notifications/roots/list_changed" and self._ready.is_set():
            self._send_soon(message)

    async def _open(self, open_session: Callable[[], Awaitable[Stream]], handshake: Json | None) -> None:
        try:
            await self._connect(open_session)
            if handshake is None:
                await self._prefer_stateless(open_session)
            else:
                await wait_for(self.initialize(handshake), _HANDSHAKE_TIMEOUT_S)
                match self._greeting:
                    case {"capabilities": {"tools": {"listChanged": True}}} if handshake.get("capabilities"):
                        # The tools may depend on the host's capabilities, and over HTTP an early change is lost.
                        self.lists.report("tools")
        except (RpcError, asyncio.TimeoutError) as error:
            self._failure = str(error) or f"no response to initialize within {_HANDSHAKE_TIMEOUT_S:g} s"
            if self._reading:
                self._stream.close(self._failure)
        finally:
            self._ready.set()

    async def _connect(self, open_session: Callable[[], Awaitable[Stream]]) -> None:
        """Open a session, in place of the one so far."""
        if self._reading:
            self._stream.close()
            await self._reading
        stream = self._stream = await open_session()
        self._failure = self._greeting = None
        self._reading = self._tasks.spawn(self._read())
        self._reading.add_done_callback(lambda _: stream.close())  # also if it is cancelled before it runs
        following = self._tasks.spawn(self.lists.follow(self.request))
        self._reading.add_done_callback(lambda _: following.cancel())

    async def _prefer_stateless(self, open_session: Callable[[], Awaitable[Stream]]) -> None:
        asking = self._tasks.spawn(self.discover())
        is_greeted = False
        try:
            await asyncio.wait([asking], timeout=_SILENCE_S)
            if not asking.done():
                # It may be starting, or ignore what it does not know. Its response to the handshake shows that it has
                # started, and only from then on does its silence count.
                with suppress(RpcError):
                    await wait_for(self.initialize(), _HANDSHAKE_TIMEOUT_S)
                    is_greeted = True
                await asyncio.wait([asking], timeout=DISCOVER_TIMEOUT_S)
            is_stateless = asking.result() if asking.done() else None
        finally:
            asking.cancel()
        self._may_be_stateless = is_stateless is None and self._failure is None
        if is_stateless and self._greeting is not None:  # the handshake has bound this session to the older protocol
            await self._connect(open_session)
        elif not (is_stateless or is_greeted):
            await self._connect(open_session)  # some servers do not survive a request before the handshake
            await wait_for(self.initialize(), _HANDSHAKE_TIMEOUT_S)

    async def _ask_again(self) -> None:
        """Ask beside a request and not before it, since an older server may never respond."""
        is_stateless = await self.discover(DISCOVER_TIMEOUT_S)
        self._may_be_stateless = is_stateless is None
        if is_stateless:
            self._greeting = None

    def _error_in(self, response: Json) -> RpcError:
        match response["error"]:  # the agent's member lets only its own refusals say this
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
        await self._withdraw(list(self._questions))

    async def _from_agent(self, message: Any) -> None:
        match message:
            case {"method": "ping", "id": agent_id}:
                await self._tell(rpc.result_response(agent_id, {}))
            case {"method": _, "id": agent_id} if self._host_takes_questions and len(self._questions) < _MAX_QUESTIONS:
                self._questions[host_id := next(self._question_ids)] = agent_id
                await self._to_host(message | {"id": host_id})
            case {"method": _, "id": agent_id}:
                await self._tell(
                    rpc.error_response(agent_id, RpcError(rpc.METHOD_NOT_FOUND, "the host takes no requests"))
                )
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                await self._withdraw([host_id for host_id, each in self._questions.items() if each == given])
            case {"method": "notifications/progress", "params": {"progressToken": token}}:
                if token is not None and token in self._progress_tokens:
                    await self._to_host(message)
            case {"method": "notifications/elicitation/complete"} if self._host_takes_questions:
                await self._to_host(message)
            case {"method": str(method)} if method in LIST_CHANGES:
                self.lists.report(LIST_CHANGES[method])
            case {"id": _}:
                self._on_response(message)

    async def _withdraw(self, host_ids: list[int]) -> None:
        for host_id in host_ids:
            self._questions.pop(host_id, None)
            await self._to_host(cancellation(host_id))

    async def _tell(self, message: Json) -> None:
        with suppress(Refused):
            await self._send(message)

    def _send_soon(self, message: Json) -> None:
        self._tasks.spawn(self._tell(message))

    async def _send(self, message: Json) -> None:
        if self._failure is not None:
            raise Refused(rpc.INTERNAL_ERROR, self._failure)
        try:
            await self._stream.send(rpc.encode({"jsonrpc": "2.0"} | message))
        except (StreamClosed, ValueError) as error:
            raise Refused(rpc.INTERNAL_ERROR, str(error)) from None

    async def _cause(self) -> str:
        return self._failure or "the session was closed"
