"""Distributed registries on a clock that the test moves, entries for them, and the messages between them."""

import json
from datetime import UTC, datetime, timedelta

from manual_clock import ManualClock

from peercore.services.distributed_registry import DistributedRegistry, EntryStatus, RegistryEntry

NOW = 1_800_000_000.0
NOW_MS = int(NOW) * 1000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
EXPIRE_AFTER_S = 120


def moment(seconds=NOW):
    """The datetime of so many seconds since the epoch."""
    return EPOCH + timedelta(seconds=seconds)


def make(node_id="here", clock=None, **options):
    """A registry at NOW, or on the given clock; `registry._clock.advance` moves it."""
    return DistributedRegistry(node_id, clock=clock or ManualClock(NOW), **options)


def wire(entity_id="x", **fields):
    """An entry's wire form: as of NOW, of node "there", with the smallest of stamps."""
    return {
        "entity_id": entity_id,
        "entity_name": entity_id.upper(),
        "endpoint": f"http://{entity_id}",
        "capabilities": ["cap"],
        "registered_at": moment().isoformat(),
        "last_heartbeat": moment().isoformat(),
        "version": 1,
        "node_id": "there",
        "signature": None,
        "status": "active",
        "vector_clock": {},
        "hlc": [0, 0],
        **fields,
    }


def entry(entity_id="x", **fields):
    """The same as an object."""
    return RegistryEntry.from_dict(wire(entity_id, **fields))


def without(fields, *names):
    """A copy of a dict that lacks some keys."""
    return {name: value for name, value in fields.items() if name not in names}


def gossip(registry, *entries, sender="there"):
    """Let entries (or wire forms) arrive from another node."""
    listed = [each.to_dict() if isinstance(each, RegistryEntry) else each for each in entries]
    registry.on_gossip(sender, {"type": "gossip_entries", "entries": listed})


def ids(entries):
    return [each.entity_id for each in entries]


def rejected(registry):
    return registry.get_stats()["rejected"]


def over_the_wire(message):
    """What a transport makes of it: JSON text in between."""
    return json.loads(json.dumps(message))


def state(registry):
    """Every stored entry's wire form by id, whatever state it is in."""
    return {entity_id: each.to_dict() for entity_id, each in registry._entries.items()}


def expect_refused(fields, reason, **options):
    """It is counted, both as gossip and as an object; what was known stays, and the registry goes on."""
    registry = make(**options)
    gossip(registry, wire("good", hlc=[1, 0]))
    before = state(registry)
    gossip(registry, fields)
    assert rejected(registry) == {reason: 1}
    assert state(registry) == before
    gossip(registry, fields, wire("better", hlc=[1, 0]))
    assert rejected(registry) == {reason: 2}
    assert ids(registry.get_all_entries()) == ["good", "better"]
    assert registry.cleanup_expired() == 0
    check(registry)


class Recorder:
    """A gossip callback that keeps what it is given."""

    def __init__(self, registry):
        self.sent = []
        registry.add_gossip_callback(self)

    def __call__(self, node_id, message):
        self.sent.append((node_id, message))

    def take(self):
        """What was sent since the last time."""
        taken, self.sent = self.sent, []
        return taken


def check(registry):
    """Assert that every answer is what a scan over the stored entries gives."""
    now = moment(registry._clock())
    stored = dict(registry._entries.items())
    assert list(stored) == ids(stored.values()) == list(registry._entries)
    assert len(registry._entries) == len(stored)
    shared = [each for each in stored.values() if not _expired(each, now)]
    shown = [each for each in shared if each.status is EntryStatus.ACTIVE]
    assert ids(registry.get_all_entries()) == ids(shown)
    assert [each is stored[each.entity_id] for each in registry.get_all_entries()] == [True] * len(shown)
    assert registry.get_digest() == {each.entity_id: each.version for each in shared}
    assert sorted(registry.get_digest()) == sorted(ids(registry.get_entries_since({})))
    assert registry.wire_entries() == [each.to_dict() for each in shared]
    for name in {name for each in stored.values() for name in each.capabilities} | {"cap", ""}:
        assert ids(registry.find_by_capability(name)) == [each.entity_id for each in shown if name in each.capabilities]
    found = {entity_id: registry.get_entry(entity_id) for entity_id in stored}
    assert list(filter(None, found.values())) == shown
    _check_stats(registry, stored.values(), shared)
    assert sketch_of(registry) == _sketch_of_copies(registry, stored.values())


def _expired(each, now):
    return each.status is EntryStatus.ACTIVE and now - each.last_heartbeat > timedelta(seconds=EXPIRE_AFTER_S)


def _check_stats(registry, stored, shared):
    active = [each for each in stored if each.status is EntryStatus.ACTIVE]
    local = [each for each in active if each.node_id == registry.node_id]
    stats = registry.get_stats()
    assert stats["total_entries"] == len(active)
    assert stats["tombstones"] == len(stored) - len(active)
    assert (stats["local_entries"], stats["remote_entries"]) == (len(local), len(active) - len(local))
    assert stats["expired_entries"] == len(stored) - len(shared)
    assert stats["known_nodes"] == len(registry._known_nodes)


def sketch_of(registry):
    """The text of what it compares with other nodes."""
    _, message = registry._table.anti_entropy(registry._clock(), 0)[0]
    return message["stamps"]["sketch"]


def _sketch_of_copies(registry, stored):
    other = make(registry.node_id, registry._clock, tombstone_ttl=registry.tombstone_ttl)
    for each in stored:
        other._entries[each.entity_id] = RegistryEntry.from_dict(each.to_dict())
    return sketch_of(other)
