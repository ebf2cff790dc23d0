"""One sender's messages to a group, as a member receives them: checked, put together and decrypted."""

from __future__ import annotations

from typing import NamedTuple

from peercore import _core, cbor
from peercore.groups import records
from peercore.groups.records import Piece
from peercore.groups.sending import MAX_MESSAGE_BYTES, PIECE_BYTES
from peercore.identity import Identity
from peercore.sealing import unseal

_MAX_STREAMS = 256


class Incoming(NamedTuple):
    """A message that is ready for the handler."""

    batch: bytes  # its id
    number: int
    data: bytes


class Inbox:
    """Receives from one sender.

    A stream is a numbering of messages: a sender has one for each directory, or without one, for each run.
    """

    def __init__(self, identity: Identity, group: bytes, sender: str) -> None:
        self.positions: dict[bytes, int] = {}  # stream -> the last message that was handled
        self.parts: list[bytes] = []  # of an incomplete batch
        self.announced = 0  # its size
        self._identity, self._group, self._sender = identity, group, sender
        self._header = self._sealed_key = self._key = b""

    def handled(self, stream: bytes, number: int) -> None:
        """Drop the messages up to this one from now on."""
        self.positions[stream] = number
        if len(self.positions) > _MAX_STREAMS:
            del self.positions[next(iter(self.positions))]

    def forget_parts(self) -> None:
        """Free an incomplete batch. Its sender will start again."""
        self.parts, self.announced = [], 0

    def receive(self, stream: bytes, piece: Piece, after: int) -> list[Incoming]:
        """Return the messages after number `after` that this piece completes. Raises ValueError for a bad one."""
        author, content = records.verify(piece.header, "batch", bytes, bytes, bytes, int, int, bytes, int, bytes)
        group, _, signed_stream, first, last, key_digest, size, data_digest = content
        if (author, group, signed_stream) != (self._sender, self._group, stream) or len(stream) != 16:
            raise ValueError("the batch is of another sender, group or stream")
        if size > MAX_MESSAGE_BYTES + PIECE_BYTES:
            raise ValueError(f"a batch of {size} bytes exceeds the limit of {MAX_MESSAGE_BYTES}")
        if last <= after:
            return []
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
        data = b"".join(self.parts)
        self.forget_parts()
        if piece.sealed_key != self._sealed_key:
            self._key, self._sealed_key = unseal(self._identity, piece.sealed_key), piece.sealed_key
        if records.digest(self._key) != key_digest or records.digest(data) != data_digest:
            raise ValueError("the key or the data of a batch is not what was signed")
        data = _core.aead_decrypt(self._key, cbor.encode([author, *content[:6]]), data)
        (messages,) = records.fields([cbor.decode(data)], [bytes])
        if len(messages) != last - first + 1:
            raise ValueError(f"a batch of the messages {first} to {last} has {len(messages)}")
        batch = records.id_of(piece.header)
        return [Incoming(batch, number, each) for number, each in enumerate(messages, first) if number > after]
