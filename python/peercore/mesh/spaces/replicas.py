"""All the replicas of a member, from one start to the next stop.

A member replicates every space in its state directory, whether or not the application has opened it. `Replicas` loads
them at the start, and owns what they share: the database, the channel and the search for partners. It routes incoming
messages by tag and checks the sender's access. At a shutdown it stores the last writes and hands them over.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import ExitStack, suppress
from typing import Any

from peercore import cbor
from peercore.base import age_clock
from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.groups.errors import NotPermitted
from peercore.members import Members
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import REMOVED, Member, MemberList, logger
from peercore.mesh.roster import Roster
from peercore.mesh.spaces.authors import Authors
from peercore.mesh.spaces.channel import Channel, Gone
from peercore.mesh.spaces.definition import TAG_BYTES, Definition
from peercore.mesh.spaces.folder_lock import FolderLock
from peercore.mesh.spaces.handover import STOPPING_MEMBERS_S, Handover, wait_for_handovers
from peercore.mesh.spaces.partners import Partners
from peercore.mesh.spaces.replica import TABLES, Replica, Shared
from peercore.mesh.spaces.store import Store
from peercore.node.errors import NodeClosed
from peercore.node.gate import HandlerKind
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import FromLaterRelease, fields

MAX_SPACES = 4096
_LOCK_TIMEOUT_S = 10.0
_GRACE_S = 5.0  # the default time that `on_change` handlers get at a shutdown


class Replicas(Protocol):
    """Loads, serves and closes a member's replicas. It cannot be restarted, so `Spaces` creates one for each run."""

    def __init__(self, node: Node, members: MemberList, roster: Roster, folder: Folder, lock: FolderLock, quota: int):
        super().__init__(node)
        self.roster = roster
        self.identity = folder.identity
        self._members = members
        self._lock = lock
        self._by_tag: dict[bytes, Replica] = {}
        self._replicas_lock = asyncio.Lock()  # held while replicas are loaded, added, or flushed for the shutdown
        self._is_loaded = False
        self._warnings = LogThrottle(3, 60.0)
        self.store = Store(lock.folder, TABLES)
        self.authors = Authors(roster, self.store)
        self.channel = Channel(self, self._on_notice, self._on_request, self._on_invalid)
        self.partners = Partners(node, members, self.channel, self._by_tag)
        self._shared = Shared(
            protocol=self,
            members=members,
            roster=roster,
            identity=self.identity,
            store=self.store,
            authors=self.authors,
            channel=self.channel,
            connect=self.partners.connect,
            warn=self._warn,
            quota=quota,
        )

    @property
    def is_stopping(self) -> bool:
        """Whether `stop` has been called."""
        return self._shared.is_stopping

    def on_start(self) -> None:
        """Follow the names of the authors."""
        self._stop_watching = self._members.watch(self._on_member)

    def on_stop(self) -> None:
        """Undo `on_start`."""
        self._stop_watching()

    async def start(self) -> None:
        """Serve the spaces in the folder. If it cannot be used now, the rest of the member runs all the same."""
        self.attach()
        self.partners.attach()
        try:
            await self._load_existing()
        except OSError as error:
            logger.error("This member's spaces are not available; retrying: %s", error)
            self.spawn(self._retry_loading())
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """Write and send the last changes, and release the folder."""
        self._shared.is_stopping = True
        with ExitStack() as stack:
            # These run in reverse order, even after a cancellation, so the lock is released last.
            stack.callback(self._lock.release)
            stack.callback(self.store.database.close)
            stack.callback(self.detach)
            stack.callback(self.channel.close)
            stack.callback(self.partners.detach)
            for replica in self._by_tag.values():
                stack.callback(replica.close)
                stack.callback(_warn_of_unhandled, replica)

            failure = await self._flush_all()
            handovers = [Handover(each, self.partners) for each in self._by_tag.values()]
            if self._can_dial() and (needed := [each for each in handovers if each.is_needed]):
                await asyncio.gather(*(each.run() for each in needed))
                _warn_of_delayed(needed)
                failure = await self._flush_all()  # other members' changes have kept arriving
            self._log_lost([each.replica.definition for each in handovers if each.may_lose_writes])
            if failure:
                logger.error("The last changes to this member's spaces were not saved to disk: %s", failure)
        await self.partners.stop()
        await super().stop()

    async def _flush_all(self) -> BaseException | None:
        """Publish and store all pending changes, and return the first failure."""
        async with self._replicas_lock:
            for replica in self._by_tag.values():
                replica.events.save_clock(is_last=True)
            flushes = [self.store.save(), *(each.flush() for each in self._by_tag.values())]
            return next(filter(None, await asyncio.gather(*flushes, return_exceptions=True)), None)

    def _can_dial(self) -> bool:
        """Return whether links may be opened. A process on standby would take them from a newer one with its key."""
        return self.running and not self.has_outlived_its_loop and not Members.of(self.node).is_standing_by

    def _log_lost(self, spaces: list[Definition]) -> None:
        """Log the spaces whose last writes may be on no disk."""
        if not spaces:
            return
        # Nobody expects a space to outlive its members if all of them are ephemeral.
        persistent = [member.name for member in self._members.values() if member.is_lasting]
        could_be_stored = any(space.is_open_to(name) for space in spaces for name in persistent)
        logger.log(
            logging.WARNING if could_be_stored else logging.INFO,
            "This ephemeral member is shutting down, and no member with a state directory has confirmed the last "
            "writes to the spaces %.200r. They may be lost. Stop the hub last, or give it a longer grace period.",
            [space.name for space in spaces],
        )

    def begin_stop(self, grace: float | None) -> list[HandlerKind]:
        """Begin a graceful shutdown, and return what it waits for: the handlers of changes, and others' handovers."""

        def is_handler_due() -> bool:
            return any(each.state.is_handler_due() for each in self._by_tag.values())

        kinds = [HandlerKind("handlers of on_change", _GRACE_S, self._shared.handler_tasks.others, is_handler_due)]
        if not self._can_dial():
            return kinds
        if not self._members.own.is_lasting:
            self.partners.announce_shutdown()
        elif peer_ids := self._expect_handovers():
            waiting = self.spawn(wait_for_handovers(peer_ids, self.partners, grace))
            kinds.append(
                HandlerKind("stopping ephemeral members", STOPPING_MEMBERS_S, has_more=lambda: not waiting.done())
            )
        return kinds

    def _expect_handovers(self) -> set[str]:
        """Return the ephemeral peers that rely on this member's disk, and confirm the writes that are on it already."""
        is_hub = self._members.own.is_hub
        peer_ids: set[str] = set()
        for replica in self._by_tag.values():
            ephemeral = [each for each in replica.holders if not replica.is_persistent(each)]
            if ephemeral and (is_hub or not self.partners.hubs_of(replica)):
                replica.exchange.compare_soon(ephemeral)  # equal digests tell them that their writes are stored
                peer_ids.update(ephemeral)
        if is_hub:  # a job may open its space only when it has a result
            peer_ids.update(each.peer_id for each in self._members.values() if each.is_living and not each.is_lasting)
        return peer_ids

    async def hold(self, definition: Definition) -> Replica:
        """Return a space's replica, creating it if necessary. Raises OSError, or ValueError if there are too many."""
        async with self._replicas_lock:
            self._check_running()
            await self._load()
            if replica := self._find(definition):
                return replica
            if len(self._by_tag) >= MAX_SPACES:
                raise ValueError(f"this member holds {MAX_SPACES} spaces, which is the limit")
            replica = Replica(self._shared, len(self._by_tag) + 1, definition)
            await replica.load()
            self._serve([replica])
            await self.set_keep(replica, None)  # this also stores the space's row
            return replica

    async def knows(self, definition: Definition) -> bool:
        """Return whether this member or another is known to hold a space. Raises OSError."""
        async with self._replicas_lock:
            self._check_running()
            await self._load()
        tag = definition.id_in(self.roster.mesh_id)[:TAG_BYTES]
        return tag in self._by_tag or self.partners.is_announced(tag)

    async def set_keep(self, replica: Replica, keep: float | None) -> None:
        """Set and store for how many seconds a space's events are kept."""
        replica.events.set_keep(keep)
        self.store.put("spaces", replica.number, cbor.encode(replica.definition), keep)
        await self._save()

    async def sync(self) -> None:
        """Bring all spaces in step with the reachable members. Raises OSError."""

        async def sync(replica: Replica) -> None:
            with suppress(NotPermitted):  # a space that has closed to this member must not fail the others
                await replica.sync()

        outcomes = await asyncio.gather(*map(sync, self._by_tag.values()), return_exceptions=True)
        for failure in filter(None, outcomes):
            raise failure
        if self._members.is_removed(self.identity.peer_id):
            raise NotPermitted(REMOVED)

    def get_stats(self) -> dict[str, int]:
        """Return the counters and gauges. Safe from any thread."""
        shared = self._shared
        return {**shared.counters, "held": len(self._by_tag), "bytes": shared.size, "quota": shared.quota}

    def overview(self, peer_id: str) -> list[list[Any]]:
        """List the spaces open to a peer, as ``[name, is_private, live replicas, state bytes, event bytes]``."""
        sizes = self._shared.sizes
        return [
            [each.definition.name, each.definition.members is not None, len(each.holders) + 1, *sizes[each.number]]
            for each in self._by_tag.values()
            if self.partners.may_hold(peer_id, each)
        ]

    async def _save(self) -> None:
        with suppress(OSError):  # the next flush or append tries again, and reports it
            await self.store.save()

    async def _maintain(self) -> None:
        for replica in self._by_tag.values():
            replica.events.save_clock()
            self.partners.seek_events(replica)
        await self.store.renew_reserve()

    def _on_member(self, member: Member) -> None:
        if self.authors.follow_name(member.public_key):
            self.spawn(self._save())

    async def _load_existing(self) -> None:
        """Take the lock, and load the stored spaces. A member that has never had a space creates no database."""
        async with self._replicas_lock:
            await self._lock.acquire(_LOCK_TIMEOUT_S)
            if self.store.exists():
                await self._load()

    async def _retry_loading(self) -> None:
        async for _ in Attempts(1.0, 60.0):
            with suppress(OSError, NodeClosed):
                return await self._load_existing()

    async def _load(self) -> None:
        """Open the database and serve all its spaces, once. A failure closes everything, so the call can be retried."""
        if self._is_loaded:
            return
        await self._lock.acquire(_LOCK_TIMEOUT_S)
        database = self.store.database
        replicas = []
        await self.store.open()
        with ExitStack() as undo:
            undo.callback(database.close)
            try:
                await self.store.renew_reserve()
                await self.authors.load()
                self.authors.learn(self.identity.public_key, cbor.encode(self._members.proof))
                for number, definition, keep in await database.read("SELECT * FROM spaces ORDER BY number"):
                    replica = Replica(self._shared, number, _read_definition(cbor.decode(definition)))
                    replicas.append(replica)
                    await replica.load()
                    undo.callback(replica.close)
                    replica.events.set_keep(keep)
            except ValueError as error:
                raise database.unusable(f"it is damaged: {error}") from error
            self._serve(replicas)
            undo.pop_all()
        self._is_loaded = True
        self.every(age_clock.CHECK_S, self._maintain)

    def _serve(self, replicas: list[Replica]) -> None:
        """Start routing messages to loaded replicas, and announce them to the other members."""
        self._check_running()
        assert self._lock.is_taken, "one process at a time serves a folder's spaces"
        for replica in replicas:
            replica.update_access()  # this member may have been removed or renamed while they were loaded
        self._by_tag.update({each.tag: each for each in replicas})
        self.partners.announce(replicas)

    def _check_running(self) -> None:
        if self.is_stopping:
            raise NodeClosed("the mesh has stopped")

    def _find(self, definition: Definition) -> Replica | None:
        return self._by_tag.get(definition.id_in(self.roster.mesh_id)[:TAG_BYTES])

    def _replica_for(self, peer_id: str, message: Any) -> Replica | None:
        """Return the replica that a message is for. To a peer without access, a private space appears not to exist."""
        match message:
            case [bytes(tag), *_]:
                replica = self._by_tag.get(tag)
                return replica if replica and self.partners.may_hold(peer_id, replica) else None
        raise ValueError("expected a message that begins with the tag of a space")

    def _on_notice(self, peer_id: str, notice: Any) -> None:
        if replica := self._replica_for(peer_id, notice):
            replica.exchange.on_notice(peer_id, notice[1:])

    async def _on_request(self, peer_id: str, request: list[Any]) -> Any:
        if request[0] == "hello":
            return await self._on_hello(peer_id, _read_definition(request[1:]))
        if type(request[0]) is str:
            raise FromLaterRelease("this release does not know the request")
        if (replica := self._replica_for(peer_id, request)) is None:
            raise Gone
        return await replica.exchange.respond(peer_id, request[1:])

    async def _on_hello(self, peer_id: str, definition: Definition) -> None:
        """Accept a greeting, or raise Gone if the space is not shared with its sender. A hub creates a replica."""
        own = self._members.own
        sender = self._members.acting(peer_id)
        replica = self._find(definition)
        if sender is None or not (definition.is_open_to(sender.name) and definition.is_open_to(own.name)):
            raise Gone
        if replica is None and own.is_hub and not own.is_removed:
            try:
                replica = await self.hold(definition)
            except (OSError, ValueError) as error:
                self._warn("This hub cannot store a replica of a new space: %s", error)
        if replica is None or replica.read_only_reason:
            raise Gone
        self.partners.add_holder(peer_id, replica)

    def _on_invalid(self, peer_id: str, error: ValueError) -> None:
        """Log unusable data, and lower its sender's reputation score unless it merely runs a later release."""
        if isinstance(error, FromLaterRelease):
            self._warn("The peer %s has sent data for a space that only a later release reads: %s", peer_id, error)
            return
        self._shared.count("invalid")
        self._members.lower_score(peer_id)
        self._warn("The peer %s has sent damaged or forged data for a space: %.200r", peer_id, str(error))

    def _warn(self, text: str, *values: object) -> None:
        if self._warnings.admit() is not None:
            logger.warning(text, *values)


def _read_definition(value: Any) -> Definition:
    name, members = fields(value, str, (list, type(None)))
    fields([members or []], [str])
    return Definition.checked(name, members)


def _warn_of_delayed(handovers: list[Handover]) -> None:
    if names := [each.replica.definition.name for each in handovers if each.delays_writes]:
        logger.warning(
            "This member is shutting down, and no other replica has confirmed the last writes to the spaces %.200r. "
            "The others get them when a member that has stored them runs again.",
            names,
        )


def _warn_of_unhandled(replica: Replica) -> None:
    if count := replica.state.count_unhandled():
        text = (
            "This member is shutting down, and on_change has not handled %d changes of the space %r. "
            "They will not be redelivered."
        )
        logger.warning(text, count, replica.definition.name)
