"""One member's replica of one space.

The state, the events and the replication protocol should not depend on the rest of the mesh. `Replica` creates the
three and connects them. It gives each part a `Frame`, through which the part reaches the database and the network, and
which enforces access and the quota. `Replicas` creates replicas, and `Space` is the application's handle to one.
"""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from peercore.base.fork import reset_after_fork
from peercore.base.task_group import TaskGroup
from peercore.groups.errors import NotPermitted
from peercore.identity import Identity
from peercore.mesh.member_list import REMOVED, MemberList
from peercore.mesh.roster import Roster
from peercore.mesh.spaces import events, state
from peercore.mesh.spaces.authors import Authors
from peercore.mesh.spaces.channel import Channel
from peercore.mesh.spaces.definition import TAG_BYTES, Definition
from peercore.mesh.spaces.exchange import Exchange
from peercore.mesh.spaces.part import Part
from peercore.mesh.spaces.state.unheard import Budget
from peercore.mesh.spaces.store import Store
from peercore.node.errors import NodeClosed
from peercore.node.protocol import Protocol

TABLES = (*state.TABLES, *events.TABLES)
COUNTERS = ("invalid", "pulls", "pulls_failed", *state.COUNTERS, *events.COUNTERS)


@dataclass
class Shared:
    """What all replicas of a member share during one run."""

    protocol: Protocol  # it owns their tasks and timers
    members: MemberList
    roster: Roster
    identity: Identity
    store: Store
    authors: Authors
    channel: Channel
    connect: Callable[[Replica, bool], Awaitable[None]]  # `Partners.connect`
    warn: Callable[..., None]  # a rate-limited `logger.warning`
    quota: int  # the limit of `size` in bytes, which applies only to this member's own writes
    size: int = 0
    # the bytes of each part, by space number; `size` is the sum
    sizes: dict[int, list[int]] = field(default_factory=dict)
    counters: Counter[str] = field(default_factory=lambda: Counter(dict.fromkeys(COUNTERS, 0)))
    unheard: Budget = field(default_factory=Budget)  # memory for the changes that precede `on_change`
    handler_tasks: TaskGroup = field(default_factory=TaskGroup)
    is_stopping: bool = False

    def count(self, counter: str, amount: int = 1) -> None:
        """As `Frame.count`."""
        self.counters[counter] += amount


class Replica:
    """The two parts of a space, and the `Exchange` that replicates them.

    Attributes
    ----------
    number
        Identifies the space in this member's database.
    holders
        The live peers that are known to have a replica too, and are allowed to. `Partners` maintains the set.
    read_only_reason
        Why this member may currently only read its replica. It is normally empty.
    """

    def __init__(self, shared: Shared, number: int, definition: Definition) -> None:
        self.number = number
        self.definition = definition
        self.id = definition.id_in(shared.roster.mesh_id)
        self.tag = self.id[:TAG_BYTES]
        self.authors = shared.authors
        self.channel = shared.channel
        self.count = shared.count
        self.warn = shared.warn
        self.spawn = shared.protocol.spawn
        self.call_later = shared.protocol.call_later
        self._connect = shared.connect
        self._roster = shared.roster
        self._own_id = shared.identity.peer_id
        self._members = shared.members
        self._shared = shared
        self.holders: set[str] = set()
        self.asked_for: dict[str, int] = {}  # by holder, `Events.sought` when it was last greeted for those events
        self.is_open = True
        self.read_only_reason = self._find_read_only_reason()
        self._thread = threading.get_ident()
        self.check_loop = shared.protocol.node._runtime.check_loop

        self.state = state.State(_Frame(shared, self, 0), shared.unheard)
        self.events = events.Events(_Frame(shared, self, 1))
        self.parts: list[Part] = [self.state, self.events]  # a part's index identifies it on the wire
        self.exchange = Exchange(self, shared.protocol.node.peer_id)
        # No thread has the id 0, so `check_open` fails in a forked child.
        reset_after_fork(self, lambda replica: setattr(replica, "_thread", 0))

    @property
    def is_stopping(self) -> bool:
        """Whether this member's spaces are shutting down."""
        return self._shared.is_stopping

    async def load(self) -> None:
        """Read the copy on disk. Raises OSError."""
        try:
            for part in self.parts:
                await part.load()
        except BaseException:
            self.close()
            raise

    async def connect(self, *, with_hubs: bool = False) -> None:
        """As `Partners.connect`."""
        await self._connect(self, with_hubs)

    async def sync(self) -> set[str]:
        """As `Space.sync`, but return peer ids."""
        self.check_member()
        try:
            reached = await self.exchange.sync()
        except ConnectionError:  # if a shutdown or a removal is the cause, report that instead
            self.check_member()
            raise
        self.check_member()
        return reached

    def update_access(self) -> None:
        """Recompute `read_only_reason` after this member was renamed, removed or readmitted."""
        reason = self._find_read_only_reason()
        if reason != self.read_only_reason:
            self.read_only_reason = reason
            self.events.wake_readers()

    def _find_read_only_reason(self) -> str:
        if (name := self._roster.names.get(self._own_id)) is None:
            return f"{REMOVED}, and may only read its spaces"
        if not self.definition.is_open_to(name):
            return f"this member is now called {name!r}, which the private space {self.definition.name!r} does not list"
        return ""

    async def flush(self) -> None:
        """Flush each part, also if another fails. Raises OSError."""
        outcomes = await asyncio.gather(*(part.flush() for part in self.parts), return_exceptions=True)
        for failure in filter(None, outcomes):
            raise failure

    def close(self) -> None:
        """Close both parts. Any further use raises NodeClosed."""
        self.is_open = False
        for part in self.parts:
            part.close()

    def is_persistent(self, peer_id: str) -> bool:
        """Return whether a peer, or this node, is or acts for a member with a state directory."""
        is_own = peer_id == self._shared.protocol.node.peer_id
        member = self._members.own if is_own else self._members.acting(peer_id)
        return member is not None and member.is_lasting

    def name_of(self, key: bytes) -> str | None:
        """As `Frame.name_of`."""
        return self.authors.name_of(key, self.definition)

    def check_open(self) -> None:
        """As `Frame.check_open`."""
        if not self.is_open:
            raise NodeClosed("this space was closed when its mesh stopped: start the mesh, and open the space again")
        if threading.get_ident() != self._thread:
            raise RuntimeError(
                "a space belongs to the thread and process of its mesh: use it in an async function, or use SyncMesh"
            )

    def check_member(self) -> None:
        """As `Frame.check_member`."""
        self.check_open()
        if self.read_only_reason:
            raise NotPermitted(self.read_only_reason)


class _Frame:
    """Implements `Frame`, which documents the methods, for the part with the index `part`."""

    def __init__(self, shared: Shared, replica: Replica, part: int) -> None:
        self.space_id = replica.id
        self.number = replica.number
        self.identity = shared.identity
        self.name_of = replica.name_of
        self.check_open = replica.check_open
        self.check_member = replica.check_member
        self.transact = shared.store.transact
        self.spawn = shared.protocol.spawn
        self.count = shared.count
        self.use_reserve = shared.store.use_reserve
        self.check_loop = replica.check_loop
        self.gate = shared.protocol.node._gate
        self.handler_tasks = shared.handler_tasks
        self.start_context = shared.protocol.node._handlers.context
        self._shared = shared
        self._replica = replica
        self._part = part
        self._sizes = shared.sizes.setdefault(replica.number, [0, 0])

    def check_write(self, growth: int) -> None:
        self.check_open()
        shared = self._shared
        if shared.is_stopping:
            raise NodeClosed("this space no longer accepts changes, because its mesh is stopping")
        if self._replica.read_only_reason:
            raise NotPermitted(self._replica.read_only_reason)
        if growth > 0 and shared.size + growth > shared.quota:
            raise ValueError(
                f"this member's spaces hold {shared.size} bytes, and {growth} more would exceed its space_quota of "
                f"{shared.quota}: delete keys, prune events with keep=, or raise the quota"
            )

    def set_size(self, size: int) -> None:
        self._shared.size += size - self._sizes[self._part]
        self._sizes[self._part] = size

    def publish(self, news: bytes) -> None:
        if self._replica.is_open and self._shared.protocol.running:
            self._replica.exchange.publish(self._part, news)

    def fall_behind(self) -> None:
        if self._replica.is_open:
            for peer_id in self._replica.exchange.partners:
                self._replica.exchange.pull_soon(peer_id, self._part)

    def read_now(self, query: str, *values: object) -> list[Any]:
        return self._shared.store.database.read_now(query, *values)

    async def read(self, query: str, *values: object) -> list[Any]:
        return await self._shared.store.database.read(query, *values)
