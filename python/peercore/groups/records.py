"""What members send each other, and its checks. Malformed input is a ValueError."""

from __future__ import annotations

import hashlib
from typing import Any, NamedTuple

from peercore import cbor
from peercore.identity import Identity, peer_id_of

VERSION = 1
_SIGNATURE_BYTES = 64


def digest(data: bytes) -> bytes:
    """Return the SHA-256 of `data`."""
    return hashlib.sha256(data).digest()


def fields(value: Any, *shapes: Any) -> list[Any]:
    """Return `value` if it is a list with one item of each shape: a type, a tuple of types, or `[type]` for a list."""
    if type(value) is not list or len(value) != len(shapes):
        raise ValueError(f"expected an array of {len(shapes)} fields")
    for number, (item, shape) in enumerate(zip(value, shapes, strict=True)):
        if type(shape) is list:
            fits = type(item) is list and all(type(each) is shape[0] for each in item)
        else:
            fits = type(item) is shape or (type(shape) is tuple and type(item) in shape)
        if not fits or (type(item) is int and not 0 <= item < 2**63):
            raise ValueError(f"field {number} has the wrong type or is out of range")
    return value


def sign(identity: Identity, kind: str, *content: Any) -> bytes:
    """Return a signed record. Its signature is valid for no other `kind`, and for nothing outside groups."""
    body = cbor.encode([VERSION, identity.public_key, list(content)])
    return body + identity.sign(_signed_text(kind, body))


def verify(record: bytes, kind: str, *shapes: Any) -> tuple[str, list[Any]]:
    """Return the peer id of a record's author, and its content."""
    body, signature = record[:-_SIGNATURE_BYTES], record[-_SIGNATURE_BYTES:]
    version, public_key, content = fields(cbor.decode(body), int, bytes, list)
    if version != VERSION:
        raise ValueError(f"the {kind} has version {version}, and this release reads {VERSION}: upgrade peercore")
    if not Identity.verify(public_key, _signed_text(kind, body), signature):
        raise ValueError(f"the signature of the {kind} is wrong")
    return peer_id_of(public_key), fields(content, *shapes)


def id_of(record: bytes) -> bytes:
    """Return the hash of a record without its signature, of which an author can make many."""
    return digest(record[:-_SIGNATURE_BYTES])


def _signed_text(kind: str, body: bytes) -> bytes:
    return b"peercore group %b\0%b" % (kind.encode(), body)


class Piece(NamedTuple):
    """A batch of messages, or a part of a large one."""

    header: bytes  # a signed record
    sealed_key: bytes
    number: int
    data: bytes


class Request(NamedTuple):
    """Everything that one member has for another. Repeating it does no harm."""

    group: bytes
    heads: list[bytes]
    changes: list[bytes]
    cards_digest: bytes
    cards: list[bytes]
    run: bytes  # the receiver's, from its last response: a forwarder cannot replay this request after a restart
    stream: bytes
    waiting: bool  # for messages to be handled: the response may be delayed until they are
    pieces: list[Any]

    @classmethod
    def read(cls, value: Any) -> Request:
        """Return the request in a message's payload."""
        *start, pieces = fields(value, bytes, [bytes], [bytes], bytes, [bytes], bytes, bytes, bool, list)
        return cls._make([*start, [Piece(*fields(each, bytes, bytes, int, bytes)) for each in pieces]])


class Response(NamedTuple):
    """Where the receiver of a request stands."""

    public_key: bytes
    run: bytes
    in_sync: bool  # it has every change that the request's heads stand for
    heads: list[bytes]
    changes: list[bytes]
    cards_digest: bytes
    cards: list[bytes]
    position: int  # of the last message of the request's stream that was handled
    next_piece: int
    busy: bool  # its handler is still running
    refusal: str  # why it does not take the message after `position`

    @classmethod
    def read(cls, value: Any) -> Response:
        """Return the response in a message's payload."""
        return cls(*fields(value, bytes, bytes, bool, [bytes], [bytes], bytes, [bytes], int, int, bool, str))
