"""Encodes the frames that nodes publish to a broker, and names their subjects.

Anybody may publish to a subject, so a frame has a magic prefix and a checksum, and `decode` rejects everything else.
The format is specified in docs/internals/formats/brokers.md.
"""

from __future__ import annotations

import struct
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes
from zlib import crc32

# The kinds of frame. POLL asks for an ACK and may carry data. RESEND reports a gap. ECHO is sent to oneself to test a
# subscription. FIND asks whether a listener has restarted.
OPEN, DATA, POLL, ACK, RESEND, CLOSE, ECHO, FIND = range(8)

ID_BYTES = 8
_MAGIC = b"pc\x01"
_HEADER = struct.Struct(f">3sB{ID_BYTES}s{ID_BYTES}sQQI")
_CHECKSUM_BYTES = 4
_CRC_RESIDUE = 0x2144DF1C
"""The CRC-32 of any bytes that end with their own CRC-32."""
OVERHEAD = _HEADER.size + _CHECKSUM_BYTES


class Frame(NamedTuple):
    """One decoded broker message."""

    kind: int
    sender: bytes  # the sender's inbox
    stream: bytes  # the stream's random id
    offset: int  # the position of `data` in the sender's byte stream
    received: int  # how many bytes the sender has received in order
    window: int  # how many more bytes the sender is willing to receive
    data: bytes


def encode(
    kind: int,
    sender: bytes,
    stream: bytes,
    offset: int = 0,
    received: int = 0,
    window: int = 0,
    data: bytes | bytearray = b"",
) -> bytes:
    """Return a frame's message."""
    body = _HEADER.pack(_MAGIC, kind, sender, stream, offset, received, window) + data
    return body + crc32(body).to_bytes(_CHECKSUM_BYTES, "little")


def decode(message: bytes) -> Frame | None:
    """Return the frame, or None for a message that is foreign or garbled."""
    if len(message) < OVERHEAD:
        return None
    magic, kind, sender, stream, offset, received, window = _HEADER.unpack_from(message)
    if magic != _MAGIC or kind > FIND or crc32(message) != _CRC_RESIDUE:
        return None
    return Frame(kind, sender, stream, offset, received, window, message[_HEADER.size : -_CHECKSUM_BYTES])


def name_subject(name: str) -> str:
    """Return the subject for a listener's name, escaping what a broker would read as a separator or a wildcard."""
    return "peercore.name." + quote(unquote_to_bytes(name), safe="").replace(".", "%2E")


def inbox_subject(inbox: bytes) -> str:
    """Return where a node gets the frames of all its streams."""
    return "peercore.inbox." + inbox.hex()
