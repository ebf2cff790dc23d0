"""Signs and verifies records, so that peers can store and forward them without being trusted.

A record is the CBOR array ``[version, public key, content]``, followed by an Ed25519 signature. Each protocol declares
a `Format` for each kind of record. The signature also covers the kind's name, so a record of one kind cannot pass for
another. docs/internals/formats/signed.md has the specification.

Malformed or forged input raises ValueError. A valid signature only identifies the author. The caller has to check what
that author is allowed to do.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from peercore import _core, cbor
from peercore.identity import Identity, peer_id_of

_SIGNATURE_BYTES = 64


class Forged(ValueError):
    """The data does not match its signature. Other invalid input may come from an honest but outdated peer."""


class FromLaterRelease(ValueError):
    """A kind or version that this release does not know. Its sender has done nothing wrong."""


def fields(value: Any, *shapes: Any) -> list[Any]:
    """Validate an untrusted list against `shapes`, and return one item for each shape.

    A shape is a type, a tuple of allowed types, or `[type]` for a list of that type. An integer field must be from 0 to
    2**63 - 1. Further items are ignored, because a later release may have appended them.
    """
    if type(value) is not list or len(value) < len(shapes):
        raise ValueError(f"expected an array of {len(shapes)} fields")
    known = value[: len(shapes)]
    for number, (item, shape) in enumerate(zip(known, shapes, strict=True)):
        if type(shape) is list:
            fits = type(item) is list and all(type(each) is shape[0] for each in item)
        else:
            fits = type(item) is shape or (type(shape) is tuple and type(item) in shape)
        if not fits or (type(item) is int and not 0 <= item < 2**63):
            raise ValueError(f"field {number} has the wrong type or is out of range")
    return known


def id_of(record: bytes) -> bytes:
    """Return a record's hash. It omits the signature, because an author can create many for the same content."""
    return _core.sha256(record[:-_SIGNATURE_BYTES])


class Opened(NamedTuple):
    """A record's author, as a peer id and as a key, and what it has signed."""

    author: str
    public_key: bytes
    content: list[Any]


@dataclass(frozen=True)
class Format:
    """One kind of record, such as ``Format("mesh removal", 1, (bytes, [str]))``. `shapes` are as in `fields`.

    Attributes
    ----------
    previous_fields
        If records of the previous version are still read, how many of the fields they have. The others read as None.
    appended
        How many of the last fields were added without a new version. They read as None in an older record.
    is_strict
        Refuse the fields that a later release has appended. By default they are left out.
    """

    kind: str
    version: int
    shapes: tuple[Any, ...]
    previous_fields: int | None = None
    is_strict: bool = False
    appended: int = 0

    def sign(self, identity: Identity, *content: Any) -> bytes:
        """Return a record, whose signature is valid for no other kind."""
        body = cbor.encode([self.version, identity.public_key, fields(list(content), *self.shapes)])
        return body + identity.sign(self._signed_text(body))

    def open(self, record: bytes, was_checked: bool = False) -> Opened:
        """Check a record, and return what it says. Raises `Forged` only if nothing but its signature is wrong.

        `was_checked` says that these very bytes have passed before, so that they only need to be decoded.
        """
        if was_checked:
            version, public_key, content, *_ = cbor.decode(record[:-_SIGNATURE_BYTES])
            if version == self.version and len(content) == len(self.shapes):
                return Opened(_core.sha256(public_key).hex(), public_key, content)
            return self.read_unchecked(record)
        opened = self.read_unchecked(record)
        if not self._is_signed_by(opened.public_key, record):
            raise Forged(f"the signature of the {self.kind} is wrong")
        return opened

    def read_unchecked(self, record: bytes) -> Opened:
        """Decode a record and validate its fields, without verifying its signature."""
        version, public_key, content = _body_of(record)
        count = {self.version: len(self.shapes), self.version - 1: self.previous_fields}.get(version)
        if count is None:
            text = f"the {self.kind} has version {version}, and this release reads version {self.version}"
            raise FromLaterRelease(f"{text}: upgrade peercore") if version > self.version else ValueError(text)
        if self.is_strict and len(content) > count:
            raise ValueError(f"expected an array of {count} fields")
        if len(content) == count - self.appended:
            count = len(content)
        known = fields(content, *self.shapes[:count])
        return Opened(peer_id_of(public_key), public_key, known + [None] * (len(self.shapes) - count))

    def is_kind_of(self, record: bytes) -> bool:
        """Return whether a record was signed as this kind, whatever its version and its content."""
        _, public_key, _ = _body_of(record)
        return self._is_signed_by(public_key, record)

    def _is_signed_by(self, public_key: bytes, record: bytes) -> bool:
        return Identity.verify(public_key, self._signed_text(record[:-_SIGNATURE_BYTES]), record[-_SIGNATURE_BYTES:])

    def _signed_text(self, body: bytes) -> bytes:
        return b"peercore %b\0%b" % (self.kind.encode(), body)


def _body_of(record: bytes) -> list[Any]:
    """Return a record's version, public key and content."""
    return fields(cbor.decode(record[:-_SIGNATURE_BYTES]), int, bytes, list)
