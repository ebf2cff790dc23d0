"""Drives one group on a running node, by connecting its `Replica` to the network, the disk and timers.

`Group` calls `send` and `change`. Both store their result first, and then schedule an exchange with each member, for
which `Delivery` calls `_exchange`. `Groups` calls `respond` for incoming requests, and `tick` periodically.

The session also applies backpressure: `send` waits while the backlog is full. If unresponsive members hold up
responsive ones, the oldest messages fail for the unresponsive members.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple

from peercore.base import clock, randomness
from peercore.base.logs import get_logger
from peercore.base.wait_queue import WaitQueue
from peercore.groups.channel import Channel
from peercore.groups.copies import Stream
from peercore.groups.cross_check import CrossCheck
from peercore.groups.delivery import Contact, Contacts, Delivery
from peercore.groups.errors import BacklogFull, GroupError, NotAMember, NotPermitted
from peercore.groups.gossip import FANOUT, Gossip
from peercore.groups.handling import Handling, Intake
from peercore.groups.presence import Presence
from peercore.groups.records import OfferResponse, Request, Response
from peercore.groups.replica import Replica
from peercore.groups.saving import Saver, Spawn
from peercore.groups.sending import Batch, Receipt
from peercore.groups.store import Store
from peercore.node.errors import LinkLost, NodeClosed
from peercore.roles import VIEWER
from peercore.signed import Forged, fields

logger = get_logger("peercore.groups")

SETTLE_S = 2.0
"""How long a change or a shutdown waits for members that neither respond nor fail."""
_ROOM_TIMEOUT_S = 10.0  # how long `send` waits on a full backlog that makes no progress
_AWAY_AFTER_FAILURES = 8  # their back-offs take about as long as that timeout
_LINGER_S = 0.001  # the delay per recipient between rounds of requests, so that more messages share a request
_MAX_LINGER_S = 0.05
_QUIET_TICKS = 2  # after this many silent ticks, copies are offered even if their author has a link
_OFFER_ATTEMPTS = 4
_BLIND_ATTEMPTS = 3  # after this many failures, forwarders are tried only for a peer known to be live


class Shared(NamedTuple):
    """What the groups of one node have in common."""

    channel: Channel
    delivery: Delivery
    presence: Presence
    intake: Intake
    spawn: Spawn
    max_backlog_bytes: Callable[[], int]
    check_loop: Callable[[], None]


class Session:
    """One group of a `Groups`. `added_by` is the peer that added this node, or "" if it created or joined the group.

    =========  ======================================  ======================================================
    State      Begins when                             The group
    =========  ======================================  ======================================================
    stale      the protocol starts                     asks other members before it sends or handles anything
    current    they were asked, or it is new here      sends, receives, and passes on changes and copies
    left       this node leaves                        still delivers what this node has sent
    removed    it hears of this node's removal         only responds, so old changes cannot bring it back
    forgotten  another group needs its place           is deleted; this state is final
    stopped    the protocol stops                      raises NodeClosed; for good once its store is closed
    =========  ======================================  ======================================================

    A node that is added again returns from left or removed. The member list changes only under ``saver.lock``, so that
    a draft that is being written still follows from the present list when it is committed.
    """

    def __init__(self, replica: Replica, added_by: str, store: Store | None, shared: Shared) -> None:
        self.replica = replica
        self.log = replica.log
        self.added_by = added_by
        self._store = store
        self._channel = shared.channel
        self._delivery = shared.delivery
        self._presence = shared.presence
        self._intake = shared.intake
        self._spawn = shared.spawn
        self._max_backlog_bytes = shared.max_backlog_bytes
        self.contacts = Contacts(self._delivery, self._exchange)
        self.was_asked_for = False  # the application has used the group in this run, which prevents eviction
        self.saver = Saver(replica, added_by, store, self._spawn, self._release_soon)
        self.handling = Handling(replica, self._intake, store, self._spawn, self._catch_up_after_start)
        self._gossip = Gossip(replica, self.contacts, self._presence, self._channel)
        self._unlocated: set[str] = set()  # members whose addresses `_locate` has yet to ask for
        self._cross_check = CrossCheck(replica, self.contacts, self._delivery, self._spawn)
        self._id = replica.history.id
        self._is_stale = False  # the member list may have changed while this node was not running
        self._offers = Contacts(self._delivery, self._offer_all)
        self._given_up: dict[str, int] = {}  # recipient -> the last message dropped for it, until it makes progress
        self._positions: dict[str, tuple[bytes, int, int]] = {}  # recipient -> run, position and piece, as last told
        self._release_timer: asyncio.Handle | None = None
        self._released_at = float("-inf")
        self._room = WaitQueue()  # the sends that wait for room in the backlog
        self._check_loop = shared.check_loop
        self.log.on_wait = self._on_wait
        self.log.on_wait_failed = self._check_refusal
        replica.on_forged = self._presence.on_forged

    @property
    def is_member(self) -> bool:
        """Whether this node is in the group."""
        return self.replica.is_member

    @property
    def is_unused(self) -> bool:
        """Whether the program has done nothing with the group, no message has come, and no member has a link."""
        replica = self.replica
        has_messages = self.log.last or self.handling.tasks or any(each.positions for each in replica.inboxes.values())
        is_in_use = self.was_asked_for or has_messages or replica.history.has_changes_by(replica.me)
        return not is_in_use and self._channel.linked.isdisjoint(replica.roles)

    def check_member(self) -> str:
        """Return this node's role. Raises NodeClosed or NotPermitted."""
        self._delivery.check_open()
        if self.is_member and self._store is not None and self._store.is_closed:
            raise NodeClosed("this Group is from before Groups was closed: get it again with groups.get(id)")
        if not self.is_member:
            raise NotAMember(f"this node has left the group {self.replica.history.name!r}, or was removed from it")
        self.was_asked_for = True
        return self.replica.roles[self.replica.me]

    # -- life cycle

    def start(self) -> None:
        """Catch up with every member."""
        self.contacts.clear()
        self._offers.clear()
        self._is_stale = True
        self.saver.lock = asyncio.Lock()  # a restart may use a different event loop
        self._unlocated = set(self.log.recipients)
        self.announce()
        self.release()

    def stop(self) -> None:
        """End the timer and the waits for receipts."""
        if self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = None
        self.log.end_waits()

    def on_refusal(self) -> None:
        """React to `Delivery.refusal`: end the waits for receipts when it is set, and resynchronize when cleared."""
        if self._delivery.refusal:
            self.log.end_waits()
        else:
            self._is_stale = True
            self.announce()

    def tick(self) -> None:
        """Repair what gossip has missed, and free what is no longer needed."""
        self._gossip.tick()
        self.handling.tick()
        self.report_progress()
        for stream in self.replica.copies.streams.values():
            stream.quiet_ticks += 1
        self.replica.prune_copies()
        if self.replica.copies.streams:
            peers = [peer for peer in self.log.recipients if self._gossip.is_present(peer)]
            randomness.source.shuffle(peers)
            for peer in itertools.islice(filter(self._streams_for, peers), FANOUT):
                self.offer(peer)
        if self.saver.is_dirty or self.saver.has_new_cursors:
            self.saver.save_soon()
        self.save_copies_soon()

    def save_copies_soon(self) -> None:
        """Bring the copies on disk up to date. If the disk is full, they stay in memory."""

        async def save() -> None:
            with suppress(GroupError):
                await self.saver.save_copies()

        if self._store is not None and self.saver.has_new_copies:
            self._spawn(save())

    # -- whom to contact

    def on_adopted(self, source: str) -> None:
        """Ask the peer that has brought the group where the others are."""
        self._unlocated = set(self.log.recipients)
        self.contacts.add(source)

    def on_reachable(self, peer: str) -> None:
        """Resume delivery to a peer that has a new link or a new membership record."""
        if (contact := self.contacts.get(peer)) is not None:
            self._delivery.hurry(contact)
        self.offer(peer)
        self._gossip.on_reachable(peer)

    def announce(self) -> None:
        """Bring every member up to date."""
        for peer in list(self.log.cursors):
            self.contacts.add(peer, retry=True, news=True)

    def report_progress(self) -> None:
        """Report which members still lack this node's messages, so that the others can drop unneeded copies."""
        if len(self.log.recipients) > 1 and (progress := self.log.progress()) != self.replica.progress:
            self.replica.progress = progress
            for peer in self.log.cursors:
                self.contacts.add(peer)

    async def settle(self, newcomers: Collection[str] = ()) -> None:
        """Wait up to SETTLE_S until reachable members have the member list, and the newcomers' addresses are known."""

        def is_located(peer: str) -> bool:
            is_absent = peer not in self._channel.linked or self.contacts.failures_of(peer)
            return bool(is_absent) or self._presence.runs_groups(peer)

        def is_settled() -> bool:
            are_informed = all(each.informed or each.absent for each in self.contacts.values())
            return are_informed and all(map(is_located, newcomers))

        await self._delivery.until(is_settled, SETTLE_S)
        if self._delivery.is_open:
            await self._presence.save()
        self._check_refusal()

    async def catch_up(self) -> None:
        """Compare member lists with reachable members, which may know of a revocation that this node missed."""
        peers = self._cross_check.choose_peers(set())
        for peer in peers:
            self.contacts.add(peer, news=True)
        contacts = [self.contacts[peer] for peer in peers if peer in self.contacts]

        def is_done() -> bool:
            return all(each.informed or each.absent or self.contacts.get(each.peer) is not each for each in contacts)

        await self._delivery.until(is_done, SETTLE_S / 2)
        await self._cross_check.wait()

    async def _catch_up_after_start(self) -> None:
        if self._is_stale:
            await self.catch_up()
            async with self.saver.lock:  # the changes that were heard may be waiting for it
                self._is_stale = False

    @contextmanager
    def _acting_on_news(self, source: str) -> Iterator[None]:
        """Propagate any member list change that happens within the block. `source` is the peer that supplied it."""
        replica = self.replica
        roles = replica.roles
        try:
            yield
        finally:
            if self._delivery.is_open and replica.roles is not roles:
                self.saver.is_dirty = True
                self._presence.add(replica.roles)
                self._unlocated |= replica.roles.keys() - roles.keys() - {replica.me}

                # Removed members are no longer recipients, so they must be told separately.
                for peer in roles.keys() - replica.roles.keys() - {replica.me}:
                    self.contacts.add(peer, news=True)
                if source == replica.me:
                    self.announce()
                else:
                    self._gossip.spread()
                self._delivery.notify()

    async def change(
        self, target: str, role: str | None, notes: Sequence[bytes] = (), *, check: Callable[[], None] = lambda: None
    ) -> None:
        """Set a peer's role, or remove it with None. Wait until the change is stored and reachable members have it.

        The change takes effect only once it is on disk, so a failed write changes nothing. `check` runs after earlier
        changes have finished, and may raise to reject this one.
        """

        async def commit() -> Exception | None:
            async with self.saver.lock:
                try:
                    check()
                    draft = self.replica.draft(target, role, notes)
                    await self.saver.write(draft, [])
                except (ValueError, GroupError) as error:
                    return error
                with self._acting_on_news(self.replica.me):
                    self.replica.commit(draft)
            return None

        self.check_member()
        committing = self._spawn(commit())  # a task, so cancelling the caller cannot leave disk and memory different
        await asyncio.wait([committing])
        if committing.cancelled():
            raise NodeClosed("Groups has stopped during the change: its next start shows whether that was stored")
        if (error := committing.result()) is not None:
            raise error
        self.release()
        await self.settle([target] if role else [])

    async def _exchange(self, contact: Contact) -> bool:
        """Send one "sync" request and process its response. Return whether there is more to send."""
        replica = self.replica
        peer = contact.peer
        unheard = self._cross_check.unheard
        if replica.is_forgotten:
            return False
        try:
            wanted = replica.next_pieces(peer)
            request = replica.request(peer, wanted, await self._read(self._id, wanted))
            response = Response.read(await self._ask(peer, "sync", request))
            # `unheard` is that of the check which ran when the request was made: an older response proves nothing.
            if response.changes:
                await self._cross_check.hold(peer, response.changes)
            if response.in_sync:
                unheard.discard(peer)
            async with self.saver.lock if response.changes or response.back_dated else nullcontext():
                with self._acting_on_news(peer):
                    more = replica.on_response(peer, request, response)
            self._note_position(peer, response)
            if self.saver.has_new_history:
                self.saver.save_soon()
            if self._unlocated and response.in_sync and self.is_member and peer in replica.roles:
                await self._locate(peer)
            if response.busy and not response.has_handler and any(self.log.due(peer)):
                raise GroupError("it has no handler: its program has to call on_message()")
        except BaseException as error:
            if isinstance(error, Forged):
                self._presence.on_forged(peer)
            replica.on_failure(peer)
            contact.retry &= peer in self.log.cursors and self._gossip.on_failure(peer)
            raise
        self.saver.is_dirty |= not self.is_member  # one that has left drops the cursors of those who know
        contact.informed = response.in_sync and not contact.again
        return more

    async def _locate(self, peer: str) -> None:
        """Ask a peer for the records of offline members, since the membership gossips only those of live ones."""
        wanted = self._presence.archive.absent(self._unlocated)
        self._unlocated = set()
        try:
            (found,) = fields([await self._ask(peer, "records", [self._id, wanted]) if wanted else []], [bytes])
        except BaseException:
            self._unlocated.update(wanted)
            raise
        for record in found[: len(wanted)]:
            self._presence.archive.remember(record)

    async def respond(self, peer: str, request: Request, *, is_trusted: bool) -> Response:
        """Process a "sync" request: first its changes, then its messages. Raises ValueError or GroupError."""
        replica = self.replica
        if request.changes and not is_trusted:
            await self._cross_check.hold(peer, request.changes)
        async with self.saver.lock if request.changes else nullcontext():
            with self._acting_on_news(peer):
                back_dated = replica.on_request(peer, request, is_trusted=is_trusted)
        if self._store is not None and self.saver.has_new_history and request.changes:
            with suppress(GroupError):  # another member's change has happened, so it holds here on a full disk too
                await self.saver.save()
        refusal = await self.handling.take_request(peer, request)
        busy = peer in self.handling.tasks
        has_handler = self._intake.has_handler.is_set()
        return replica.response(peer, request, back_dated, refusal, busy=busy, has_handler=has_handler)

    async def _ask(self, peer: str, kind: str, payload: Any) -> Any:
        """Send a request and return the response. A string response is a rejection, and raises GroupError."""
        is_hopeless = self.contacts.failures_of(peer) >= _BLIND_ATTEMPTS and not self._presence.is_living(peer)
        forwarders = () if is_hopeless else self.replica.roles
        is_urgent = any(self.log.due(peer))
        response = await self._channel.request(self._id, peer, [kind, payload], forwarders, is_urgent)
        if type(response) is str:
            raise GroupError(response)
        return response

    async def _read(self, name: bytes, wanted: list[tuple[Batch, int]]) -> list[bytes]:
        """Return the data of pieces from memory or the store. `name` is the id of the group, or of a copied stream."""
        data = [batch.pieces[number] for batch, number in wanted if batch.pieces is not None]
        if len(data) == len(wanted) or self._store is None:
            return data
        in_memory = [batch.pieces[number] if batch.pieces else b"" for batch, number in wanted]
        stored = await self._store.read_pieces(name, [(batch.last, number) for batch, number in wanted])
        return [each or other for each, other in zip(in_memory, stored, strict=True)]

    # -- passing on copies

    def offer(self, peer: str) -> None:
        """Give a member what it lacks of the messages whose authors are gone or silent."""
        if self._streams_for(peer):
            self._offers.add(peer, news=True)

    def _streams_for(self, peer: str) -> list[Stream]:
        """Return the copied streams that a peer may lack, and whose authors are disconnected or silent."""
        copies = self.replica.copies
        linked = self._channel.linked
        idle = (s for s in copies.streams.values() if s.author not in linked or s.quiet_ticks >= _QUIET_TICKS)
        return [stream for stream in idle if any(copies.due(stream, peer))]

    async def _offer_all(self, contact: Contact) -> bool:
        contact.retry = contact.failures < _OFFER_ATTEMPTS - 1  # after those, a tick starts again
        taken = [await self._offer_stream(contact.peer, stream) for stream in self._streams_for(contact.peer)]
        if not all(taken):
            self.contacts.add(contact.peer)
            raise LinkLost("it takes no copies now")  # its member list may be old, or it gets them from another
        return False

    async def _offer_stream(self, peer: str, stream: Stream) -> bool:
        """Offer one stream's copies while the peer makes progress. Return whether it now has them all."""
        replica = self.replica
        last = None
        wanted: list[tuple[Batch, int]] = []
        while any(replica.copies.due(stream, peer)):
            offer = replica.offer(stream, last, wanted, await self._read(stream.id, wanted))
            response = OfferResponse.read(await self._ask(peer, "offer", offer))
            wanted = replica.on_offer_response(peer, stream, response)
            if offer.pieces and not response.is_wanted:
                stream.on_refused(peer, clock.monotonic(), is_author_present=self._gossip.is_present(stream.author))
            if not response.is_wanted or (response == last and not response.busy):
                break
            last = response
        return not any(replica.copies.due(stream, peer))

    # -- sending

    async def send(self, message: bytes) -> Receipt:
        """Queue an encoded payload, and return when it is stored."""
        self._check_sender()
        # A send that would fit still queues behind those that wait, which keeps the order of the calls.
        if self._is_stale or self._room or not self._has_room(len(message)):
            await self._wait_for_room(len(message))
        receipt = self.log.append(message)
        if self._store is not None:
            await self.saver.save()
        else:
            self._release_soon()
            if not self.log.batches or self.log.batches[-1].header:  # a loop of sends must let the full batch leave
                await asyncio.sleep(0)
        return receipt

    def release(self) -> None:
        """Start delivering the stored messages."""
        if self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = None
        log = self.log
        if self._store is None:
            log.close_batch()
            log.stored = log.last
        assert log.released <= log.stored <= log.last, "nothing leaves before it is stored"
        if log.released < log.stored and self._delivery.is_open:
            log.released = log.stored
            self._released_at = clock.monotonic()
            for peer in log.cursors:
                self.contacts.add(peer, retry=True)

    def _release_soon(self) -> None:
        if self._release_timer is None:
            linger = min(_LINGER_S * len(self.log.recipients), _MAX_LINGER_S)
            delay = max(self._released_at + linger - clock.monotonic(), 0.0)
            self._release_timer = asyncio.get_running_loop().call_later(delay, self.release)

    def _on_wait(self) -> None:
        """Skip the batching delay when someone waits for a receipt, or end the wait if nothing can be delivered."""
        self._check_loop()
        if not self._delivery.is_open or self._delivery.refusal:
            self.log.end_waits()
        elif self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = asyncio.get_running_loop().call_soon(self.release)

    def _check_refusal(self) -> None:
        if self._delivery.refusal:
            raise NotPermitted(f"{self._delivery.refusal}: the message or change is stored, but others may lack it")

    def _check_sender(self) -> None:
        if self.check_member() == VIEWER:
            raise NotPermitted(f"a viewer may not send to {self.replica.history.name!r}: ask for the role member")

    def _has_room(self, size: int) -> bool:
        # An empty backlog takes any message, or one above the limit could never be sent.
        return not self.log.size or self.log.size + size <= self._max_backlog_bytes()

    async def _wait_for_room(self, size: int) -> None:
        """Wait in FIFO order until `size` bytes fit into the backlog. Any progress restarts the timeout."""
        log = self.log
        waiter = self._room.add()
        end = clock.monotonic() + _ROOM_TIMEOUT_S
        try:
            await waiter.wait()
            await self._catch_up_after_start()  # within the wait queue, which keeps the order of the calls
            while not self._has_room(size):
                self._check_sender()
                self.release()
                if self._give_up_oldest(has_waited=False):
                    continue
                has_moved = partial(lambda before: self._oldest_state() != before, self._oldest_state())
                if not await self._delivery.until(has_moved, end - clock.monotonic()):
                    self._check_sender()
                    if not self._give_up_oldest(has_waited=True):
                        slowest = min(log.cursors, key=log.cursor_of, default="the disk")
                        raise BacklogFull(
                            f"{log.size} bytes wait for {slowest} and all other members, and max_backlog_bytes is "
                            f"{self._max_backlog_bytes()}: try again when one of them is back"
                        )
                end = clock.monotonic() + _ROOM_TIMEOUT_S
        finally:
            self._room.remove(waiter)
        self._check_sender()

    def _note_position(self, peer: str, response: Response) -> None:
        """Record a recipient's reported progress. Its cursor cannot show that, since dropping messages moves it too."""
        position = response.run, response.position, response.next_piece
        if peer in self.log.cursors and response.has_handler and self._positions.get(peer) != position:
            self._positions[peer] = position
            self._given_up.pop(peer, None)

    def _oldest_state(self) -> object:
        """Return a value that changes when the backlog shrinks, or a member lacking the oldest batch makes progress."""
        log = self.log
        last = log.batches[0].last if log.batches else 0
        return log.size, [self._positions.get(peer) for peer, cursor in log.cursors.items() if cursor < last]

    def _give_up_oldest(self, *, has_waited: bool) -> bool:
        """Fail the oldest batch for the members that lack it, and return whether that was done.

        This requires an online member that has the batch and is being held up. Until the sender `has_waited` for the
        timeout, it also requires that all members that lack the batch are offline.
        """
        log = self.log
        if (last := log.batches[0].last) > log.released:
            return False
        behind = {peer for peer, cursor in log.cursors.items() if cursor < last}
        away = set(filter(self._is_away, log.cursors))
        if not behind or not log.cursors.keys() - behind - away or not (has_waited or behind <= away):
            return False
        for peer in behind:
            if self._given_up.get(peer) != log.cursor_of(peer):
                text = "The backlog of the group %r is full: its oldest messages fail for %s, which takes none"
                logger.warning(text, self.replica.history.name, peer, extra={"peer_id": peer})
            log.advance(peer, last, failed=True)
            self._given_up[peer] = last
        return True

    def _is_away(self, peer: str) -> bool:
        """Whether a peer counts as offline: it keeps failing, or has made no progress since a batch was dropped."""
        has_taken_nothing_since = self._given_up.get(peer) == self.log.cursor_of(peer)
        return self.contacts.failures_of(peer) >= _AWAY_AFTER_FAILURES or has_taken_nothing_since
