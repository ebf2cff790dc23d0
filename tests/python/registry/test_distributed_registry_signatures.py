"""The signature check of the DistributedRegistry: off without a validator, else fail closed."""

import asyncio
import copy
import json

import pytest
from registry_baseline import baseline
from registry_nodes import check, gossip, make, over_the_wire, rejected, wire

from peercore import Identity
from peercore.services.distributed_registry import DistributedRegistry, RegistryEntry
from peercore.services.entry_validator import EntrySignatureValidator


class Validator:
    """Finds those signatures valid that are in a set; raises for "odd"."""

    def __init__(self, *valid):
        self.valid = set(valid)
        self.seen = []

    def validate_entry(self, each):
        self.seen.append(each.entity_id)
        if each.signature == "odd":
            raise LookupError("odd")
        return type("Result", (), {"valid": each.signature in self.valid, "reason": "unknown"})


def arrive(registry, fields, way):
    """Without a loop signatures are checked before this returns."""
    if way == "gossip":
        gossip(registry, fields)
    else:
        registry.merge_entry(RegistryEntry.from_dict(fields))


@pytest.mark.parametrize("way", ["gossip", "merge"])
@pytest.mark.parametrize(
    ("signature", "reason"),
    [("good", None), (None, "unsigned_entry"), ("bad", "bad_signature"), ("odd", "bad_signature")],
)
def test_decision_signature_check_fails_closed(way, signature, reason):
    registry = make(validator=Validator("good"))
    arrive(registry, wire(signature=signature), way)
    assert ("x" in registry._entries) is (reason is None)
    assert rejected(registry) == ({reason: 1} if reason else {})


@pytest.mark.parametrize("way", ["gossip", "merge"])
def test_decision_signature_check_may_let_unsigned_ones_in(way):
    registry = make(validator=Validator("good"), require_signatures=False)
    arrive(registry, wire("a"), way)
    arrive(registry, wire("b", signature="bad"), way)
    assert (list(registry._entries), rejected(registry)) == (["a"], {"bad_signature": 1})


@pytest.mark.parametrize("way", ["gossip", "merge"])
@pytest.mark.parametrize("fields", [{"signature": "other", "public_key": "k2"}, {"signature": None}])
def test_an_entity_belongs_to_the_key_it_was_signed_with(way, fields):
    registry = make(validator=Validator("good", "other"), require_signatures=False)
    arrive(registry, wire(signature="good", public_key="k1", hlc=[1, 0]), way)
    arrive(registry, wire(hlc=[2, 0], **fields), way)
    assert rejected(registry) == {"not_owner": 1}
    assert registry.get_entry("x").signature == "good"
    arrive(registry, wire(signature="good", public_key="k1", hlc=[3, 0], endpoint="http://moved"), way)
    assert registry.get_entry("x").endpoint == "http://moved"


async def test_signatures_are_checked_off_the_loop_and_merged_then():
    registry = make(validator=Validator("good"))
    gossip(registry, wire("a", signature="good"), wire("b", signature="bad"))
    assert len(registry._entries) == 0
    await registry.stop()
    assert (list(registry._entries), rejected(registry)) == (["a"], {"bad_signature": 1})


async def test_what_a_validator_raises_for_one_entry_keeps_none_of_the_others_out():
    registry = make(validator=Validator("good"))
    gossip(registry, wire("a", signature="good"), wire("b", signature="odd"), wire("c", signature="good"))
    await registry.stop()
    assert (list(registry._entries), rejected(registry)) == (["a", "c"], {"bad_signature": 1})


async def test_a_batch_check_that_raises_leaves_it_to_the_check_of_each():
    class Batches(Validator):
        async def validate_entries(self, entries):
            raise LookupError(f"{len(entries)} at once")

    registry = make(validator=Batches("good"))
    gossip(registry, wire("a", signature="good"), wire("b", signature="bad"))
    await registry.stop()
    assert (list(registry._entries), rejected(registry)) == (["a"], {"bad_signature": 1})


async def test_a_batch_is_checked_at_once():
    class Batches(Validator):
        async def validate_entries(self, entries):
            self.seen.append([each.entity_id for each in entries])

    validator = Batches("good")
    registry = make(validator=validator)
    gossip(registry, wire("a", signature="good"), wire("b"), wire("c", signature="good"))
    await registry.stop()
    assert validator.seen == [["a", "c"], "a", "c"]
    assert (list(registry._entries), rejected(registry)) == (["a", "c"], {"unsigned_entry": 1})


async def test_what_a_batch_check_has_found_is_not_checked_again_on_the_loop():
    class Batches(Validator):
        async def validate_entries(self, entries):
            return [type("Result", (), {"valid": each.signature in self.valid}) for each in entries]

    validator = Batches("good")
    registry = make(validator=validator)
    gossip(registry, wire("a", signature="good"), wire("b"), wire("c", signature="bad"))
    await registry.stop()
    assert (list(registry._entries), rejected(registry)) == (["a"], {"bad_signature": 1, "unsigned_entry": 1})
    assert validator.seen == []


async def test_a_long_message_of_known_signatures_lets_the_loop_go_on():
    class Knows(Validator):
        async def validate_entries(self, entries):
            return [type("Result", (), {"valid": True})] * len(entries)

    registry, sizes = make(validator=Knows()), []
    gossip(registry, *(wire(f"a{number}", signature="good") for number in range(5000)))
    while len(registry._entries) < 5000:
        sizes.append(len(registry._entries))
        await asyncio.sleep(0)
    assert len(sizes) >= 20


def test_own_agents_need_no_signature():
    registry = make(validator=Validator())
    assert asyncio.run(registry.register_local("x", "X", "http://x", [])) is registry.get_entry("x")
    check(registry)


async def test_decision_signature_scheme_v2_travels_with_the_entry():
    """Its message covers the name, which v1's does not: a copy under another name gets nowhere."""
    validator = EntrySignatureValidator(signature_scheme="v2")
    there, here = make(node_id="there"), make(node_id="here", validator=validator)
    for entity_id in ("agent", "with|bar"):
        entry = await there.register_local(entity_id, "Agent", "http://agent", ["work"])
        validator.sign_entry(entry, Identity.from_seed(bytes(32)))
    there.update_heartbeat("agent")
    sent = json.loads(there.export_json())["entries"]
    assert [each["signature"] is None for each in sent] == [False, True], "v1 has no signature for an id with a bar"
    forged = [{**each, "entity_name": "Agent Smith", "entity_id": each["entity_id"]} for each in copy.deepcopy(sent)]
    here.on_gossip("there", {"type": "gossip_entries", "entries": forged})
    await here.stop()
    assert rejected(here) == {"bad_signature": 2}
    here.on_gossip("there", {"type": "gossip_entries", "entries": sent})
    await here.stop()
    assert [each.entity_name for each in here.get_all_entries()] == ["Agent", "Agent"]
    assert here.get_entry("agent").signature_v2 == sent[0]["signature_v2"]
    assert "signature_v2" not in here.get_entry("agent").to_dict(public_key=False)


async def test_v1_2_takes_a_signed_entry_after_every_restart_of_its_owner():
    """The second life outranks the first by a larger vector clock. The third has the same version as the second."""
    old, identity = baseline().DistributedRegistry("old"), Identity.create()
    old.add_gossip_callback(lambda _, message: owner.on_gossip("old", over_the_wire(message)))
    for life, agents in enumerate(["wx", "x", "x"]):
        owner = DistributedRegistry("owner", identity=identity)
        owner.add_gossip_callback(lambda _, message: old.on_gossip("owner", over_the_wire(message)))
        for agent in agents:
            await owner.register_local(agent, "Agent", f"http://life-{life}", [])
        for _ in range(2):
            await old._do_gossip_round()
        assert old.get_entry("x").endpoint == f"http://life-{life}"
