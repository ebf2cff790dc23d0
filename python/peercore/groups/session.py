"""A replica on a running node: when it is saved, whom it contacts, and how its messages reach the handler."""

from __future__ import annotations

import asyncio
import random
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from peercore.base.wait_queue import WaitQueue
from peercore.groups.delivery import Contact
from peercore.groups.errors import BacklogFull, GroupError, NotAMember, NotPermitted
from peercore.groups.receiving import Incoming
from peercore.groups.records import Request, Response
from peercore.groups.replica import Replica
from peercore.groups.sending import Batch, Receipt
from peercore.groups.store import Saved
from peercore.node.errors import NodeClosed
from peercore.roles import VIEWER

if TYPE_CHECKING:
    from peercore.groups.protocol import Groups

SETTLE_S = 2.0
"""How long a change, or the end, waits for members that neither respond nor fail."""
_POLL_S = 1.0  # a response waits so long for the handler; a removal can then reach a member whose handler is stuck
_ROOM_TIMEOUT_S = 10.0
_LINGER_S = 0.001  # for each recipient, between two rounds of requests: more messages share one
_MAX_LINGER_S = 0.05
_GOSSIP_FANOUT = 3
_CACHED_BYTES = 16 << 20  # of the newest stored batches
_PARTS_TIMEOUT_S = 150.0


class Session:
    """One group of a `Groups`. saved: the replica was read from the store."""

    def __init__(self, host: Groups, replica: Replica, *, saved: bool) -> None:
        self.replica, self.log, self._is_restored = replica, replica.log, saved
        self.contacts: dict[str, Contact] = {}
        self.handling: dict[str, asyncio.Task[None]] = {}  # by sender
        self._host = host
        self._id = replica.history.id
        self._saved_changes = len(replica.history.changes) if saved else 0
        self._saved_cards = replica.cards.digest if saved else None
        self._saved_cursors: dict[str, int] | None = None
        self._is_dirty = False
        self._next_save: asyncio.Future[GroupError | None] | None = None
        self._saver: asyncio.Task[None] | None = None
        self._cached: deque[Batch] = deque()
        self._cached_bytes = 0
        self._release_timer: asyncio.Handle | None = None
        self._released_at = float("-inf")
        self._room = WaitQueue()
        self._last_piece_at: dict[str, float] = {}
        self.log.on_wait = self._on_wait

    @property
    def is_member(self) -> bool:
        """Whether this node is in the group."""
        return self.replica.me in self.replica.roles

    def check_member(self) -> str:
        """Return this node's role. Raises NodeClosed or NotAMember."""
        self._host._check_running()
        if self.is_member and self._host._session_of(self._id) is not self:
            raise NodeClosed("this Group is from before Groups was closed: get it again with groups.get(id)")
        if (role := self.replica.roles.get(self.replica.me)) is None:
            raise NotAMember(f"this node has left the group {self.replica.history.name!r}, or was removed from it")
        return role

    # -- life cycle

    def start(self) -> None:
        """Catch up with every member."""
        self.contacts.clear()
        self._learn_addresses(self.replica.cards.by_peer)
        self.update_card()
        self.announce()
        self.release()

    def stop(self) -> None:
        """End the timer and the waits for receipts."""
        if self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = None
        self.log.end_waits()

    def tick(self) -> None:
        """Repair what gossip has missed, and free what is no longer needed."""
        if self.update_card():
            self.announce()
        self._gossip(1)
        for peer, inbox in self.replica.inboxes.items():
            if inbox.parts and time.monotonic() - self._last_piece_at[peer] > _PARTS_TIMEOUT_S:
                inbox.forget_parts()
        if self._is_dirty:
            self._save_soon()

    def update_card(self) -> bool:
        """Put the node's present addresses on its card. Returns whether they have changed."""
        addresses = self._host.advertised_addresses()
        changed = self.is_member and self.replica.cards.set_own(self.replica.identity, addresses, time.time())
        self._is_dirty |= changed
        return changed

    # -- whom to contact

    def announce(self) -> None:
        """Bring every member up to date, however long it takes."""
        for peer in list(self.log.cursors):
            self.contact(peer, retry=True, news=True)

    def contact(self, peer: str, *, retry: bool = False, news: bool = False) -> None:
        """Send a peer what it lacks. news: of the member list, which does not wait for a back-off."""
        contact = self.contacts.get(peer) or Contact(peer, self._exchange, self.contacts)
        contact.retry |= retry
        self._host._delivery.add(contact)
        if news:
            contact.informed = False
            self._host._delivery.hurry(contact)

    async def settle(self) -> None:
        """Wait until the members that can be reached know what this node does."""
        contacts = self.contacts.values()
        await self._host._delivery.until(lambda: all(each.informed or each.absent for each in contacts), SETTLE_S)

    def _gossip(self, count: int) -> None:
        if not self.is_member:
            return
        peers, cards = self.log.recipients, self.replica.cards.by_peer
        chosen = random.sample(peers, min(count, len(peers)))
        if not self._host.advertised_addresses():  # the others can send to this node only over links that it opens
            unlinked = [peer for peer in peers if peer not in self._host._channel.linked]
            chosen += [peer for peer in unlinked if peer in cards and cards[peer].addresses]
        for peer in chosen:
            self.contact(peer)

    def _learn_addresses(self, peers: Iterable[str]) -> None:
        for peer in peers:
            if peer != self.replica.me and (addresses := self.replica.cards.by_peer[peer].addresses):
                self._host.learn_addresses(peer, addresses)

    @contextmanager
    def _acting_on_news(self, source: str) -> Iterator[None]:
        """Pass on what the replica learns within the block."""
        replica = self.replica
        roles, cards, cards_digest = replica.roles, replica.cards.by_peer, replica.cards.digest
        try:
            yield
        finally:
            if self._host._is_open and (replica.roles is not roles or replica.cards.digest != cards_digest):
                self._is_dirty = True
                self.update_card()
                now = replica.cards.by_peer
                self._learn_addresses(peer for peer, card in now.items() if card is not cards.get(peer))
                for peer in roles.keys() - replica.roles.keys() - {replica.me}:
                    self.contact(peer, news=True)
                is_first_card = source in now and source not in cards
                if source == replica.me or (is_first_card and replica.history.view.latest[source].author == replica.me):
                    self.announce()
                else:
                    self._gossip(_GOSSIP_FANOUT if replica.roles is not roles else 0)
                self._host._delivery.notify()

    async def change(self, changes: Iterable[tuple[str, str | None]], notes: Sequence[bytes] = ()) -> None:
        """Give peers roles, and return when that is on disk and the members that can be reached have it."""
        self.check_member()
        with self._acting_on_news(self.replica.me):
            for target, role in changes:
                if role is not None and self.replica.roles.get(target) == role:
                    self.replica.history.view.check(self.replica.me, target, role)
                else:
                    self.replica.change(target, role, notes)
        await self.save()
        self.release()
        await self.settle()

    async def _exchange(self, contact: Contact) -> bool:
        replica, peer = self.replica, contact.peer
        try:
            wanted = replica.next_pieces(peer)
            data = [batch.pieces[number] for batch, number in wanted if batch.pieces is not None]
            if len(data) < len(wanted) and self._host._store is not None:
                data = await self._host._store.read_pieces(self._id, [(batch.last, number) for batch, number in wanted])
            request = replica.request(peer, wanted, data)
            payload = await self._host._channel.request(self._id, peer, request, replica.roles)
            if type(payload) is str:
                raise GroupError(payload)
            response = Response.read(payload)
            with self._acting_on_news(peer):
                more = replica.on_response(peer, request, response)
        except BaseException:
            replica.on_failure(peer)
            contact.retry &= peer in self.log.cursors
            raise
        self._is_dirty |= request.waiting or not self.is_member
        if self._saved_changes < len(replica.history.changes):
            self._save_soon()
        contact.informed = response.in_sync and not contact.again and not replica.wants_cards(peer)
        return more

    # -- sending

    async def send(self, message: bytes) -> Receipt:
        """Queue an encoded payload, and return when it is stored."""
        self._check_sender()
        if self._room or not self._has_room(len(message)):
            await self._wait_for_room(len(message))
        receipt = self.log.append(message)
        if self._host._store is not None:
            await self.save()
        else:
            self._release_soon()
            if not self.log.batches or self.log.batches[-1].header:  # a loop of sends must let the full batch leave
                await asyncio.sleep(0)
        return receipt

    def release(self) -> None:
        """Let the stored messages go to their recipients."""
        if self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = None
        log = self.log
        if self._host._store is None:
            log.close_batch()
            log.stored = log.last
        if log.released < log.stored and self._host._is_open:
            log.released, self._released_at = log.stored, time.monotonic()
            for peer in log.cursors:
                self.contact(peer, retry=True)

    def _release_soon(self) -> None:
        if self._release_timer is None:
            linger = min(_LINGER_S * len(self.log.recipients), _MAX_LINGER_S)
            delay = max(self._released_at + linger - time.monotonic(), 0.0)
            self._release_timer = asyncio.get_running_loop().call_later(delay, self.release)

    def _on_wait(self) -> None:
        if not self._host._is_open:
            self.log.end_waits()
        elif self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = asyncio.get_running_loop().call_soon(self.release)

    def _check_sender(self) -> None:
        if self.check_member() == VIEWER:
            raise NotPermitted(f"a viewer may not send to {self.replica.history.name!r}: ask for the role member")

    def _has_room(self, size: int) -> bool:
        return not self.log.size or self.log.size + size <= self._host.max_backlog_bytes

    async def _wait_for_room(self, size: int) -> None:
        log, waiter = self.log, self._room.add()
        end = time.monotonic() + _ROOM_TIMEOUT_S
        try:
            await waiter.wait()
            while not self._has_room(size):
                self._check_sender()
                self.release()
                has_shrunk = partial(lambda before: log.size < before, log.size)
                if not await self._host._delivery.until(has_shrunk, end - time.monotonic()):
                    slowest = min(log.cursors, key=log.cursor_of, default="the disk")
                    raise BacklogFull(
                        f"{log.size} bytes wait for {slowest}, and max_backlog_bytes is "
                        f"{self._host.max_backlog_bytes}: remove that member, or try again when it is back"
                    )
                end = time.monotonic() + _ROOM_TIMEOUT_S
        finally:
            self._room.remove(waiter)
        self._check_sender()

    # -- receiving

    async def respond(self, peer: str, request: Request) -> Response:
        """Take in a request. Raises ValueError or GroupError."""
        replica = self.replica
        with self._acting_on_news(peer):
            replica.on_request(peer, request)
        if self._host._store is not None and self._saved_changes < len(replica.history.changes):
            await self.save()
        refusal = ""
        if peer not in self.handling and request.pieces and self._host._is_accepting:
            messages, refusal = replica.receive(peer, request)
            if messages:
                self.handling[peer] = self._host.spawn(self._handle(peer, request.stream, messages))
                self.handling[peer].add_done_callback(lambda _: self.handling.pop(peer))
            if (inbox := replica.inbox_of(peer)).parts:
                self._last_piece_at[peer] = time.monotonic()
                if len(inbox.parts) == 1 and not self._host._has_room_for_parts():
                    inbox.forget_parts()
            self._host._counts["refused"] += bool(refusal)
        if request.waiting and peer in self.handling:
            await asyncio.wait([self.handling[peer]], timeout=_POLL_S)
        return replica.response(peer, request, busy=peer in self.handling, refusal=refusal)

    async def _handle(self, sender: str, stream: bytes, messages: list[Incoming]) -> None:
        host, inbox = self._host, self.replica.inbox_of(sender)
        if self._is_restored:
            await host._grace_period_over.wait()
        for message in messages:
            if not (host._is_accepting and self.replica.may_speak(sender, message.batch)):
                break
            await host._call_handler(self._id, sender, message.data)
            inbox.handled(stream, message.number)
            if host._store is not None:
                host._store.write_position(self._id, sender, stream, message.number)

    # -- saving

    async def save(self) -> None:
        """Return when all that has happened so far is on disk. Raises GroupError."""
        if (saving := self._save_soon()) is not None and (error := await asyncio.shield(saving)):
            raise GroupError(*error.args)

    def _save_soon(self) -> asyncio.Future[GroupError | None] | None:
        if self._next_save is None and self._host._store is not None:
            if self._saver is None:
                self._saver = self._host.spawn(self._keep_saving())
                self._saver.add_done_callback(self._saver_ended)
            self._next_save = asyncio.get_running_loop().create_future()
        return self._next_save

    async def _keep_saving(self) -> None:
        while (done := self._next_save) is not None:
            self._next_save = None
            result: GroupError | None = GroupError("Groups has stopped while it was writing")
            try:
                await self._write()
                result = None
            except GroupError as error:
                result, self._is_dirty = error, True
            finally:
                done.set_result(result)
        self._saver = None

    def _saver_ended(self, task: asyncio.Task[None]) -> None:
        if self._saver is task:  # it was cancelled
            if self._next_save is not None:
                self._next_save.set_result(GroupError("Groups has stopped before it could write"))
            self._saver = self._next_save = None

    async def _write(self) -> None:
        """Write one transaction, which all sends since the last one share."""
        replica, log, store = self.replica, self.log, self._host._store
        assert store is not None
        log.close_batch()
        history, cards_digest, last = replica.history, replica.cards.digest, log.last
        count, self._is_dirty = len(history.changes), False
        cards = None if cards_digest == self._saved_cards else replica.cards.records()
        changes = history.records_from(self._saved_changes)
        batches = list(log.between(log.stored, last))
        cursors = dict(log.cursors)
        new_cursors = None if cursors == self._saved_cursors else cursors
        try:
            await store.write(Saved(self._id, last, new_cursors, cards, changes, batches))
        except GroupError:
            log.discard(log.stored + 1, last)
            raise
        self._saved_changes, self._saved_cards, self._saved_cursors, log.stored = count, cards_digest, cursors, last
        self._cached += batches
        self._cached_bytes += sum(batch.size for batch in batches)
        while self._cached_bytes > _CACHED_BYTES:
            oldest = self._cached.popleft()
            oldest.pieces = None
            self._cached_bytes -= oldest.size
        if batches:
            self._release_soon()
