"""Delivers messages of any size to a peer in the order in which they were posted.

A link keeps messages in order only within a size class, so a small message can overtake a large one. `OrderedStream`
therefore splits large messages into pieces of the smallest class. All protocols share that class's lane, so the stream
limits its unacknowledged bytes to a window, and buffers the rest.

A piece is either a whole encoded message as bytes, or `[tag, offset, total size, data]`. The random tag identifies the
message that the piece belongs to.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore import _core, cbor
from peercore.base import clock, randomness
from peercore.node.arguments import DEFAULT_OPTIONS
from peercore.node.errors import MessageTooLarge, NodeClosed, NodeError, SendQueueFull
from peercore.node.protocol import Protocol, Timer

PIECE_BYTES = 64_000
_LARGE_BYTES = 128 << 10  # larger messages are accepted only from peers that `accepts_large` approves
_TAG_BYTES = 8
_MAX_BACKLOG_BYTES = 64 << 20
_OVERHEAD_BYTES = 100  # counted for each waiting piece, so that tiny ones are bounded too
_STALE_S = 300.0  # a partly received message is dropped after this long without a new piece
_MIN_WINDOW_BYTES = 32_000
_MAX_WINDOW_BYTES = 4 << 20  # more than a link's credit for a lane, so the link never runs dry
_WINDOW_S = 0.25
_UNWATCHED_BYTES = 16_000  # fewer bytes, or a small part of a wide window, are not worth awaiting their acknowledgement
_MAX_FLOWS = 1000  # idle flows are forgotten beyond this number


@dataclass(slots=True)
class _Flow:
    """The send buffer and flow control for one peer.

    The window is the minimum plus what the peer has recently acknowledged. It therefore holds about `_WINDOW_S` plus
    two round trips of data at any bandwidth. It shrinks again during a pause, in which the network may have become
    slow.
    """

    high_water: int  # the `size` at which senders should wait
    waiting: dict[Hashable, deque[list[Any]]] = field(default_factory=dict)  # by key, each message as its pieces
    pieces: deque[Any] = field(default_factory=deque)  # the pieces of the messages whose turn has come
    size: int = 0  # the bytes in `waiting` and `pieces`
    task: asyncio.Task[None] | None = None  # the task that waits for room in the node's queue
    drained: asyncio.Event | None = None
    in_flight: int = 0  # the bytes in the node's queue whose acknowledgement is awaited
    unwatched: int = 0  # bytes sent on the fast path, which are added to the next batch in flight
    acknowledged: deque[tuple[float, int]] = field(default_factory=deque)  # when each widening ends, and its bytes
    widening: int = 0  # the sum of the bytes in `acknowledged`
    is_in_burst: bool = False  # messages were waiting at the last acknowledgement
    round_trip: float = 0.0  # the shortest of this burst, since a longer one includes the burst's own queue

    @property
    def is_congested(self) -> bool:
        return self.task is not None or self.size >= self.high_water

    def next_pieces(self, room: float) -> list[Any]:
        """Return the first `pieces`, until they fill `room` bytes. The keys take turns, with one message each."""
        chosen: list[Any] = []
        while room > 0 and (len(chosen) < len(self.pieces) or self.waiting):
            if len(chosen) == len(self.pieces):
                messages = self.waiting.pop(key := next(iter(self.waiting)))
                self.pieces += messages.popleft()
                if messages:
                    self.waiting[key] = messages
            chosen.append(piece := self.pieces[len(chosen)])
            room -= _size_of(piece)
        return chosen

    def room(self) -> int:
        """Return how many more bytes the window takes."""
        while self.acknowledged and self.acknowledged[0][0] < clock.monotonic():
            self.widening -= self.acknowledged.popleft()[1]
        return min(_MIN_WINDOW_BYTES + self.widening, _MAX_WINDOW_BYTES) - self.in_flight

    def on_acknowledged(self, size: int, round_trip: float) -> None:
        """Take bytes out of the window, and widen it by them for a while."""
        self.round_trip = min(self.round_trip, round_trip) if self.is_in_burst else round_trip
        self.is_in_burst = self.size > 0
        self.in_flight -= size
        self.widening += size
        self.acknowledged.append((clock.monotonic() + _WINDOW_S + 2 * self.round_trip, size))

    def wake(self) -> None:
        """Let those who wait in `drain` look again."""
        if self.drained is not None:
            self.drained.set()
            self.drained = None


@dataclass(slots=True)
class _Incomplete:
    """The beginning of a peer's large message."""

    tag: bytes
    size: int
    expiry: Timer | None = None
    data: bytearray = field(default_factory=bytearray)


class OrderedStream:
    """Carries messages of any size in order, for one message type of a protocol, to and from all peers.

    The protocol must call `clear` in its ``on_start``.

    A message arrives whole or not at all, and never before an earlier message with the same key. No message is lost
    when a link breaks and resumes. Messages are lost without notice when the node gives the peer up after
    ``give_up_after``, or when either side restarts. A restarted peer may also get the last messages of its previous
    process again. A protocol that must detect these cases has to number its messages.

    A burst waits in the stream and not in the link's queue, so it delays the messages of other protocols only briefly.

    Parameters
    ----------
    protocol, message_type
        The stream claims this message type for this protocol.
    on_message
        A sync function that receives the sender's peer id and the message. It should raise ValueError for an invalid
        message.
    max_bytes
        The largest size of an encoded message, for both sending and receiving.
    on_invalid
        A function that receives the sender's peer id and the ValueError, when a peer has sent malformed data or an
        invalid message.
    accepts_large
        A function of the peer id that returns whether the peer may send messages above 128 KiB. The stream drops the
        large messages of other peers without buffering them.
    """

    def __init__(
        self,
        protocol: Protocol,
        message_type: str,
        on_message: Callable[[str, Any], object],
        *,
        max_bytes: int,
        on_invalid: Callable[[str, ValueError], object] = lambda peer_id, error: None,
        accepts_large: Callable[[str], bool] = lambda peer_id: True,
    ) -> None:
        self._protocol = protocol
        self._type = message_type
        self._max_bytes = max_bytes
        self._on_message = on_message
        self._on_invalid = on_invalid
        self._accepts_large = accepts_large
        self._flows: dict[str, _Flow] = {}
        self._incomplete: dict[str, _Incomplete] = {}
        protocol.claim(message_type, self._on_piece)
        protocol._after_on_stop.append(self._flush)

    def post(self, peer_id: str, message: Any, key: Hashable = None) -> None:
        """Queue a message for a peer, and dial the peer if there is no link.

        The message is any value that `peercore.cbor` encodes. If the call raises an error, nothing was queued.

        Only messages with the same `key` keep their order. While messages wait, the keys take turns.

        Raises
        ------
        SendQueueFull
            64 MiB already wait for the peer in this stream, in addition to the node's send queue. This does not happen
            to a sender that awaits `drain` after each message.
        MessageTooLarge
            The encoded message is larger than ``max_bytes``.
        UnknownPeer
            The node knows no address of the peer, and has no link to it.
        NodeClosed
            The protocol is not running.
        """
        data = cbor.encode(message)
        if len(data) > self._max_bytes:
            raise MessageTooLarge(f"the message takes {len(data)} bytes, and the limit is {self._max_bytes}")
        flow = self._flows.get(peer_id) or self._add_flow(peer_id)
        if flow.size >= _MAX_BACKLOG_BYTES:
            raise SendQueueFull(f"{flow.size} bytes of type {self._type!r} wait for the peer {peer_id}")
        # Fast path: if nothing is buffered, small amounts are sent without tracking their acknowledgement.
        unwatched = flow.unwatched + _size_of(data)
        is_slight = unwatched < _UNWATCHED_BYTES or (len(data) <= PIECE_BYTES and unwatched < flow.room() // 16)
        if is_slight and not flow.size and self._protocol.send_nowait(peer_id, self._type, data):
            flow.unwatched = unwatched
            return
        if not self._protocol.running:
            raise NodeClosed(f"the protocol of the type {self._type!r} is not running: attach it and start its node")
        pieces: list[Any] = [data] if len(data) <= PIECE_BYTES else _split(data)
        was_waiting = flow.size > 0
        flow.waiting.setdefault(key, deque()).append(pieces)
        flow.size += sum(map(_size_of, pieces))
        if not was_waiting:
            self._send(peer_id, flow)

    def is_congested(self, peer_id: str) -> bool:
        """Return whether a sender should wait.

        That is so while the node's send queue for the peer is full, and while this stream holds 32 MiB or the node's
        ``max_queue_bytes`` for the peer.
        """
        return peer_id in self._flows and self._flows[peer_id].is_congested

    async def drain(self, peer_id: str) -> None:
        """Wait until `is_congested` is False.

        The wait also ends if the node gives the peer up, or if the protocol stops.
        """
        while (flow := self._flows.get(peer_id)) and flow.is_congested:
            flow.drained = flow.drained or asyncio.Event()
            await flow.drained.wait()

    def discard(self, peer_id: str) -> None:
        """Drop the messages that wait for a peer in this stream, and any partly received message from that peer.

        What is already in the node's send queue is still sent.
        """
        self._drop_incomplete(peer_id)
        if flow := self._flows.get(peer_id):
            self._drop_flow(peer_id, flow)

    def clear(self) -> None:
        """Drop the waiting and partly received messages that an earlier run of the protocol has left behind."""
        self._flows.clear()
        self._incomplete.clear()

    def _add_flow(self, peer_id: str) -> _Flow:
        if len(self._flows) >= _MAX_FLOWS:
            self._flows = {each: flow for each, flow in self._flows.items() if flow.size or flow.in_flight}
        flow = self._flows[peer_id] = _Flow(min(self._protocol.node._queues.max_bytes, _MAX_BACKLOG_BYTES // 2))
        return flow

    def _drop_flow(self, peer_id: str, flow: _Flow) -> None:
        if self._flows.get(peer_id) is flow:
            del self._flows[peer_id]
            flow.waiting.clear()
            flow.pieces.clear()
            flow.wake()
            if flow.task is not None:
                flow.task.cancel()

    def _send(self, peer_id: str, flow: _Flow) -> None:
        """Queue what the window allows. Raises NodeError, and has then dropped the flow."""
        # A protocol that stops cannot wait for acknowledgements, and its last messages must still leave.
        pieces = flow.next_pieces(flow.room() if self._protocol._is_started else math.inf)
        if not pieces:
            return
        try:
            # `Node.send_many` would follow the application's queue policy, which may refuse pieces or spill them.
            core = self._protocol.node._runtime.require_core()
            futures, count = core.send_many(peer_id, self._type, pieces, 0, *DEFAULT_OPTIONS, True)
            if count < len(pieces) and flow.task is None:
                flow.task = self._protocol.spawn(_wait_for(core.room(peer_id)))
                flow.task.add_done_callback(partial(self._on_room, peer_id, flow))
        except NodeError:
            self._drop_flow(peer_id, flow)
            raise
        size = sum(_size_of(flow.pieces.popleft()) for _ in range(count))
        flow.size -= size
        if futures:  # there is one, since all pieces take the same lane
            size = size + flow.unwatched
            flow.unwatched = 0
            flow.in_flight += size
            futures[0].add_done_callback(partial(self._on_acknowledged, peer_id, flow, size))
        elif count and flow.size:  # the peer took them during the call, so no acknowledgement will follow
            self._protocol.call_later(0, partial(self._resume, peer_id, flow))
        if not flow.is_congested:
            flow.wake()

    def _resume(self, peer_id: str, flow: _Flow) -> None:
        """Continue sending, unless the flow is waiting for room in the node's queue."""
        if not self._protocol.running:
            self._drop_flow(peer_id, flow)
        elif flow.task is None:
            with contextlib.suppress(NodeError):
                self._send(peer_id, flow)

    def _on_room(self, peer_id: str, flow: _Flow, task: asyncio.Task[None]) -> None:
        flow.task = None
        flow.wake()
        if task.cancelled():
            self._drop_flow(peer_id, flow)
        else:
            self._resume(peer_id, flow)

    def _on_acknowledged(self, peer_id: str, flow: _Flow, size: int, future: _core.LoopFuture) -> None:
        if future.cancelled() or future.exception():  # the node has given the peer up
            self._drop_flow(peer_id, flow)
            return
        round_trip = 0.0
        with contextlib.suppress(NodeError):
            round_trip = self._protocol.node.bandwidth(peer_id).rtt or 0.0
        flow.on_acknowledged(size, round_trip)
        self._resume(peer_id, flow)

    def _flush(self) -> None:
        """Pass all waiting messages to the node, now that the protocol stops."""
        if self._protocol.has_outlived_its_loop:
            self.clear()
        for peer_id, flow in list(self._flows.items()):
            self._resume(peer_id, flow)

    def _on_piece(self, message: Any) -> None:
        peer_id = message.sender
        piece = message.payload
        try:
            if type(piece) is bytes and len(piece) <= PIECE_BYTES and len(piece) <= self._max_bytes:
                self._on_message(peer_id, cbor.decode(piece))
            elif (data := self._assemble(peer_id, *self._read(piece))) is not None:
                self._on_message(peer_id, cbor.decode(data))
        except ValueError as error:
            self._on_invalid(peer_id, error)

    def _read(self, piece: Any) -> tuple[bytes, int, int, bytes]:
        """Validate a piece, and return its tag, offset, total size and data. Raises ValueError."""
        match piece:
            case [bytes(tag), int(start), int(size), bytes(data), *_] if len(tag) == _TAG_BYTES:
                if 0 <= start < size <= self._max_bytes and len(data) == min(PIECE_BYTES, size - start):
                    return tag, start, size, data
        raise ValueError(f"expected a message of at most {self._max_bytes} bytes, or a piece of one")

    def _assemble(self, peer_id: str, tag: bytes, start: int, size: int, data: bytes) -> bytearray | None:
        """Return the message that a piece completes, if any."""
        message = self._drop_incomplete(peer_id)
        if start == 0 and (size <= _LARGE_BYTES or self._accepts_large(peer_id)):
            message = _Incomplete(tag, size)
        if message is None or (message.tag, len(message.data), message.size) != (tag, start, size):
            return None  # not the sender's fault: the first pieces may have arrived before this node restarted
        message.data += data
        if len(message.data) == size:
            return message.data
        message.expiry = self._protocol.call_later(_STALE_S, lambda: self._drop_incomplete(peer_id))
        self._incomplete[peer_id] = message
        return None

    def _drop_incomplete(self, peer_id: str) -> _Incomplete | None:
        if (message := self._incomplete.pop(peer_id, None)) and message.expiry:
            message.expiry.cancel()
        return message


def _split(data: bytes) -> list[Any]:
    tag = randomness.token(_TAG_BYTES)
    view = memoryview(data)
    return [[tag, start, len(data), view[start : start + PIECE_BYTES]] for start in range(0, len(data), PIECE_BYTES)]


def _size_of(piece: Any) -> int:
    return len(piece if type(piece) is bytes else piece[-1]) + _OVERHEAD_BYTES


async def _wait_for(room: _core.LoopFuture) -> None:
    with contextlib.suppress(NodeError):  # the next attempt to send reports it
        await room
