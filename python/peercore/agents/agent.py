"""The base class of all agents, and the agent that wraps a Python function.

Functions, MCP servers and A2A handlers have different APIs, and `Agent` gives them a common one. `Host` keeps `run`
going while the agent is registered. `Server` uses `call` for a request, `stream` for a generator's items, and `serve`
for a session.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from contextlib import closing, suppress
from functools import partial
from types import CoroutineType
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.agents.items import Writer
from peercore.agents.masking import Mask, without_usual_secrets
from peercore.agents.records import MAX_FAILURE_CHARS, Details
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.session import Session
from peercore.agents.stream import Stream, StreamClosed
from peercore.base import randomness
from peercore.base.blocking import name_of, warning_if_blocking
from peercore.base.loop_thread import user_errors

_MAX_WRAPPERS = 100  # bounds the unwrapping of decorators, which could form a cycle
_END = object()


class Agent:
    """An agent as its node sees it. Subclasses implement `call`, and override the other methods as needed."""

    kind = "function"
    has_lifespan = False  # whether the node's start briefly waits for this agent's setup code
    mask = Mask(())
    """Redacts the secrets that the agent was configured with."""
    # These two differ for a decorated generator function, since the decorator may collect the items into one result.
    may_yield = False  # whether `stream` is allowed
    must_yield = False  # whether `call` is refused

    def __init__(self, name: str) -> None:
        self.name = name
        self.capabilities: list[str] = []
        self.allow: Callable[[str], bool] | None = None
        self.tools: list[str] = []
        self.spread = False  # whether equal agents of this name on other nodes are interchangeable
        self.failure = ""  # why the agent cannot start, or empty
        # The first revision is random, so that it differs from that of an earlier agent with this name.
        self._revision = randomness.source.getrandbits(30)
        self.started = asyncio.Event()
        """Set once `tools` is known, or the start has failed."""
        self.on_change: Callable[[], object] = lambda: None
        self.work: set[asyncio.Task[Any]] = set()
        """The tasks of the agent's running calls. `Server` maintains this set and `sessions`."""
        self.sessions: dict[asyncio.Task[Any], Stream] = {}

    async def run(self) -> None:
        """Start the agent. A subclass that has resources, such as a process, holds them until it is cancelled."""
        self.set_tools([])

    def set_tools(self, tools: list[str]) -> None:
        """Record the names of the agent's tools, and mark the agent as started."""
        if tools != self.tools or not self.started.is_set():
            self.started.set()
            self.tools = tools
            self.note_change()

    def set_failure(self, reason: str) -> None:
        """Record why the agent cannot start, or clear the failure with "". A repeated reason is logged only once."""
        reason = without_usual_secrets(self.mask.keeping([f"agent {self.name!r}"])(reason)) if reason else ""
        if reason != self.failure:
            if reason:
                logger.error("The agent %r cannot start: %s", self.name, reason)
            # Only a change between failing and working is a new revision. A new revision makes other nodes request
            # the agent's lists, which would trigger another start, and perhaps yet another reason.
            if bool(reason) != bool(self.failure):
                self._revision += 1
            self.failure = reason
            self.on_change()

    def note_change(self) -> None:
        """Tell the other nodes that the agent's lists have changed."""
        self._revision += 1
        self.on_change()

    def details(self) -> Details:
        """Return what the node's record says of the agent."""
        return Details(self.kind, self.spread, self.failure[:MAX_FAILURE_CHARS], self._revision)

    async def call(self, method: str, params: Any) -> Any:
        """Return the result of a request outside a session. Raises RpcError."""
        raise NotImplementedError

    async def stream(self, method: str, params: Any, writer: Writer) -> None:
        """Send the items of an agent that `may_yield`. Raises RpcError."""
        raise NotImplementedError

    async def serve(self, session: Session) -> None:
        """Respond to a session's requests, until StreamClosed. Here each one is a `call`."""
        await self._serve_requests(session, lambda _, method, params: self.call(method, params))

    async def _serve_requests(self, session: Session, call: Callable[[Any, str, Any], Awaitable[Any]]) -> None:
        """Run `call` with the id, method and params of each request, in a task that the client can cancel."""
        running: dict[Any, asyncio.Task[None]] = {}

        async def respond(request_id: Any, method: str, params: Any) -> None:
            with suppress(StreamClosed):
                try:
                    result = await call(request_id, method, params)
                    self._check_result(result)
                    data = self.encode(rpc.result_response(request_id, result))
                except user_errors() as error:
                    await session.send_error(request_id, self.as_rpc_error(error, method))
                except asyncio.CancelledError:
                    if running.get(request_id) is not asyncio.current_task():
                        raise
                    # The client did not cancel this request. The agent awaited something that was cancelled.
                    await session.send_error(request_id, Interrupted(f"the call to {self.name!r} was cancelled"))
                else:
                    await session.send(data, request_id)

        try:
            while True:
                message, _ = await session.receive()
                running = {request_id: task for request_id, task in running.items() if not task.done()}
                match message:
                    case {"method": method, "id": request_id}:
                        work = respond(request_id, method, message.get("params", {}))
                        running[request_id] = asyncio.create_task(work)
                    case {"method": "notifications/cancelled", "params": {"requestId": request_id}}:
                        if rpc.is_id(request_id) and (task := running.pop(request_id, None)):
                            task.cancel()
        finally:
            while running:
                running.popitem()[1].cancel()

    def encode(self, result: Any, encode: Callable[[Any], bytes] = rpc.encode) -> bytes:
        """Serialize a result with `encode`, or else with the slower encoder for models. Raises Interrupted."""
        try:
            return encode(result)
        except ValueError:
            self._check_result(result)
        try:
            return rpc.encode_with_models(result)
        except ValueError as error:
            raise Interrupted(f"the result of the agent {self.name!r} cannot be sent: {error}") from None

    def _check_result(self, result: object) -> None:
        if inspect.isasyncgen(result) or inspect.isgenerator(result):
            raise Interrupted(self.why_not_called())

    def why_not_called(self) -> str:
        """Return the error message for a caller that expects one result from a generator."""
        if self.may_yield:
            return f"the agent {self.name!r} yields items: read them with `mesh.stream`, or `peercore mesh stream`"
        return (
            f"the agent {self.name!r} has returned a generator: for `stream`, its function must itself yield, "
            "or wrap one that does with functools.wraps"
        )

    def as_rpc_error(self, error: BaseException, method: str) -> RpcError:
        """Convert an exception into the error that the caller gets, and log it if it is unexpected."""
        if isinstance(error, RpcError):
            return error
        what = "failed" if isinstance(error, Exception) else "has tried to exit"
        logger.error("The agent %r %s in %.100r", self.name, what, method, exc_info=error)
        return RpcError(rpc.INTERNAL_ERROR, f"the agent {self.name!r} failed: {type(error).__name__}: {error}")


class FunctionAgent(Agent):
    """A function of ``(method, params)``, which returns a result or yields items."""

    def __init__(self, name: str, function: Callable[[str, Any], Any]) -> None:
        super().__init__(name)
        role = f"the agent {name!r}"
        self._function = warning_if_blocking(function, role, logger)
        self._next = warning_if_blocking(next, role, logger, name_of(function))
        self.must_yield = _is_generator_function(function, False)
        self.may_yield = _is_generator_function(function, True)

    def call(self, method: str, params: Any) -> Coroutine[Any, Any, Any]:
        """Call the function, and return a coroutine for its result.

        This method is not ``async``, so that the function's own coroutine is awaited without the cost of a wrapper.
        """
        result: Any = self._function(method, params)
        return result if type(result) is CoroutineType else _await_if_needed(result)

    async def stream(self, method: str, params: Any, writer: Writer) -> None:
        """Send what the function yields."""
        await self._send(self._function(method, params), writer)

    async def _send(self, items: Any, writer: Writer) -> None:
        if inspect.isawaitable(items):
            items = await items
        if isinstance(items, AsyncGenerator):
            await writer.run(items, shares_frames=True)
        elif isinstance(items, Generator):
            # A synchronous generator blocks the loop while it waits, which would delay a partly filled batch.
            await writer.run(self._as_async_generator(items), shares_frames=False)
        else:
            raise Interrupted(
                f"the agent {self.name!r} has returned a {type(items).__name__}, not a stream: use `call`"
            )

    async def _as_async_generator(self, items: Generator[Any, None, object]) -> AsyncGenerator[Any]:
        with closing(items):
            while (item := self._next(items, _END)) is not _END:
                yield item

    def as_rpc_error(self, error: BaseException, method: str) -> RpcError:
        """Convert an exception. A `Refused` comes from a nested call, so this call itself has run."""
        return rpc.after_running(error) if isinstance(error, Refused) else super().as_rpc_error(error, method)


def _is_generator_function(function: Any, unwrap: bool) -> bool:
    """Return whether a callable is a generator function, or with `unwrap` is a decorator's wrapper of one."""
    for _ in range(_MAX_WRAPPERS):
        if inspect.isasyncgenfunction(function) or inspect.isgeneratorfunction(function):
            return True
        if isinstance(function, partial):
            function = function.func
        elif unwrap and hasattr(function, "__wrapped__"):
            function = function.__wrapped__
        elif callable(function) and inspect.isfunction(type(function).__call__):
            function = type(function).__call__
        else:
            break
    return False


async def _await_if_needed(result: Any) -> Any:
    return await result if type(result) is not dict and inspect.isawaitable(result) else result
