"""The envelope of signed records (docs/formats/signed.md). Malformed or forged input is a ValueError."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from peercore import _core, cbor
from peercore.identity import Identity, peer_id_of

_SIGNATURE_BYTES = 64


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


def id_of(record: bytes) -> bytes:
    """Return the hash of a record without its signature, of which an author can make many."""
    return _core.sha256(record[:-_SIGNATURE_BYTES])


class Opened(NamedTuple):
    """A record's author, as a peer id and as a key, and what it has signed."""

    author: str
    public_key: bytes
    content: list[Any]


@dataclass(frozen=True)
class Format:
    """One kind of record, such as ``Format("mesh removal", 1, (bytes, [str]))``. `shapes` are as in `fields`."""

    kind: str
    version: int
    shapes: tuple[Any, ...]

    def sign(self, identity: Identity, *content: Any) -> bytes:
        """Return a record, whose signature is valid for no other kind."""
        body = cbor.encode([self.version, identity.public_key, fields(list(content), *self.shapes)])
        return body + identity.sign(self._signed_text(body))

    def open(self, record: bytes) -> Opened:
        """Check a record, and return what it says. Fields that a later release has appended are left out."""
        body, signature = record[:-_SIGNATURE_BYTES], record[-_SIGNATURE_BYTES:]
        version, public_key, content = fields(cbor.decode(body), int, bytes, list)
        if not Identity.verify(public_key, self._signed_text(body), signature):
            raise ValueError(f"the signature of the {self.kind} is wrong")
        if version != self.version:
            raise ValueError(f"the {self.kind} has version {version}, and this release reads version {self.version}")
        return Opened(peer_id_of(public_key), public_key, fields(content[: len(self.shapes)], *self.shapes))

    def _signed_text(self, body: bytes) -> bytes:
        return b"peercore %b\0%b" % (self.kind.encode(), body)
