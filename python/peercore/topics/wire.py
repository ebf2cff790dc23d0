"""The wire format of topics: the section in a member's record, frames, and signed batches.

Batches pass through other nodes, so the publisher signs them. One signature covers a whole batch, and the body stays
encoded while it is forwarded. The checks here validate untrusted frames, and ignore fields appended by later releases.
"""

from __future__ import annotations

import hashlib
import struct
from typing import TYPE_CHECKING, Any, NamedTuple

from peercore import cbor
from peercore.identity import PUBLIC_KEY_BYTES, Identity

if TYPE_CHECKING:
    from peercore.members import Entry

VERSION = 2
MESSAGE_TYPE = f"peercore.topics.{VERSION}"
SECTION = "topics"
MAX_MESSAGE_BYTES = 17 << 20
"""The limit for an encoded topic and payload together. It leaves room for a payload of 16 MiB."""
MAX_WILL_BYTES = 1 << 16
BATCH_BYTES = 60_000
SESSION_BYTES = 8

Frame = list[Any]
"""A list of the frame's kind followed by its fields."""


class InvalidFrame(ValueError):
    """A peer sent what the format does not allow."""


def check_fields(fields: Any, *types: type) -> list[Any]:
    """Return a list's first values, without those that a later release has appended.

    Raises InvalidFrame unless they are of these types, with numbers from 0 to 2**63.
    """
    if type(fields) is not list or tuple(map(type, known := fields[: len(types)])) != types:
        raise InvalidFrame(f"expected {', '.join(each.__name__ for each in types)}")
    if not all(0 <= value < 1 << 63 for value in known if type(value) in (int, float)):
        raise InvalidFrame("a number is out of range")
    return known


def encode_message(*fields: Any) -> bytes:
    """Return a message as it stands in a batch. Raises TypeError or ValueError if it has no CBOR form."""
    return cbor.encode((fields,))[1:]  # encoded inside an array, so the nesting limit applies as when it is read


class Batch(NamedTuple):
    """Consecutive messages of one stream, under one signature."""

    stream: bytes  # the publisher's public key, and a session that is new whenever it starts
    first: int  # the number of its first message
    end: int  # the number after its last message
    body: bytes
    signature: bytes

    @classmethod
    def sign(cls, identity: Identity, session: bytes, first: int, messages: list[bytes]) -> Batch:
        """Return the batch of encoded messages. One without any takes up a number too."""
        body = b"".join([struct.pack(">BI", 0x9A, len(messages)), *messages])  # a CBOR array
        unsigned = cls(identity.public_key + session, first, first + max(len(messages), 1), body, b"")
        return cls(*unsigned[:4], identity.sign(unsigned._signed()))

    @classmethod
    def read(cls, fields: Any) -> Batch:
        """Return the batch in a frame's field. Raises InvalidFrame."""
        batch = cls(*check_fields(fields, bytes, int, int, bytes, bytes))
        check_stream(batch.stream)
        if batch.end <= batch.first or len(batch.signature) != 64:
            raise InvalidFrame("a batch has no messages or no signature")
        return batch

    @property
    def is_empty(self) -> bool:
        """Whether it only takes up a number."""
        return self.body == b"\x9a\0\0\0\0"

    def is_authentic(self) -> bool:
        """Whether the stream's publisher has signed it."""
        return Identity.verify(self.stream[:PUBLIC_KEY_BYTES], self._signed(), self.signature)

    def _signed(self) -> bytes:
        numbers = struct.pack(">QQ", self.first, self.end)
        return b"peercore topics batch 1" + self.stream + numbers + hashlib.sha256(self.body).digest()


def check_stream(stream: bytes) -> None:
    """Raise InvalidFrame unless it is the id of a stream."""
    if len(stream) != PUBLIC_KEY_BYTES + SESSION_BYTES:
        raise InvalidFrame(f"a stream id of {len(stream)} bytes")


def check_session(session: bytes) -> None:
    """Raise InvalidFrame unless it is the session of a run."""
    if len(session) != SESSION_BYTES or is_will(session):
        raise InvalidFrame(f"a session has {SESSION_BYTES} bytes, of which the last is even")


def is_will(stream: bytes) -> bool:
    """Whether a stream or session is that of a will."""
    return bool(stream[-1] & 1)


def paired(stream: bytes) -> bytes:
    """Convert a run's stream or session id to that of its will, or the reverse."""
    return stream[:-1] + bytes([stream[-1] ^ 1])


def session_of(member: Entry | None) -> bytes | None:
    """Return the session in a member's section, or None unless it lives and has topics of this version."""
    match member.sections.get(SECTION) if member and member.is_living else None:
        case [int(version), bytes(session), *_] if version == VERSION:
            return session
    return None
