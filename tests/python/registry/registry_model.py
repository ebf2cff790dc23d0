"""The distributed registry in a few lines of Python over a dict: the model that tests compare with."""

import hashlib
import struct
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from registry_nodes import EPOCH, EXPIRE_AFTER_S

DRIFT_S = 60
TOMBSTONE_TTL_S = 600


@dataclass
class Item:
    """What is known of one entity."""

    entity_id: str
    endpoint: str
    capabilities: list
    registered_at: datetime
    last_heartbeat: datetime
    version: int
    node_id: str
    signature: str | None
    status: str
    clock: dict
    hlc: tuple

    @classmethod
    def of(cls, entry):
        """What an entry object holds."""
        return cls(
            *(entry.entity_id, entry.endpoint, list(entry.capabilities), entry.registered_at, entry.last_heartbeat),
            *(entry.version, entry.node_id, entry.signature, entry.status.value, dict(entry.vector_clock.clocks)),
            tuple(entry.hlc),
        )

    def comparable(self):
        return replace(self, clock={node: count for node, count in self.clock.items() if count})

    def is_expired(self, now):
        return self.status == "active" and now - self.last_heartbeat > timedelta(seconds=EXPIRE_AFTER_S)

    def is_over(self, now):
        stamp = EPOCH + timedelta(milliseconds=self.hlc[0])
        removed = min(max(self.last_heartbeat, stamp), stamp + timedelta(seconds=EXPIRE_AFTER_S))
        return self.status == "tombstone" and removed + timedelta(seconds=TOMBSTONE_TTL_S) < now


def _text(value):
    encoded = value.encode()
    return struct.pack(">I", len(encoded)) + encoded


def _time(value):
    return struct.pack(">qq", (value - EPOCH) // timedelta(microseconds=1), int(value.utcoffset().total_seconds()))


def content_digest(item):
    """SHA-256 of what docs/internals/formats/registry_gossip.md calls content."""
    clock = sorted((node.encode(), count) for node, count in item.clock.items() if count)
    return hashlib.sha256(
        b"\x01"
        + b"".join(map(_text, (item.entity_id, item.entity_id.upper(), item.endpoint)))
        + struct.pack(">I", len(item.capabilities))
        + b"".join(map(_text, item.capabilities))
        + _time(item.registered_at)
        + _text(item.node_id)
        + (b"\x01" if item.status == "tombstone" else b"\x00")
        + struct.pack(">I", len(clock))
        + b"".join(struct.pack(">I", len(node)) + node + struct.pack(">q", count) for node, count in clock)
        + struct.pack(">qq", *item.hlc)
    ).digest()


def join(mine, theirs):
    """The state that holds."""

    def key(item):
        return item.hlc, sum(item.clock.values()), item.node_id.encode(), content_digest(item)

    if key(mine) != key(theirs):
        return max(mine, theirs, key=key)
    return replace(
        mine,
        last_heartbeat=max(mine.last_heartbeat, theirs.last_heartbeat),
        version=max(mine.version, theirs.version),
        signature=max(mine.signature, theirs.signature, key=lambda text: (text is not None, text or "")),
    )


@dataclass
class Model:
    """One node's entries in the order of insertion."""

    node_id: str
    items: dict = field(default_factory=dict)
    refused: dict = field(default_factory=dict)
    made_here: set = field(default_factory=set)
    defended: dict = field(default_factory=dict)
    defended_before: set = field(default_factory=set)

    def merge(self, item, now):
        """Take in what arrives; whether the stored state changed."""
        latest = now + timedelta(seconds=DRIFT_S)
        latest_ms = (latest - EPOCH) // timedelta(milliseconds=1)
        if item.hlc[0] > latest_ms:
            return self._refuse("stamp_ahead")
        if item.last_heartbeat > latest:
            return self._refuse("heartbeat_ahead")
        known = self.items.get(item.entity_id)
        is_ahead = known is not None and (known.hlc[0] > latest_ms or known.last_heartbeat > latest)
        outdated = is_ahead and item.entity_id not in self.made_here
        result = item if known is None or outdated else join(known, item)
        if known is not None and self._needs_new_stamps(known, item, result, now):
            self.defended[item.entity_id] = item.hlc
            return True
        if result is item and known is not None:
            if self._is_earlier_life(known, item):
                self.defended[item.entity_id] = item.hlc
                self.defended_before.add(item.entity_id)
                return True
            self.made_here.discard(item.entity_id)
        self.items[item.entity_id] = replace(result, capabilities=list(result.capabilities), clock=dict(result.clock))
        return known is None or result.comparable() != known.comparable()

    def _needs_new_stamps(self, known, item, result, now):
        """Whether what this node made would lose at v1.2 nodes, or to the tombstone of the instance it replaced."""
        if item.entity_id not in self.made_here or known.node_id != self.node_id:
            return False
        mine, theirs = known.comparable().clock, item.comparable().clock
        if item.node_id == self.node_id:
            return result is known and mine != theirs and all(theirs.get(node, 0) >= mine[node] for node in mine)
        return (
            result is item
            and (known.status, item.status) == ("active", "tombstone")
            and not known.is_expired(now)
            and (item.registered_at < known.registered_at or theirs.get(self.node_id, 0) < mine.get(self.node_id, 0))
        )

    def _is_earlier_life(self, known, item):
        """What this node made in this life is stamped anew when a copy of an earlier registration would win.

        The first time it may be up to a minute later, by a clock that was ahead.
        """
        ahead = item.registered_at - known.registered_at
        return (
            item.entity_id in self.made_here
            and known.node_id == item.node_id == self.node_id
            and (
                ahead < timedelta(0)
                or (item.entity_id not in self.defended_before and ahead.total_seconds() <= DRIFT_S)
            )
        )

    def remove(self, entity_id):
        del self.items[entity_id]
        self.made_here.discard(entity_id)
        self.defended_before.discard(entity_id)

    def _refuse(self, reason):
        self.refused[reason] = self.refused.get(reason, 0) + 1
        return False

    def own(self, entity_id):
        """The entry of an agent of this node that is not withdrawn, or None."""
        item = self.items.get(entity_id)
        return item if item is not None and item.node_id == self.node_id and item.status == "active" else None

    def heartbeat(self, entity_id, now):
        item = self.own(entity_id)
        if item is None:
            return False
        if item.last_heartbeat < now or item.last_heartbeat > now + timedelta(seconds=DRIFT_S):
            item.last_heartbeat = now
        item.version += item.signature is None
        return True

    def cleanup(self, now):
        gone = [each for each in self.items.values() if each.is_expired(now) or each.is_over(now)]
        for each in gone:
            self.remove(each.entity_id)
        return sum(each.status == "active" for each in gone)

    def shared(self, now):
        """Copies of what other nodes are told."""
        return [replace(each) for each in self.items.values() if not each.is_expired(now) and not each.is_over(now)]


def exchange(one, other, now):
    """Both know afterwards what either has told."""
    before = one.shared(now)
    for each in other.shared(now):
        one.merge(each, now)
    for each in before:
        other.merge(each, now)
