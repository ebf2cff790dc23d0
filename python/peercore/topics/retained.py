"""The store of retained messages, a last-writer-wins map by topic of which every node has a full replica.

Records are ordered by a timestamp, the *stamp*, but clocks can be wrong. A new stamp therefore exceeds the topic's
previous one. If a publisher learns of an older message with a greater stamp, it *outbids* it by signing its own again
with a higher stamp. The wall clock thus decides only between concurrent messages.

`Topics` creates records and `Unpacker` merges received ones. Neighbours find differences by comparing digests.
"""

from __future__ import annotations

import hmac
import math
import zlib
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from peercore import cbor
from peercore.identity import Identity
from peercore.node.errors import NodeError

MAX_TOPICS = 100_000
MAX_BYTES = 32 << 20
_BUCKETS = 64
_MAX_LEAD_US = 1 << 62  # beyond any wrong clock; without a limit, the largest stamp could never be replaced
_EMPTY = cbor.encode(b"")


class RetainedFull(NodeError):
    """There is no room for another retained message. Nothing was published."""


@dataclass(slots=True)
class Record:
    """A retained message or its deletion. It has a signature of its own, since it outlives its batch."""

    topic: str
    payload: bytes = field(repr=False)  # encoded
    stamp: int  # microseconds since 1970, or more
    signature: bytes
    public_key: bytes
    published: float  # on this node's `clock.uptime`; an upper bound, since the time on links is unknown
    is_own: bool = False  # published here, so `published` is exact
    is_late: bool = False  # it arrived after its batch had expired from all logs
    is_delivered: bool = False  # its batch has been delivered on this node

    @property
    def live_until(self) -> float:
        """Subscriptions that began later get it as a retained message, and the others in its batch."""
        return -math.inf if self.is_late else self.published

    @property
    def is_deletion(self) -> bool:
        """Whether it is the tombstone that an empty payload leaves."""
        return self.payload == _EMPTY

    @property
    def size(self) -> int:
        """What counts against `MAX_BYTES`."""
        return len(self.topic.encode()) + len(self.payload)

    def repeats(self, other: Record | None) -> bool:
        """Whether both have the same publisher and payload."""
        return other is not None and (self.public_key, self.payload) == (other.public_key, other.payload)

    def is_authentic(self, own: Identity) -> bool:
        """Whether its publisher has signed it. `own` is this node's identity."""
        signed = _signed(self.topic, self.payload, self.stamp)
        if self.public_key == own.public_key:
            # A restarted publisher fetches all its records. Ed25519 is deterministic, and signing takes a third of the
            # time of verifying. The comparison must take constant time, or it would leak the valid signature.
            return hmac.compare_digest(own.sign(signed), self.signature)
        return Identity.verify(self.public_key, signed, self.signature)


class Retained:
    """The records by topic, with a digest for comparing them. Tombstones stay until room is needed."""

    def __init__(self, wall_clock: Callable[[], float], counts: Counter[str]) -> None:
        self.records: dict[str, Record] = {}
        self.digest = [0] * _BUCKETS  # for each bucket of topics, the XOR of the records' signature prefixes
        self._tombstones: OrderedDict[str, None] = OrderedDict()
        self._bytes = 0
        self._wall_clock = wall_clock
        self._counts = counts

    def __len__(self) -> int:
        return len(self.records) - len(self._tombstones)

    def create(self, identity: Identity, topic: str, payload: bytes, now: float) -> Record:
        """Store and return a record that replaces the topic's last. Raises RetainedFull."""
        last = self.records.get(topic)
        stamp = max(int(self._wall_clock() * 1e6), last.stamp + 1 if last else 0)
        if not self._store(record := _sign(identity, topic, payload, stamp, now)):
            raise RetainedFull(
                f"no room to retain a message for {topic[:200]!r}: the limits are {MAX_TOPICS} topics and {MAX_BYTES} "
                'bytes; delete others by publishing b"" with retain=True'
            )
        return record

    def is_newer(self, record: Record) -> bool:
        """Whether it would replace what its topic has."""
        last = self.records.get(record.topic)
        return last is None or (record.stamp, record.signature) > (last.stamp, last.signature)

    def outbid(self, identity: Identity, record: Record, pending_since: float) -> bool:
        """If `record` would replace a message published here later, raise that message's stamp and return True.

        What was published here after `pending_since` counts as later in any case.
        """
        own = self.records.get(record.topic)
        if not (own and own.is_own and min(record.published, pending_since) < own.published):
            return False
        if not (self.is_newer(record) and self._has_valid_stamp(record)):
            return False
        return self._store(_sign(identity, own.topic, own.payload, record.stamp + 1, own.published))

    def merge(self, record: Record) -> bool:
        """Store another node's record if it is newer and there is room; return whether it was stored."""
        if not self.is_newer(record):
            return False
        stored = self._has_valid_stamp(record) and self._store(record)
        self._counts["retained_refused"] += not stored
        return stored

    def differing(self, digest: list[int]) -> list[str]:
        """Return the topics that a node with this digest may lack."""
        buckets = {number for number, (own, other) in enumerate(zip(self.digest, digest, strict=True)) if own != other}
        return [topic for topic in self.records if _bucket(topic) in buckets] if buckets else []

    def _has_valid_stamp(self, record: Record) -> bool:
        return record.stamp <= int(self._wall_clock() * 1e6) + _MAX_LEAD_US

    def _store(self, record: Record) -> bool:
        """Store a record, evicting the oldest tombstones if needed. Return False if there is no room."""
        assert self.is_newer(record), "a retained message is replaced only by a later one"
        while True:
            last = self.records.get(record.topic)
            size = self._bytes + record.size - (last.size if last else 0)
            if size <= MAX_BYTES and len(self.records) + (last is None) <= MAX_TOPICS:
                break
            if not self._tombstones:
                return record.is_deletion  # the topic has no record, so the deletion succeeds without a tombstone
            self._remove(self.records[next(iter(self._tombstones))])
        if last is not None:
            self._remove(last)
        self.records[record.topic] = record
        self._account(record, 1)
        if record.is_deletion:
            self._tombstones[record.topic] = None
        return True

    def _remove(self, record: Record) -> None:
        del self.records[record.topic]
        self._tombstones.pop(record.topic, None)
        self._account(record, -1)

    def _account(self, record: Record, sign: int) -> None:
        """Update the size and the digest for an added (`sign` 1) or removed (-1) record. XOR is its own inverse."""
        self._bytes += sign * record.size
        self.digest[_bucket(record.topic)] ^= int.from_bytes(record.signature[:7], "big")


def _bucket(topic: str) -> int:
    return zlib.crc32(topic.encode()) % _BUCKETS


def _sign(identity: Identity, topic: str, payload: bytes, stamp: int, published: float) -> Record:
    signature = identity.sign(_signed(topic, payload, stamp))
    return Record(topic, payload, stamp, signature, identity.public_key, published, is_own=True)


def _signed(topic: str, payload: bytes, stamp: int) -> bytes:
    return b"peercore topics retained 1" + cbor.encode((topic, payload, stamp))
