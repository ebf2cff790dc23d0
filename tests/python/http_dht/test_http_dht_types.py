"""Ids, buckets, the table and the store, without a network."""

import hashlib
import json
import random
import time
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peercore import Identity
from peercore.http_dht import records, store
from peercore.services import dht
from peercore.services.dht_node import KBucket, NodeID, NodeInfo, RoutingTable, ValueEntry
from peercore.services.kademlia_dht import PeerInfo

pytestmark = pytest.mark.integration

SAMPLES = Path(__file__).parents[2] / "data/http_dht"


def contact(number):
    return NodeInfo(NodeID(number), "127.0.0.1", 1)


def test_ids():
    assert NodeID("a").bytes == hashlib.sha1(b"a").digest() == dht.compute_dht_key("a")
    assert NodeID("a") == dht.NodeID.from_entity("a") == NodeID.from_hex(NodeID("a").hex) != NodeID()
    assert (NodeID(b"ab").bytes, NodeID(b"x" * 32).bytes, NodeID(258).hex) == (b"ab", b"x" * 20, "0" * 37 + "102")
    assert [NodeID(each).bit_length() for each in (0, 1, 8, 2**159)] == [0, 0, 3, 159]
    assert NodeID(5).distance_bytes(NodeID(3)) == NodeID(6).bytes
    assert sorted({NodeID(2), NodeID(1), NodeID(2)}) == [NodeID(1), NodeID(2)]
    assert str(NodeID("a")) == NodeID("a").hex[:16]


def test_records_survive_json():
    for each in (
        contact(1),
        dht.NodeInfo(NodeID(), "::1", 1, capabilities=["c"], public_key="k"),
        ValueEntry(b"k", b"v", publisher_id=NodeID()),
        dht.DHTValue(b"k", b"v", ttl=5),
        PeerInfo("p", "e", "k", ["c"], metadata={"m": 1}),
    ):
        assert type(each).from_dict(json.loads(json.dumps(each.to_dict()))) == each
    assert list(contact(1).to_dict()) == ["node_id", "host", "port", "last_seen"]
    assert contact(1).last_seen.tzinfo is ValueEntry(b"k", b"v").expiration.tzinfo is None


@pytest.mark.parametrize("zone", [None, timezone(timedelta(hours=9))])
def test_ages_with_and_without_an_offset(zone):
    then = (datetime.now(zone or UTC) - timedelta(minutes=1)).replace(tzinfo=zone)
    assert ValueEntry(b"k", b"v", expiration=then).is_expired()
    assert [dht.DHTValue(b"k", b"v", then, ttl=ttl).is_expired() for ttl in (50, 500)] == [True, False]
    assert [PeerInfo("p", "e", "k", last_seen=then).is_stale(limit) for limit in (50, 500)] == [True, False]


def test_a_bucket_has_the_newest_first():
    bucket, (one, two, three) = KBucket(0, 159, k=2), map(contact, (1, 2**100, 3))
    assert [bucket.add_node(each) for each in (one, two, three, one)] == [True, True, False, True]
    assert (bucket.nodes, bucket.get_least_recently_seen(), bucket.is_full()) == ([one, two], two, True)
    assert (one in bucket, one.node_id in bucket, three in bucket) == (True, True, False)
    halves = [(half.min_distance, half.max_distance, half.nodes) for half in bucket.split()]
    assert halves == [(0, 79, [one]), (80, 159, [two])]
    assert [bucket.remove_node(one.node_id) for _ in range(2)] == [True, False]


@pytest.mark.parametrize("own", [0, 5, 2**160 - 1, NodeID("a").int])
def test_a_table_splits_by_distance_and_keeps_all_near_contacts(own):
    table, generator = RoutingTable(NodeID(own)), random.Random(own)
    assert [(each.min_distance, each.max_distance) for each in table.buckets] == [(0, 159)]
    assert table.add_node(contact(own))
    assert (table.get_all_nodes(), table.get_bucket_index(0)) == ([], -1)
    distances = [generator.getrandbits(160) for _ in range(3000)] + list(range(1, 32))
    kept = [own ^ each for each in distances if table.add_node(contact(own ^ each))]
    assert [each.node_id.int ^ own for each in table.find_closest(table.node_id, 100)][:50] == sorted(distances)[:50]
    for index, bucket in enumerate(table.buckets):
        assert len(bucket.nodes) <= 20
        for distance in (each.distance_to(table.node_id) for each in bucket.nodes):
            assert bucket.is_in_range(distance.bit_length() - 1)
            assert table.get_bucket_index(distance) == index
    target = NodeID(generator.getrandbits(160))
    assert [each.node_id.int for each in table.find_closest(target)] == sorted(kept, key=target.int.__xor__)[:20]
    assert [table.remove_node(NodeID(kept[0])) for _ in range(2)] == [True, False]
    assert table.get_stats()["total_nodes"] == len(kept) - 1


def test_a_flood_evicts_only_its_own(monkeypatch):
    monkeypatch.setattr(store, "MAX_SOURCE_BYTES", 10_000)
    monkeypatch.setattr(store, "MAX_TOTAL_BYTES", 25_000)
    values = store.ValueStore()
    values.put(ValueEntry(b"own", b"v" * 4000), store.OWN)
    values.put(ValueEntry(b"honest", b"v"), "honest")
    values.put(ValueEntry(b"honest", b"v"), "0")
    for number in range(500):
        assert values.put(ValueEntry(b"%d" % number, b"v" * 400), str(number // 100))
    assert {b"own", b"honest", b"499"} <= values.entries.keys()
    assert 20 < len(values.entries) < 28


def test_a_signed_record_yields_only_to_its_owners_newer_one(monkeypatch):
    owner, key, record = Identity.create(), records.peer_key("p"), PeerInfo("p", "e", "k").to_dict()
    first, second, third = (records.sign(record, owner, number, 60) for number in (1, 2, 3))
    foreign = records.sign(record, Identity.create(), 9, 60)
    moved = records.sign(record | {"peer_id": "q"}, owner, 9, 60)
    for bad in (first, foreign, moved, third.replace(b'"e"', b'"x"'), third + b" ", json.dumps(record).encode(), b"x"):
        assert records.successor(key, second, bad) is None
        assert records.best(key, [ValueEntry(key, second), ValueEntry(key, bad)]) == second
    assert records.successor(key, second, third) == third
    later = time.time() + 61
    monkeypatch.setattr(time, "time", lambda: later)
    assert records.successor(key, second, foreign) == foreign


def test_pages_merge_within_what_the_wire_carries():
    key, page = records.listing("c", "first")
    others = [value for n in range(2000) for at, value in [records.listing("c", f"{n:064}")] if at == key]
    assert len(records.read_page(key, records.successor(key, page, others[0]))["peers"]) == 2
    for value in others:
        page = records.successor(key, page, value)
    assert 3700 < len(page) <= 3900
    assert records.successor(key, page, b"x") is None


def test_the_kept_samples_are_read(monkeypatch):
    sample = json.loads((SAMPLES / "values_1.json").read_text())
    monkeypatch.setattr(time, "time", lambda: sample["at"])
    assert records.claim_of(records.peer_key("alice"), sample["record"].encode()).number == 7
    assert list(records.read_page(bytes.fromhex(sample["page_key"]), sample["page"].encode())["peers"]) == ["alice"]


JSON = st.recursive(
    st.none() | st.integers() | st.floats() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["key", "version", "expires"]), inner),
    max_leaves=4,
)


@given(st.sampled_from(["signed", "signature", "peer_id", "version", "capability", "page", "peers"]), JSON)
def test_damaged_values_raise_nothing(field, content):
    signed = records.sign(PeerInfo("p", "e", "k").to_dict(), Identity.from_seed(bytes(32)), 1, 60)
    for key, value in ((records.peer_key("p"), signed), records.listing("c", "p")):
        damaged = json.dumps(json.loads(value) | {field: content}).encode()
        kept = records.successor(key, value, damaged) or value
        assert kept == signed or "p" in records.read_page(key, kept)["peers"]
