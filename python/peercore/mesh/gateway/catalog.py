"""The catalog: one virtual MCP server with the tools, prompts and resources of a whole mesh.

Asking every agent whenever a host wants a list would be as slow as the slowest agent. `Catalog` therefore caches each
agent's lists, and fetches them again in the background when the agent announces a new revision. `Index` merges them,
and a `CatalogSession` serves each host. The gateway, `Mesh.mcp_transport` and ``peercore mesh connect`` use it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import Refused, RpcError
from peercore.agents.stream import Stream
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within
from peercore.mesh.agents import MeshAgents
from peercore.mesh.gateway.catalog_index import Index
from peercore.mesh.gateway.catalog_session import CatalogSession
from peercore.mesh.gateway.listing import LISTS, Listing, read_list
from peercore.mesh.member_list import logger

_LIST_TIMEOUT_S = 60.0
_MAX_RETRY_DELAY_S = 60.0
_MAX_OFFLINE_LISTINGS = 1000  # offline agents keep their listings, so that their names stay reserved


@dataclass
class _Fetch:
    """The tasks that fetch one agent's lists, for one `version` of its record.

    `tried` has an event for each list, which is set once the first attempt has succeeded or failed.
    """

    version: object
    began: float = field(default_factory=lambda: clock.monotonic())
    tried: dict[str, asyncio.Event] = field(default_factory=lambda: {kind: asyncio.Event() for kind in LISTS})
    tasks: TaskGroup = field(default_factory=TaskGroup)


class Catalog:
    """Caches the lists of the mesh's MCP servers. It keeps them current only while it has a session."""

    def __init__(self, agents: MeshAgents) -> None:
        self.agents = agents
        self._listings: dict[tuple[str, str], Listing] = {}  # by member and agent
        self._fetches: dict[tuple[str, str], _Fetch] = {}
        self._index: Index | None = None
        self._watchers: dict[Callable[[], object], None] = {}  # an ordered set
        self._agents_changed = asyncio.Event()
        self._following = TaskGroup()
        self._sessions = TaskGroup()
        self._log_throttle = LogThrottle(20, 600.0)

    async def open_session(self, on_agent: Callable[[str], object] = lambda target: None) -> Stream:
        """Return a session in either protocol version. Closing it ends its sessions with the agents.

        `on_agent` is called before each of those is opened, with ``PEER_ID:AGENT``.
        """
        near, far = Stream.pair()
        self._sessions.spawn(CatalogSession(self, far, on_agent).run())
        return near

    def mcp_transport(self) -> AbstractAsyncContextManager[tuple[Any, Any]]:
        """As `Mesh.mcp_transport` without a target."""
        from peercore.agents.mcp_transport import transport

        async def open_session() -> Stream:
            self.agents.check_loop()
            if not self.agents.host.running:
                raise Refused(rpc.INTERNAL_ERROR, "this mesh is not running: use `async with mesh`")
            await self.agents.host.settled()  # the program may have registered an agent just now
            return await self.open_session()

        return transport(open_session)

    @property
    def index(self) -> Index:
        """The merged lists. They are rebuilt on the first use after a change."""
        self._index = self._index or Index(self._listings.values())
        return self._index

    @contextmanager
    def watched(self, on_change: Callable[[], object]) -> Iterator[None]:
        """Keep `index` up to date, and report when it may have changed."""
        if not self._watchers:
            self._agents_changed = asyncio.Event()
            self._agents_changed.set()
            self._following.spawn(self._follow())
        self._watchers[on_change] = None
        try:
            yield
        finally:
            del self._watchers[on_change]
            if not self._watchers:
                self._following.cancel()
                for key in list(self._fetches):
                    self._end_fetch(key)

    async def settle(self, kind: str, timeout: float) -> None:
        """Wait for the running fetches of one kind of list, each until `timeout` seconds after it began."""
        await self.agents.until_joined()
        if self._watchers:
            self._update()
        for fetch in list(self._fetches.values()):
            if not fetch.tried[kind].is_set():
                await is_set_within(fetch.tried[kind], max(fetch.began + timeout - clock.monotonic(), 0))

    async def _follow(self) -> None:
        unwatch = self.agents.watch(self._agents_changed.set)
        try:
            while await self._agents_changed.wait():
                self._agents_changed.clear()
                self._update()
        finally:
            unwatch()

    def _update(self) -> None:
        """Start a fetch for each new or changed agent, and mark the agents that are gone as offline."""
        offered = self._offered()
        for key in self._fetches.keys() - offered:
            self._end_fetch(key)
        offline = [key for key in self._listings if key not in offered]
        for key in offline[:-_MAX_OFFLINE_LISTINGS]:
            del self._listings[key]
        for key, (listing, version) in offered.items():
            if key not in self._fetches or self._fetches[key].version != version:
                self._begin_fetch(key, listing, _Fetch(version))

    def _offered(self) -> dict[tuple[str, str], tuple[Listing, object]]:
        """Return an empty listing for each MCP server, and a value that changes with its lists."""
        offers = self.agents.offers()
        return {
            (member, name): (
                Listing(member, name, details.spread, bool(details.failure)),
                (details.revision, offers[member][name]),
            )
            for member, agents in self.agents.details().items()
            for name, details in agents.items()
            if details.kind == "mcp"
        }

    def _begin_fetch(self, key: tuple[str, str], listing: Listing, fetch: _Fetch) -> None:
        """Replace an agent's fetch. Its previous lists stay visible until the new ones arrive."""
        if (former := self._fetches.get(key)) is not None:
            former.tasks.cancel()
            if pending := {kind: tried for kind, tried in former.tried.items() if not tried.is_set()}:
                fetch.tried |= pending  # `settle` may wait for them
                fetch.began = former.began

        if key in self._listings:
            listing.lists = self._listings[key].lists
        self._listings[key] = listing
        self._fetches[key] = fetch
        for kind, tried in fetch.tried.items():
            fetch.tasks.spawn(self._read(listing, kind, tried))
            if listing.has_failed:  # nobody should wait for an agent that cannot start, since it may hang again
                tried.set()
        self.note_change()

    def _end_fetch(self, key: tuple[str, str]) -> None:
        """Stop fetching an agent's lists, and mark it as offline."""
        fetch = self._fetches.pop(key)
        fetch.tasks.cancel()
        for tried in fetch.tried.values():
            tried.set()
        self._listings[key].is_present = False
        self.note_change()

    async def _read(self, listing: Listing, kind: str, tried: asyncio.Event) -> None:
        """Fetch one list, and retry with backoff until that succeeds."""
        call = partial(self.agents.call, f"{listing.member}:{listing.agent}", timeout=_LIST_TIMEOUT_S)
        async for _ in Attempts(1.0, _MAX_RETRY_DELAY_S):
            try:
                listing.lists[kind] = await read_list(call, kind, self.agents.mesh_id, partial(self.warn, listing))
            except RpcError as error:
                if isinstance(error, Refused) and error.code == rpc.INVALID_REQUEST:  # this member is not allowed
                    if listing.lists.pop(kind, None):
                        self.note_change()
                elif kind == "tools" and not tried.is_set():
                    logger.warning("Cannot list the tools of %s:%s: %.300r", listing.member, listing.agent, str(error))
                tried.set()
            else:
                tried.set()
                return self.note_change()

    def warn(self, listing: Listing, left_out: str) -> None:
        """Log that a malformed part of an agent's list is left out of the catalog."""
        if self._log_throttle.admit() is not None:
            text = "MCP clients would reject a list of %s:%s, so the catalog leaves out %s"
            logger.warning(text, listing.member, listing.agent, left_out)

    def note_change(self) -> None:
        """Invalidate `index`, and notify the watchers."""
        self._index = None
        for watcher in self._watchers:
            watcher()
