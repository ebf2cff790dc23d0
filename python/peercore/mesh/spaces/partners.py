"""Finds the other holders of each space, and keeps links to those that the `Overlay` chooses.

There is no directory of replicas. Each member lists its spaces in a section of its gossiped membership record: a random
run id, followed by the tags. Gossip takes time, so members also greet each other directly. `Replicas` owns one
`Partners`, which turns records, greetings and link events into each replica's `holders` and `partners`.

Peer         It is in                 The state ends when
-----------  -----------------------  -------------------
unknown      nothing                  it is live and its record has the section, or it greets
running      `_runs`                  its record lists the space, or a greeting succeeds in either direction
holder       `holders`                it is linked, which makes it a partner, or the overlay chooses it
missing      `_missing`, `_dialling`  it becomes a partner, or is no longer wanted
unreachable  `_unreachable` as well   a link opens; meanwhile the next best holder replaces it
partner      `holders`, `partners`    the link closes, or is released because no space uses it

A hub counts as missing even before it is a holder, because the greeting makes it create a replica. A peer is unknown
again when it dies, stops its spaces or begins a new run. It is not a holder of a space that is closed to its current
name. While this member is removed, all peers are unknown. A space that is closed to this member has no holders.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from peercore.base import randomness
from peercore.base.attempts import Attempts
from peercore.members import Entry, Members
from peercore.mesh.member_list import Member, MemberList
from peercore.mesh.spaces import overlay
from peercore.mesh.spaces.channel import Channel
from peercore.mesh.spaces.definition import TAG_BYTES
from peercore.mesh.spaces.replica import Replica
from peercore.node.node import Node
from peercore.node.protocol import Protocol

SECTION = "spaces"
_STOPPING_SECTION = "spaces.stopping"
_RUN_ID_BYTES = 8
_REVIEW_DELAY_S = 0.05  # changes within this time share one `_review`
_RELEASE_DELAY_S = 10.0  # the interval at which unused links are closed
_MANY_SPACES = 32  # from this many on, updates of the record are delayed and combined
_RECORD_DELAY_S = 0.25
_GREETING_TIMEOUT_S = 0.5  # the wait for greetings when a space is opened, or when the peers were unreachable before
_DIAL_TIMEOUT_S = 5.0  # the wait for greetings in `connect` otherwise
_ASKED_AT_ONCE = 4  # the number of holders that one `seek_events` greets
_POLL_S = 0.05
_IDLE_SHUTDOWN_S = 0.05  # a shutdown that takes longer is probably waiting for the application's code
_PROBE_TIMEOUT_S = 1.0  # the wait for a link to a peer that is shutting down


def tags_held(entry: Entry) -> set[bytes]:
    """Return the tags of the spaces that a peer's record lists."""
    section = entry.sections.get(SECTION)
    return _tags_in(section) if type(section) is bytes else set()


class Partners(Protocol):
    """Keeps each replica's holders and partners up to date. Any link to a holder makes a partner, whoever opened it."""

    def __init__(self, node: Node, members: MemberList, channel: Channel, replicas: Mapping[bytes, Replica]) -> None:
        super().__init__(node)
        self._membership = Members.of(node)
        self._members = members
        self._channel = channel
        self._replicas = replicas
        self._run = randomness.token(_RUN_ID_BYTES)  # a command's spaces stop and start while its node runs on
        self._runs: dict[str, bytes] = {}  # the run id of each live peer whose record has the section
        self._hubs: set[str] = set()
        self._linked: set[str] = set()
        self._opened: set[str] = set()  # the links that a greeting has opened; the others belong to somebody else
        self._unreachable: set[str] = set()
        self._missing: dict[str, list[Replica]] = {}  # the peers that ought to be partners, and in which spaces
        self._dialling: dict[str, asyncio.Task[None]] = {}
        self._is_review_due = self._is_record_due = self._is_release_due = False

    def on_start(self) -> None:
        """Follow the records and the names of the members."""
        self._watches = [self._membership.watch(lambda it: self._refresh(it.peer_id))]
        self._watches.append(self._members.watch(self._on_member))
        self._watches.append(self._membership.watch_neighbours(lambda *_: self._review_soon()))
        self._own_name, self._channel.is_suspended = self._own_status()
        self.announce([])

    def on_stop(self) -> None:
        """Withdraw the spaces from the record, since a command's node keeps running without them."""
        for stop_watching in self._watches:
            stop_watching()
        self._membership.remove_section(_STOPPING_SECTION)
        self._membership.remove_section(SECTION)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Update a peer's state when its link opens or closes."""
        if up:
            self._linked.add(peer_id)
            self._unreachable.discard(peer_id)
        else:
            self._linked.discard(peer_id)
            self._opened.discard(peer_id)
            self._channel.on_link_lost(peer_id)
        self._refresh(peer_id)

    def announce(self, new: list[Replica]) -> None:
        """Put the replicas into this node's record, and find the holders of the new ones."""
        if len(self._replicas) - len(new) < _MANY_SPACES:
            self._write_record()
        elif not self._is_record_due:  # every member reads the whole list again, so later additions share a record
            self._is_record_due = True
            self.call_later(_RECORD_DELAY_S, self._write_record)
        for entry in self._membership.all():
            self._refresh(entry.peer_id, new)

    def announce_shutdown(self) -> None:
        """Tell the others that this member has begun to shut down, and may yet hand over writes."""
        if self._replicas:
            self._membership.set_section(_STOPPING_SECTION, True)
        else:
            # Running code may yet open a space. The delay saves an idle member from sending its record to all others.
            self.call_later(_IDLE_SHUTDOWN_S, lambda: self._membership.set_section(_STOPPING_SECTION, True))

    def is_shutting_down(self, peer_id: str) -> bool:
        """Return whether a live peer has announced its shutdown, and has not closed its spaces yet."""
        entry = self._membership.get(peer_id)
        return entry is not None and entry.is_living and _STOPPING_SECTION in entry.sections

    async def until_closed(self, peer_id: str) -> None:
        """Wait until a peer that is shutting down has closed its spaces, or cannot be reached."""
        while self.is_shutting_down(peer_id):
            # The news that it has left is lost if its neighbours leave too, so only a link shows that it still runs.
            if peer_id not in self._linked:
                # Any request opens a link. This one names no real space, since the peer may not hold one yet.
                with suppress(ConnectionError, TimeoutError):
                    await asyncio.wait_for(self._channel.request(peer_id, bytes(TAG_BYTES)), _PROBE_TIMEOUT_S)
            if peer_id not in self._linked:
                return
            await asyncio.sleep(_POLL_S)

    def may_hold(self, peer_id: str, replica: Replica) -> bool:
        """Return whether a space is open both to this member, and to the one that a peer is or acts for."""
        return _is_shared(replica, self._members.acting(peer_id))

    def hubs_of(self, replica: Replica) -> set[str]:
        """Return the live hubs to which a space is open, including those that have no replica yet."""
        return {each for each in self._hubs if self.may_hold(each, replica)}

    def by_durability(self, replica: Replica) -> list[str]:
        """Return the hubs, then the holders with a state directory, then the rest. Unreachable peers come last.

        The peer id breaks ties, because the order of a set differs between processes.
        """

        def rank(peer_id: str) -> tuple[bool, bool, bool, bool, str]:
            is_ephemeral = not replica.is_persistent(peer_id)
            is_unlinked = peer_id not in self._linked
            return peer_id in self._unreachable, peer_id not in self._hubs, is_ephemeral, is_unlinked, peer_id

        return sorted(replica.holders | self.hubs_of(replica), key=rank)

    def is_announced(self, tag: bytes) -> bool:
        """Return whether any peer's record has a space's tag."""
        sections = (entry.sections.get(SECTION) for entry in self._membership.all())
        return any(type(each) is bytes and tag in each for each in sections)

    def add_holder(self, peer_id: str, replica: Replica) -> None:
        """Record that a peer holds a space, if it may. A greeting can report that before the peer's record does."""
        if self.running and self.may_hold(peer_id, replica):
            replica.holders.add(peer_id)
            replica.exchange.set_partner(peer_id, peer_id in self._linked)
            self._review_soon()

    async def introduce(self, replica: Replica) -> None:
        """Greet the members nearby, so that two that open a space at the same moment know of each other."""
        nearby = {each for each in self._runs if self.may_hold(each, replica)}
        if len(nearby) > overlay.FEW:
            nearby = (nearby & self._linked) | self._wanted(replica)
        await self._greet_all(nearby - self._unreachable, replica, _GREETING_TIMEOUT_S)

    async def connect(self, replica: Replica, with_hubs: bool) -> None:
        """Try now to reach those that ought to be partners, and optionally all hubs."""
        wanted = self._wanted(replica)
        if with_hubs:
            wanted |= self.hubs_of(replica)
        missing = wanted - replica.exchange.partners
        await self._greet_all(
            missing, replica, _GREETING_TIMEOUT_S if missing <= self._unreachable else _DIAL_TIMEOUT_S
        )

    def seek_events(self, replica: Replica) -> None:
        """Greet a few more holders, which may have kept what all partners have pruned. Their digests start a pull."""
        if not (sought := replica.events.sought):
            replica.asked_for.clear()
            return
        unasked = [each for each in replica.holders if replica.asked_for.get(each) != sought]
        unasked.sort(key=lambda each: (each not in self._hubs, each))
        for peer_id in unasked[:_ASKED_AT_ONCE]:
            replica.asked_for[peer_id] = sought
            self.spawn(self.greet(peer_id, replica))

    def _write_record(self) -> None:
        self._is_record_due = False
        self._membership.set_section(SECTION, self._run + b"".join(self._replicas))

    def _own_status(self) -> tuple[str, bool]:
        """Return this member's name, and whether it is removed."""
        own = self._members.own
        return own.name, self._members.is_removed(own.peer_id)

    def _on_member(self, member: Member) -> None:
        """Update a member that has changed. If this member was renamed, removed or readmitted, update all peers."""
        self._refresh(member.peer_id)
        if member is self._members.own and self._own_status() != (self._own_name, self._channel.is_suspended):
            self._own_name, self._channel.is_suspended = self._own_status()
            for replica in self._replicas.values():
                replica.update_access()
            if self._channel.is_suspended:
                self._channel.close()
            for peer_id in sorted({*self._runs, *self._linked, *(each.peer_id for each in self._membership.all())}):
                self._refresh(peer_id)

    def _refresh(self, peer_id: str, replicas: list[Replica] | None = None) -> None:
        """Update a peer's state from its record, for the given replicas or else for all."""
        if self._channel.is_suspended:
            self._forget(peer_id)
            return
        entry = self._membership.get(peer_id)
        if entry is None or not entry.is_living or type(section := entry.sections.get(SECTION)) is not bytes:
            # A linked peer that has greeted ahead of its first record stays a holder.
            if peer_id in self._runs or peer_id not in self._linked:
                self._forget(peer_id)
            return

        run = section[:_RUN_ID_BYTES]
        # The new run will not respond to the requests that the old one has taken.
        if self._runs.get(peer_id, run) != run:
            self._forget(peer_id)
        self._runs[peer_id] = run
        if (member := self._members.acting(peer_id)) and member.is_hub and member.peer_id == peer_id:
            self._hubs.add(peer_id)
        # For a single replica, searching the bytes is cheaper than building a set.
        tags = section if replicas and len(replicas) == 1 else _tags_in(section)
        for replica in self._replicas.values() if replicas is None else replicas:
            if not _is_shared(replica, member):
                _remove_holder(peer_id, replica)
            elif replica.tag in tags or peer_id in replica.holders:
                self.add_holder(peer_id, replica)
        self._review_soon()

    def _forget(self, peer_id: str) -> None:
        """Make a peer unknown again, and fail the requests to it."""
        self._runs.pop(peer_id, None)
        self._hubs.discard(peer_id)
        self._opened.discard(peer_id)
        self._unreachable.discard(peer_id)
        self._channel.forget(peer_id)
        if dialling := self._dialling.pop(peer_id, None):
            dialling.cancel()
        for replica in self._replicas.values():
            _remove_holder(peer_id, replica)
        self._review_soon()

    def _wanted(self, replica: Replica) -> set[str]:
        """Return the chosen holders, and the hubs that have yet to take a copy."""
        hubs = self.hubs_of(replica) - replica.holders
        return replica.exchange.overlay.choose(replica.holders, self._unreachable) | hubs

    def _review_soon(self) -> None:
        if self._replicas and not self._is_review_due:
            self._is_review_due = True
            self.call_later(_REVIEW_DELAY_S, self._review)

    def _review(self) -> None:
        """Recompute each space's topology, and start or cancel the tasks that dial missing partners."""
        self._is_review_due = False
        self._missing = {}
        for replica in self._replicas.values():
            partners = replica.exchange.partners
            wanted = self._wanted(replica)
            assert partners <= replica.holders, "only those who may hold a space get its news"
            for peer_id in wanted - partners:
                self._missing.setdefault(peer_id, []).append(replica)
            # If a wanted peer is unreachable, any existing link may be the only path to it, so all carry digests.
            has_unreachable = not wanted.isdisjoint(self._unreachable)
            replica.exchange.arrange(partners if has_unreachable else wanted.union(self._membership.neighbours))
            if replica.exchange.overlay.is_tree:
                self._release_soon()

        for peer_id in self._dialling.keys() - self._missing:
            self._dialling.pop(peer_id).cancel()
        for peer_id in self._missing.keys() - self._dialling:
            self._dialling[peer_id] = self.spawn(self._keep_greeting(peer_id))

    def _release_soon(self) -> None:
        if self._opened and not self._is_release_due:
            self._is_release_due = True
            self.call_later(_RELEASE_DELAY_S, self._close_unused_links)

    def _close_unused_links(self) -> None:
        """Close the links that were opened for a space, and that neither end wishes to use any more."""
        self._is_release_due = False
        own_links = self._opened & self._linked
        closable = own_links.difference(self._membership.neighbours, self._hubs, self.added_peers())
        for peer_id in closable:
            if not any(each.exchange.overlay.carries(peer_id, overlay.DIGESTS) for each in self._replicas.values()):
                self.release_link(peer_id)
        self._release_soon()

    async def _keep_greeting(self, peer_id: str) -> None:
        """Greet a missing partner with exponential backoff, until `_review` or `_forget` cancels this task."""
        async for _ in Attempts(0.5, 120.0):
            for replica in self._missing[peer_id]:
                await self.greet(peer_id, replica)
                if peer_id in self._unreachable:
                    break

    async def _greet_all(self, peer_ids: set[str], replica: Replica, timeout: float) -> None:
        """Greet peers concurrently. Greetings that exceed the timeout continue in the background."""
        if peer_ids:
            await asyncio.wait([self.spawn(self.greet(each, replica)) for each in peer_ids], timeout=timeout)

    async def greet(self, peer_id: str, replica: Replica) -> None:
        """Tell a peer that this member holds a space, and make it a partner if it holds the space too."""
        if self._membership.is_standing_by:  # a dial would take a link from the newer run with this key
            return
        if peer_id not in self._linked:
            self._opened.add(peer_id)
        with suppress(ConnectionError):
            await self._channel.request(peer_id, "hello", *replica.definition)
            self.add_holder(peer_id, replica)
        if peer_id in self._runs and peer_id not in self._linked:
            self._unreachable.add(peer_id)
        self._review_soon()


def _is_shared(replica: Replica, member: Member | None) -> bool:
    """Return whether both this member and the given one have access to a space."""
    return member is not None and not replica.read_only_reason and replica.definition.is_open_to(member.name)


def _tags_in(section: bytes) -> set[bytes]:
    return {section[start : start + TAG_BYTES] for start in range(_RUN_ID_BYTES, len(section), TAG_BYTES)}


def _remove_holder(peer_id: str, replica: Replica) -> None:
    replica.holders.discard(peer_id)
    replica.asked_for.pop(peer_id, None)
    replica.exchange.confirmed_by.discard(peer_id)
    replica.exchange.set_partner(peer_id, False)
