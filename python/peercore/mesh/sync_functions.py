"""Runs the synchronous agents and message handlers of a `SyncMesh` on worker threads.

On the mesh's event loop, a function that blocks would stall the whole member, and it could not call the `SyncMesh`.
`SyncMesh` therefore wraps each such function here before it registers it. The wrapper is async: it leases a thread,
runs the function there, and awaits the result.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Callable, Generator
from contextvars import ContextVar
from functools import partial
from typing import Any
from weakref import WeakSet

from peercore.agents.agent import FunctionAgent
from peercore.agents.items import Writer
from peercore.base.attempts import Attempts
from peercore.base.reused_threads import Lease, NoThread, ReusedThreads
from peercore.mesh.member_list import logger
from peercore.node.arguments import check_handler
from peercore.node.handlers import Handler

_FIRST_RETRY_DELAY_S = 0.05
_MAX_RETRY_DELAY_S = 2.0
_END = object()
"""Marks the end of a generator, because StopIteration cannot pass through a coroutine."""
_CURRENT_POOL: ContextVar[ReusedThreads | None] = ContextVar("peercore.mesh.pool", default=None)
"""The pool of the function that is running. Its thread sees this in a copy of the calling task's context."""


class SyncFunctions:
    """Wraps the synchronous functions of one `SyncMesh`, and keeps track of their thread pools.

    Each function has its own pool, because libraries such as Django keep a database connection for each thread. In a
    shared pool, a busy function would add threads on which another function then opens more connections.

    A cancelled call waits for its function to return, unless `has_stopped` says that the mesh has stopped.
    """

    def __init__(self, has_stopped: Callable[[], bool]) -> None:
        self._has_stopped = has_stopped
        self._pools: WeakSet[ReusedThreads] = WeakSet()

    @property
    def is_caller(self) -> bool:
        """Whether the calling code runs inside one of the wrapped functions."""
        return _CURRENT_POOL.get() in self._pools

    def as_agent(self, name: str, agent: Any) -> Any:
        """Wrap a synchronous function for `Mesh.register_agent`. Return any other kind of agent unchanged."""
        is_async = inspect.iscoroutinefunction(agent) or inspect.isasyncgenfunction(agent)
        if is_async or not callable(agent) or isinstance(agent, type):
            return agent
        return _SyncAgent(name, agent, self._new_pool("peercore-agent"))

    def as_handler(self, handler: Handler) -> Handler:
        """Wrap a handler for `Mesh.on`, unless it is async. Raises TypeError if it is not a valid handler."""
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            return handler
        return partial(_handle_message, self._new_pool("peercore-handler"), handler)

    def end_idle_threads(self) -> None:
        """End the unused threads. Call this when the event loop, whose timers would expire them, has ended."""
        for pool in list(self._pools):
            pool.end_idle()

    def _new_pool(self, name: str) -> ReusedThreads:
        pool = ReusedThreads(name, self._has_stopped)
        self._pools.add(pool)
        return pool


class _SyncAgent(FunctionAgent):
    """An agent whose function runs on a thread. A generator keeps the same thread for all its items."""

    def __init__(self, name: str, function: Callable[[str, Any], Any], pool: ReusedThreads) -> None:
        super().__init__(name, function)
        self._function = function
        self._pool = pool

    async def call(self, method: str, params: Any) -> Any:
        return await _call_on_thread(self._pool, self._function, method, params)

    async def stream(self, method: str, params: Any, writer: Writer) -> None:
        _CURRENT_POOL.set(self._pool)
        with self._pool.lease() as thread:
            items = await thread.call(_call_guarded, self._function, method, params)
            if isinstance(items, Generator):
                try:
                    return await writer.run(_iterate_on_thread(items, thread), shares_frames=True)
                finally:
                    # The generator's cleanup runs on its thread too. A mesh that has stopped does not wait for it.
                    if self._pool.may_abandon():
                        thread.submit(items.close)
                    else:
                        await thread.call(_call_guarded, items.close)

        # Any other result is treated like that of an async agent.
        await self._send(items, writer)


async def _handle_message(pool: ReusedThreads, handler: Handler, message: object) -> Any:
    """Run a message handler on a thread, and retry with backoff while the process cannot start one.

    Raising that error would count as a failure of the handler, although it has never seen the message.
    """
    async for attempt in Attempts(_FIRST_RETRY_DELAY_S, _MAX_RETRY_DELAY_S):
        try:
            return await _call_on_thread(pool, handler, message)
        except NoThread as error:
            if not attempt.failures:
                logger.warning("A message is delayed, because no thread is available for its handler: %s", error)


async def _call_on_thread(pool: ReusedThreads, function: Callable[..., Any], *arguments: Any) -> Any:
    _CURRENT_POOL.set(pool)
    with pool.lease() as thread:
        result = await thread.call(_call_guarded, function, *arguments)
    if inspect.isawaitable(result):  # an async function behind a synchronous decorator
        return await result
    return result


def _call_guarded(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a function, and convert an unusual `BaseException` into a RuntimeError.

    Examples are gevent's `Timeout` and a Rust library's panic. The code on the event loop does not handle them, so a
    call would get no response, and a message would be redelivered.
    """
    try:
        return function(*arguments)
    except Exception, SystemExit, KeyboardInterrupt:
        raise
    except BaseException as error:
        raise RuntimeError(f"the function has raised {error!r}") from error


async def _iterate_on_thread(items: Generator[Any, None, object], thread: Lease) -> AsyncGenerator[Any]:
    while (item := await thread.call(_call_guarded, next, items, _END)) is not _END:
        yield item
