"""Heartbeats that are merged without their entries or without the validator, and when they must not be."""

import base64
from unittest import mock

import pytest
from manual_clock import ManualClock
from node_pairs import identity
from registry_nodes import NOW, Recorder, check, gossip, make, moment, over_the_wire, rejected, state

from peercore.registry.key_manager import text_of
from peercore.registry.ownership import REMEMBERED_S
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

AGENTS = 100
"""Enough that their heartbeats overflow the smallest sketch."""
OWNERS_KEY = text_of(identity(1).public_key)


class Pair:
    """An owner of signed agents, and a reader that knows them."""

    @classmethod
    async def create(cls, reader_class=DistributedRegistry, signed=True, **options):
        self = cls()
        self.clock = ManualClock(NOW)
        self.owner = make("owner", self.clock, identity=identity(1) if signed else None, bootstrap=["reader"])
        self.reader = reader_class("reader", clock=self.clock, bootstrap=["owner"], **options)
        self._sent = Recorder(self.owner), Recorder(self.reader)
        for number in range(AGENTS):
            await self.owner.register_local(str(number), "Agent", "http://agent", ["cap"])
        await self.in_entries()
        assert self.current() == AGENTS
        return self

    def beat(self, seconds=30):
        self.clock.advance(seconds)
        assert all(self.owner.update_heartbeat(str(number)) for number in range(AGENTS))

    def current(self):
        """How many of the reader's entries equal the owner's."""
        theirs = state(self.owner)
        return sum(each == theirs.get(entity_id) for entity_id, each in state(self.reader).items())

    async def in_entries(self):
        gossip(self.reader, *self.owner.wire_entries(), sender="owner")
        await self.reader.stop()  # waits for the checks
        return AGENTS

    async def in_owners_round(self):
        await self.owner._do_gossip_round()
        return await self._exchange()

    async def in_readers_round(self):
        await self.reader._do_gossip_round()
        return await self._exchange()

    async def _exchange(self):
        """Deliver messages until there are none, and return how many entries they had."""
        entries = 0
        while any(each.sent for each in self._sent):
            for sent, sender, receiver in zip(self._sent, ("owner", "reader"), (self.reader, self.owner), strict=True):
                for _, message in sent.take():
                    entries += len(message.get("entries", ()))
                    receiver.on_gossip(sender, over_the_wire(message))
            await self.reader.stop()
        return entries


in_a_round = pytest.mark.parametrize("deliver", [Pair.in_owners_round, Pair.in_readers_round])
in_every_way = pytest.mark.parametrize("deliver", [Pair.in_entries, Pair.in_owners_round, Pair.in_readers_round])


@in_a_round
@pytest.mark.parametrize("signed", [False, True])
async def test_a_round_carries_many_heartbeats_without_their_entries(deliver, signed):
    pair = await Pair.create(signed=signed)
    held = pair.reader.get_entry("0")
    pair.beat()
    assert await deliver(pair) == 0
    assert pair.current() == AGENTS
    assert held.last_heartbeat == moment(NOW + 30)
    check(pair.reader)


@in_every_way
@pytest.mark.parametrize("keys", [None, {OWNERS_KEY, "another"}, frozenset([OWNERS_KEY])], ids=type)
async def test_the_heartbeat_of_a_signed_entry_is_not_verified_again(deliver, keys):
    validator = EntrySignatureValidator(keys)
    pair = await Pair.create(validator=validator)
    pair.beat()
    await deliver(pair)
    assert pair.current() == AGENTS
    assert validator.get_stats()["validation_count"] == AGENTS


@in_every_way
async def test_a_key_that_is_no_longer_trusted_renews_nothing(deliver):
    validator = EntrySignatureValidator({OWNERS_KEY})
    pair = await Pair.create(validator=validator)
    validator.remove_trusted_key(OWNERS_KEY)
    pair.beat()
    await deliver(pair)
    assert (pair.current(), rejected(pair.reader)) == (0, {"bad_signature": AGENTS})


class Delegating:
    """A validator of the application's that wraps ours."""

    def __init__(self):
        self._inner = EntrySignatureValidator()

    def __getattr__(self, name):
        return getattr(self._inner, name)


@in_every_way
@pytest.mark.parametrize(
    ("create", "method"),
    [
        (EntrySignatureValidator, "validate_entry"),
        (EntrySignatureValidator, "validate_entries"),
        (Delegating, "validate_entries"),
    ],
)
async def test_a_validator_with_code_of_the_application_sees_every_heartbeat(deliver, create, method):
    validator = create()
    pair = await Pair.create(validator=validator)
    pair.beat()
    with mock.patch.object(validator, method, wraps=getattr(validator, method)):
        await deliver(pair)
    assert (pair.current(), validator.get_stats()["validation_count"]) == (AGENTS, 2 * AGENTS)


@in_every_way
@pytest.mark.parametrize("validated", [False, True])
async def test_an_overridden_merge_entry_sees_every_heartbeat(deliver, validated):
    seen = []

    class Watching(DistributedRegistry):
        def merge_entry(self, entry):
            seen.append(entry.entity_id)
            return super().merge_entry(entry)

    pair = await Pair.create(Watching, validator=EntrySignatureValidator() if validated else None)
    pair.beat()
    await deliver(pair)
    assert (pair.current(), len(seen)) == (AGENTS, 2 * AGENTS)


async def test_a_node_that_responds_in_python_gets_many_heartbeats():
    class Filtering(DistributedRegistry):
        def get_entries_since(self, versions):
            return super().get_entries_since(versions)

    pair = await Pair.create(Filtering, signed=False)
    pair.beat()
    await pair.in_readers_round()
    assert pair.current() == AGENTS


@in_every_way
async def test_unsigned_entries_beside_a_validator_get_their_heartbeats(deliver):
    pair = await Pair.create(signed=False, validator=EntrySignatureValidator(), require_signatures=False)
    pair.beat()
    await deliver(pair)
    assert pair.current() == AGENTS


async def test_with_compat_every_heartbeat_is_validated():
    validator = EntrySignatureValidator()
    pair = await Pair.create(validator=validator, compat="v1.2")
    pair.beat()
    await pair.in_entries()
    assert (pair.current(), validator.get_stats()["validation_count"]) == (AGENTS, 2 * AGENTS)


@pytest.mark.parametrize(
    "change",
    [
        {"entity_name": "Other"},
        {"endpoint": "http://other"},
        {"capabilities": ["cap", "admin"]},
        {"registered_at": moment(NOW + 1).isoformat()},
        {"version": 1000},
        {"node_id": "other"},
        {"status": "tombstone"},
        {"vector_clock": {"owner": 1000}},
        {"hlc": [int(NOW) * 1000 + 1, 0]},
        {"public_key": text_of(identity(2).public_key)},
        {"signature_v2": base64.b64encode(b"\xff" * 64).decode()},
        {"signature_v2": None},
    ],
    ids=lambda change: next(iter(change)),
)
async def test_a_heartbeat_with_any_other_change_is_verified(change):
    pair = await Pair.create(validator=EntrySignatureValidator())
    before = state(pair.reader)
    pair.beat()
    gossip(pair.reader, pair.owner.wire_entries()[0] | change)
    await pair.reader.stop()
    assert (state(pair.reader), rejected(pair.reader)) == (before, {"bad_signature": 1})


@in_every_way
async def test_a_heartbeat_from_the_future_is_rejected(deliver):
    pair = await Pair.create(validator=EntrySignatureValidator())
    for each in pair.owner.get_all_entries():
        each.last_heartbeat = moment(NOW + 61)
    await deliver(pair)
    assert (pair.current(), rejected(pair.reader)) == (0, {"heartbeat_ahead": AGENTS})


@in_every_way
async def test_heartbeats_keep_an_agent_pinned_to_its_key(deliver):
    pair = await Pair.create(validator=EntrySignatureValidator())
    pair.beat(100)
    await deliver(pair)
    pair.clock.advance(REMEMBERED_S - 50)
    assert pair.reader.cleanup_expired() == AGENTS
    thief = make("thief", pair.clock, identity=identity(2))
    assert not pair.reader.merge_entry(await thief.register_local("0", "Thief", "http://thief", []))
    pair.clock.advance(51)
    assert pair.reader.merge_entry(await thief.register_local("0", "Thief", "http://thief", []))


@pytest.mark.parametrize("heartbeats", [None, 7, ["a"], "AAAA", "é" * 40, "\ud800"], ids=ascii)
async def test_a_malformed_list_is_counted_and_gets_no_response(heartbeats):
    registry = make()
    await registry.register_local("x", "X", "http://x", [])
    sent = Recorder(registry)
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}, "stamps": {"heartbeats": heartbeats}})
    assert (sent.sent, rejected(registry)) == ([], {"invalid_sketch": 1})
