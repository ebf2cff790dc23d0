"""Knocks: one request and one response on a separate, short-lived connection.

A peer that `allow` rejects cannot open a link, but may still need to ask something, for example to join a mesh. A knock
authenticates both sides and skips `allow`. This module implements `Protocol.knock` and `Protocol.answer_knocks`. The
core owns each connection, and identifies it by a `number`. The format is in docs/internals/formats/wire_format.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup

logger = get_logger("peercore.node")

KnockHandler = Callable[[str, bytes], Awaitable[bytes]]
Spawn = Callable[[Coroutine[Any, Any, None]], "asyncio.Task[None]"]

_MAX_RUNNING = 1024
"""How many handlers may run at once. The limit on connections is no bound, since a peer can knock and hang up."""


async def knock(core: _core.Node, address: str, peer_id: str, request: bytes) -> bytes:
    """Do the work of `Protocol.knock`."""
    if not isinstance(request, bytes):
        raise TypeError(f"a knock's request must be bytes, not {type(request).__name__}")
    future, number = core.knock(address, peer_id, request)
    try:
        response: bytes = await future
    finally:
        if core.running:
            core.end_knock(number)
    return response


class KnockResponder:
    """Runs one protocol's handler for the knocks at a running node, until `close`."""

    def __init__(self, core: _core.Node, handler: KnockHandler, spawn: Spawn, timeout: float) -> None:
        self._core = core
        self._handler = handler
        self._spawn = spawn
        self._timeout = timeout
        self._running = TaskGroup()
        self._throttle = LogThrottle(3, 60.0)
        core.answer_knocks(True)

    def close(self) -> None:
        """Accept no more knocks."""
        if self._core.running:
            self._core.answer_knocks(False)

    def accept(self, number: int, peer_id: str, request: bytes) -> None:
        """Start the handler, or close the connection if too many are running."""
        if len(self._running) < _MAX_RUNNING:
            self._running.keep(self._spawn(self._respond(number, peer_id, request)))
        else:
            self._end(number)

    async def _respond(self, number: int, peer_id: str, request: bytes) -> None:
        try:
            response = await asyncio.wait_for(self._handler(peer_id, request), self._timeout)
            if self._core.running:
                self._core.respond_to_knock(number, response)
        except asyncio.CancelledError:
            self._end(number)
            raise
        except Exception:
            self._end(number)
            if self._throttle.admit() is not None:
                logger.exception("The handler of a knock from %s failed", peer_id, extra={"peer_id": peer_id})

    def _end(self, number: int) -> None:
        if self._core.running:
            self._core.end_knock(number)
