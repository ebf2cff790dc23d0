"""`OnionRouter`, available as ``node.onion``, which acts as sender, relay and destination of onion packets.

Any relay can fail, and the sender cannot see which one did. `_exchange` therefore resends a message over new paths
until a response arrives. `_receive` removes one layer from each incoming packet, and then forwards it, delivers it, or
matches it to a pending request. The router also rotates the node's onion key and keeps its card published.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.backoff import backoff_delay
from peercore.base.options import read_timeout
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.cbor import encode
from peercore.node.errors import NodeClosed, NodeError, SendQueueFull, TooFewRelays, Unconfirmed, UnknownPeer
from peercore.node.protocol import Protocol
from peercore.onion.cards import CARD_LIFETIME_S, PREFIX, RELAY, Card, write_card
from peercore.onion.circuit import CELL, Circuit
from peercore.onion.circuits import OPENING, Circuits, Hop, Kind
from peercore.onion.contents import ID_BYTES, MAX_PIECES, PIECE_ROOM, cut
from peercore.onion.directory import MAX_RELAYS, Directory
from peercore.onion.inbox import ANSWER, RECEIPT, Inbox, read_response
from peercore.onion.losses import MARK, Losses
from peercore.onion.losses import TYPE as LOST
from peercore.onion.pace import Pace
from peercore.onion.relay_stats import RelayStats
from peercore.onion.sending import PendingResponse, ReturnPath, Route, hop_of
from peercore.transports.addresses import advertised, is_wildcard

if TYPE_CHECKING:
    from peercore.node.node import Node
    from peercore.registry.distributed import DistributedRegistry

TYPE = "peercore.onion"
"""The type of the node messages whose payload is an onion packet."""

KEY_LIFETIME_S = 3600
"""The interval of key rotation. A node also accepts packets for its two previous keys."""
_MAX_PACKETS_PER_KEY = 3_000_000  # bounds the memory for replay detection, which remembers each packet of a key
_HEARTBEAT_S = 45
_BEATS_PER_CARD = 40  # the card is renewed every 30 minutes
_KEY_CHECK_S = 60
_PAUSE_S = 0.01  # the base of the backoff after a reported loss
_MAX_DELAYED_BYTES = 64 << 20
_COVER_HOPS = 3


class _OnionProtocol(Protocol):
    """Ties a router to its node. Separate, so that the router's public methods stay about onion routing."""

    def __init__(self, node: Node, router: OnionRouter) -> None:
        super().__init__(node)
        self._router = router

    def on_start(self) -> None:
        self._router._on_node_start()

    def on_stop(self) -> None:
        self._router.stop()

    def node_stats(self) -> dict[str, int]:
        carrier = self._router._circuits.carrier
        return {"circuits_carried": carrier.circuits, "cells_carried": carrier.cells_forwarded}


class OnionRouter:
    """Sends and receives messages over relays, each of which learns only the nodes before and after it.

    Use it as ``node.onion``, on the node's event loop. docs/advanced/onion_routing.md shows how.

    A sender needs the `card` of the destination, and the cards of enough relays. Pass each card to `learn`, or call
    `join` to exchange the cards through a registry.

    The node's ordinary handlers receive each incoming message as an `AnonymousMessage`, which has no sender.
    """

    def __init__(self, node: Node, is_relay: bool) -> None:
        self._node = node
        self._protocol = protocol = _OnionProtocol(node, self)
        self._is_relay = is_relay
        self._codec = _core.OnionCodec()
        self._key_drawn = time.monotonic()
        self._key_announced = -1  # the number of the key in the published card
        self._directory = Directory(node.peer_id)
        self._announces = False
        self._own_endpoint: str | None = None  # in the registry, unless the application has registered the node
        self._upkeep: asyncio.Task[None] | None = None
        self._inbox = Inbox(self._codec, protocol, self._send_own, frozenset({TYPE, OPENING, CELL, LOST}))
        self._losses = Losses(protocol)
        self._circuits = Circuits(protocol, self._codec, self._inbox, self._reach, self._losses.soon, is_relay)
        self._return_paths: dict[bytes, ReturnPath] = {}  # by reply block id
        self._undo: dict[bytes, list[Callable[[], object]]] = {}  # packet mark -> its `PendingResponse.undo`
        self._card_addresses: dict[str, str] = {}  # peer id -> the address that `_reach` last took from its card
        self._relay_stats = RelayStats()
        self.favour = 1.0
        """How many times as often fast relays may be chosen as slow ones (float). The default of 1.0 favours none.

        A relay's speed is estimated from the round trips of confirmed messages.
        """
        self._delayed_bytes = 0
        self._pace: Pace | None = None
        self._packets_per_s: float | None = None  # survives a stop, so that `start` can resume pacing
        self._cover = os.urandom(ID_BYTES)  # the content by which this node recognizes its returning cover packets
        self._counts = Counter(
            packets_sent=0, unreachable=0, not_a_relay=0, crowded_out=0, late=0, cover_sent=0, cover_returned=0
        )
        protocol.claim(TYPE, self._receive, together=True)
        protocol.attach()

    def _on_node_start(self) -> None:
        self._delayed_bytes = 0
        self._protocol.every(_KEY_CHECK_S, self._keep_key_fresh)  # also when no packet comes
        self._losses.start()
        self._circuits.start()
        self.start()

    # -- cards and keys

    @property
    def card(self) -> str:
        """This node's card, which others need to send to it.

        The card is a signed text with the node's address and onion key. It is valid for two hours.
        """
        return self._card(self._address)

    def _card(self, address: str) -> str:
        self._keep_key_fresh()
        expires = int(time.time()) + CARD_LIFETIME_S
        return write_card(self._node.identity, address, self._codec.key, self._is_relay, expires)

    def learn(self, card: str, *, operator: str = "") -> str:
        """Remember another node's card, and return that node's peer id.

        Parameters
        ----------
        card
            The other node's `card`.
        operator
            Any name for whoever runs that node. A path has two relays of the same operator only if there are too few
            other relays.

        Raises
        ------
        ValueError
            The card is malformed or forged, or claims to be valid for too long.
        """
        read = Card.read(card)
        self._directory.learn(read, trusted=True, operator=operator)
        return read.peer_id

    def knows(self, peer_id: str) -> bool:
        """Return whether this node has a valid card of the peer, which it needs to send to that peer."""
        try:
            self._directory.find(peer_id)
        except UnknownPeer:
            return False
        return True

    async def join(self, registry: DistributedRegistry, *, announce: bool = True) -> None:
        """Use a registry to find the cards of other nodes, and to publish this node's card.

        The router keeps the card up to date in the registry's entry for this node's peer id. That entry keeps its other
        capabilities. If this node is a relay, the entry also gets the capability ``"onion-relay"``.

        Parameters
        ----------
        announce
            With False, the router does not publish this node's card. The node can still send, and its requests still
            get responses.
        """
        self._directory.registry = registry
        if announce:
            await self._announce(registry)
        self._announces = announce
        self.start()

    def start(self) -> None:
        """Resume publishing the card and `keep_pace` after `stop`. The node calls this method when it starts."""
        if self._pace is None:
            self.keep_pace(self._packets_per_s)
        if self._announces and self._upkeep is None and self._protocol.running:
            self._upkeep = self._protocol.spawn(self._keep_announced())

    async def _announce(self, registry: DistributedRegistry) -> None:
        """Publish a new card in this node's registry entry, preserving what the application has put there."""
        own_id = self._node.peer_id
        entry = registry.get_entry(own_id)
        address = self._address
        name = own_id[:16]
        endpoint = address
        known = []
        if entry is not None:
            name = entry.entity_name
            endpoint = entry.endpoint
            known = entry.capabilities
        if entry is None or endpoint == self._own_endpoint:
            endpoint = self._own_endpoint = address
        others = [text for text in known if text != RELAY and not text.startswith(PREFIX)]
        # A capability has little room, so the card omits the address if the entry's endpoint provides it.
        card = self._card("" if endpoint == address or self._is_public_endpoint(endpoint) else address)
        self._key_announced = self._codec.key[0]
        await registry.register_local(own_id, name, endpoint, [*others, card, *[RELAY] * self._is_relay])

    def _is_public_endpoint(self, endpoint: str) -> bool:
        """Whether the application has said where a node that listens on a wildcard is reached, as behind a NAT."""
        listener = next(iter(self._node.addresses), "")
        return is_wildcard(listener) and not is_wildcard(endpoint) and _core.Node.is_address(endpoint)

    async def _keep_announced(self) -> None:
        """Send heartbeats to keep the registry entry alive, and renew the card when it or its key gets old."""
        for beat in itertools.count():
            await asyncio.sleep(_HEARTBEAT_S if beat else 0)  # the first is immediate, in case of a long stop
            registry = self._directory.registry
            if registry is None or not self._announces:
                self._upkeep = None
                return
            self._keep_key_fresh()
            known = registry.update_heartbeat(self._node.peer_id) and self._has_card(registry)
            if not known or (beat + 1) % _BEATS_PER_CARD == 0 or self._codec.key[0] != self._key_announced:
                await self._announce(registry)

    def _has_card(self, registry: DistributedRegistry) -> bool:
        """Whether a card of this node is still there: registering the node for another reason removes it."""
        entry = registry.get_entry(self._node.peer_id)
        return entry is not None and any(text.startswith(PREFIX) for text in entry.capabilities)

    def stop(self) -> None:
        """Stop publishing the card, and suspend `keep_pace`. The node calls this method when it stops.

        Pending calls raise `NodeClosed`.
        """
        for returning in self._return_paths.values():
            returning.response.fail(NodeClosed("the node was stopped"))
        self._return_paths.clear()
        if self._upkeep is not None and not self._upkeep.get_loop().is_closed():
            self._upkeep.cancel()
        self._upkeep = None
        self._key_announced = -1  # the next run may have another address
        self._circuits.stop()
        self._losses.stop()
        if self._pace is not None:
            self._pace.stop()
            self._pace = None

    @property
    def _address(self) -> str:
        """The node's first address, with the host's own in place of a wildcard."""
        return next(iter(advertised(self._node.addresses[:1])), "")

    def _keep_key_fresh(self) -> None:
        """Rotate the onion key if it is too old or has opened too many packets."""
        now = time.monotonic()
        if now - self._key_drawn >= KEY_LIFETIME_S or self._codec.packets_seen >= _MAX_PACKETS_PER_KEY:
            self._codec.add_key()
            self._key_drawn = now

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
        """Send a message over relays, and return True once the destination has it.

        If no confirmation comes back, the router sends the message again. It draws new relays for that, unless you gave
        a `path`. The destination still handles the message only once.

        Parameters
        ----------
        destination
            The peer id of the receiver.
        hops
            How many relays the router draws at random, from 1 to 5.
        path
            The peer ids of the relays to use, in order. With a path, `hops` is ignored.
        confirm
            With False, the call returns True as soon as the first relay has the message. The router never sends that
            message again.
        timeout
            The seconds to wait for the confirmation. During that time, the router sends the message again when a relay
            reports a loss, and after 1, 2, 4 and more seconds of silence. It waits longer with `delay` or `keep_pace`.
        delay
            The mean of the random seconds for which each relay holds the packet, up to 60. The times are exponentially
            distributed.

        Raises
        ------
        UnknownPeer
            This node has no valid card of the destination, or of a relay in `path`.
        TooFewRelays
            This node has valid cards of fewer than `hops` relays.
        Unconfirmed
            The timeout has passed. The message may still have arrived.
        MessageTooLarge
            The message is larger than 2 MB.
        TypeError, ValueError
            An argument is invalid, or the payload cannot be encoded.
        """
        route = Route(self._directory.find(destination), hops, path, delay)
        message = {"type": message_type, "payload": payload}
        timeout = read_timeout(timeout)
        if confirm:
            await self._exchange(route, message, RECEIPT, 1, timeout)
        else:
            relays = self._relays(route)
            packets = self._packets(route, relays, os.urandom(ID_BYTES), message)
            first = relays[0].peer_id
            now = asyncio.get_running_loop().time
            self._reach(first)
            if self._pace is None:
                self._protocol.if_unreachable(first, lambda: self._relay_stats.unreached(first, now()))
                work: Awaitable[Any] = self._node.send_many(first, TYPE, packets)
            else:
                work = self._pace.add(first, packets)
            try:
                await asyncio.wait_for(work, timeout)
            except TimeoutError:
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
        """Send a request over relays, and return what the destination's handler returns.

        The handler runs only once, even if the router sends the request again. If the call times out or is cancelled
        before the request has left this node, the handler never runs. A request that has reached a relay may still run.

        The method raises `RequestFailed` if the handler is missing or has raised an exception. The other errors, and
        the arguments that are not listed here, are those of `send`.

        Parameters
        ----------
        max_answer
            The largest size of the response in bytes, up to 2 MB. The default is about 32 KB. Each 32 KB of this limit
            makes the request 617 bytes larger.
        """
        blocks = -(-max_answer // PIECE_ROOM)
        if not 1 <= blocks <= MAX_PIECES:
            raise ValueError(f"max_answer must be from 1 to {MAX_PIECES * PIECE_ROOM}, not {max_answer}")
        route = Route(self._directory.find(destination), hops, path, delay)
        timeout = read_timeout(timeout)
        return read_response(
            await self._exchange(route, {"type": message_type, "payload": payload}, ANSWER, blocks, timeout)
        )

    def open_circuit(self, destination: str, *, hops: int = 3, path: Sequence[str] | None = None) -> Circuit:
        """Return a new `Circuit`, which carries many messages to one peer.

        Use it as ``async with node.onion.open_circuit(peer_id) as circuit``. The first message costs as much as a
        `send`, and further messages cost far less. In return, the peer can tell that the messages come from the same
        sender, and the relays can tell when that sender is active.

        The arguments have the same meaning as in `send`. The method raises `UnknownPeer`, `TooFewRelays` and ValueError
        for the same causes.
        """
        route = Route(self._directory.find(destination), hops, path, 0.0)
        now = asyncio.get_running_loop().time
        before = list[str]()  # the relays of the previous line

        def open_line(circuit: Circuit, session: bytes) -> _core.CircuitLine:
            if before and before[0] not in self._node.links:  # a further line means that the previous one failed
                self._relay_stats.unreached(before[0], now())
            else:
                self._relay_stats.timed_out(before, now(), now())
            relays = self._relays(route)
            before[:] = [card.peer_id for card in relays]
            known = self._directory.find(destination)  # anew: after a restart the peer has another key
            return self._circuits.open(circuit, [hop_of(card, 0.0) for card in (*relays, known)], session)

        return Circuit(destination, open_line, self._circuits.close)

    def keep_pace(self, packets_per_s: float | None) -> None:
        """Send packets at a steady average rate, so that an observer cannot tell whether this node has messages.

        The packets leave at random times, and each has 32 KB. The node's own messages wait in a queue for those times.
        When no message waits, the node sends a cover packet that returns to it over three relays. Packets that the node
        forwards for others, and messages on circuits, still leave at once.

        Parameters
        ----------
        packets_per_s
            The average number of packets a second, above 0 and up to 1,000. None turns the pacing off.

        Raises
        ------
        ValueError
            The rate is out of range.
        """
        pace = None if packets_per_s is None else Pace(packets_per_s, self._forward, self._make_cover)
        if self._pace is not None:
            self._pace.stop()
        self._pace = pace
        self._packets_per_s = packets_per_s
        self._codec.alike = pace is not None  # pad all packets to the largest size

    async def _exchange(self, route: Route, message: dict[str, Any], kind: str, blocks: int, timeout: float) -> bytes:
        """Send a message over one path after another until a response arrives, and return the encoded response.

        `kind` is RECEIPT or ANSWER, and `blocks` is the number of reply blocks to enclose. The blocks of earlier
        attempts stay valid, so a slow response still counts.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        first_wait = route.retry_after + (0.0 if self._pace is None else 2 * self._pace.delay)
        timeouts = losses = 0
        timed = kind == RECEIPT and not route.delay and self._pace is None  # otherwise latency is not due to the relays
        message_id = os.urandom(ID_BYTES)
        response = PendingResponse()
        return_paths = dict[bytes, ReturnPath]()
        expecting: dict[str, Callable[[], None]] = {}
        marks: list[bytes] = []
        try:
            while (left := end - (sent := loop.time())) > 0:
                if not self._protocol.running:
                    raise NodeClosed("the node is not running: use `async with node`, or await node.start()")

                # Choose a path, and make reply blocks for it.
                relays = self._relays(route)
                given = []
                there = {card.peer_id for card in relays}
                for _ in range(blocks):
                    block_id = os.urandom(32)
                    back = self._back(route, relays)
                    path = [*(hop_of(card, route.delay) for card in back), self._own_hop]
                    block, keys = self._codec.make_reply_block(path, block_id)
                    both = there | {card.peer_id for card in back}
                    self._return_paths[block_id] = return_paths[block_id] = ReturnPath(
                        response, keys, both, sent, timed
                    )
                    given.append(block)

                # Send the packets.
                packets = self._packets(route, relays, message_id, {**message, kind: given})
                lost = self._losses.expect(relays[0].peer_id, packets)
                for packet in packets:
                    marks.append(packet[MARK])
                    self._undo[packet[MARK]] = response.undo
                self._send_own(relays[0].peer_id, *packets)
                if relays[0].peer_id not in expecting:
                    with contextlib.suppress(NodeError):  # its address is unknown
                        expecting[relays[0].peer_id] = self._protocol.expect(relays[0].peer_id)  # `_back` ends there

                # Wait for the response, a loss report or the retry timeout.
                outcomes: list[asyncio.Future[Any]] = [response.body, lost]
                retry_after = backoff_delay(timeouts, first_wait, math.inf)
                await asyncio.wait(outcomes, timeout=min(retry_after, left), return_when=asyncio.FIRST_COMPLETED)
                if lost.done() and not response.body.done():
                    first = relays[0].peer_id
                    if first not in self._node.links and self._relay_stats.unreached(first, loop.time()):
                        continue  # none of the others is to blame
                    losses += 1  # back off, since a relay may report a loss every time
                    await asyncio.wait([response.body], timeout=backoff_delay(losses, _PAUSE_S, left))
                if response.body.done():
                    return response.body.result()

                # The attempt has failed, so avoid its relays in the next one.
                for block_id in return_paths.keys() & self._return_paths.keys():
                    self._relay_stats.timed_out(return_paths[block_id].relays, return_paths[block_id].sent, loop.time())
                timeouts += not lost.done()
                with contextlib.suppress(UnknownPeer):  # after a restart the peer has another key
                    route = replace(route, destination=self._directory.find(route.destination.peer_id))
        finally:
            response.withdraw()
            for mark in marks:
                self._undo.pop(mark, None)
            for block_id in return_paths:
                self._return_paths.pop(block_id, None)
            for stop_expecting in expecting.values():
                stop_expecting()
        raise Unconfirmed(f"nothing came back from {route.destination.peer_id} within {timeout} seconds")

    def _packets(self, route: Route, relays: list[Card], message_id: bytes, message: dict[str, Any]) -> list[bytes]:
        path = [hop_of(card, route.delay) for card in (*relays, route.destination)]
        return [self._codec.write(path, piece) for piece in cut(message_id, encode(message))]

    def _relays(self, route: Route) -> list[Card]:
        """Return the relays for one attempt: the caller's fixed path, or a new random one."""
        destination = route.destination.peer_id
        if route.path is not None:
            try:
                return self._directory.given(route.path, without=destination)
            except UnknownPeer:
                for peer_id in route.path:
                    if scheme_of(str(self._node.peers.get(peer_id))) in HTTP_SCHEMES:
                        raise ValueError(f"{peer_id} is reached by HTTP, and such a peer is never a relay") from None
                raise
        if not 1 <= route.hops <= MAX_RELAYS:
            raise ValueError(f"hops must be from 1 to {MAX_RELAYS}, not {route.hops}")
        return self._choose(route.hops, {destination})

    def _choose(self, count: int, without: set[str]) -> list[Card]:
        """Choose random relays, using recently unreachable ones only if there are too few others."""
        now = asyncio.get_running_loop().time()
        weights = self._relay_stats.weights(self.favour)
        suspected = self._relay_stats.suspected(now)
        try:
            return self._directory.choose(count, without | self._relay_stats.away(now), suspected, weights)
        except TooFewRelays:
            return self._directory.choose(count, without, suspected, weights)

    def _back(self, route: Route, relays: list[Card]) -> list[Card]:
        """Return the relays of a return path from the destination to this node.

        It ends at the first relay of the forward path. That relay has a link to this node even if others cannot dial
        it, and it already knows this node.
        """
        if route.path is not None:
            return relays[::-1]
        return [*self._choose(len(relays) - 1, {route.destination.peer_id, relays[0].peer_id}), relays[0]]

    @property
    def _own_hop(self) -> Hop:
        return bytes.fromhex(self._node.peer_id), *self._codec.key, 0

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
        """Remove one layer from each packet, and follow the instruction in it."""
        self._keep_key_fresh()
        for message in messages:
            opened = self._codec.open(message.payload if type(message.payload) is bytes else b"")
            if opened is None:
                continue  # the codec has counted the rejection
            kind, delay_ms, slot_id, rest, _ = opened  # `slot_id` is the next hop's peer id, or a reply block's id
            if kind == Kind.DELIVER and rest == self._cover:
                self._counts["cover_returned"] += 1
            elif kind == Kind.DELIVER:
                self._inbox.take(rest)
            elif kind == Kind.ANSWER:
                self._take_response(slot_id, rest)
            elif kind != Kind.PASS_ON or not self._is_relay:
                self._counts["not_a_relay"] += 1
            elif delay_ms == 0:
                self._pass_on(slot_id.hex(), rest, message.sender, message.payload[MARK])
            else:
                self._forward_later(slot_id.hex(), rest, message.sender, message.payload[MARK], delay_ms / 1000)

    def _take_response(self, block_id: bytes, payload: bytes) -> None:
        returning = self._return_paths.pop(block_id, None)
        if returning is None:
            self._counts["late"] += 1
            return
        content = self._codec.read_answer(returning.keys, payload)
        if content is not None:
            taken = asyncio.get_running_loop().time() - returning.sent
            self._relay_stats.responded(returning.relays, returning.sent, taken if returning.timed else None)
            with contextlib.suppress(ValueError):
                returning.response.add(content)

    def _pass_on(self, peer_id: str, packet: bytes, sender: str, came: bytes) -> None:
        """Relay a packet that arrived from `sender` with the mark `came`."""
        self._losses.note_hop(peer_id, packet, sender, came)
        self._forward(peer_id, packet)

    def _forward_later(self, peer_id: str, packet: bytes, sender: str, came: bytes, delay: float) -> None:
        if self._delayed_bytes + len(packet) > _MAX_DELAYED_BYTES:
            self._counts["crowded_out"] += 1
            return

        def forward() -> None:
            self._delayed_bytes -= len(packet)
            self._pass_on(peer_id, packet, sender, came)

        self._delayed_bytes += len(packet)
        self._protocol.call_later(delay, forward)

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
        """Send packets to a peer. A failure is reported back along their paths."""
        marks = [packet[MARK] for packet in packets]

        def away() -> None:
            self._counts["unreachable"] += len(marks)
            self._losses.report(peer_id, marks)

        try:
            self._reach(peer_id)
            sent = self._protocol.send_nowait(peer_id, TYPE, *packets, undo=self._undo.get(marks[0]))
            self._protocol.if_unreachable(peer_id, away)
        except NodeError:
            away()
        else:
            self._counts["packets_sent"] += sent
            self._counts["crowded_out"] += len(packets) - sent
            self._losses.report(peer_id, marks[sent:])

    def _reach(self, peer_id: str) -> None:
        """Give the node a peer's address from its card, and update it when a newer card has a different one."""
        before = self._card_addresses.get(peer_id)
        if peer_id not in self._node.peers or (before is not None and self.knows(peer_id)):
            address = self._directory.find(peer_id).address
            if address and address != before:
                self._node.add_peer(peer_id, address)
                self._card_addresses[peer_id] = address

    # -- statistics

    def get_stats(self) -> dict[str, int]:
        """Return the router's counters. The keys that begin with ``refused_`` count the dropped packets by reason."""
        refused = {f"refused_{reason}": count for reason, count in self._codec.refused().items()}
        return {**self._counts, **self._inbox.counts, **self._circuits.counts, **self._losses.counts, **refused}
