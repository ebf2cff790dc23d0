"""The public `Space`, and `Spaces`, to which `Mesh.space` delegates.

A replica exists whether or not the application uses it, and only for one run of the mesh. `Space` is the application's
thin handle to it. `Spaces` lives as long as the `Mesh`, and returns the same handle for a space throughout a run.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from peercore.base.options import check_int, check_seconds
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import MemberList, logger
from peercore.mesh.roster import Roster
from peercore.mesh.spaces.definition import Definition
from peercore.mesh.spaces.events import Event, EventReader
from peercore.mesh.spaces.folder_lock import FolderLock
from peercore.mesh.spaces.replica import Replica
from peercore.mesh.spaces.replicas import Replicas
from peercore.mesh.spaces.state import Change, SharedCounter, SharedMap, SharedSet
from peercore.mesh.spaces.state.unheard import Offers
from peercore.node.errors import NodeClosed
from peercore.node.gate import HandlerKind
from peercore.node.node import Node

DEFAULT_QUOTA = 1 << 30


class Space:
    """This member's copy of a space, which holds shared maps, sets and counters, and an event log.

    `Mesh.space` returns it. It belongs to the mesh's event loop, and closes when the mesh stops.

    Attributes
    ----------
    name
        The space's name.
    members
        The sorted names of a private space's members. It is None for a space that is open to all members.
    """

    name: str
    members: tuple[str, ...] | None

    def __init__(self, replica: Replica, spaces: Spaces) -> None:
        self._replica = replica
        self._spaces = spaces
        self.name, self.members = replica.definition
        self._state = replica.state
        self._events = replica.events

    # -- maps, sets and counters

    def map(self, name: str) -> SharedMap:
        """Return the map of this name. Raises ValueError if a set or a counter has the name."""
        return self._state.map(name)

    def set(self, name: str) -> SharedSet:
        """Return the set of this name. Raises ValueError if a map or a counter has the name."""
        return self._state.set(name)

    def counter(self, name: str) -> SharedCounter:
        """Return the counter of this name. Raises ValueError if a map or a set has the name."""
        return self._state.counter(name)

    def names(self) -> dict[str, str]:
        """Return the names that have content, each with its type: ``"map"``, ``"set"`` or ``"counter"``."""
        return self._state.names()

    def on_change[Function: Callable[[Change], object]](self, handler: Function) -> Function:
        """Add a handler that receives each later `Change`, whether this member or another made it.

        The handler may be synchronous or async. This method also works as a decorator.

        Add it straight after the first `Mesh.space` of a run, before you await again. It then also gets the latest
        change of each key that has changed since the mesh started.
        """
        return self._state.on_change(handler)

    def off_change(self, handler: Callable[[Change], object]) -> None:
        """Remove a handler that `on_change` has added. An unknown handler is ignored."""
        self._state.off_change(handler)

    # -- events

    async def append(self, kind: str, payload: Any = None, *, to: str | Iterable[str] | None = None) -> Event:
        """Add an event to the log, and return the event once it is on this member's disk.

        A cancelled call may still add the event.

        Parameters
        ----------
        kind
            A name for this kind of event, by which readers can filter.
        payload
            Any value that `peercore.cbor` encodes.
        to
            The names of the members in whose `inbox` the event appears. The space's other members can still read it.

        Raises
        ------
        ValueError
            The event is larger than 1 MiB, or this member's quota is used up.
        OSError
            The event could not be stored. It has not been sent either.
        """
        self._replica.check_loop()
        return await self._events.append(kind, payload, to=to)

    def events(self, *, consumer: str | None = None, kind: str | None = None, author: str | None = None) -> EventReader:
        """Return an async iterator over the stored events, and then over new events as they arrive.

        Each event comes once, and after its parents.

        Parameters
        ----------
        consumer
            A name under which this member remembers the reader's position. The iterator continues after the last
            `Event.ack` under that name. If unread events were pruned, it raises `EventsPruned` once.
        kind, author
            Yield only the events of this kind, or by this member.
        """
        return self._events.events(consumer=consumer, kind=kind, author=author)

    def inbox(self, *, consumer: str | None = None, kind: str | None = None, author: str | None = None) -> EventReader:
        """Return an iterator like that of `events`, over the events that are addressed to this member."""
        return self._events.inbox(consumer=consumer, kind=kind, author=author)

    def outbox(self, *, consumer: str | None = None, kind: str | None = None) -> EventReader:
        """Return an iterator like that of `events`, over the events that this member has appended."""
        return self._events.outbox(consumer=consumer, kind=kind)

    def history(self) -> list[Event]:
        """Return all events, parents first. Members that have the same events get the same order.

        This method blocks the event loop while it reads the whole log into memory. Use `events` for a large log.
        """
        return self._events.history()

    def forks(self) -> list[list[Event]]:
        """Return the forks in the log. A fork is a list of different events with the same author and number."""
        return self._events.forks()

    # -- the disk and the other copies

    async def flush(self) -> None:
        """Wait until all earlier changes are on this member's disk. Raises OSError if they cannot be written."""
        self._replica.check_loop()
        self._replica.check_open()
        await self._replica.flush()

    async def sync(self) -> list[str]:
        """Wait until this member and all reachable members have each other's earlier changes and events.

        The call waits for a silent member until that member counts as dead. It is no error if no member can be reached.

        Returns
        -------
        list[str]
            The sorted names of the other members that were reached. It is empty if this copy was alone.

        Raises
        ------
        OSError
            This member or a reachable member could not store what it lacks, for example on a full disk.
        NotPermitted
            This member was removed from the mesh, or has lost the name that the private space lists.
        """
        self._replica.check_loop()
        return self._spaces.names_of(await self._replica.sync())

    def __repr__(self) -> str:
        return f"<Space {self.name!r}{'' if self.members is None else ' of ' + ', '.join(self.members)}>"


class Spaces:
    """Opens a member's spaces. Each start loads new `Replicas`, since commands may have changed the stored data."""

    def __init__(self, node: Node, members: MemberList, roster: Roster, folder: Folder, quota: int = DEFAULT_QUOTA):
        self.lock = FolderLock(folder.path and folder.path / "spaces")
        self._members = members
        self._new_run = partial(Replicas, node, members, roster, folder, self.lock, check_int("space_quota", quota))
        self._run = self._new_run()
        self._opened: dict[Definition, Space] = {}
        self._offers = Offers()

    @property
    def running(self) -> bool:
        """Whether spaces can be opened."""
        return self._run.running and not self._run.is_stopping

    async def start(self) -> None:
        """Serve the folder's spaces."""
        self._run = self._new_run()
        self._opened = {}
        await self._run.start()

    async def stop(self) -> None:
        """Flush and close all spaces."""
        await self._run.stop()

    def begin_stop(self, grace: float | None) -> list[HandlerKind]:
        """As `Replicas.begin_stop`."""
        return self._run.begin_stop(grace)

    async def sync(self) -> None:
        """As `Space.sync`, for every space of which this member has a copy."""
        await self._run.sync()

    def get_stats(self) -> dict[str, int]:
        """Return the counters and gauges of this run."""
        return self._run.get_stats()

    def overview(self, peer_id: str) -> list[list[object]]:
        """As `Replicas.overview`."""
        return self._run.overview(peer_id)

    def names_of(self, peer_ids: Iterable[str]) -> list[str]:
        """Return the sorted names of the other members for which these peers act."""
        members = map(self._members.acting, peer_ids)
        return sorted({each.name for each in members if each is not None and each is not self._members.own})

    async def open(self, name: str, *, members: Iterable[str] | None = None, keep: float | None = None) -> Space:
        """Open a space for the application. Handlers that it adds at once also get the changes since the start."""
        with self._offers.opening():
            space = await self.open_for_command(name, members, keep)
            self._offers.add(space._state.unheard)
        return space

    async def open_for_command(self, name: str, members: Iterable[str] | None, keep: float | None = None) -> Space:
        """Open a space, but keep the changes since the start for the handlers that the application may add later."""
        # A restart during the awaits below replaces both attributes, and this call must not mix two runs.
        run = self._run
        opened = self._opened
        definition = self._define(name, members)
        keep = None if keep is None else check_seconds("keep", keep, allow_infinite=True)
        replica = await run.hold(definition)
        if keep is not None:
            await run.set_keep(replica, None if keep == math.inf else keep)
        if definition not in opened:
            if unknown := [each for each in definition.members or () if each not in self._members]:
                logger.warning("The space %r lists unknown names, which a new member could claim: %s", name, unknown)
            await run.partners.introduce(replica)
        replica.check_open()
        return opened.setdefault(definition, Space(replica, self))

    async def exists(self, name: str, members: Iterable[str] | None) -> bool:
        """Return whether any member is known to hold a space, without making a copy. Raises as `open` does."""
        return await self._run.knows(self._define(name, members))

    def _define(self, name: str, members: Iterable[str] | None) -> Definition:
        """Validate the arguments of `open`. A private space always includes this member."""
        if not self.running:
            raise NodeClosed("the mesh is not running: use `async with Mesh(…)`, or await mesh.start()")
        return Definition.checked(name, members, self._members.own.name)
