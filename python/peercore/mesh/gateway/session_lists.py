"""The lists that a server has changed within one session, as when a call enables more tools."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from peercore.agents.rpc import RpcError
from peercore.base.waiting import is_set_within, wait_for
from peercore.mesh.gateway.listing import CHANGES, Json, Warn, read_list

_SETTLE_S = 1.0
_PAUSE_S = 10.0
_READ_TIMEOUT_S = 60.0
_MAX_QUICK_READS = 3  # after each request; some servers report a change whenever they are asked for a list


class SessionLists:
    """Reads a list again when the server reports a change. `items` has only such lists."""

    def __init__(self, on_change: Callable[[], object], warn: Warn) -> None:
        self.items: dict[str, list[Json]] = {}
        self._on_change = on_change
        self._warn = warn
        self._reads = 0
        self._stale: set[str] = set()
        self._reported = asyncio.Event()
        self._wanted = asyncio.Event()
        self._current = asyncio.Event()
        self._current.set()

    def report(self, name: str) -> None:
        """Note that the server's "tools", "prompts" or "resources" have changed."""
        self._stale.update(CHANGES[name])
        self._current.clear()
        self._reported.set()

    async def settle(self) -> None:
        """Wait briefly for what a request has changed, since the host may use it in its next one."""
        self._reads = 0
        self._wanted.set()
        if not self._current.is_set():
            await is_set_within(self._current, _SETTLE_S)

    async def follow(self, call: Callable[[str, Json], Awaitable[Any]]) -> None:
        """Keep `items` up to date until cancelled, and empty it then."""
        try:
            while await self._reported.wait():
                self._reported.clear()
                await self._read(call)
                self._reads += 1
                if self._reads >= _MAX_QUICK_READS:
                    self._current.set()
                    self._wanted.clear()
                    await is_set_within(self._wanted, _PAUSE_S)
                elif not self._stale:
                    self._current.set()
        finally:
            self._current.set()
            self._replace({})

    async def _read(self, call: Callable[[str, Json], Awaitable[Any]]) -> None:
        kinds, self._stale = self._stale, set()
        for kind in kinds:
            with suppress(RpcError, asyncio.TimeoutError):
                items = await wait_for(read_list(call, kind, warn=self._warn), _READ_TIMEOUT_S)
                self._replace(self.items | {kind: items})

    def _replace(self, items: dict[str, list[Json]]) -> None:
        if items != self.items:
            self.items = items
            self._on_change()
