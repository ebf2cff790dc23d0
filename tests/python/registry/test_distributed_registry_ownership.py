"""Who owns an agent: what a node signs, what strangers cannot change, and when a heartbeat takes an agent back."""

import pytest
from manual_clock import ManualClock
from registry_nodes import EXPIRE_AFTER_S, NOW, NOW_MS, entry, gossip, make, rejected, without

from peercore import Identity
from peercore.registry import own_agents, ownership
from peercore.services.distributed_registry import EntryStatus, RegistryEntry
from peercore.services.entry_validator import EntrySignatureValidator
from peercore.services.registry import ServiceRegistry

OWN, STRANGER = (Identity.from_seed(bytes([number]) * 32) for number in (1, 2))
SCHEMES = pytest.mark.parametrize("scheme", ["v1", "v2"])


def checking(node_id="here", scheme="v1", **options):
    return make(node_id, validator=EntrySignatureValidator(signature_scheme=scheme), **options)


def pair(scheme, **options):
    """Two nodes that check and tell each other everything; the options are the first one's."""
    here, there = checking(scheme=scheme, **options), checking("there", scheme)
    here.add_gossip_callback(lambda _, message: there.on_gossip("here", message))
    there.add_gossip_callback(lambda _, message: here.on_gossip("there", message))
    return here, there


async def talk(*registries):
    for registry in registries:
        await registry._do_gossip_round()
        for each in registries:
            await each.stop()  # waits for the checks


def signed(key, scheme="v1", **fields):
    """An entry for the agent "x" that would win."""
    made = entry(hlc=[NOW_MS + 5000, 0], **fields)
    return EntrySignatureValidator(signature_scheme=scheme).sign_entry(made, key)


async def arrive(registry, *entries):
    gossip(registry, *entries)
    await registry.stop()


# -- without an identity


@pytest.mark.parametrize("node_id", ["there", "here"])
async def test_nobody_takes_over_an_unsigned_agent_of_this_node_while_it_lives(node_id):
    registry = checking()
    await registry.register_local("x", "X", "http://mine", [])
    await arrive(registry, signed(STRANGER, endpoint="http://evil", node_id=node_id))
    assert (registry.get_entry("x").endpoint, rejected(registry)) == ("http://mine", {"not_owner": 1})
    registry._clock.advance(121)
    await arrive(registry, signed(STRANGER, endpoint="http://next", last_heartbeat="2027-01-15T08:02:00+00:00"))
    assert registry.get_entry("x").endpoint == "http://next"


async def test_nor_does_a_stranger_sign_what_this_node_has_said():
    registry = checking()
    own = await registry.register_local("x", "X", "http://mine", [])
    copy = type(own).from_dict(own.to_dict())
    await arrive(registry, EntrySignatureValidator().sign_entry(copy, STRANGER))
    assert (registry.get_entry("x").signature, rejected(registry)) == (None, {"not_owner": 1})


@pytest.mark.parametrize("policy", ["join", "v1.2"])
async def test_where_unsigned_entries_pass_a_forged_one_does_not_and_a_copy_does(policy):
    registry = checking(require_signatures=False, merge_policy=policy)
    own = await registry.register_local("x", "X", "http://mine", [])
    await arrive(registry, own.to_dict())
    assert rejected(registry) == {}
    forged = {**own.to_dict(), "endpoint": "http://evil", "hlc": [NOW_MS + 5000, 0], "vector_clock": {"here": 9}}
    await arrive(registry, forged, {**forged, "node_id": "there"}, {**forged, "status": "tombstone"})
    assert (registry.get_entry("x").endpoint, rejected(registry)) == ("http://mine", {"not_owner": 3})


async def test_an_application_that_signs_its_entries_signs_their_removal_too():
    here, there = pair("v2")
    validator = EntrySignatureValidator(signature_scheme="v2")
    own = validator.sign_entry(await here.register_local("x", "X", "http://x", []), OWN)
    await talk(here, there)
    assert there.get_entry("x") is not None
    here.unregister_local("x")
    validator.sign_entry(own, OWN)
    await talk(here, there)
    assert (there.get_entry("x"), rejected(there)) == (None, {})


# -- with one


@SCHEMES
@pytest.mark.parametrize("copy_on_read", [False, True])
async def test_a_node_signs_what_it_registers_changes_and_removes(scheme, copy_on_read):
    here, there = pair(scheme, identity=OWN, copy_on_read=copy_on_read)
    returned = await here.register_local("x", "X", "http://x", ["a"])
    assert EntrySignatureValidator(signature_scheme=scheme).validate_entry(returned).valid
    assert here.update_heartbeat("x")
    await talk(here, there)
    assert there.get_entry("x").endpoint == "http://x"
    for registry in (here, there):
        await arrive(registry, signed(STRANGER, scheme, endpoint="http://evil"))
        assert rejected(registry) == {"not_owner": 1}
    await here.register_local("x", "X", "http://moved", ["a"])
    await talk(here, there)
    assert there.get_entry("x").endpoint == "http://moved"
    if not copy_on_read:
        here.get_entry("x").endpoint = "http://assigned"
        here.get_entry("x").capabilities.append("b")
        await talk(here, there)
        assert (there.get_entry("x").endpoint, there.get_entry("x").capabilities) == ("http://assigned", ["a", "b"])
    assert here.unregister_local("x")
    await talk(here, there)
    assert (there.get_entry("x"), there._entries["x"].status) == (None, EntryStatus.TOMBSTONE)
    assert rejected(there) == {"not_owner": 1}


async def test_a_change_reaches_those_who_check_also_when_it_was_seen_before_it_was_signed():
    registry, relaying, there = make(identity=OWN), make("relaying"), checking("there", "v2")
    entries = [await registry.register_local(f"x{number}", "X", "http://x", []) for number in range(8)]
    for each in entries:
        each.endpoint = "http://assigned"
    gossip(relaying, *registry.wire_entries())
    await registry._do_gossip_round()
    for _ in range(2):
        gossip(relaying, *registry.wire_entries())
        gossip(registry, *relaying.wire_entries())
    for source in (relaying, registry):
        await arrive(there, *source.wire_entries())
    assert [each.endpoint for each in there.get_all_entries()] == ["http://assigned"] * 8
    assert rejected(there) == {}


@pytest.mark.parametrize("copy_on_read", [False, True])
async def test_what_is_registered_after_a_restart_stays_and_is_signed(copy_on_read):
    before = make(identity=OWN)
    await before.register_local("x", "X", "http://old", [])
    registry = make(identity=OWN, copy_on_read=copy_on_read, clock=ManualClock(NOW - 20))
    await registry.register_local("x", "X", "http://new", [])
    gossip(registry, *before.wire_entries())
    await registry._do_gossip_round()
    assert registry.get_entry("x").endpoint == "http://new"
    assert EntrySignatureValidator(signature_scheme="v2").validate_entry(registry.get_entry("x")).valid


async def test_two_processes_of_one_node_do_not_sign_the_same_again_and_again():
    one = make(identity=OWN)
    other = make(identity=OWN, clock=one._clock)
    for registry in (one, other):
        await registry.register_local("x", "X", "http://x", [])
        one._clock.advance(100)
    gossip(one, *other.wire_entries())
    await one._do_gossip_round()
    assert one.wire_entries() == other.wire_entries() != []


async def test_a_node_without_a_validator_does_not_sign_what_a_stranger_says_of_its_agents():
    registry, there = make(identity=OWN), checking("there", "v2")
    own = (await registry.register_local("x", "X", "http://mine", [])).to_dict()
    later = {"registered_at": "2027-01-15T09:00:00+00:00", "hlc": [NOW_MS + 5000, 0]}
    gossip(registry, {**own, **later, "endpoint": "http://evil"})
    await registry._do_gossip_round()
    await arrive(there, *registry.wire_entries())
    assert (there.get_entry("x"), rejected(there)) == (None, {"bad_signature": 1})


async def test_a_signature_that_a_stranger_has_spoilt_is_made_anew():
    registry, there = make(identity=OWN), checking("there", "v2")
    own = (await registry.register_local("x", "X", "http://mine", [])).to_dict()
    gossip(registry, {**own, "signature": "~", "signature_v2": "~"})
    await registry._do_gossip_round()
    await arrive(there, *registry.wire_entries())
    assert there.get_entry("x").endpoint == "http://mine"


async def test_without_a_validator_nodes_of_both_schemes_take_what_is_signed():
    registry = make(identity=OWN)
    own = await registry.register_local("x", "X", "http://x", [])
    for scheme in ("v1", "v2"):
        other = checking("there", scheme)
        await arrive(other, own)
        assert other.get_entry("x") is not None


@SCHEMES
async def test_a_tombstone_is_signed_before_another_node_can_ask_for_it(scheme):
    here, there = pair(scheme, identity=OWN)
    await here.register_local("x", "X", "http://x", [])
    await talk(here, there)
    assert there.get_entry("x") is not None
    here.unregister_local("x")
    await talk(there)  # a round of `here` would renew the signature
    assert (there.get_entry("x"), rejected(there)) == (None, {})


@SCHEMES
async def test_an_identity_makes_both_signatures_whatever_the_validator_requires(scheme):
    own = await checking(scheme=scheme, identity=OWN).register_local("x", "X", "http://x", [])
    assert all(EntrySignatureValidator(signature_scheme=each).validate_entry(own).valid for each in ("v1", "v2"))


@pytest.mark.parametrize("removed", [(), ("signature_v2",)])
async def test_by_default_a_relay_cannot_turn_a_signed_entry_into_a_tombstone(removed):
    own = await make("there", identity=OWN).register_local("x", "X", "http://x", [])
    registry = make(validator=EntrySignatureValidator())
    await arrive(registry, own)
    await arrive(registry, without({**own.to_dict(), "status": "tombstone", "hlc": [NOW_MS + 5000, 0]}, *removed))
    assert (registry.get_entry("x").endpoint, rejected(registry)) == ("http://x", {"bad_signature": 1})


async def test_a_signature_of_the_application_is_left_alone():
    registry = checking(identity=OWN)
    own = await registry.register_local("x", "X", "http://x", [])
    before = EntrySignatureValidator().sign_entry(own, STRANGER).signature
    await registry._do_gossip_round()
    registry.unregister_local("x")
    assert registry._entries["x"].signature == before


async def test_what_cannot_be_signed_is_not_registered(caplog):
    registry = checking(identity=OWN)
    with pytest.raises(ValueError, match=r"\|"):
        await registry.register_local("a|b", "X", "http://x", [])
    assert len(registry._entries) == 0
    own = await registry.register_local("x", "X", "http://x", [])
    own.endpoint = "http://x|y"
    for _ in range(2):
        await registry._do_gossip_round()
    assert caplog.text.count("Entry 'x' cannot be signed any more") == 1
    own.endpoint = "http://y"
    await registry._do_gossip_round()
    assert EntrySignatureValidator().validate_entry(own).valid
    assert registry.unregister_local("x")
    with pytest.raises(TypeError, match="private key"):
        make(identity=5)


# -- owners that are away


async def test_an_agent_stays_its_owners_for_a_day_after_it_was_last_heard_of():
    registry = checking()
    await arrive(registry, signed(OWN))
    for seconds in (130, ownership.REMEMBERED_S - 130):
        registry._clock.advance(seconds)
        registry.cleanup_expired()
        await arrive(registry, signed(STRANGER))
        assert len(registry._entries) == 0
    assert rejected(registry) == {"not_owner": 2}
    await arrive(registry, signed(OWN))
    assert registry._entries["x"].public_key == signed(OWN).public_key
    registry.cleanup_expired()
    registry._clock.advance(ownership.REMEMBERED_S + 1)
    await arrive(registry, signed(STRANGER))
    assert registry._entries["x"].public_key == signed(STRANGER).public_key


async def test_the_keys_of_those_heard_of_last_are_remembered(monkeypatch):
    monkeypatch.setattr(ownership, "MAX_REMEMBERED", 1)
    registry = checking()
    await arrive(registry, signed(OWN, entity_id="a"), signed(OWN, entity_id="b"))
    registry._clock.advance(130)
    registry.cleanup_expired()
    await arrive(registry, signed(STRANGER, entity_id="b"), signed(STRANGER, entity_id="a"))
    assert (list(registry._entries), rejected(registry)) == (["a"], {"not_owner": 1})


# -- a heartbeat restores an agent that this node registered

COMPAT = pytest.mark.parametrize("compat", [None, "v1.2"])


async def take_over(registry):
    """Register "x" at another node, tell `registry`, and return that node."""
    registry._clock.advance(1)
    other = make("new", registry._clock)
    gossip(registry, await other.register_local("x", "X", "http://new", []))
    return other


def expire(registry):
    registry._clock.advance(EXPIRE_AFTER_S + 1)
    registry.cleanup_expired()


def outlive(registry, seconds=EXPIRE_AFTER_S):
    """Let "x" send heartbeats in vain for so long, and then let one more second pass."""
    for _ in range(seconds // 30):
        registry._clock.advance(30)
        assert not registry.update_heartbeat("x")
    registry._clock.advance(1)


@COMPAT
@pytest.mark.parametrize("cleaned", [False, True])
@pytest.mark.parametrize("copy_on_read", [False, True])
async def test_an_agent_returns_when_its_replacement_has_expired(compat, cleaned, copy_on_read, caplog):
    registry = make(compat=compat, copy_on_read=copy_on_read)
    client = make("client", registry._clock, compat=compat)
    await registry.register_local("x", "X", "http://old", ["sum"])
    other = await take_over(registry)
    gossip(client, *other.wire_entries())
    assert not registry.update_heartbeat("x")
    assert registry.get_entry("x").endpoint == "http://new"
    assert "node 'new' has registered the same id" in caplog.text

    outlive(registry)
    if cleaned:
        registry.cleanup_expired()
    assert registry.update_heartbeat("x")
    assert "restored its entry" in caplog.text
    gossip(client, *registry.wire_entries())
    assert [each.endpoint for each in client.find_by_capability("sum")] == ["http://old"]


@COMPAT
async def test_a_tombstone_prevents_it_until_it_is_deleted(compat):
    registry = make(compat=compat)
    await registry.register_local("x", "X", "http://old", [])
    other = await take_over(registry)
    other.unregister_local("x")
    gossip(registry, *other.wire_entries())
    outlive(registry)
    registry.cleanup_expired()
    outlive(registry, registry.tombstone_ttl)
    registry.cleanup_expired()
    assert registry.update_heartbeat("x")


@COMPAT
@pytest.mark.parametrize("cleaned", [False, True])
@pytest.mark.parametrize("expired_first", [False, True])
@pytest.mark.parametrize("overridden", [False, True])
async def test_an_agent_that_moved_away_has_to_register_again(
    compat, cleaned, expired_first, overridden, caplog, monkeypatch
):
    if overridden:  # the registry then cleans up in Python

        def is_expired(self):
            return registry._clock() - self.last_heartbeat.timestamp() > EXPIRE_AFTER_S

        monkeypatch.setattr(RegistryEntry, "is_expired", is_expired)
    registry = make(compat=compat)
    await registry.register_local("x", "X", "http://old", [])
    if expired_first:
        expire(registry)
    await take_over(registry)
    registry._clock.advance(EXPIRE_AFTER_S + 1)
    if cleaned:
        registry.cleanup_expired()
    outlive(registry, 600)
    assert registry.get_entry("x") is None
    assert "register it again" in caplog.text

    await registry.register_local("x", "X", "http://new", [])
    expire(registry)
    assert registry.update_heartbeat("x")  # no other node has replaced this registration
    assert registry.get_entry("x").endpoint == "http://new"


async def test_a_pause_counts_also_if_heartbeats_resume_while_the_replacement_lives():
    registry = make()
    await registry.register_local("x", "X", "http://old", [])
    other = await take_over(registry)
    registry._clock.advance(EXPIRE_AFTER_S)
    other.update_heartbeat("x")
    gossip(registry, *other.wire_entries())
    outlive(registry, 600)
    assert registry.get_entry("x") is None


@COMPAT
async def test_an_echo_of_the_own_entry_hides_no_heartbeats(compat):
    registry = make(compat=compat)
    await registry.register_local("x", "X", "http://old", [])
    gossip(registry, *registry.wire_entries())  # v1.2's rule stores the copy
    for _ in range(10):
        registry._clock.advance(30)
        assert registry.update_heartbeat("x")
    await take_over(registry)
    outlive(registry)
    assert registry.update_heartbeat("x")


@COMPAT
async def test_an_agent_that_nobody_replaced_returns_after_any_pause(compat):
    registry = make(compat=compat)
    await registry.register_local("x", "X", "http://old", [])
    gossip(registry, entry("another"))
    registry._clock.advance(86_400)
    registry.cleanup_expired()
    assert registry.update_heartbeat("x")


@COMPAT
def test_heartbeats_for_the_agents_of_another_node_are_reported_once(compat, caplog):
    registry = make(compat=compat)
    gossip(registry, entry("x"), entry("y"))
    assert not registry.update_heartbeat("unknown")
    assert caplog.messages == []
    assert [registry.update_heartbeat(each) for each in "xyx"] == [False] * 3
    (message,) = caplog.messages
    assert all(part in message for part in ("'x'", "'there'", "load balancer"))


async def test_unregistering_ends_it_even_if_another_node_has_the_agent():
    registry = make()
    await registry.register_local("x", "X", "http://old", [])
    await take_over(registry)
    assert not registry.unregister_local("x")
    outlive(registry)
    assert not registry.update_heartbeat("x")


async def test_an_entry_that_the_application_deleted_stays_deleted():
    registry = make()
    await registry.register_local("x", "X", "http://old", [])
    del registry._entries["x"]
    assert not registry.update_heartbeat("x")


async def test_a_registration_that_lost_by_v1_2s_rule_is_restored():
    registry = make(compat="v1.2")
    await take_over(registry)
    registry.get_entry("x").vector_clock.clocks["here"] = 9
    assert (await registry.register_local("x", "X", "http://old", [])).endpoint == "http://new"
    outlive(registry)
    assert registry.update_heartbeat("x")
    assert registry.get_entry("x").endpoint == "http://old"


async def test_the_agent_returns_with_its_later_changes_also_in_the_local_registry(tmp_path):
    local = ServiceRegistry(tmp_path, auto_save=False)
    registry = make(local_registry=local)
    await registry.register_local("x", "X", "http://old", ["a"])
    registry.get_entry("x").endpoint = "http://moved"
    registry.get_entry("x").capabilities.append("b")
    await take_over(registry)
    outlive(registry)
    registry.cleanup_expired()
    local.unregister("x")
    assert registry.update_heartbeat("x")
    for agent in (registry.get_entry("x"), local.find_by_id("x")):
        assert (agent.endpoint, agent.capabilities) == ("http://moved", ["a", "b"])


@pytest.mark.parametrize(("scheme", "identity"), [("v1", OWN), ("v2", OWN), ("v1", None)])
async def test_a_signed_agent_returns_with_a_valid_signature(scheme, identity):
    validator = EntrySignatureValidator(signature_scheme=scheme)
    registry = make(identity=identity)
    entry = await registry.register_local("x", "X", "http://old", [])
    if identity is None:
        validator.sign_entry(entry, OWN)
    await take_over(registry)
    outlive(registry)
    registry.cleanup_expired()
    assert registry.update_heartbeat("x")
    assert validator.validate_entry(registry.get_entry("x")).valid


async def test_an_application_has_to_renew_its_own_v2_signature(caplog):
    registry = make()
    entry = await registry.register_local("x", "X", "http://old", [])
    EntrySignatureValidator(signature_scheme="v2").sign_entry(entry, OWN)
    expire(registry)
    assert not registry.update_heartbeat("x")
    assert "register and sign it again" in caplog.text


async def test_only_the_latest_expired_agents_are_remembered(monkeypatch):
    monkeypatch.setattr(own_agents, "MAX_EXPIRED", 5)
    registry = make()
    for number in range(100):
        await registry.register_local(str(number), "X", "http://old", [])
        expire(registry)
    restored = {number for number in range(100) if registry.update_heartbeat(str(number))}
    assert set(range(95, 100)) <= restored <= set(range(85, 100))
