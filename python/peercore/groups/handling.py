"""Passes a group's incoming messages to the application's handler, in order for each author.

An author's messages can arrive directly (`take_request`) or as copies from other members (`take_offer`), even at the
same time. Both paths feed one task per author, which calls the handler and then records the position that the next
response acknowledges.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from peercore.base import clock
from peercore.groups.receiving import Incoming
from peercore.groups.records import Offer, OfferResponse, Request
from peercore.groups.replica import Replica
from peercore.groups.saving import Spawn
from peercore.groups.store import Store
from peercore.node.gate import Gate
from peercore.signed import id_of

_POLL_S = 1.0  # the longest a response waits for the handler, so a stuck handler cannot block member list changes
_PARTS_TIMEOUT_S = 150.0  # a partly received batch is freed after this long without a piece
_RECHECK_S = 1.0  # how soon a wait for a retry notices a shutdown or a change of roles
_SOURCE_TIMEOUT_S = 5.0  # while one member brings an author's messages, the others' copies are declined


@dataclass
class Intake:
    """What the receiving sides of all groups share: the program's handler, the limits on memory, and the counters."""

    call_handler: Callable[[bytes, str, bytes], Awaitable[float | None]]
    """Called with the group, the sender and the encoded payload. Returns the seconds until a retry, or None."""
    on_copies_added: Callable[[int], None]  # called with the size of the received messages in bytes
    has_room_for_parts: Callable[[], bool]  # whether partly received batches fit the memory limit
    counts: Counter[str]
    gate: Gate  # holds handlers back while the node starts or shuts down
    has_handler: asyncio.Event = field(default_factory=asyncio.Event)
    is_accepting: bool = False  # cleared before the protocol stops, so that running handlers can finish


class Handling:
    """The receiving side of one group. A message's position is confirmed only after its handler has succeeded.

    An author has at most one task, and its pieces are declined meanwhile. That keeps its messages in order, and leaves
    the backlog of a slow handler with the author.
    """

    def __init__(
        self,
        replica: Replica,
        intake: Intake,
        store: Store | None,
        spawn: Spawn,
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        self.tasks: dict[str, asyncio.Task[None]] = {}  # by author
        self._replica = replica
        self._intake = intake
        self._store = store
        self._spawn = spawn
        self._catch_up = catch_up
        self._sources: dict[str, tuple[str, float]] = {}  # author -> who has brought its last piece, and when

    def tick(self) -> None:
        """Free the large messages that have stopped arriving."""
        for author, (_, at) in list(self._sources.items()):
            if clock.monotonic() - at > _PARTS_TIMEOUT_S:
                self._replica.inbox_of(author).forget_parts()
                del self._sources[author]

    async def take_request(self, peer: str, request: Request) -> str:
        """Process a request's pieces. Return why the next message is rejected, or an empty string."""
        refusal = ""
        if request.pieces and self._is_ready_for(peer):
            messages, refusal = self._replica.receive(peer, request)
            self._start(peer, peer, request.stream, messages)
            self._intake.counts["refused"] += bool(refusal)
        if request.waiting:
            await self._poll(peer)
        return refusal

    async def take_offer(self, peer: str, offer: Offer) -> OfferResponse:
        """Process another member's offer of copies. Raises ValueError or GroupError."""
        replica = self._replica
        newest = replica.check_offer(peer, offer)
        author = newest.author
        source, at = self._sources.get(author, (peer, 0.0))
        is_wanted = source == peer or clock.monotonic() - at > _SOURCE_TIMEOUT_S
        is_wanted &= replica.may_speak(author, id_of(offer.newest)) and self._intake.has_handler.is_set()
        if is_wanted and offer.pieces and self._is_ready_for(author):
            messages, refusal = replica.receive_copies(peer, offer, newest)
            self._start(peer, author, newest.stream, messages)
            is_wanted = not refusal
        if is_wanted:
            await self._poll(author)
        return replica.offer_response(newest, busy=author in self.tasks, is_wanted=is_wanted)

    def _is_ready_for(self, author: str) -> bool:
        return author not in self.tasks and self._intake.is_accepting and self._intake.gate.accepts_work

    async def _poll(self, author: str) -> None:
        """Wait briefly for the author's task, so that the response can already acknowledge its messages."""
        if author in self.tasks and self._intake.has_handler.is_set():
            await asyncio.wait([self.tasks[author]], timeout=_POLL_S)

    def _start(self, source: str, author: str, stream: bytes, messages: list[Incoming]) -> None:
        """Start the handler task for any complete messages that the peer `source` has delivered."""
        inbox = self._replica.inbox_of(author)
        if messages or inbox.parts:
            self._sources[author] = source, clock.monotonic()
        if messages:
            assert author not in self.tasks, "two tasks would mix up the order of its messages"
            self.tasks[author] = self._spawn(self._handle(author, stream, messages))
            self.tasks[author].add_done_callback(lambda _: self.tasks.pop(author))
            self._intake.on_copies_added(sum(len(message.data) for message in messages))

        # The memory limit is checked at a batch's first piece, so that transfers in progress can finish.
        if len(inbox.parts) == 1 and not self._intake.has_room_for_parts():
            inbox.forget_parts()

    async def _handle(self, author: str, stream: bytes, messages: list[Incoming]) -> None:
        """Call the handler for each message. If this stops early, the rest is unacknowledged and is sent again."""
        intake = self._intake
        group = self._replica.history.id
        inbox = self._replica.inbox_of(author)
        await intake.gate.until_started()
        if not intake.has_handler.is_set():
            intake.counts["unhandled"] += len(messages)
            await intake.has_handler.wait()
        await self._catch_up()  # the author may have been removed while this node was not running
        for message in messages:
            if not await self._handle_one(author, message):
                break
            inbox.handled(stream, message.number)
            if self._store is not None:
                self._store.write_position(group, author, stream, message.number)

    async def _handle_one(self, author: str, message: Incoming) -> bool:
        """Call the handler until it succeeds. Return False if a shutdown or a change of roles comes first."""
        intake = self._intake
        retry_at = -math.inf
        while intake.is_accepting and intake.gate.accepts_work and self._replica.may_speak(author, message.batch):
            if (remaining := retry_at - clock.monotonic()) > 0:
                await asyncio.sleep(min(remaining, _RECHECK_S))
                continue
            if (delay := await intake.call_handler(self._replica.history.id, author, message.data)) is None:
                return True
            if await intake.gate.postpones():  # the shutdown may be the cause, so the retry waits for the next start
                break
            retry_at = clock.monotonic() + delay
        return False
