"""Splits messages and responses into pieces that fit onion packets, and reassembles them.

Packets have a limited size, and may arrive out of order, twice or never. Each piece therefore names its message, its
index and the number of pieces. Senders are anonymous, so the memory for incomplete messages has one shared limit.
"""

from __future__ import annotations

import struct
from collections import OrderedDict

from peercore import _core
from peercore.node.errors import MessageTooLarge

_HEAD = struct.Struct(">16sHH")  # message id, piece index, piece count
ID_BYTES = 16
PIECE_ROOM: int = _core.ONION_ROOM - _HEAD.size
"""The number of message bytes that fit in the largest packet."""
BLOCK_BYTES: int = _core.ONION_BLOCK_BYTES
"""The size of a reply block."""
MAX_PIECES = 64
MAX_MESSAGE_BYTES = MAX_PIECES * PIECE_ROOM
"""About 2 MB."""
_PIECE_COST = 500
"""Counted for each piece, so that empty ones cannot fill the memory."""


def cut(message_id: bytes, body: bytes) -> list[bytes]:
    """Return the contents of the packets that carry a message. Raises MessageTooLarge."""
    count = max(-(-len(body) // PIECE_ROOM), 1)
    if count > MAX_PIECES:
        raise MessageTooLarge(f"an onion message may have at most {MAX_MESSAGE_BYTES} bytes, got {len(body)}")
    return [_HEAD.pack(message_id, at, count) + body[at * PIECE_ROOM : (at + 1) * PIECE_ROOM] for at in range(count)]


class Assembly:
    """Reassembles messages. Beyond `max_bytes` the oldest incomplete one is dropped."""

    def __init__(self, max_bytes: int = 16 << 20) -> None:
        self._max_bytes = max_bytes
        self._bytes = 0
        self._unfinished: OrderedDict[bytes, dict[int, bytes]] = OrderedDict()

    def add(self, content: bytes) -> tuple[bytes, bytes] | None:
        """Add a packet's content. Return the message's id and body if it is now complete, and otherwise None.

        Raises ValueError if the content is malformed.
        """
        if len(content) < _HEAD.size:
            raise ValueError("an onion packet's content is too short")
        message_id, at, count = _HEAD.unpack_from(content)
        piece = content[_HEAD.size :]
        if at >= count or count > MAX_PIECES or (len(piece) != PIECE_ROOM and at != count - 1):
            raise ValueError("an onion packet's content is not a piece of a message")
        if count == 1:
            return message_id, piece
        pieces = self._unfinished.setdefault(message_id, {})
        if at not in pieces:
            pieces[at] = piece
            self._bytes += len(piece) + _PIECE_COST
        if len(pieces) == count:
            self._drop(message_id)
            return message_id, b"".join(pieces[number] for number in sorted(pieces))
        while self._bytes > self._max_bytes:
            self._drop(next(iter(self._unfinished)))
        return None

    def _drop(self, message_id: bytes) -> None:
        self._bytes -= sum(len(piece) + _PIECE_COST for piece in self._unfinished.pop(message_id).values())
