"""One member's copy of a group, and its exchange with the other members: requests and responses in and out."""

from __future__ import annotations

import contextlib
import os
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from peercore.groups import records
from peercore.groups.cards import Cards
from peercore.groups.errors import GroupError, NotAMember
from peercore.groups.history import MAX_PARTING_BATCHES, History
from peercore.groups.receiving import Inbox, Incoming
from peercore.groups.records import Request, Response
from peercore.groups.sending import PIECE_BYTES, Batch, SendLog
from peercore.identity import Identity, peer_id_of
from peercore.roles import MEMBER, RANK
from peercore.sealing import seal


@dataclass(slots=True)
class _Peer:
    """What a peer's last response said. Nothing of it has to survive a restart."""

    public_key: bytes = b""
    run: bytes = b""
    heads: list[bytes] | None = None
    wants_cards: bool = False
    next_piece: int = 0
    busy: bool = False
    key: bytes = field(default=b"", repr=False)  # the last one that was sealed for it
    sealed_key: bytes = b""


class Replica:
    """A group as one node knows it. It stays after the node's membership, so that old changes cannot bring it back."""

    def __init__(self, identity: Identity, history: History, log: SendLog) -> None:
        self.identity, self.history, self.log = identity, history, log
        self.me = identity.peer_id
        self.cards = Cards()
        self.roles: dict[str, str] = {}
        self.inboxes: dict[str, Inbox] = {}
        self._run = os.urandom(16)
        self._peers: dict[str, _Peer] = defaultdict(_Peer)
        self._heads: list[bytes] = []
        self._update()

    # -- the member list

    def change(self, target: str, role: str | None, notes: Sequence[bytes] = ()) -> None:
        """As `History.change`. A leave names the undelivered batches, which the others then still accept."""
        if role is None and target == self.me:
            self.log.close_batch()
            notes = [records.id_of(batch.header) for batch in self.log.batches[:MAX_PARTING_BATCHES]]
        try:
            self.history.change(self.identity, target, role, notes)
        finally:
            self._update()

    def may_speak(self, sender: str, batch: bytes) -> bool:
        """Whether a batch of this sender may reach the handler here."""
        if self.me not in self.roles:
            return False
        if sender in self.roles:
            return RANK[self.roles[sender]] >= RANK[MEMBER]
        last = self.history.view.latest.get(sender)
        return last is not None and last.is_leave and RANK[last.old_role] >= RANK[MEMBER] and batch in last.notes

    def _merge(self, peer: str, changes: Iterable[bytes], cards: Sequence[bytes]) -> None:
        vouched = peer in self.roles or self.me not in self.roles  # a former member's list is out of date
        try:
            with contextlib.suppress(NotAMember):  # the response tells a former member what it has missed
                for record in changes:
                    self.history.add(record, vouched=vouched)
        finally:
            self._update()
        if cards and peer in self.roles:
            self.cards.merge(cards, self.roles)

    def _update(self) -> None:
        if self._heads == self.history.heads:
            return
        view, self._heads = self.history.view, self.history.heads
        self.roles = view.roles
        if self.me in self.roles:
            recipients = [peer for peer in self.roles if peer != self.me]
        elif self.me in view.latest and view.latest[self.me].is_leave:  # it has left, and still owes them
            recipients = [peer for peer in self.log.cursors if peer in self.roles]
        else:
            recipients = []
        self.log.begin_epoch(records.digest(b"".join(self._heads)), recipients)
        self.cards.keep_only(self.roles)

    # -- asking

    def next_pieces(self, peer: str) -> list[tuple[Batch, int]]:
        """Return the pieces to send to a peer next, as batch and number."""
        state, room = self._peers[peer], PIECE_BYTES
        chosen: list[tuple[Batch, int]] = []
        for batch in self.log.due(peer) if state.run and not state.busy else ():
            room -= batch.size
            if not chosen:
                chosen.append((batch, state.next_piece if state.next_piece < batch.piece_count else 0))
            elif room >= 0:
                chosen.append((batch, 0))
            else:
                break
        return chosen

    def request(self, peer: str, pieces: list[tuple[Batch, int]], contents: list[bytes]) -> Request:
        """Return the request for a peer, with its `next_pieces` and their data."""
        state, cursor, sent = self._peers[peer], self.log.cursor_of(peer), []
        for (batch, number), data in zip(pieces, contents, strict=False):
            if batch.last > cursor:  # it may have been removed while they were read
                if batch.key != state.key:
                    state.key, state.sealed_key = batch.key, seal(state.public_key, batch.key)
                sent.append((batch.header, state.sealed_key, number, data))  # a Piece, which is slow to make
        return Request(
            group=self.history.id,
            heads=self._heads,
            changes=[] if state.heads is None else self.history.missing(peer, state.heads),
            cards_digest=self.cards.digest,
            cards=self.cards.records() if state.wants_cards and peer in self.roles else [],
            run=state.run,
            stream=self.log.stream,
            waiting=bool(sent) or state.busy,
            pieces=sent,
        )

    def on_response(self, peer: str, request: Request, response: Response) -> bool:
        """Take in a response, and return whether there is more to send. Raises ValueError or GroupError."""
        if peer_id_of(response.public_key) != peer:
            raise ValueError("the response has another peer's public key")
        state, log = self._peers[peer], self.log
        self._merge(peer, response.changes, response.cards)
        if not response.in_sync and state.heads == response.heads:
            raise GroupError("it does not accept this node's member list")
        state.heads = [*request.heads, *response.heads] if response.in_sync else response.heads
        state.public_key, state.run, state.busy = response.public_key, response.run, response.busy
        differ = response.cards_digest != self.cards.digest and self.me in self.roles and peer in self.roles
        state.wants_cards = differ and not request.cards
        before = log.cursor_of(peer), state.next_piece
        state.next_piece = response.next_piece
        log.advance(peer, min(response.position, log.released))
        if response.refusal and (refused := next(log.due(peer), None)):
            log.advance(peer, refused.last, failed=True)
        was_due = request.pieces and response.in_sync and request.run == response.run and peer in log.cursors
        if was_due and not response.busy and before == (log.cursor_of(peer), state.next_piece):
            raise GroupError("it has no room for the message now")
        if self.me not in self.roles and response.in_sync and request.heads == self._heads:  # it will tell the others
            for other in [other for other in log.cursors if not any(log.between(log.cursors[other], log.last))]:
                log.drop(other)
        return not response.in_sync or state.wants_cards or any(log.due(peer))

    def wants_cards(self, peer: str) -> bool:
        """Whether a peer lacks some of the cards here."""
        return self._peers[peer].wants_cards

    def on_failure(self, peer: str) -> None:
        """Ask a peer where it stands before sending it anything large again."""
        self._peers.pop(peer, None)

    # -- responding

    def on_request(self, peer: str, request: Request) -> None:
        """Take in a request's changes and cards. Raises ValueError or GroupError."""
        self._merge(peer, request.changes, request.cards)

    def inbox_of(self, peer: str) -> Inbox:
        """Return the inbox for a sender; a stranger's is not kept."""
        if (inbox := self.inboxes.get(peer)) is None:
            inbox = Inbox(self.identity, self.history.id, peer)
            if peer in self.history.view.latest:
                self.inboxes[peer] = inbox
        return inbox

    def receive(self, peer: str, request: Request) -> tuple[list[Incoming], str]:
        """Return the new messages in a request, or if there are none, why the next one is refused."""
        messages: list[Incoming] = []
        if request.run != self._run or not self.history.knows(request.heads):
            return messages, ""
        inbox = self.inbox_of(peer)
        for piece in request.pieces:
            if not self.may_speak(peer, records.id_of(piece.header)):
                return messages, "" if messages else "the sender may not send to this member"
            after = messages[-1].number if messages else inbox.positions.get(request.stream, 0)
            try:
                messages += inbox.receive(request.stream, piece, after)
            except ValueError as error:
                inbox.forget_parts()
                return messages, "" if messages else str(error)
        return messages, ""

    def response(self, peer: str, request: Request, *, busy: bool = False, refusal: str = "") -> Response:
        """Return the response to a request that `on_request` has had."""
        in_sync, is_member, inbox = self.history.knows(request.heads), peer in self.roles, self.inbox_of(peer)
        return Response(
            public_key=self.identity.public_key,
            run=self._run,
            in_sync=in_sync,
            heads=self._heads,
            # A member with unknown heads sends those first. Until then there is no telling what it lacks.
            changes=self.history.missing(peer, request.heads) if in_sync or not is_member else [],
            cards_digest=self.cards.digest,
            cards=self.cards.records() if is_member and request.cards_digest != self.cards.digest else [],
            position=inbox.positions.get(request.stream, 0),
            next_piece=len(inbox.parts),
            busy=busy,
            refusal=refusal,
        )


def history_for(identity: Identity, group: bytes, changes: Sequence[bytes]) -> History | None:
    """Return the history of a group that is new here, if `changes` are all of it and make this node a member."""
    if not changes or records.id_of(changes[0]) != group:
        return None
    history = History.of(changes)
    return history if identity.peer_id in history.view.roles else None


def unknown_group(identity: Identity) -> Response:
    """Return the response that asks for a group's whole history."""
    return Response(identity.public_key, b"", False, [], [], b"", [], 0, 0, False, "")
