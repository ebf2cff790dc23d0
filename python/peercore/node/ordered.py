"""Messages of any size that reach a peer in the order in which they were posted.

A link keeps the order only within a size class, so a large message crosses it in pieces of the smallest class.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from peercore import cbor
from peercore.base import randomness
from peercore.node.arguments import DEFAULT_OPTIONS
from peercore.node.errors import MessageTooLarge, NodeError, SendQueueFull
from peercore.node.protocol import Protocol, Timer

PIECE_BYTES = 64_000
_LARGE_BYTES = 128 << 10
_TAG_BYTES = 8
_MAX_BACKLOG_BYTES = 64 << 20
_OVERHEAD_BYTES = 100  # counted for each waiting piece, so that tiny ones are bounded too
_STALE_S = 300.0


@dataclass(slots=True)
class _Backlog:
    """The pieces that wait for room in the node's send queue for one peer."""

    task: asyncio.Task[None]
    pieces: list[Any] = field(default_factory=list)
    size: int = 0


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

    A message arrives whole or not at all, and never before an earlier message. No message is lost when a link breaks
    and resumes. Messages are lost without notice when the node gives the peer up after ``give_up_after``, or when
    either side restarts. A restarted peer may also get the last messages of its previous process again. A protocol that
    must detect these cases has to number its messages.

    Parameters
    ----------
    protocol, message_type
        The stream claims this message type for this protocol.
    on_message
        A plain function that receives the sender's peer id and the message. It should raise ValueError for an invalid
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
        self._protocol, self._type, self._max_bytes = protocol, message_type, max_bytes
        self._on_message, self._on_invalid, self._accepts_large = on_message, on_invalid, accepts_large
        self._backlogs: dict[str, _Backlog] = {}
        self._incomplete: dict[str, _Incomplete] = {}
        protocol.claim(message_type, self._on_piece)

    def post(self, peer_id: str, message: Any) -> None:
        """Queue a message for a peer, and dial the peer if there is no link.

        The message is any value that `peercore.cbor` encodes. If the call raises an error, nothing was queued.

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
        pieces: list[Any] = [data] if len(data) <= PIECE_BYTES else _split(data)
        backlog = self._backlogs.get(peer_id)
        if backlog is None or backlog.task.done():
            del pieces[: self._protocol.send_nowait(peer_id, self._type, *pieces)]
            if not pieces:
                return
            backlog = self._backlogs[peer_id] = _Backlog(self._protocol.spawn(self._flush(peer_id)))
        elif backlog.size >= _MAX_BACKLOG_BYTES:
            raise SendQueueFull(f"{backlog.size} bytes of type {self._type!r} wait for the peer {peer_id}")
        backlog.pieces += pieces
        backlog.size += _size_of(pieces)

    def is_congested(self, peer_id: str) -> bool:
        """Return whether messages wait for room in the node's send queue for the peer."""
        return peer_id in self._backlogs and not self._backlogs[peer_id].task.done()

    async def drain(self, peer_id: str) -> None:
        """Wait until `is_congested` is False.

        The wait also ends if the node gives the peer up, or if the protocol stops.
        """
        while self.is_congested(peer_id):
            await asyncio.wait([self._backlogs[peer_id].task])

    def discard(self, peer_id: str) -> None:
        """Drop the messages that wait for a peer in this stream, and any partly received message from that peer.

        What is already in the node's send queue is still sent.
        """
        self._drop_incomplete(peer_id)
        if backlog := self._backlogs.pop(peer_id, None):
            backlog.task.cancel()

    def clear(self) -> None:
        """Drop the waiting and partly received messages that an earlier run of the protocol has left behind."""
        self._backlogs.clear()
        self._incomplete.clear()

    async def _flush(self, peer_id: str) -> None:
        backlog = self._backlogs[peer_id]
        # `Node.send_many` would follow the application's queue policy, which may refuse pieces or spill them to disk.
        with contextlib.suppress(NodeError):
            core = self._protocol.node._running()
            last = None  # the future of the last queued piece, which fails when the peer is given up
            while not (last is not None and last.done() and last.exception()):
                futures, count = core.send_many(peer_id, self._type, backlog.pieces, 0, *DEFAULT_OPTIONS, True)
                for last in futures:
                    last.add_done_callback(lambda future: future.exception())  # or the loop would report it
                if count == len(backlog.pieces):
                    break
                backlog.size -= _size_of(backlog.pieces[:count])
                del backlog.pieces[:count]
                await core.room(peer_id)
        self._backlogs.pop(peer_id, None)

    def _on_piece(self, message: Any) -> None:
        peer_id, piece = message.sender, message.payload
        try:
            if type(piece) is bytes and len(piece) <= PIECE_BYTES and len(piece) <= self._max_bytes:
                self._on_message(peer_id, cbor.decode(piece))
            elif (data := self._assemble(peer_id, *self._read(piece))) is not None:
                self._on_message(peer_id, cbor.decode(data))
        except ValueError as error:
            self._on_invalid(peer_id, error)

    def _read(self, piece: Any) -> tuple[bytes, int, int, bytes]:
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
            return None  # not the sender's fault: the beginning may have gone to this node's predecessor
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
    tag, view = randomness.token(_TAG_BYTES), memoryview(data)
    return [[tag, start, len(data), view[start : start + PIECE_BYTES]] for start in range(0, len(data), PIECE_BYTES)]


def _size_of(pieces: list[Any]) -> int:
    return sum(len(each if type(each) is bytes else each[-1]) + _OVERHEAD_BYTES for each in pieces)
