"""Managers of one peer, and delays that nobody waits for, for the tests of the HTTP pool."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.scripted import Step, answer, forever, request, send

PEER = "peer"
OK = {"ok": True}


class Delays:
    """Stands for asyncio where attempts are made: notes how long they would wait, and lets them go on at once.

    meanwhile: called during each delay.
    """

    def __init__(self) -> None:
        self.waited: list[float] = []
        self.meanwhile: Callable[[], object] = lambda: None

    def __getattr__(self, name: str) -> Any:
        return getattr(asyncio, name)

    async def sleep(self, seconds: float) -> None:
        self.waited.append(seconds)
        self.meanwhile()
        await asyncio.sleep(0)


@asynccontextmanager
async def make_manager(**options: Any) -> AsyncIterator[PooledConnectionManager]:
    """A manager that is stopped at the end."""
    manager = PooledConnectionManager(**options)
    try:
        yield manager
    finally:
        await manager.stop()


@asynccontextmanager
async def manager_for(
    url: str, of_manager: Mapping[str, Any] | None = None, **options: Any
) -> AsyncIterator[PooledConnectionManager]:
    """A manager where PEER is registered, with one attempt per request unless told otherwise."""
    async with make_manager(**(of_manager or {})) as manager:
        manager.register_peer(PEER, url, **{"max_retries": 1, **options})
        yield manager


async def outcome(awaitable: Awaitable[Any]) -> Any:
    """What it gives, or the name of the exception that it raises."""
    try:
        return await awaitable
    except Exception as error:
        return type(error).__name__


def busy(headers: Mapping[str, str] | None = None) -> list[Step]:
    """The script of a server that has no time for anybody."""
    return [forever(request(), send(answer(status=503, headers=headers)))]
