"""The catalog's session with one agent, on behalf of one host."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import count
from typing import Any

from peercore.agents import rpc
from peercore.agents.mcp_versions import CLIENT, ENVELOPE, HANDSHAKE_VERSIONS, STATELESS_VERSION
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.session import MAX_CALLS
from peercore.agents.stdio_client import LIST_CHANGES
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import wait_for
from peercore.mesh.gateway.listing import Json
from peercore.mesh.gateway.session_lists import SessionLists

_DISCOVER_TIMEOUT_S, _HANDSHAKE_TIMEOUT_S = 10.0, 60.0
_MAX_QUESTIONS = 1000
_CANCELLED = "notifications/cancelled"
_OWN_HANDSHAKE = {"protocolVersion": HANDSHAKE_VERSIONS[0], "capabilities": {}, "clientInfo": CLIENT}


def meta_of(params: Json) -> Json:
    """Return the `_meta` of a request's params, or an empty one."""
    return meta if isinstance(meta := params.get("_meta"), dict) else {}


class Upstream:
    """Speaks the host's protocol version if the agent does, and otherwise the other one.

    The agent's progress and its own requests (questions) go `to_host`, the latter with ids from `question_ids`.
    Cancelling the `tasks` ends the session.
    """

    _stream: Stream

    def __init__(
        self,
        to_host: Callable[[Json], Awaitable[None]],
        question_ids: Iterator[int],
        tasks: TaskGroup,
        lists: SessionLists,
    ) -> None:
        self.lists = lists
        self._failure: str | None = None
        self._to_host, self._question_ids, self._tasks = to_host, question_ids, tasks
        self._ready, self._ids, self._slots = asyncio.Event(), count(1), asyncio.Semaphore(MAX_CALLS)
        self._waiters: dict[int, asyncio.Future[Json | None]] = {}
        self._questions: dict[int, Any] = {}  # the host's id -> the agent's
        self._progress_tokens: list[Any] = []
        self._is_stateless = self._host_takes_questions = False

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
        meta = meta_of(params)
        if self._is_stateless:
            params = params | {"_meta": ENVELOPE | meta}
        elif meta:
            params = params | {"_meta": {key: value for key, value in meta.items() if key not in ENVELOPE}}
        async with self._slots:
            self._progress_tokens.append(token := meta.get("progressToken"))
            try:
                return await self._exchange(method, params)
            finally:
                self._progress_tokens.remove(token)

    def from_host(self, message: Json) -> None:
        """Pass on a notification or response of the host's, if it concerns this agent."""
        if (host_id := rpc.find_id(message.get("id"), self._questions)) is not None:
            self._tasks.spawn(self._tell(message | {"id": self._questions.pop(host_id)}))
        elif message.get("method") == "notifications/roots/list_changed" and self._ready.is_set():
            self._tasks.spawn(self._tell(message))

    async def _open(self, open_session: Callable[[], Awaitable[Stream]], handshake: Json | None) -> None:
        try:
            reading = self._use(await open_session())
            if handshake is None and not await self._discover():
                self._stream.close()  # some servers do not survive a request before the handshake
                await reading
                self._use(await open_session())
            if not self._is_stateless:
                await self._shake_hands(handshake or _OWN_HANDSHAKE)
        except RpcError as error:
            self._failure = error.message
        finally:
            self._ready.set()

    def _use(self, stream: Stream) -> asyncio.Task[None]:
        self._stream, self._failure = stream, None
        reading = self._tasks.spawn(self._read())
        reading.add_done_callback(lambda _: stream.close())  # also if it is cancelled before it runs
        following = self._tasks.spawn(self.lists.follow(self.request))
        reading.add_done_callback(lambda _: following.cancel())
        return reading

    async def _discover(self) -> bool:
        with suppress(RpcError, asyncio.TimeoutError):
            match await wait_for(self._exchange("server/discover", {"_meta": ENVELOPE}), _DISCOVER_TIMEOUT_S):
                case {"supportedVersions": list(versions)}:
                    self._is_stateless = STATELESS_VERSION in versions
        return self._is_stateless

    async def _shake_hands(self, params: Json) -> None:
        try:
            greeting = await wait_for(self._exchange("initialize", params), _HANDSHAKE_TIMEOUT_S)
        except (RpcError, asyncio.TimeoutError) as error:
            if not await self._discover():
                self._stream.close(
                    reason := str(error) or f"no response to initialize within {_HANDSHAKE_TIMEOUT_S:g} s"
                )
                raise Refused(rpc.INTERNAL_ERROR, reason) from None
        else:
            await self._tell({"method": "notifications/initialized"})
            match greeting:
                case {"capabilities": {"tools": {"listChanged": True}}} if params.get("capabilities"):
                    # The tools may depend on the host's capabilities, and over HTTP an early `list_changed` is lost.
                    self.lists.report("tools")

    async def _exchange(self, method: str, params: Json) -> Any:
        if self._failure is not None:
            raise Refused(rpc.INTERNAL_ERROR, self._failure)
        request_id = next(self._ids)
        waiter = self._waiters[request_id] = asyncio.get_running_loop().create_future()
        try:
            await self._send({"id": request_id, "method": method, "params": params})
            response = await waiter
        except (StreamClosed, ValueError) as error:
            raise Refused(rpc.INTERNAL_ERROR, str(error)) from None
        except asyncio.CancelledError:
            if self._ready.is_set():
                self._tasks.spawn(self._tell({"method": _CANCELLED, "params": {"requestId": request_id}}))
            raise
        finally:
            del self._waiters[request_id]
        match response:
            case {"error": {"code": int(code), "message": str(reason), "data": {"may_have_run": False}}}:
                raise Refused(code, reason)
            case {"error": problem} if problem:
                raise RpcError.from_json(problem)
            case {"result": result}:
                return result
        raise Interrupted(self._failure or "the agent's response has neither a result nor an error")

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
        for waiter in self._waiters.values():
            if not waiter.done():
                waiter.set_result(None)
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
            case {"id": given}:
                if (waiter := self._waiters.get(rpc.find_id(given, self._waiters))) and not waiter.done():
                    waiter.set_result(message)

    async def _withdraw(self, host_ids: list[int]) -> None:
        for host_id in host_ids:
            self._questions.pop(host_id, None)
            await self._to_host({"method": _CANCELLED, "params": {"requestId": host_id}})

    async def _tell(self, message: Json) -> None:
        """Send a message for which nobody here waits."""
        if self._failure is None:
            with suppress(StreamClosed, ValueError):
                await self._send(message)

    async def _send(self, message: Json) -> None:
        await self._stream.send(rpc.encode({"jsonrpc": "2.0"} | message))
