"""The format in which events are signed, stored and sent (docs/internals/formats/space_events.md).

Events are relayed by other members, so they need their author's signature. To share its cost, consecutive events of one
author form a *batch*. Its header names the batches that the author had seen, which gives events a causal order.

A *chain* is the batches that an author writes without a restart. A member that is restored from a backup may reuse
event numbers, but it does so in a new chain. A chain and a number therefore always say what a replica has. A chain's id
is 16 bytes of the hash of the author's key, 8 bytes for its first event's number, and 8 random bytes.

`Writer.sign` creates batches, and `Batch.open` verifies those from the network. Bad input raises ValueError.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from peercore import _core, cbor
from peercore.base.options import check_text
from peercore.identity import Identity
from peercore.mesh.names import check_name
from peercore.mesh.spaces.part import MAX_ITEM_BYTES
from peercore.signed import Format, fields, id_of

MAX_EVENTS_PER_BATCH = 1024
MAX_PARENTS = 256
PIECE_BYTES = 256 << 10  # a batch or a response ends with the item that reaches this size

_MAX_BODY_BYTES = 2 << 20
_MAX_HEADER_BYTES = 32 << 10
_MAX_NUMBER = 1 << 62  # limits event numbers and depths, so that their sums fit into SQLite's integers
_SIGNATURE_BYTES = 64
# The fields are: space id, chain, last event's number, depth, previous batch, parents, hash of the body.
_HEADER = Format("space events", 1, (bytes, bytes, int, int, (list, type(None)), [list], bytes))


class Ref(NamedTuple):
    """A reference to a batch: its chain, the number of its last event, and the hash of its header."""

    chain: bytes
    seq: int
    id: bytes

    @classmethod
    def parse(cls, value: Any) -> Ref:
        """Check an untrusted value."""
        ref = cls(*fields(value, bytes, int, bytes))
        if len(ref.chain) != 32 or len(ref.id) != 32 or not 0 < start_of(ref.chain) <= ref.seq <= _MAX_NUMBER:
            raise ValueError("a reference to an event is malformed")
        return ref


class Header(NamedTuple):
    """The signed part of a batch."""

    record: bytes  # the encoded header with its signature
    key: bytes  # the author's public key
    ref: Ref
    first: int  # the number of the first event
    depth: int  # one more than the greatest depth of a parent
    previous: Ref | None  # the author's batch before this one, which need not be among `parents`
    parents: list[Ref]  # the latest batches that the author had seen
    body_hash: bytes

    @classmethod
    def open(cls, space_id: bytes, record: bytes) -> Header:
        """Verify an untrusted record's signature and consistency, and parse it. The caller checks the author."""
        if len(record) > _MAX_HEADER_BYTES:
            raise ValueError(f"a header has {len(record)} bytes, and the limit is {_MAX_HEADER_BYTES}")
        if _HEADER.open(record).content[0] != space_id:
            raise ValueError("the events belong to another space")

        header = cls.read(record)
        chain = header.ref.chain
        previous = header.previous
        if not all(each.chain.startswith(prefix_of(header.key)) for each in (header.ref, previous) if each):
            raise ValueError("the events continue another author's chain")
        if header.first != start_of(chain) and (previous is None or previous.chain != chain):
            raise ValueError("the events neither begin nor continue their chain")
        has_valid_count = 0 <= header.ref.seq - header.first < MAX_EVENTS_PER_BATCH
        if not has_valid_count or len(header.parents) > MAX_PARENTS or not header.depth:
            raise ValueError("the depth, or the number of events or parents, is out of range")
        return header

    @classmethod
    def read(cls, record: bytes) -> Header:
        """Parse a record that has been checked."""
        _, key, content, *_ = cbor.decode(record[:-_SIGNATURE_BYTES])
        _, chain, last, depth, before, parents, body_hash, *_ = content
        previous = None if before is None else Ref.parse(before)
        ref = Ref.parse([chain, last, id_of(record)])
        first = previous.seq + 1 if previous else 1
        return cls(record, key, ref, first, depth, previous, [Ref.parse(each) for each in parents], body_hash)

    @property
    def needs(self) -> set[Ref]:
        """The batches that a replica must know before it stores this one."""
        return {self.previous, *self.parents} if self.previous else set(self.parents)


class Batch(NamedTuple):
    """A header, and the CBOR array of its events."""

    header: Header
    body: bytes

    @classmethod
    def open(cls, space_id: bytes, value: Any) -> Batch:
        """Check an untrusted pair of a record and a body."""
        record, body = fields(value, bytes, bytes)
        header = Header.open(space_id, record)
        if len(body) > _MAX_BODY_BYTES or _core.sha256(body) != header.body_hash:
            raise ValueError("the events are too large, or not those that were signed")
        (items,) = fields([cbor.decode(body)], [bytes])
        if len(items) != header.ref.seq - header.first + 1:
            raise ValueError("the number of events is not the one in the header")
        for item in items:
            _check_item(item)
        return cls(header, body)

    @property
    def size(self) -> int:
        """The bytes that count for the quota."""
        return len(self.header.record) + len(self.body)


class Writer(NamedTuple):
    """An author in a space. `nonce` is 8 random bytes, new for each start."""

    space_id: bytes
    identity: Identity
    nonce: bytes

    def sign(self, items: list[bytes], previous: Ref | None, parents: list[Ref], depth: int) -> Batch:
        """Sign encoded events as the batch after `previous`. A new chain begins unless that is from this run."""
        first = previous.seq + 1 if previous else 1
        start = start_of(previous.chain) if previous and previous.chain.endswith(self.nonce) else first
        chain = prefix_of(self.identity.public_key) + start.to_bytes(8, "big") + self.nonce
        last = first + len(items) - 1
        depth = min(depth, _MAX_NUMBER)
        body = cbor.encode(items)
        previous_field = list(previous) if previous else None
        parents_field = [list(parent) for parent in parents]
        record = _HEADER.sign(
            self.identity, self.space_id, chain, last, depth, previous_field, parents_field, _core.sha256(body)
        )
        return Batch(Header.read(record), body)


def prefix_of(key: bytes) -> bytes:
    """Return the bytes with which each chain of an author begins."""
    return _core.sha256(key)[:16]


def start_of(chain: bytes) -> int:
    """Return the number of a chain's first event."""
    return int.from_bytes(chain[16:24], "big")


def event_id(batch_id: bytes, seq: int) -> str:
    """Return the id of an event in a batch."""
    return _core.sha256(batch_id + seq.to_bytes(8, "big")).hex()


def encode_item(kind: str, payload: Any, to: str | Iterable[str] | None) -> bytes:
    """Return what a body holds for one event. Raises TypeError or ValueError."""
    check_text(kind=kind)
    names = [to] if isinstance(to, str) else list(to or ())
    for name in names:
        check_name(name)
    item = _core.encode_cbor_in_order([kind, names, payload])
    _check_item(item)  # an event that the others refuse would hold up all that follow it
    return item


def _check_item(item: bytes) -> None:
    if len(item) > MAX_ITEM_BYTES:
        raise ValueError(f"the event has {len(item):,} bytes, and the limit is {MAX_ITEM_BYTES:,} (1 MiB)")
    value = cbor.decode(item)  # `fields` or a match statement would take several times as long as this does
    kind = names = None
    if type(value) is list and len(value) >= 3:
        kind = value[0]
        names = value[1]
    has_bad_names = type(names) is not list or (names and any(type(name) is not str for name in names))
    if type(kind) is not str or has_bad_names:
        raise ValueError("expected an event's kind, addressees and payload")
