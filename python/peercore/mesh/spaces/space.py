"""`Space`, and the part of a mesh that opens spaces."""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import partial

from peercore.base.options import check_int, check_seconds
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import MemberList, logger
from peercore.mesh.roster import Roster
from peercore.mesh.spaces.definition import Definition
from peercore.mesh.spaces.folder_lock import FolderLock
from peercore.mesh.spaces.replica import Replica
from peercore.mesh.spaces.replicas import Replicas
from peercore.node.errors import NodeClosed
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

    def __init__(self, replica: Replica, spaces: Spaces) -> None:
        self._replica, self._spaces = replica, spaces
        self.name, self.members = replica.definition
        state, events = replica.state, replica.events
        self.map, self.set, self.counter, self.names = state.map, state.set, state.counter, state.names
        self.on_change, self.off_change = state.on_change, state.off_change
        self.append, self.events, self.inbox, self.outbox = events.append, events.events, events.inbox, events.outbox
        self.history, self.forks = events.history, events.forks

    async def flush(self) -> None:
        """Wait until all earlier changes are on this member's disk. Raises OSError if they cannot be written."""
        self._replica.check_open()
        await self._replica.flush()

    async def sync(self) -> None:
        """Wait until this member and all reachable members have each other's earlier changes and events.

        The call waits for a silent member until that member counts as dead. It is no error if no member can be reached.

        Raises
        ------
        OSError
            This member or a reachable member could not store what it lacks, for example on a full disk.
        """
        self._replica.check_open()
        await self._replica.connect()
        self._replica.check_open()
        await self._replica.exchange.sync()
        self._replica.check_open()

    def __repr__(self) -> str:
        return f"<Space {self.name!r}{'' if self.members is None else ' of ' + ', '.join(self.members)}>"


class Spaces:
    """Reads the folder anew at each start, because commands may have changed it."""

    def __init__(self, node: Node, members: MemberList, roster: Roster, folder: Folder, quota: int = DEFAULT_QUOTA):
        self.lock, self._members = FolderLock(folder.path and folder.path / "spaces"), members
        self._new_run = partial(Replicas, node, members, roster, folder, self.lock, check_int("space_quota", quota))
        self._run = self._new_run()
        self._opened: dict[Definition, Space] = {}

    @property
    def running(self) -> bool:
        """Whether spaces can be opened."""
        return self._run.running and not self._run.is_stopping

    async def start(self) -> None:
        """Serve the folder's spaces."""
        self._run, self._opened = self._new_run(), {}
        await self._run.start()

    async def stop(self) -> None:
        """Flush and close all spaces."""
        await self._run.stop()

    async def sync(self) -> None:
        """As `Space.sync`, for every space of which this member has a copy."""
        await self._run.sync()

    def get_stats(self) -> dict[str, int]:
        """Return the counters and gauges of this run."""
        return self._run.get_stats()

    def overview(self, peer_id: str) -> list[list[object]]:
        """As `Replicas.overview`."""
        return self._run.overview(peer_id)

    async def open(self, name: str, *, members: Iterable[str] | None = None, keep: float | None = None) -> Space:
        """Open a space. From then on, this member keeps a copy of the space and serves it to the others.

        A new copy starts empty and fills in the background. `Space.sync` waits until it is filled.

        Parameters
        ----------
        name
            The space's name.
        members
            The names of the members of a private space, in any order. This member is always included. The same name
            with other members is a different space.
        keep
            This member prunes each event that it has held for this many seconds. The folder remembers the setting, and
            `math.inf` turns pruning off.

        Raises
        ------
        TypeError, ValueError
            An argument is invalid, or this member already holds 4,096 spaces.
        OSError
            The folder cannot be used.
        NodeClosed
            The mesh is not running.
        """
        run, opened, definition = self._run, self._opened, self._define(name, members)
        keep = None if keep is None else check_seconds("keep", keep, allow_infinite=True)
        replica = await run.hold(definition)
        if keep is not None:
            await run.set_keep(replica, None if keep == math.inf else keep)
        if definition not in opened:
            if unknown := [each for each in definition.members or () if each not in self._members]:
                logger.warning("The space %r lists unknown names, which a joiner could take: %s", name, unknown)
            await run.partners.introduce(replica)
        replica.check_open()
        return opened.setdefault(definition, Space(replica, self))

    async def exists(self, name: str, members: Iterable[str] | None) -> bool:
        """Return whether any member is known to hold a space, without making a copy. Raises as `open` does."""
        return await self._run.knows(self._define(name, members))

    def _define(self, name: str, members: Iterable[str] | None) -> Definition:
        if not self.running:
            raise NodeClosed("the mesh is not running: use `async with Mesh(…)`, or await mesh.start()")
        return Definition.checked(name, members, self._members.own.name)
