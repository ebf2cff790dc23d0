"""Runs the plain agents and handlers of a `SyncMesh` on threads, where they may block and use that `SyncMesh`."""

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

_END = object()
_POOL: ContextVar[ReusedThreads | None] = ContextVar("peercore.mesh.pool", default=None)


class PlainFunctions:
    """Each function has its own threads, so a busy one does not multiply the connections of another."""

    def __init__(self, has_stopped: Callable[[], bool]) -> None:
        self._has_stopped = has_stopped
        self._pools: WeakSet[ReusedThreads] = WeakSet()

    @property
    def is_current(self) -> bool:
        """Whether the caller is one of these functions."""
        return _POOL.get() in self._pools

    def as_agent(self, name: str, agent: Any) -> Any:
        """Return what to register with the `Mesh`."""
        is_async = inspect.iscoroutinefunction(agent) or inspect.isasyncgenfunction(agent)
        if is_async or not callable(agent) or isinstance(agent, type):
            return agent
        return _PlainAgent(name, agent, self._new_pool("peercore-agent"))

    def as_handler(self, handler: Handler) -> Handler:
        """Return what to give to `Mesh.on`. Raises TypeError."""
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            return handler
        return partial(_handle, self._new_pool("peercore-handler"), handler)

    def end_idle_threads(self) -> None:
        """Call this when the mesh's loop has ended."""
        for pool in list(self._pools):
            pool.end_idle()

    def _new_pool(self, name: str) -> ReusedThreads:
        self._pools.add(pool := ReusedThreads(name, self._has_stopped))
        return pool


class _PlainAgent(FunctionAgent):
    def __init__(self, name: str, function: Callable[[str, Any], Any], pool: ReusedThreads) -> None:
        super().__init__(name, function)
        self._function = function
        self._pool = pool

    async def call(self, method: str, params: Any) -> Any:
        return await _call(self._pool, self._function, method, params)

    async def stream(self, method: str, params: Any, writer: Writer) -> None:
        _POOL.set(self._pool)
        with self._pool.lease() as thread:
            if isinstance(items := await thread.call(_guarded, self._function, method, params), Generator):
                try:
                    return await writer.run(_step_through(items, thread), shares_frames=True)
                finally:
                    if self._pool.may_abandon():
                        thread.submit(items.close)
                    else:
                        await thread.call(_guarded, items.close)
        await self._send(items, writer)


async def _handle(pool: ReusedThreads, handler: Handler, message: object) -> Any:
    """Wait while the process is at its limit of threads, since an error would count the message as handled."""
    async for attempt in Attempts(0.05, 2.0):
        try:
            return await _call(pool, handler, message)
        except NoThread as error:
            if not attempt.failures:
                logger.warning("A message waits, because its handler gets no thread: %s", error)


async def _call(pool: ReusedThreads, function: Callable[..., Any], *arguments: Any) -> Any:
    _POOL.set(pool)
    with pool.lease() as thread:
        result = await thread.call(_guarded, function, *arguments)
    return await result if inspect.isawaitable(result) else result  # from an async def behind a plain decorator


def _guarded(function: Callable[..., Any], *arguments: Any) -> Any:
    """On the loop, gevent's `Timeout` or a Rust library's panic would get no response, and its mail would repeat."""
    try:
        return function(*arguments)
    except (Exception, SystemExit, KeyboardInterrupt):
        raise
    except BaseException as error:
        raise RuntimeError(f"the function has raised {error!r}") from error


async def _step_through(items: Generator[Any, None, object], thread: Lease) -> AsyncGenerator[Any, None]:
    while (item := await thread.call(_guarded, next, items, _END)) is not _END:
        yield item
