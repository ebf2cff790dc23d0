"""The signed records in which nodes announce their addresses and agents. No sockets or clocks."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from peercore import cbor
from peercore.identity import Identity, peer_id_of

LIFETIME_S = 45.0
"""Of a record that is not renewed."""
MAX_RECORD_BYTES = 1 << 20
MAX_TOTAL_BYTES = 16 << 20
MAX_ADDRESSES = 32

_MIN_COST = 4096  # so that the limit on bytes is one of 4,096 records too
_CONTEXT = b"peercore agents record 1"
_KEY_BYTES, _HEADER_BYTES = 32, 96


@dataclass
class Peer:
    """Another node: its id, where it listens ("" if nowhere), and its agents with their capabilities."""

    node_id: str
    address: str = ""
    agents: dict[str, list[str]] = field(default_factory=dict)


@dataclass
class Record:
    """What a node has said about itself."""

    node_id: str
    version: int
    addresses: list[str]
    agents: dict[str, list[str]] | None
    """None: the node has stopped."""
    signed: bytes
    expires: float = 0.0
    source: str = ""
    """The neighbour that brought it."""

    @property
    def cost(self) -> int:
        """What it counts against `MAX_TOTAL_BYTES`."""
        return max(len(self.signed), _MIN_COST)


def is_agent_name(name: object) -> bool:
    """Return whether it can stand between the ":" and the "/" of a method."""
    return isinstance(name, str) and 0 < len(name) <= 255 and name.isprintable() and not {":", "/"} & set(name)


def sign(identity: Identity, version: int, addresses: list[str], agents: dict[str, list[str]] | None) -> bytes:
    """Return a record as it travels."""
    body = cbor.encode([version, addresses[:MAX_ADDRESSES], agents])
    return identity.public_key + identity.sign(_CONTEXT + body) + body


def verify(signed: bytes) -> Record | None:
    """Return the record, or None if it is forged, malformed or too large."""
    key, signature, body = signed[:_KEY_BYTES], signed[_KEY_BYTES:_HEADER_BYTES], signed[_HEADER_BYTES:]
    if len(signed) > MAX_RECORD_BYTES or not Identity.verify(key, _CONTEXT + body, signature):
        return None
    try:
        content = cbor.decode(body)
    except ValueError:
        return None
    match content:
        case [int(version), addresses, dict() | None as agents, *_] if _is_texts(addresses):
            if all(is_agent_name(name) and _is_texts(offered) for name, offered in (agents or {}).items()):
                return Record(peer_id_of(key), version, addresses[:MAX_ADDRESSES], agents, signed)
    return None


def _is_texts(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)


class Records:
    """The newest record of each node, until it expires."""

    def __init__(self) -> None:
        self.by_node: dict[str, Record] = {}
        self._by_source: dict[str, dict[str, Record]] = {}
        self._costs: Counter[str] = Counter()
        self._cost = 0

    def add(self, signed: bytes, age: float, source: str, now: float) -> Record | None:
        """Keep a record that was signed `age` seconds ago, and return it if it is news."""
        if len(signed) < _HEADER_BYTES or not 0 <= age < LIFETIME_S:
            return None
        known = self.by_node.get(peer_id_of(signed[:_KEY_BYTES]))
        if (known and known.signed == signed) or (record := verify(signed)) is None:
            return None
        if known:
            if record.version <= known.version:
                return None
            self._remove(known)
        record.expires, record.source = now + LIFETIME_S - age, source
        self.by_node[record.node_id] = self._by_source.setdefault(source, {})[record.node_id] = record
        self._costs[source] += record.cost
        self._cost += record.cost
        while self._cost > MAX_TOTAL_BYTES:
            self._evict()
        return self.by_node.get(record.node_id)

    def expire(self, now: float) -> list[Record]:
        """Remove and return the records that were not renewed."""
        expired = [record for record in self.by_node.values() if record.expires <= now]
        for record in expired:
            self._remove(record)
        return expired

    def _evict(self) -> None:
        """Keys cost nothing, so the neighbour that has brought the most loses its latest."""
        self._remove(next(reversed(self._by_source[self._costs.most_common(1)[0][0]].values())))

    def _remove(self, record: Record) -> None:
        del self.by_node[record.node_id], self._by_source[record.source][record.node_id]
        self._cost -= record.cost
        self._costs[record.source] -= record.cost
        if not self._costs[record.source]:
            del self._costs[record.source], self._by_source[record.source]
