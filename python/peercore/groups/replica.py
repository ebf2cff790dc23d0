"""One member's state of a group, and the logic that synchronizes it with other members.

A `Replica` combines the member list (`History`), outgoing messages (`SendLog`), incoming messages (`Inbox`) and
`Copies`. It performs no I/O; `Session` transports what it returns. In one exchange, the sender calls `next_pieces` and
`request`, the receiver calls `on_request`, `receive` and `response`, and the sender calls `on_response`. The first
request to a peer carries no changes or pieces, and only discovers the peer's state.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from peercore.base import randomness
from peercore.groups import records
from peercore.groups.copies import Copies, Stream
from peercore.groups.errors import GroupError, NotAMember
from peercore.groups.history import MAX_PARTING_BATCHES, BackDated, History
from peercore.groups.receiving import Inbox, Incoming
from peercore.groups.records import Header, Offer, OfferResponse, Piece, Progress, Request, Response
from peercore.groups.sending import Batch, SendLog, first_pieces
from peercore.identity import Identity, peer_id_of
from peercore.roles import MEMBER, RANK
from peercore.sealing import seal
from peercore.signed import Forged, id_of


@dataclass(slots=True)
class _Peer:
    """A peer's state according to its last response. It is not persisted."""

    public_key: bytes = b""
    run: bytes = b""
    generation: bytes = b""
    heads: list[bytes] | None = None
    progress: bytes = b""  # the last progress report sent to it
    next_piece: int = 0
    busy: bool = False
    key: bytes = field(default=b"", repr=False)  # the last one that was sealed for it
    sealed_key: bytes = b""

    def piece(self, batch: Batch, number: int, data: bytes) -> tuple[bytes, bytes, int, bytes]:
        """Return the fields of a `Piece` as a tuple, which is faster to construct. Each key is sealed only once."""
        if batch.key != self.key:
            self.sealed_key = seal(self.public_key, batch.key)
            self.key = batch.key
        return batch.header, self.sealed_key, number, data


class Replica:
    """A group as one node knows it. It is kept after the node's removal, so replayed changes cannot re-add the node."""

    def __init__(self, identity: Identity, history: History, log: SendLog) -> None:
        self.identity = identity
        self.history = history
        self.log = log
        self.me = identity.peer_id
        self.on_forged: Callable[[str], object] = lambda peer: None  # called when a peer sends a forged piece
        self.is_forgotten = False  # its node has deleted it
        self.copies = Copies()
        self.progress = b""  # the signed `Progress` report to send to the members
        self.roles: dict[str, str] = {}
        self.inboxes: dict[str, Inbox] = {}
        self._run = randomness.token(16)
        self._peers: dict[str, _Peer] = defaultdict(_Peer)
        self._overruled: set[str] = set()  # peers that have vanished from the list in this run, without a removal
        self._generation = b""  # this and `_heads` identify the history that `_update` last applied
        self._heads: list[bytes] = []
        self._update()

    # -- the member list

    @property
    def is_member(self) -> bool:
        """Whether this node is in the group."""
        return self.me in self.roles and not self.is_forgotten

    def draft(self, target: str, role: str | None, notes: Sequence[bytes] = ()) -> History:
        """Return a copy of the history with a change, to be stored and then committed. Raises like `History.change`."""
        history = self.history.compacted(self.identity).copy()
        if role is None and target == self.me:  # the others still accept the batches that a leave names
            self.log.close_batch()
            notes = [id_of(batch.header) for batch in self.log.batches[:MAX_PARTING_BATCHES]]
        if role is not None and history.view.roles.get(target) == role:
            history.view.check(self.me, target, role)
        else:
            history.change(self.identity, target, role, notes)
        return history

    def commit(self, history: History) -> None:
        """Adopt a history that was derived from the current one."""
        self.history = history
        self._update()

    def may_speak(self, sender: str, batch: bytes) -> bool:
        """Whether a batch of this sender may reach the handler here."""
        if self.me not in self.roles:
            return False
        if sender in self.roles:
            return RANK[self.roles[sender]] >= RANK[MEMBER]
        last = self.history.view.latest.get(sender)
        return last is not None and last.is_leave and RANK[last.old_role] >= RANK[MEMBER] and batch in last.notes

    def _merge(self, peer: str, news: Request | Response, *, is_trusted: bool = False) -> bytes:
        """Merge a peer's changes. Return the id of a change that was rejected as back-dated, or empty bytes."""
        back_dated = b""
        changes: Sequence[bytes] = news.changes
        # Changes without their root are of no use to a history that has moved on to another.
        if changes and (news.generation == self.history.generation or id_of(changes[0]) == self.history.id):
            try:
                self.history, changes = self.history.rebased(self.identity, peer, changes, is_trusted=is_trusted)
                self.history.add_from(peer, changes)
            except BackDated as error:
                back_dated = error.change
            finally:
                self.commit(self.history.compacted(self.identity))
        return back_dated

    def _update(self) -> None:
        """If the history has changed, refresh the roles and recipients, and rotate the encryption key."""
        if (self._generation, self._heads) == (self.history.generation, self.history.heads):
            return
        self._generation = self.history.generation  # a late change can be the head before and after a checkpoint
        view = self.history.view
        self._heads = self.history.heads
        self._overruled |= self.roles.keys() - view.latest.keys()
        self.roles = view.roles
        if self.me in self.roles:
            recipients = [peer for peer in self.roles if peer != self.me]
        elif self.me in view.latest and view.latest[self.me].is_leave:  # it has left, and still owes them
            recipients = [peer for peer in self.log.cursors if peer in self.roles]
        else:
            recipients = []
        epoch = records.epoch_of(self._generation, self._heads, self.roles)
        self.log.begin_epoch(epoch, self.history.depth, recipients)
        self.copies.members = {peer: view.latest[peer].since for peer in recipients if self.me in self.roles}

    def _missing(self, peer: str, generation: bytes, heads: list[bytes]) -> list[bytes]:
        """Return the records to show to a peer, even if its overruled admission was dropped from the history."""
        return self.history.missing(peer, generation, heads, was_listed=peer in self._overruled)

    # -- sending requests

    def next_pieces(self, peer: str) -> list[tuple[Batch, int]]:
        """Return the pieces to send to a peer next, as batch and number."""
        state = self._peers[peer]
        return first_pieces(self.log.due(peer), state.next_piece) if state.run and not state.busy else []

    def request(self, peer: str, pieces: list[tuple[Batch, int]], contents: list[bytes]) -> Request:
        """Return the request for a peer, with its `next_pieces` and their data."""
        state = self._peers[peer]
        cursor = self.log.cursor_of(peer)
        stream = self.log.next_stream(peer)
        # The peer may have been removed while the pieces were read.
        sent = [state.piece(*each, data) for each, data in zip(pieces, contents, strict=False) if each[0].last > cursor]
        return Request(
            group=self.history.id,
            generation=self.history.generation,
            heads=self._heads,
            changes=[] if state.heads is None else self._missing(peer, state.generation, state.heads),
            run=state.run,
            stream=pieces[0][0].stream if sent else stream,
            progress=self.progress if state.progress != self.progress and peer in self.roles else b"",
            waiting=bool(sent) or state.busy,
            pieces=sent,
        )

    def on_response(self, peer: str, request: Request, response: Response) -> bool:
        """Process a response, and return whether there is more to send. Raises ValueError or GroupError."""
        if peer_id_of(response.public_key) != peer:
            raise ValueError("the response has another peer's public key")
        state = self._peers[peer]
        log = self.log
        heads = self._heads
        self._merge(peer, response)
        if response.back_dated:
            self.commit(self.history.without(response.back_dated, self.me, peer))

        # An exchange without progress must fail, so that it is retried with backoff and not in a tight loop.
        is_stuck = (state.generation, state.heads, heads) == (response.generation, response.heads, self._heads)
        if not response.in_sync and is_stuck:
            raise GroupError("it does not accept this node's member list")
        state.generation = response.generation
        state.heads = [*request.heads, *response.heads] if response.in_sync else response.heads
        state.progress = request.progress or state.progress
        state.public_key = response.public_key
        state.run = response.run
        state.busy = response.busy

        # Apply the acknowledgement. Here too, a lack of progress is a failure.
        before = log.cursor_of(peer), state.next_piece
        state.next_piece = response.next_piece
        log.confirm(peer, request.stream, response.position)
        if response.refusal and (refused := next(log.due(peer), None)):
            log.advance(peer, refused.last, failed=True)
        was_due = request.pieces and response.in_sync and request.run == response.run and peer in log.cursors
        if was_due and not response.busy and before == (log.cursor_of(peer), state.next_piece):
            raise GroupError("it has no room for the message now")
        if self.me not in self.roles and response.in_sync and request.heads == self._heads:
            # The peer knows that this node has left and will tell the others. Keep only those still owed messages.
            for other in [other for other in log.cursors if not any(log.between(log.cursors[other], log.last))]:
                log.drop(other)
        return not response.in_sync or any(log.due(peer))

    def on_failure(self, peer: str) -> None:
        """Forget the peer's state, so that the next request probes it before sending anything large."""
        self._peers.pop(peer, None)

    # -- responding

    def on_request(self, peer: str, request: Request, *, is_trusted: bool = False) -> bytes:
        """Process a request except for its pieces, and return the response's `back_dated`.

        `is_trusted` means that this node is joining and the peer is its inviter. Raises ValueError or GroupError.
        """
        if request.progress and (report := Progress.read(request.progress)) and report.author == peer:
            self.copies.on_progress(report, request.progress)
        return self._merge(peer, request, is_trusted=is_trusted)

    def inbox_of(self, peer: str) -> Inbox:
        """Return the inbox for a sender; a stranger's is not kept."""
        if (inbox := self.inboxes.get(peer)) is None:
            inbox = Inbox(self.identity, self.history.id, peer, self.copies.add)
            if peer in self.history.view.latest:
                self.inboxes[peer] = inbox
        return inbox

    def receive(self, peer: str, request: Request) -> tuple[list[Incoming], str]:
        """Return the new messages in a request, or if there are none, why the next one is refused."""
        if request.run != self._run or not self.is_in_sync(request):
            return [], ""
        return self._unpack(peer, peer, request.stream, request.pieces, None)

    def response(
        self, peer: str, request: Request, back_dated: bytes, refusal: str, *, busy: bool, has_handler: bool
    ) -> Response:
        """Build the response to a request that `on_request` has processed."""
        history = self.history
        inbox = self.inbox_of(peer)
        in_sync = self.is_in_sync(request)
        is_member = peer in self.roles
        # A member with unknown heads sends those first. Until then there is no telling what it lacks.
        tells = in_sync or not is_member or back_dated or request.generation != history.generation
        return Response(
            public_key=self.identity.public_key,
            run=self._run,
            in_sync=in_sync,
            generation=history.generation,
            heads=self._heads,
            changes=self._missing(peer, request.generation, request.heads) if tells else [],
            back_dated=back_dated,
            position=inbox.positions.get(request.stream, 0),
            next_piece=len(inbox.parts),
            busy=busy,
            has_handler=has_handler,
            refusal=refusal,
        )

    def is_in_sync(self, request: Request | Offer) -> bool:
        """Whether it has every change that the peer had."""
        return request.generation == self.history.generation and self.history.knows(request.heads)

    def _unpack(
        self, peer: str, author: str, stream: bytes, pieces: list[Piece], oldest: int | None
    ) -> tuple[list[Incoming], str]:
        """Feed pieces from `peer` to the author's inbox. Return the new messages and the reason for a rejection.

        A rejection refers to the first unacknowledged batch, so it is reported only if no messages precede it.
        """
        messages: list[Incoming] = []
        inbox = self.inbox_of(author)
        for piece in pieces:
            if not self.may_speak(author, id_of(piece.header)):
                return messages, "" if messages else "the sender may not send to this member"
            after = messages[-1].number if messages else inbox.positions.get(stream, 0)
            try:
                messages += inbox.receive(stream, piece, after, oldest)
            except ValueError as error:
                if isinstance(error, Forged):
                    self.on_forged(peer)
                if oldest is None:  # a third member must not spoil what the author is sending
                    inbox.forget_parts()
                return messages, "" if messages else str(error)
        return messages, ""

    # -- copies, for a member that has missed them

    def prune_copies(self) -> None:
        """Drop the copies that nobody needs or would accept."""
        self.copies.prune(lambda author, batch: self.may_speak(author, id_of(batch.header)))

    def offer(
        self, stream: Stream, last: OfferResponse | None, pieces: list[tuple[Batch, int]], contents: list[bytes]
    ) -> Offer:
        """Return an offer, with the pieces that `on_offer_response` has chosen and their data."""
        state = _Peer(last.public_key, last.run) if last else _Peer()
        sent: list[Any] = [state.piece(*each, data) for each, data in zip(pieces, contents, strict=False)]
        history = self.history
        return Offer(history.id, history.generation, history.heads, state.run, stream.newest, stream.progress, sent)

    def on_offer_response(self, peer: str, stream: Stream, response: OfferResponse) -> list[tuple[Batch, int]]:
        """Process the response to an offer, and return the pieces to offer next. Raises ValueError."""
        if peer_id_of(response.public_key) != peer:
            raise ValueError("the response has another peer's public key")
        stream.confirm(peer, response.position)
        is_ready = response.is_wanted and not response.busy
        return first_pieces(self.copies.due(stream, peer), response.next_piece) if is_ready else []

    def check_offer(self, peer: str, offer: Offer) -> Header:
        """Return the newest header in an offer. Raises ValueError, or GroupError unless a member makes it."""
        if peer not in self.roles:
            raise NotAMember(f"{peer} is not a member of the group")
        newest = Header.read(offer.newest)
        if newest.group != self.history.id or newest.depth is None or newest.author == self.me:
            raise ValueError("the offer is of another group, of version 1, or of this node's own messages")
        return newest

    def receive_copies(self, peer: str, offer: Offer, newest: Header) -> tuple[list[Incoming], str]:
        """As `receive`, for an offer."""
        if offer.run != self._run or self.inbox_of(newest.author).is_superseded(newest):
            return [], ""
        if not self.is_in_sync(offer):  # it could pass them on to somebody who was removed before they were sent
            return [], "this member lacks changes of the member list"
        oldest = newest.oldest
        report = Progress.read(offer.progress) if offer.progress else None
        if report and report[:3] == (newest.author, newest.group, newest.stream):
            oldest = max(oldest, report.cursor_of(self.me) + 1)
        return self._unpack(peer, newest.author, newest.stream, offer.pieces, oldest)

    def offer_response(self, newest: Header, *, busy: bool, is_wanted: bool) -> OfferResponse:
        """Return the response to an offer."""
        inbox = self.inbox_of(newest.author)
        # Superseded copies are acknowledged, so that the peer drops them.
        position = newest.last if inbox.is_superseded(newest) else inbox.positions.get(newest.stream, 0)
        return OfferResponse(self.identity.public_key, self._run, position, len(inbox.parts), busy, is_wanted)


def history_for(identity: Identity, group: bytes, changes: Sequence[bytes]) -> History | None:
    """Return the history of a group that is new here, if `changes` are all of it and make this node a member."""
    if not changes or id_of(changes[0]) != group:
        return None
    history = History.of(changes)
    return history if identity.peer_id in history.view.roles else None


def unknown_group(identity: Identity) -> Response:
    """Return the response that asks for a group's whole history."""
    return Response(identity.public_key, b"", False, b"", [], [], b"", 0, 0, False, True, "")
