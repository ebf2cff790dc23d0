"""Tracks the lists that a server has changed within one session, as when a call enables more tools.

The catalog fetches its lists outside any session, so it cannot see such changes. `Upstream` reports the server's
``list_changed`` notifications here, and the lists are fetched again through that session. `CatalogSession` then lays
them over the catalog's lists, for this host only.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from peercore.agents.rpc import RpcError
from peercore.base.waiting import is_set_within
from peercore.mesh.gateway.listing import CHANGES, Json, Warn, read_list

_SETTLE_S = 1.0
_PAUSE_S = 10.0
_READ_TIMEOUT_S = 60.0
_MAX_QUICK_READS = 3
"""After this many reads, each further one waits for a request or for `_PAUSE_S`.

Some servers report a change whenever they are asked for a list, which would otherwise cause a busy loop.
"""


class SessionLists:
    """Reads a list again when the server reports a change. `items` has only such lists."""

    def __init__(self, on_change: Callable[[], object], warn: Warn) -> None:
        self.items: dict[str, list[Json]] = {}
        self._on_change = on_change
        self._warn = warn
        self._reads = 0  # counts the reads since the last request
        self._stale: set[str] = set()
        self._change_reported = asyncio.Event()
        self._request_finished = asyncio.Event()
        self._up_to_date = asyncio.Event()
        self._up_to_date.set()

    def report(self, name: str) -> None:
        """Note that the server's "tools", "prompts" or "resources" have changed."""
        self._stale.update(CHANGES[name])
        self._up_to_date.clear()
        self._change_reported.set()

    async def settle(self) -> None:
        """Wait briefly for the lists that a request has changed, since the host's next request may rely on them."""
        self._reads = 0
        self._request_finished.set()
        if not self._up_to_date.is_set():
            await is_set_within(self._up_to_date, _SETTLE_S)

    async def follow(self, call: Callable[[str, Json], Awaitable[Any]]) -> None:
        """Keep `items` up to date until cancelled, and empty it then."""
        try:
            while await self._change_reported.wait():
                self._change_reported.clear()
                await self._read(call)
                self._reads += 1
                if self._reads >= _MAX_QUICK_READS:
                    self._up_to_date.set()
                    self._request_finished.clear()
                    await is_set_within(self._request_finished, _PAUSE_S)
                elif not self._stale:
                    self._up_to_date.set()
        finally:
            self._up_to_date.set()
            self._replace({})

    async def _read(self, call: Callable[[str, Json], Awaitable[Any]]) -> None:
        """Fetch the stale lists. A list that cannot be fetched keeps its previous items."""
        kinds = self._stale
        self._stale = set()
        for kind in kinds:
            with suppress(RpcError, TimeoutError):
                items = await asyncio.wait_for(read_list(call, kind, warn=self._warn), _READ_TIMEOUT_S)
                self._replace(self.items | {kind: items})

    def _replace(self, items: dict[str, list[Json]]) -> None:
        if items != self.items:
            self.items = items
            self._on_change()
