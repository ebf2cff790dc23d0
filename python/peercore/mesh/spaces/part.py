"""The interfaces between a replica and its two parts, the state and the events.

The parts have different data models, but share one replication protocol and one database. Each implements `Part`, which
`Exchange` calls. It gets storage and other services from a `Frame` (implemented in replica.py), and talks to another
replica through a `Source` (implemented in exchange.py).

Changes spread in two ways. *News* is pushed at once, and may be lost, duplicated or reordered. A *pull* is a series of
requests by the member that lacks something, and repairs all that. Neither needs a session.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager
from contextvars import Context
from typing import Any, Protocol

from peercore.base.task_group import TaskGroup
from peercore.identity import Identity
from peercore.node.gate import Gate

MAX_ITEM_BYTES = 1 << 20  # the limit of one encoded value or event
MAX_MESSAGE_BYTES = 4 << 20  # the limit of one piece of news, summary, request or response


class Source(Protocol):
    """The member from which a part pulls. Its calls raise ConnectionError when it has gone or failed."""

    is_for_sync: bool
    """Whether some member's `sync` waits for this pull."""

    async def request(self, request: Any) -> Any:
        """Send a request to the source's `Part.respond`, and return the untrusted response."""

    async def learn_authors(self, keys: Iterable[bytes]) -> None:
        """Fetch the proofs that `Frame.name_of` lacks for these public keys. Raises ValueError if one does not hold."""

    async def let_others_go_first(self, missing: int) -> None:
        """Pull from the hubs and the other partners, which may have the `missing` events that this one has pruned."""


class Frame(Protocol):
    """What one part of one space gets from its member, for one run of the mesh.

    Attributes
    ----------
    space_id
        32 bytes, which every signature must cover.
    number
        Stands for the space in the rows of the database, which all spaces share.
    identity
        The member's key.
    gate, handler_tasks
        When the application's handlers may run, and the tasks in which they do.
    start_context
        The context variables with which the member was started.
    """

    space_id: bytes
    number: int
    identity: Identity
    gate: Gate
    handler_tasks: TaskGroup
    start_context: Context

    def name_of(self, key: bytes) -> str | None:
        """Return the name of the author with this public key, or None if it is unproven or may not write here.

        Call this before accepting an author's data. A key that has had a name keeps one, even after a restart.
        """

    def check_open(self) -> None:
        """Raise NodeClosed once the mesh has stopped, and RuntimeError on another thread than its loop's."""

    def check_loop(self) -> None:
        """Raise RuntimeError on another event loop than that of the running mesh."""

    def check_member(self) -> None:
        """As `check_open`. Raise NotPermitted while this member is removed, or the space is not open to its name."""

    def check_write(self, growth: int) -> None:
        """As `check_member`. Raise ValueError if `growth` bytes pass the quota."""

    def set_size(self, size: int) -> None:
        """Say how many bytes the part holds now."""

    def publish(self, news: bytes) -> None:
        """Send this member's own changes to `Part.take` of the others. It neither waits nor raises."""

    def fall_behind(self) -> None:
        """Pull from all partners, because news that was taken could not be stored."""

    def transact[Result](self, work: Callable[[sqlite3.Connection], Result]) -> asyncio.Future[Result]:
        """Run `work` in a transaction on the database's thread. If it writes, new authors' proofs are stored too."""

    def use_reserve(self) -> AbstractAsyncContextManager[None]:
        """Free the reserved disk space within the context, so that deleting works on a full disk. Raises OSError."""

    async def read(self, query: str, *values: object) -> list[Any]:
        """Return the rows of a query, without blocking the event loop."""

    def read_now(self, query: str, *values: object) -> list[Any]:
        """Return the rows of a query, and block until they are read."""

    def spawn[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Run a task, which is cancelled after `Part.close`. Its exception is logged."""

    def count(self, counter: str, amount: int = 1) -> None:
        """Add to a counter of `Mesh.get_stats`."""


class Behind(Exception):
    """News cannot be applied yet, so a pull must follow.

    For example, earlier changes are missing, the author is unproven, or the disk is lagging.
    """


class Part(Protocol):
    """The state or the events of a space. Its methods raise ValueError for damaged or forged input."""

    async def load(self) -> None:
        """Read what the database has. It is the first call."""

    def take(self, news: bytes) -> bool:
        """Apply news from another member, and return whether to forward it. Raises Behind.

        News is forwarded once, even if a pull has overtaken it, since the holders further on still wait for it.
        """

    def summary(self) -> Any:
        """Return a small CBOR value, such as a version vector or a digest, which is equal for equal copies."""

    def lacks(self, summary: Any) -> bool:
        """Return whether a pull from a member with this summary may bring anything."""

    async def pull(self, source: Source) -> None:
        """Fetch everything that the source had when the call began. It is retried after an OSError.

        News can arrive during the call, and the call can be cancelled. Pulls normally run one at a time, but another
        may start while this one is stalled.
        """

    async def respond(self, request: Any) -> Any:
        """Return the response to one request of a pull."""

    async def flush(self) -> None:
        """Publish the own changes that wait, and return when all earlier changes are on disk. Raises OSError."""

    def close(self) -> None:
        """End timers and wake readers. A last `flush` has come before, and `Frame.check_open` raises already."""
