"""Both settings of every option of the DistributedRegistry, and `compat="v1.2"`."""

import itertools
from datetime import timedelta

import pytest
from registry_nodes import NOW, NOW_MS, Recorder, entry, gossip, ids, make, moment, rejected, state, wire

from peercore.services.distributed_registry import EntryStatus, RegistryEntry

V1_2 = "v1.2"


async def register(registry, entity_id="x", **options):
    return await registry.register_local(entity_id, entity_id.upper(), options.get("endpoint", "http://here"), ["cap"])


def digests(sent):
    return [(node, message) for node, message in sent if message["type"] == "gossip_digest"]


# -- winner rule


THREE = [
    wire(endpoint="http://1", node_id="b", vector_clock={"a": 1}, hlc=[1, 1]),
    wire(endpoint="http://2", node_id="b", vector_clock={"c": 2}, hlc=[1, 0]),
    wire(endpoint="http://3", node_id="b", vector_clock={"a": 2}, hlc=[0, 0]),
]
"""Vector clock and HLC disagree: which one wins depends on the order in v1.2."""


def winners(**options):
    found = set()
    for order in itertools.permutations(THREE):
        registry = make(**options)
        for each in order:
            gossip(registry, each)
        found.add(registry.get_entry("x").endpoint)
    return found


def test_decision_winner_rule_is_a_join():
    assert winners() == {"http://1"}


@pytest.mark.parametrize("options", [{"merge_policy": V1_2}, {"compat": V1_2}])
def test_decision_winner_rule_of_v1_2(options):
    assert len(winners(**options)) > 1


def test_decision_winner_rule_join_beside_compat():
    assert winners(compat=V1_2, merge_policy="join") == {"http://1"}


def test_decision_winner_rule_the_larger_key_wins_whole():
    """Content, version and heartbeat of the winner, however old it says they are."""
    registry = make()
    gossip(registry, wire(hlc=[1, 0], version=9, signature="s", public_key="k"))
    gossip(registry, wire(hlc=[2, 0], version=1, last_heartbeat=moment(NOW - 50).isoformat(), endpoint="http://new"))
    found = registry.get_entry("x")
    assert (found.endpoint, found.version, found.signature, found.public_key) == ("http://new", 1, None, None)
    assert found.last_heartbeat == moment(NOW - 50)


@pytest.mark.parametrize(
    ("larger", "smaller"),
    [
        ({"hlc": [2, 0]}, {"hlc": [1, 9], "vector_clock": {"a": 9}, "node_id": "z"}),
        ({"hlc": [1, 1]}, {"hlc": [1, 0], "vector_clock": {"a": 9}, "node_id": "z"}),
        ({"vector_clock": {"a": 2, "b": 2}}, {"vector_clock": {"c": 3}, "node_id": "z"}),
        ({"node_id": "é"}, {"node_id": "z"}),
        ({"node_id": "aa"}, {"node_id": "a"}),
    ],
)
def test_decision_winner_rule_the_parts_of_the_key_in_their_order(larger, smaller):
    for first, second in itertools.permutations([wire(**larger), wire(**smaller)]):
        registry = make()
        gossip(registry, first, second)
        assert state(registry) == {"x": wire(**larger)}


@pytest.mark.parametrize(
    ("one", "other", "both"),
    [
        ({"version": 3}, {"version": 7}, {"version": 7}),
        ({"signature": None}, {"signature": ""}, {"signature": ""}),
        ({"signature": "a"}, {"signature": "b"}, {"signature": "b"}),
        ({"version": 3, "signature": "a"}, {"version": 2}, {"version": 3, "signature": "a"}),
        (
            {"last_heartbeat": moment(NOW - 9).isoformat(), "version": 9},
            {"last_heartbeat": moment(NOW - 3).isoformat()},
            {"last_heartbeat": moment(NOW - 3).isoformat(), "version": 9},
        ),
    ],
)
def test_decision_winner_rule_of_equal_keys_the_newest_of_each_survives(one, other, both):
    for first, second in itertools.permutations([wire(**one), wire(**other)]):
        registry = make()
        gossip(registry, first, second)
        assert state(registry) == {"x": wire(**both)}
        merged = RegistryEntry.from_dict(first).merge(RegistryEntry.from_dict(second))
        assert merged.to_dict() == wire(**both)


# -- what merging returns


def test_decision_merge_result_is_true_if_the_state_changed():
    registry = make()
    assert registry.merge_entry(entry(hlc=[1, 0])) is True
    assert registry.merge_entry(entry(hlc=[1, 0])) is False
    assert registry.merge_entry(entry(hlc=[1, 0], version=2)) is True
    assert registry.merge_entry(entry(hlc=[0, 0])) is False
    assert registry.merge_entry(registry.get_entry("x")) is False


def test_decision_merge_result_of_v1_2_is_true_if_the_incoming_was_picked():
    registry = make(merge_policy=V1_2)
    first, same = entry(hlc=[1, 0]), entry(hlc=[1, 0])
    assert registry.merge_entry(first) is True
    assert registry.get_entry("x") is first
    assert registry.merge_entry(same) is True
    assert registry.get_entry("x") is same
    assert registry.merge_entry(entry(hlc=[0, 0])) is False
    assert registry.get_entry("x") is same
    assert first.endpoint == "http://x"
    check_answers(registry)


def test_decision_merge_result_may_be_a_new_object_or_one_of_the_two():
    one, other = entry(version=9), entry(last_heartbeat=moment(NOW + 1).isoformat())
    both = one.merge(other)
    assert both is not one
    assert both is not other
    assert (both.version, both.last_heartbeat) == (9, moment(NOW + 1))
    assert (one.version, one.last_heartbeat, other.version) == (9, moment(), 1)
    assert one.merge(other, merge_policy=V1_2) is other
    assert other.merge(one, merge_policy=V1_2) is one
    newer = entry(hlc=[1, 0])
    assert one.merge(newer) is newer.merge(one) is newer


# -- restarts


async def test_decision_restart_goes_on_where_others_remember():
    registry = make()
    gossip(registry, wire("other", node_id="here", version=9, vector_clock={"here": 9}, hlc=[NOW_MS - 1, 0]))
    assert (await register(registry)).version == 10


@pytest.mark.parametrize("options", [{"restart_safe": False}, {"compat": V1_2}])
async def test_decision_restart_anew(options):
    registry = make(**options)
    gossip(registry, wire("other", node_id="here", version=9, vector_clock={"here": 9}, hlc=[NOW_MS - 1, 0]))
    made = await register(registry)
    assert (made.version, made.vector_clock.clocks["here"]) == (1, 1)


# -- wire format


async def test_decision_wire_format_has_the_public_key():
    registry = make()
    sent = Recorder(registry)
    registry._entries["x"] = signed = entry(signature="s", public_key="k")
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    ((_, message),) = sent.sent
    assert list(message["entries"][0]) == [*wire(), "public_key"]
    assert list(signed.to_dict()) == [*wire(), "public_key"]
    assert list(signed.to_dict(public_key=False)) == list(wire())


@pytest.mark.parametrize("options", [{"emit_public_key": False}, {"compat": V1_2}])
async def test_decision_wire_format_without_it(options):
    registry = make(**options)
    sent = Recorder(registry)
    registry._entries["x"] = entry(signature="s", public_key="k")
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    ((_, message),) = sent.sent
    assert list(message["entries"][0]) == list(wire())
    assert list(registry.wire_entries()[0]) == list(wire())


# -- digest


async def test_decision_digest_has_stamps_beside_the_versions():
    registry = make()
    sent = Recorder(registry)
    await register(registry)
    await registry._do_gossip_round()
    ((_, message),) = sent.sent
    assert list(message) == ["type", "digest", "round", "stamps"]
    assert (message["digest"], message["round"]) == ({"x": 1}, 1)
    assert isinstance(message["stamps"]["sketch"], str)


@pytest.mark.parametrize("options", [{"extended_digest": False}, {"compat": V1_2}])
async def test_decision_digest_without_stamps_and_those_of_others_are_not_read(options):
    registry = make(**options)
    sent = Recorder(registry)
    await register(registry)
    await registry._do_gossip_round()
    assert sent.take() == [("here", {"type": "gossip_digest", "digest": {"x": 1}, "round": 1})]
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {"x": 1}, "stamps": {"all": True}})
    assert (sent.sent, rejected(registry)) == ([], {})


# -- first argument of callbacks, fan-out


@pytest.mark.parametrize("overridden", [False, True])
async def test_decision_callback_argument_is_the_destination(overridden):
    registry = make()
    if overridden:
        registry.get_digest = dict
    sent = Recorder(registry)
    registry._known_nodes.add("there")
    await registry._do_gossip_round()
    assert [node for node, _ in digests(sent.sent)] == ["there"]


@pytest.mark.parametrize("options", [{"digest_target": "self"}, {"compat": V1_2}])
async def test_decision_callback_argument_may_be_the_own_id(options):
    registry = make(**options)
    sent = Recorder(registry)
    for number in range(5):
        registry._known_nodes.add(f"n{number}")
    await registry._do_gossip_round()
    assert [node for node, _ in digests(sent.take())] == ["here"]
    registry._entries["x"] = entry()
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    assert [node for node, _ in sent.take()] == ["there"]


@pytest.mark.parametrize(("peers", "expected"), [(1, 1), (3, 3), (5, 5), (100, 5), (0, 5)])
async def test_decision_fan_out(peers, expected):
    registry = make(max_gossip_peers=peers)
    sent = Recorder(registry)
    for number in range(5):
        registry._known_nodes.add(f"n{number}")
    await registry._do_gossip_round()
    assert len({node for node, _ in digests(sent.sent)}) == expected


# -- what is removed, what is shown


async def test_decision_own_expired_entries_are_removed():
    registry = make()
    await register(registry)
    registry._clock.advance(121)
    assert registry.cleanup_expired() == 1
    assert list(registry._entries) == []


@pytest.mark.parametrize("options", [{"keep_own_expired": True}, {"compat": V1_2}])
async def test_decision_own_expired_entries_may_be_kept(options):
    registry = make(**options)
    await register(registry)
    gossip(registry, wire("foreign"))
    registry._clock.advance(121)
    assert registry.cleanup_expired() == 1
    assert list(registry._entries) == ["x"]
    assert registry.get_entry("x") is None
    assert registry.update_heartbeat("x")
    assert ids(registry.get_all_entries()) == ["x"]


def test_decision_tombstones_are_hidden():
    registry = make()
    gossip(registry, wire("dead", status="tombstone", hlc=[NOW_MS, 0]), wire("alive"))
    assert registry.get_entry("dead") is None
    assert ids(registry.find_by_capability("cap")) == ids(registry.get_all_entries()) == ["alive"]


@pytest.mark.parametrize("options", [{"show_tombstones": True}, {"compat": V1_2}])
def test_decision_tombstones_may_be_shown(options):
    registry = make(**options)
    gossip(registry, wire("dead", status="tombstone", hlc=[NOW_MS, 0]), wire("alive"))
    assert registry.get_entry("dead").status is EntryStatus.TOMBSTONE
    assert ids(registry.find_by_capability("cap")) == ids(registry.get_all_entries()) == ["dead", "alive"]
    assert registry.get_stats()["total_entries"] == 2


# -- live objects


def test_decision_live_objects():
    registry = make()
    gossip(registry, wire())
    found = registry.get_entry("x")
    found.last_heartbeat = moment(NOW - 200)
    assert registry.get_entry("x") is None
    assert registry.cleanup_expired() == 1


def test_decision_live_objects_or_copies():
    registry = make(copy_on_read=True)
    gossip(registry, wire())
    for found in (registry.get_entry("x"), registry.get_all_entries()[0], registry.find_by_capability("cap")[0]):
        found.last_heartbeat = moment(NOW - 200)
        found.capabilities.append("new")
        found.vector_clock.clocks["new"] = 1
        found.endpoint = "http://elsewhere"
    assert state(registry) == {"x": wire()}
    assert registry.get_entry("x") is not registry.get_entry("x")
    assert registry.find_by_capability("new") == []


# -- time zones and drift


def test_decision_missing_timezone():
    naive = wire(last_heartbeat="2027-01-15T08:00:00")
    for registry, taken in ((make(), True), (make(reject_naive=True), False), (make(compat=V1_2), True)):
        gossip(registry, naive)
        assert (registry.get_entry("x") is not None) is taken


@pytest.mark.parametrize(
    ("options", "taken"),
    [({}, False), ({"max_clock_drift": None}, True), ({"compat": V1_2, "max_clock_drift": None}, True)],
)
def test_decision_clock_drift(options, taken):
    registry = make(**options)
    gossip(registry, wire(hlc=[NOW_MS + 10**9, 0], last_heartbeat=(moment() + timedelta(days=9)).isoformat()))
    assert (registry.get_entry("x") is not None) is taken


# -- the options themselves


@pytest.mark.parametrize(
    "options",
    [
        {"merge_policy": "newest"},
        {"digest_target": "all"},
        {"compat": "v1.1"},
        {"max_clock_drift": -1},
        {"max_clock_drift": float("nan")},
        {"max_entries": 0},
        {"max_bytes": 0},
        {"max_message_entries": 0},
    ],
)
def test_decision_options_that_mean_nothing(options):
    with pytest.raises(ValueError, match=next(iter(options))):
        make(**options)


def test_decision_options_are_keyword_only():
    from peercore.services.distributed_registry import DistributedRegistry

    with pytest.raises(TypeError):
        DistributedRegistry("here", None, 30, 300, 3, 60, 600, "join")


def test_decision_signature_check_needs_somebody_who_does_it():
    with pytest.raises(ValueError, match="validator"):
        make(require_signatures=True)


def check_answers(registry):
    """The queries agree with the stored entries, whatever the options."""
    assert ids(registry.get_all_entries()) == list(registry._entries)
    assert registry.get_all_entries() == list(registry._entries.values())
