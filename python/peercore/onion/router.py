"""`node.onion`: sends, passes on and takes messages over relays."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.base.waiting import wait_for
from peercore.cbor import encode
from peercore.node.arguments import read_timeout
from peercore.node.errors import NodeClosed, NodeError, SendQueueFull, TooFewRelays, Unconfirmed, UnknownPeer
from peercore.onion.cards import CARD_LIFETIME_S, PREFIX, RELAY, Card, write_card
from peercore.onion.circuit import CELL, Circuit
from peercore.onion.circuits import OPENING, Circuits, Hop, Kind
from peercore.onion.contents import ID_BYTES, MOST_PIECES, PIECE_ROOM, cut
from peercore.onion.directory import MOST_RELAYS, Directory
from peercore.onion.experience import Experience
from peercore.onion.inbox import ANSWER, RECEIPT, Inbox, read_answer
from peercore.onion.losses import MARK, Losses
from peercore.onion.losses import TYPE as LOST
from peercore.onion.pace import Pace
from peercore.onion.sending import Awaited, Sending, Way, hop_of

if TYPE_CHECKING:
    from peercore.identity import Identity
    from peercore.node.handlers import Handlers
    from peercore.node.node import Node
    from peercore.registry.distributed import DistributedRegistry

TYPE = "peercore.onion"
"""Of the messages between nodes; the payload is a packet."""

KEY_LIFETIME_S = 3600
"""After this a node draws a new key. It takes packets for the two before it as well."""
_MOST_PACKETS_PER_KEY = 3_000_000
_HEARTBEAT_S = 45
_BEATS_PER_CARD = 40
_PAUSE_S = 0.01
_MOST_DELAYED_BYTES = 64 << 20
_COVER_HOPS = 3


class OnionRouter:
    """Sends messages over relays of which none knows both ends, and takes those that others send.

    Whoever wants to send something to this node needs its `card`, and those of enough relays. Give them to `learn`, or
    let a registry spread them: `join`. What arrives goes to the node's handlers; such a message has `anonymous` True,
    no `sender`, and a method `reply`. Belongs to the node's event loop.
    """

    def __init__(self, node: Node, identity: Identity, handlers: Handlers, is_relay: bool) -> None:
        self._node = node
        self._identity = identity
        self._is_relay = is_relay
        self._codec = _core.OnionCodec()
        self._key_drawn = time.monotonic()
        self._key_announced = -1
        self._rotation: asyncio.TimerHandle | None = None
        self._directory = Directory(identity.peer_id)
        self._announces = False
        self._upkeep: asyncio.Task[None] | None = None
        self._inbox = Inbox(self._codec, handlers, self._send_own, frozenset({TYPE, OPENING, CELL, LOST}))
        self._losses = Losses(node)
        self._circuits = Circuits(
            node, lambda: handlers.core, self._codec, self._inbox, self._reach, self._losses.soon, is_relay
        )
        self._sendings: dict[bytes, Sending] = {}
        self._undo: dict[bytes, list[Callable[[], object]]] = {}  # by the mark of a packet whose answer is awaited
        self._card_addresses: dict[str, str] = {}  # that the node was given from cards
        self._experience = Experience()
        self.favour = 1.0
        """How many times as often quick relays may be drawn as slow ones (float). 1.0, the default: all are alike.

        What is known of their speed are the times of confirmed messages that went over them.
        """
        self._delayed_bytes = 0
        self._pace: Pace | None = None
        self._packets_per_s: float | None = None  # also while the node is stopped, and keeps none
        self._cover = os.urandom(ID_BYTES)
        self._counts = Counter(
            packets_sent=0, unreachable=0, not_a_relay=0, crowded_out=0, late=0, cover_sent=0, cover_returned=0
        )
        node.on(TYPE, self._receive, together=True)

    # -- who

    @property
    def card(self) -> str:
        """What others need to send something to this node: its address and onion key, signed. Good for two hours."""
        return self._card(self._address)

    def _card(self, address: str) -> str:
        self._keep_key_fresh()
        expires = int(time.time()) + CARD_LIFETIME_S
        return write_card(self._identity, address, self._codec.key, self._is_relay, expires)

    def learn(self, card: str, *, operator: str = "") -> str:
        """Remember another node's card and return its peer id. Raises ValueError for a bad one.

        operator: any name for who runs the node. No path has two relays of one operator as long as there are others.
        """
        read = Card.read(card)
        self._directory.learn(read, trusted=True, operator=operator)
        return read.peer_id

    def knows(self, peer_id: str) -> bool:
        """Whether a message could be sent to the peer: its card is here and good."""
        try:
            self._directory.find(peer_id)
        except UnknownPeer:
            return False
        return True

    async def join(self, registry: DistributedRegistry, *, announce: bool = True) -> None:
        """Find the others' cards in a registry, and keep this node's there, under its peer id.

        The entry gets the capability "onion-relay" if this node is one, and keeps those it has. announce: False for a
        node that others need not find; what it asks is answered all the same.
        """
        self._directory.registry = registry
        if announce:
            await self._announce(registry)
        self._announces = announce
        self.start()

    def start(self) -> None:
        """Keep the node known, and its pace, if that was so before it stopped."""
        if self._pace is None:
            self.keep_pace(self._packets_per_s)
        if self._announces and self._upkeep is None:
            self._upkeep = asyncio.get_running_loop().create_task(self._stay_known())

    async def _announce(self, registry: DistributedRegistry) -> None:
        own_id = self._identity.peer_id
        entry = registry.get_entry(own_id)
        name, endpoint, known = own_id[:16], self._address, []
        if entry is not None:
            name, endpoint, known = entry.entity_name, entry.endpoint, entry.capabilities
        others = [text for text in known if text != RELAY and not text.startswith(PREFIX)]
        # An entry that says where the node is leaves more room for it than a card has in a capability.
        card = self._card("" if endpoint == self._address else self._address)
        self._key_announced = self._codec.key[0]
        await registry.register_local(own_id, name, endpoint, [*others, card, *[RELAY] * self._is_relay])

    async def _stay_known(self) -> None:
        """An entry expires without a heartbeat, and a card with its key."""
        for beat in itertools.count():
            await asyncio.sleep(_HEARTBEAT_S if beat else 0)  # the first one at once: it may have been away for long
            registry = self._directory.registry
            if registry is None or not self._announces:
                self._upkeep = None
                return
            self._keep_key_fresh()
            known = registry.update_heartbeat(self._identity.peer_id) and self._has_card(registry)
            if not known or (beat + 1) % _BEATS_PER_CARD == 0 or self._codec.key[0] != self._key_announced:
                await self._announce(registry)

    def _has_card(self, registry: DistributedRegistry) -> bool:
        """Whether a card of this node is there still: who registers the node for another reason leaves it out."""
        entry = registry.get_entry(self._identity.peer_id)
        return entry is not None and any(text.startswith(PREFIX) for text in entry.capabilities)

    def _forget_waiting(self) -> None:
        """Let nobody be told of the end: their loop was closed."""
        self._sendings.clear()
        self._upkeep = self._pace = None

    def stop(self) -> None:
        """Keep the node known no longer. Who waits for an answer gets NodeClosed."""
        for sending in self._sendings.values():
            sending.awaited.fail(NodeClosed("the node was stopped"))
        if self._upkeep is not None:
            self._upkeep.cancel()
            self._upkeep = None
        self._key_announced = -1  # the next life may have another address
        if self._rotation is not None:
            self._rotation.cancel()
            self._rotation = None
        self._circuits.stop()
        self._losses.stop()
        if self._pace is not None:
            self._pace.stop()
            self._pace = None

    @property
    def _address(self) -> str:
        return next(iter(self._node.addresses), "")

    def _keep_key_fresh(self) -> None:
        now = time.monotonic()
        if now - self._key_drawn >= KEY_LIFETIME_S or self._codec.packets_seen >= _MOST_PACKETS_PER_KEY:
            self._codec.add_key()
            self._key_drawn = now
            if self._rotation is not None:
                self._rotation.cancel()
                self._rotation = None
        loop = self._node._loop  # which need not be running: anybody may want to see the card
        if self._rotation is None and self._node.addresses and loop is not None and not loop.is_closed():
            self._rotation = loop.call_later(KEY_LIFETIME_S, self._rotate)  # whether packets come or not

    def _rotate(self) -> None:
        self._rotation = None
        self._keep_key_fresh()

    # -- sending

    async def send(
        self,
        destination: str,
        message_type: str,
        payload: Any = None,
        *,
        hops: int = 3,
        path: Sequence[str] | None = None,
        confirm: bool = True,
        timeout: float = 30.0,
        delay: float = 0.0,
    ) -> bool:
        """Send a message over relays. True when the destination has it; without `confirm`, when the first relay has it.

        hops: relays on the way, 1 to 5, drawn anew when the message has to be sent again: when a relay cannot go on,
        after one second without a sign, after two more, four, until `timeout`. It arrives once all the same. path: the
        peer ids of relays to take instead. delay: mean of the seconds that each relay keeps the packet, drawn from an
        exponential distribution, so that times tell less; a minute at most.

        Raises UnknownPeer for a peer without a valid card, TooFewRelays, ValueError for a path that cannot be,
        MessageTooLarge, Unconfirmed, and TypeError or ValueError for a payload that cannot be encoded.
        """
        way = Way(self._directory.find(destination), hops, path, delay)
        message, timeout = {"type": message_type, "payload": payload}, read_timeout(timeout)
        if confirm:
            await self._ask(way, message, RECEIPT, 1, timeout)
        else:
            relays = self._relays(way)
            packets = self._packets(way, relays, os.urandom(ID_BYTES), message)
            first, now = relays[0].peer_id, asyncio.get_running_loop().time
            self._reach(first)
            if self._pace is None:
                self._node._unless_reached(first, lambda: self._experience.unreached(first, now()))
                work: Awaitable[Any] = self._node.send_many(first, TYPE, packets)
            else:
                work = self._pace.add(first, packets)
            try:
                await wait_for(work, timeout)
            except asyncio.TimeoutError:
                raise Unconfirmed(f"the first relay did not take it within {timeout} seconds") from None
        return True

    async def request(
        self,
        destination: str,
        message_type: str,
        payload: Any = None,
        *,
        hops: int = 3,
        path: Sequence[str] | None = None,
        timeout: float = 30.0,
        delay: float = 0.0,
        max_answer: int = PIECE_ROOM,
    ) -> Any:
        """Ask a peer over relays; return what its handler returns. The handler runs once.

        A request that times out or is cancelled before it has left this node never runs; one that a relay has may.

        max_answer: bytes that the answer may have; every 32 KB of it make the question 617 bytes larger. The other
        options and errors are those of `send`, and RequestFailed.
        """
        blocks = -(-max_answer // PIECE_ROOM)
        if not 1 <= blocks <= MOST_PIECES:
            raise ValueError(f"max_answer must be from 1 to {MOST_PIECES * PIECE_ROOM}, not {max_answer}")
        way, timeout = Way(self._directory.find(destination), hops, path, delay), read_timeout(timeout)
        return read_answer(await self._ask(way, {"type": message_type, "payload": payload}, ANSWER, blocks, timeout))

    def open_circuit(self, destination: str, *, hops: int = 3, path: Sequence[str] | None = None) -> Circuit:
        """Open a circuit, for many messages to one peer: ``async with node.onion.open_circuit(…) as circuit``.

        Its first message costs as much as one of `send`, the others hardly more than over a link. The peer can tell
        that they come from the same sender, and the relays when it speaks. Errors and options are those of `send`.
        """
        way = Way(self._directory.find(destination), hops, path, 0.0)
        now, before = asyncio.get_running_loop().time, list[str]()

        def open_line(circuit: Circuit, session: bytes) -> _core.CircuitLine:
            if before and before[0] not in self._node.links:  # another one is asked for when one has failed
                self._experience.unreached(before[0], now())
            else:
                self._experience.unanswered(before, now(), now())
            relays = self._relays(way)
            before[:] = [card.peer_id for card in relays]
            known = self._directory.find(destination)  # anew: after a restart the peer has another key
            return self._circuits.open(circuit, [hop_of(card, 0.0) for card in (*relays, known)], session)

        return Circuit(destination, open_line, self._circuits.close)

    def keep_pace(self, packets_per_s: float | None) -> None:
        """Send packets at times and in sizes that tell nobody whether this node has something to say; None: no longer.

        That many a second leave on average, at random times, each of 32 KB: the next one that is to be sent, else one
        that comes back over three relays. So messages wait for their turn. What this node passes on for others, and
        what goes over circuits, leaves at once as before. Raises ValueError for a number out of range.
        """
        pace = None if packets_per_s is None else Pace(packets_per_s, self._forward, self._make_cover)
        if self._pace is not None:
            self._pace.stop()
        self._pace, self._packets_per_s, self._codec.alike = pace, packets_per_s, pace is not None

    async def _ask(self, way: Way, message: dict[str, Any], kind: str, blocks: int, timeout: float) -> bytes:
        """Send a message with reply blocks, over one path after the other, until something comes back."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        patience = way.patience + (0.0 if self._pace is None else 2 * self._pace.delay)
        pause = _PAUSE_S
        timed = kind == RECEIPT and not way.delay and self._pace is None
        message_id, awaited, ways_back = os.urandom(ID_BYTES), Awaited(), dict[bytes, Sending]()
        expecting: dict[str, Callable[[], None]] = {}
        marks: list[bytes] = []
        try:
            while (left := end - (sent := loop.time())) > 0:
                self._node._running()
                relays, given = self._relays(way), []
                there = {card.peer_id for card in relays}
                for _ in range(blocks):
                    block_id, back = os.urandom(32), self._back(way, relays)
                    path = [*(hop_of(card, way.delay) for card in back), self._own_hop]
                    block, keys = self._codec.make_reply_block(path, block_id)
                    both = there | {card.peer_id for card in back}
                    self._sendings[block_id] = ways_back[block_id] = Sending(awaited, keys, both, sent, timed)
                    given.append(block)
                packets = self._packets(way, relays, message_id, {**message, kind: given})
                lost = self._losses.expect(relays[0].peer_id, packets)
                for packet in packets:
                    marks.append(packet[MARK])
                    self._undo[packet[MARK]] = awaited.undo
                self._send_own(relays[0].peer_id, *packets)
                if relays[0].peer_id not in expecting:
                    with contextlib.suppress(NodeError):  # nobody knows where it is
                        expecting[relays[0].peer_id] = self._node._expect(relays[0].peer_id)  # `_back` ends there
                news: list[asyncio.Future[Any]] = [awaited.body, lost]
                await asyncio.wait(news, timeout=min(patience, left), return_when=asyncio.FIRST_COMPLETED)
                if lost.done() and not awaited.body.done():
                    first = relays[0].peer_id
                    if first not in self._node.links and self._experience.unreached(first, loop.time()):
                        continue  # none of the others is to blame
                    pause *= 2  # a relay may say so time and again
                    await asyncio.wait([awaited.body], timeout=min(pause, left))
                if awaited.body.done():
                    return awaited.body.result()
                for block_id in ways_back.keys() & self._sendings.keys():
                    self._experience.unanswered(ways_back[block_id].relays, ways_back[block_id].sent, loop.time())
                patience *= 1 if lost.done() else 2
                with contextlib.suppress(UnknownPeer):  # after a restart the peer has another key
                    way = replace(way, destination=self._directory.find(way.destination.peer_id))
        finally:
            awaited.withdraw()
            for mark in marks:
                self._undo.pop(mark, None)
            for block_id in ways_back:
                self._sendings.pop(block_id, None)
            for no_more in expecting.values():
                no_more()
        raise Unconfirmed(f"nothing came back from {way.destination.peer_id} within {timeout} seconds")

    def _packets(self, way: Way, relays: list[Card], message_id: bytes, message: dict[str, Any]) -> list[bytes]:
        path = [hop_of(card, way.delay) for card in (*relays, way.destination)]
        return [self._codec.write(path, piece) for piece in cut(message_id, encode(message))]

    def _relays(self, way: Way) -> list[Card]:
        destination = way.destination.peer_id
        if way.path is not None:
            try:
                return self._directory.given(way.path, without=destination)
            except UnknownPeer:
                for peer_id in way.path:
                    if scheme_of(str(self._node.peers.get(peer_id))) in HTTP_SCHEMES:
                        raise ValueError(f"{peer_id} is reached by HTTP, and such a peer is never a relay") from None
                raise
        if not 1 <= way.hops <= MOST_RELAYS:
            raise ValueError(f"hops must be from 1 to {MOST_RELAYS}, not {way.hops}")
        return self._choose(way.hops, {destination})

    def _choose(self, count: int, without: set[str]) -> list[Card]:
        now, weights = asyncio.get_running_loop().time(), self._experience.weights(self.favour)
        doubted = self._experience.doubted(now)
        try:
            return self._directory.choose(count, without | self._experience.away(now), doubted, weights)
        except TooFewRelays:
            return self._directory.choose(count, without, doubted, weights)

    def _back(self, way: Way, relays: list[Card]) -> list[Card]:
        """Return the relays of a path from the destination to this node.

        It ends over the relay that the message goes to first: that one has a link to here, whether others can make one
        or not, and knows no more than before.
        """
        if way.path is not None:
            return relays[::-1]
        return [*self._choose(len(relays) - 1, {way.destination.peer_id, relays[0].peer_id}), relays[0]]

    @property
    def _own_hop(self) -> Hop:
        return bytes.fromhex(self._identity.peer_id), *self._codec.key, 0

    def _make_cover(self) -> tuple[str, bytes] | None:
        """Return a packet that comes back to this node, and who gets it; None while too few relays are known."""
        try:
            relays = self._choose(_COVER_HOPS, set())
        except NodeError:
            return None
        self._counts["cover_sent"] += 1
        path = [*(hop_of(card, 0.0) for card in relays), self._own_hop]
        return relays[0].peer_id, self._codec.write(path, self._cover)

    # -- receiving

    def _receive(self, messages: list[Any]) -> None:
        self._keep_key_fresh()
        for message in messages:
            opened = self._codec.open(message.payload if type(message.payload) is bytes else b"")
            if opened is None:
                continue  # it has been counted
            kind, delay_ms, slot_id, rest, _ = opened
            if kind == Kind.DELIVER and rest == self._cover:
                self._counts["cover_returned"] += 1
            elif kind == Kind.DELIVER:
                self._inbox.take(rest)
            elif kind == Kind.ANSWER:
                self._take_answer(slot_id, rest)
            elif kind != Kind.PASS_ON or not self._is_relay:
                self._counts["not_a_relay"] += 1
            elif delay_ms == 0:
                self._pass_on(slot_id.hex(), rest, message.sender, message.payload[MARK])
            else:
                self._keep(slot_id.hex(), rest, message.sender, message.payload[MARK], delay_ms / 1000)

    def _take_answer(self, block_id: bytes, payload: bytes) -> None:
        sending = self._sendings.pop(block_id, None)
        if sending is None:
            self._counts["late"] += 1
            return
        content = self._codec.read_answer(sending.keys, payload)
        if content is not None:
            taken = asyncio.get_running_loop().time() - sending.sent
            self._experience.answered(sending.relays, sending.sent, taken if sending.timed else None)
            with contextlib.suppress(ValueError):
                sending.awaited.add(content)

    def _pass_on(self, peer_id: str, packet: bytes, sender: str, came: bytes) -> None:
        self._losses.note_way(peer_id, packet, sender, came)
        self._forward(peer_id, packet)

    def _keep(self, peer_id: str, packet: bytes, sender: str, came: bytes, delay: float) -> None:
        if self._delayed_bytes + len(packet) > _MOST_DELAYED_BYTES:
            self._counts["crowded_out"] += 1
            return

        def go_on() -> None:
            self._delayed_bytes -= len(packet)
            self._pass_on(peer_id, packet, sender, came)

        self._delayed_bytes += len(packet)
        asyncio.get_running_loop().call_later(delay, go_on)

    def _send_own(self, peer_id: str, *packets: bytes) -> None:
        """Send packets that this node made: at its pace, if it keeps one."""
        if self._pace is None:
            self._forward(peer_id, *packets)
            return
        try:
            gone = self._pace.add(peer_id, packets)
        except SendQueueFull:
            self._counts["crowded_out"] += len(packets)
        else:
            self._undo.get(packets[0][MARK], []).append(gone.cancel)

    def _forward(self, peer_id: str, *packets: bytes) -> None:
        """Send packets to a peer. When that fails, those are told who had a part in them before."""
        marks = [packet[MARK] for packet in packets]

        def away() -> None:
            self._counts["unreachable"] += len(marks)
            self._losses.report(peer_id, marks)

        try:
            self._reach(peer_id)
            sent = self._node._tell(peer_id, TYPE, *packets, undo=self._undo.get(marks[0]))
            self._node._unless_reached(peer_id, away)
        except NodeError:
            away()
        else:
            self._counts["packets_sent"] += sent
            self._counts["crowded_out"] += len(packets) - sent
            self._losses.report(peer_id, marks[sent:])

    def _reach(self, peer_id: str) -> None:
        """Let the node know where a peer is, if its card says so, and follow a peer whose next card says otherwise."""
        before = self._card_addresses.get(peer_id)
        if peer_id not in self._node.peers or (before is not None and self.knows(peer_id)):
            address = self._directory.find(peer_id).address
            if address and address != before:
                self._node.add_peer(peer_id, address)
                self._card_addresses[peer_id] = address

    # -- looking at it

    def get_stats(self) -> dict[str, int]:
        """Return counts since the start; `refused_…` are packets that were dropped, by reason."""
        refused = {f"refused_{reason}": count for reason, count in self._codec.refused().items()}
        return {**self._counts, **self._inbox.counts, **self._circuits.counts, **self._losses.counts, **refused}
