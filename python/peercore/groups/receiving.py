"""One sender's messages to a group, as a member receives them: checked, put together and decrypted."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peercore import _core, cbor
from peercore.groups import records
from peercore.groups.records import Header, Piece
from peercore.groups.sending import BATCH_OVERHEAD, MAX_MESSAGE_BYTES, PIECE_BYTES, Batch
from peercore.identity import Identity
from peercore.sealing import unseal
from peercore.signed import Forged, fields, id_of

MAX_STREAMS = 10_000
"""For each sender; the oldest is forgotten. A member that has missed more of its runs may get messages twice."""


class Incoming(NamedTuple):
    """A message that is ready for the handler."""

    batch: bytes  # its id
    number: int
    data: bytes


class Inbox:
    """Receives from one sender.

    A stream is a numbering of messages: a sender has one for each run. `keep` gets each whole batch.
    """

    def __init__(self, identity: Identity, group: bytes, sender: str, keep: Callable[[Header, Batch], object]) -> None:
        self.positions: dict[bytes, int] = {}  # stream -> the last message that was handled
        self.parts: list[bytes] = []  # of an incomplete batch
        self.announced = 0  # its size
        self._identity = identity
        self._group = group
        self._sender = sender
        self._keep = keep
        self._header = self._sealed_key = self._key = b""

    def handled(self, stream: bytes, number: int) -> None:
        """Drop the messages up to this one from now on."""
        self.positions[stream] = number
        if len(self.positions) > MAX_STREAMS:
            del self.positions[next(iter(self.positions))]

    def forget_parts(self) -> None:
        """Free an incomplete batch. Its sender will start again."""
        self.parts = []
        self.announced = 0

    def receive(self, stream: bytes, piece: Piece, after: int, oldest: int | None = None) -> list[Incoming]:
        """Return the messages after number `after` that this piece completes. Raises ValueError for a bad one.

        oldest: the piece is a third member's copy, and its author owes this member no message before this one.
        """
        header = Header.read(piece.header)
        first = header.first
        last = header.last
        size = header.size
        if (header.author, header.group, header.stream) != (self._sender, self._group, stream) or len(stream) != 16:
            raise ValueError("the batch is of another sender, group or stream")
        if size > MAX_MESSAGE_BYTES + PIECE_BYTES:
            raise ValueError(f"a batch of {size} bytes exceeds the limit of {MAX_MESSAGE_BYTES}")
        if last <= after:
            return []
        if oldest is not None and not self._is_next(header, after, oldest):
            raise ValueError("messages before the batch are missing")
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
        parts = self.parts
        data = b"".join(self.parts)
        self.forget_parts()
        if piece.sealed_key != self._sealed_key:
            self._key, self._sealed_key = unseal(self._identity, piece.sealed_key), piece.sealed_key
        if records.digest(self._key) != header.key_digest or records.digest(data) != header.data_digest:
            raise Forged("the key or the data of a batch is not what was signed")
        data = _core.aead_decrypt(self._key, cbor.encode(header[:7]), data)
        (messages,) = fields([cbor.decode(data)], [bytes])
        if len(messages) != last - first + 1:
            raise ValueError(f"a batch of the messages {first} to {last} has {len(messages)}")
        if header.depth is not None:  # nobody could check the place of a copy of version 1
            size += BATCH_OVERHEAD + len(piece.header)
            self._keep(
                header, Batch(first, last, self._key, size, piece.header, len(parts), stream, header.depth, parts)
            )
        batch = id_of(piece.header)
        return [Incoming(batch, number, each) for number, each in enumerate(messages, first) if number > after]

    def _is_next(self, header: Header, after: int, oldest: int) -> bool:
        """Whether a copy skips nothing that is owed here. The author would take the skipped messages for delivered."""
        if header.depth is None or header.last < oldest:
            return False
        position = after if header.previous_stream == header.stream else self.positions.get(header.previous_stream, 0)
        is_first = header.previous_last < oldest or self._identity.peer_id in header.newcomers
        return is_first or header.first <= after or header.previous_last <= position
