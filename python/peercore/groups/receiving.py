"""Reassembles, verifies and decrypts the batches that one sender has sent to a group.

Pieces can arrive more than once, and from members other than their author. `Replica` keeps one `Inbox` per sender,
which checks each batch against its signed header, drops duplicates, and rejects copies that would skip a message.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peercore import _core, cbor
from peercore.groups import records, streams
from peercore.groups.records import Header, Piece
from peercore.groups.sending import BATCH_OVERHEAD, MAX_MESSAGE_BYTES, PIECE_BYTES, Batch
from peercore.identity import Identity
from peercore.sealing import unseal
from peercore.signed import Forged, fields, id_of

MAX_STREAMS = 10_000
"""The number of streams remembered per sender. A member that has missed more of its runs may get duplicates."""


class Incoming(NamedTuple):
    """A message that is ready for the handler."""

    batch: bytes  # the id of the batch that contained it
    number: int
    data: bytes


class Inbox:
    """The receive state for one sender. `keep` is called with each verified batch, to store a copy for others."""

    def __init__(self, identity: Identity, group: bytes, sender: str, keep: Callable[[Header, Batch], object]) -> None:
        self.positions: dict[bytes, int] = {}  # stream -> the last message that was handled
        self.parts: list[bytes] = []  # the pieces received so far of an incomplete batch
        self.announced = 0  # that batch's size according to its header
        self._identity = identity
        self._group = group
        self._sender = sender
        self._keep = keep
        self._header = self._sealed_key = self._key = b""  # the last ones seen; saves unsealing for each batch

    def handled(self, stream: bytes, number: int) -> None:
        """Record that a stream was handled up to `number`. Those messages are duplicates from now on."""
        self.positions[stream] = number
        if len(self.positions) > MAX_STREAMS:
            del self.positions[next(iter(self.positions))]

    def is_superseded(self, header: Header) -> bool:
        """Whether a copy of this batch is too late, because messages of a run that continues it were handled."""
        return streams.is_superseded(header.stream, header.last, self.positions)

    def forget_parts(self) -> None:
        """Free an incomplete batch. Its sender will start again."""
        self.parts = []
        self.announced = 0

    def receive(self, stream: bytes, piece: Piece, after: int, oldest: int | None = None) -> list[Incoming]:
        """Return the messages after number `after` that this piece completes. Raises ValueError for a bad piece.

        `oldest` is given only for a third member's copy. It is the first message that the author may still owe this
        member.
        """
        header = Header.read(piece.header)
        first = header.first
        last = header.last
        size = header.size
        if (header.author, header.group, header.stream) != (self._sender, self._group, stream) or len(stream) != 16:
            raise ValueError("the batch belongs to another sender, group or stream")
        if size > MAX_MESSAGE_BYTES + PIECE_BYTES:
            raise ValueError(f"a batch of {size} bytes exceeds the limit of {MAX_MESSAGE_BYTES}")
        if last <= after:
            return []
        if oldest is not None and not self._is_next(header, after, oldest):
            raise ValueError("messages before the batch are missing")

        # Collect pieces in order. Others are ignored, since the response tells the sender which one comes next.
        if piece.header != self._header:
            self._header = piece.header
            self.forget_parts()
        if piece.number != len(self.parts):
            return []
        if len(piece.data) != min(PIECE_BYTES, size - PIECE_BYTES * piece.number):
            raise ValueError(f"piece {piece.number} of a batch of {size} bytes has {len(piece.data)}")
        self.parts.append(piece.data)
        self.announced = size
        if len(self.parts) * PIECE_BYTES < size:
            return []

        # The batch is complete: verify and decrypt it.
        parts = self.parts
        data = b"".join(self.parts)
        self.forget_parts()
        if piece.sealed_key != self._sealed_key:
            self._key = unseal(self._identity, piece.sealed_key)
            self._sealed_key = piece.sealed_key
        if records.digest(self._key) != header.key_digest or records.digest(data) != header.data_digest:
            raise Forged("the key or the data of a batch is not what was signed")

        # The associated data is the header from `author` to `key_digest`, as in `SendLog.close_batch`.
        data = _core.aead_decrypt(self._key, cbor.encode(header[:7]), data)
        (messages,) = fields([cbor.decode(data)], [bytes])
        if len(messages) != last - first + 1:
            raise ValueError(f"a batch of the messages {first} to {last} has {len(messages)}")
        # A version 1 header does not name its predecessor, so `_is_next` would reject the copy.
        if header.depth is not None:
            size += BATCH_OVERHEAD + len(piece.header)
            self._keep(header, Batch(first, last, self._key, size, piece.header, len(parts), stream, pieces=parts))
        batch = id_of(piece.header)
        return [Incoming(batch, number, each) for number, each in enumerate(messages, first) if number > after]

    def _is_next(self, header: Header, after: int, oldest: int) -> bool:
        """Whether accepting a copy leaves no gap. The author would consider skipped messages delivered."""
        if header.depth is None or header.last < oldest:
            return False
        position = after if header.previous_stream == header.stream else self.positions.get(header.previous_stream, 0)
        is_first = header.previous_last < oldest or self._identity.peer_id in header.newcomers
        return is_first or header.first <= after or header.previous_last <= position
