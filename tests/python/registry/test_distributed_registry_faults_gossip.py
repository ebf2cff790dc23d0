"""v1.2's bugs in gossip destinations and in removal are not inherited."""

import asyncio

import pytest
from registry_nodes import NOW, NOW_MS, Recorder, check, entry, gossip, ids, make, moment, state, wire

from peercore.base import clock
from peercore.registry.callbacks import GossipCallbacks
from peercore.services.distributed_registry import EntryStatus


def meet(registry, *nodes):
    for node in nodes:
        registry.on_gossip(node, {"type": "gossip_entries", "entries": []})


def destinations(sent, kind="gossip_digest"):
    return [node for node, message in sent if message["type"] == kind]


async def register(registry, *names):
    for name in names:
        await registry.register_local(name, name.upper(), f"http://{name}", ["cap"])


# -- destinations


async def test_the_first_argument_is_the_destination_of_every_message():
    registry = make()
    sent = Recorder(registry)
    await register(registry, "x")
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}, "round": 1})
    assert destinations(sent.sent, "gossip_entries") == ["there"]
    sent.take()
    await registry._do_gossip_round()
    assert destinations(sent.sent) == ["there"]


async def test_anti_entropy_goes_to_one_node_and_to_whoever_listens():
    registry = make()
    registry._known_nodes.add("there")
    sent = Recorder(registry)
    await registry._do_anti_entropy()
    assert destinations(sent.sent) == ["there", "here"]


@pytest.mark.parametrize("seeds", [["here"], ["there"], ["here", "there", "third"]])
async def test_with_seeds_anti_entropy_goes_to_each_of_them_and_is_never_a_broadcast(seeds):
    registry = make(bootstrap=seeds)
    registry._known_nodes.add("there")
    sent = Recorder(registry)
    await registry._do_anti_entropy()
    assert sorted(destinations(sent.sent)) == sorted({"there", *seeds} - {"here"})


async def test_anti_entropy_adds_no_broadcast_if_every_round_is_one():
    registry = make(compat="v1.2")
    registry._known_nodes.add("there")
    sent = Recorder(registry)
    await registry._do_anti_entropy()
    assert destinations(sent.sent) == ["there"]


@pytest.mark.parametrize("compat", [None, "v1.2"])
async def test_sites_that_started_apart_find_each_other(compat):
    nodes = {name: make(name, compat=compat) for name in ("east-1", "east-2", "west-1", "west-2")}
    sites_are_linked = False

    def send(sender, to, message):
        for name in nodes.keys() - {sender} if to == sender else [to]:
            if sites_are_linked or name[:4] == sender[:4]:
                nodes[name].on_gossip(sender, message)

    for name, each in nodes.items():
        each.add_gossip_callback(lambda to, message, sender=name: send(sender, to, message))
        await register(each, f"agent of {name}")
    for each in nodes.values():
        await each._do_gossip_round()
    assert [len(each.get_all_entries()) for each in nodes.values()] == [2] * 4
    sites_are_linked = True
    for each in nodes.values():
        await each._do_gossip_round()
        await each._do_anti_entropy()
    assert [len(each.get_all_entries()) for each in nodes.values()] == [4] * 4


async def test_one_broadcast_each_while_nobody_is_known():
    registry = make()
    sent = Recorder(registry)
    await registry._do_gossip_round()
    await registry._do_anti_entropy()
    assert destinations(sent.sent) == ["here"] * 2


async def test_a_callback_that_matches_addresses_delivers_everything():
    """As callers do it: the message goes to whom the first argument names."""
    nodes = {name: make(name) for name in ("one", "other")}
    for name, each in nodes.items():
        each.add_gossip_callback(lambda to, message, sender=name: nodes[to].on_gossip(sender, message))
        await register(each, f"agent of {name}")
    nodes["one"]._known_nodes.add("other")
    await nodes["one"]._do_gossip_round()
    assert state(nodes["one"]) == state(nodes["other"])
    assert set(nodes["other"]._known_nodes) == {"one"}


# -- async callbacks


async def test_an_async_callback_is_awaited():
    registry, sent = make(), []

    async def callback(node_id, message):
        await asyncio.sleep(0)
        sent.append((node_id, message["type"]))

    registry.add_gossip_callback(callback)
    await registry._do_gossip_round()
    await registry.stop()
    assert sent == [("here", "gossip_digest")]


@pytest.mark.parametrize("is_async", [False, True])
def test_failures_of_a_callback_do_not_flood_the_log(is_async, monkeypatch, caplog):
    def refused(node_id, message):
        raise ConnectionRefusedError(node_id)

    async def refused_async(node_id, message):
        refused(node_id, message)

    callbacks = GossipCallbacks([refused_async if is_async else refused])
    for number in range(20):
        callbacks.emit(f"gone-{number}", {})
    a_minute_later = clock.monotonic() + 60
    monkeypatch.setattr(clock, "monotonic", lambda: a_minute_later)
    callbacks.emit("down", {})
    assert [each.getMessage().removeprefix("Gossip callback failed: ") for each in caplog.records] == [
        *("gone-0", "gone-1", "gone-2"),
        "down (17 earlier failures were not logged)",
    ]


def test_an_async_callback_is_awaited_without_a_loop():
    registry, sent = make(), []

    async def callback(node_id, message):
        await asyncio.sleep(0)
        sent.append(node_id)

    registry.add_gossip_callback(callback)
    registry._entries["x"] = entry()
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    assert sent == ["there"]


async def test_whatever_awaitable_a_callback_returns_is_awaited():
    registry, seen = make(), []

    class Awaitable:
        def __await__(self):
            seen.append("awaitable")
            yield from asyncio.sleep(0).__await__()

    future = asyncio.get_running_loop().create_future()
    registry.add_gossip_callback(lambda *_: Awaitable())
    registry.add_gossip_callback(lambda *_: future)
    await registry._do_gossip_round()
    future.set_result(None)
    await registry.stop()
    assert seen == ["awaitable"]


# -- known nodes, fan-out


async def test_whoever_sends_is_known():
    registry = make()
    meet(registry, "a", "b", "a")
    registry.on_gossip("c", {"type": "gossip_digest", "digest": {}})
    gossip(registry, wire(node_id="owner", hlc=[1, 0]), sender="d")
    assert set(registry._known_nodes) == {"a", "b", "c", "d", "owner"}
    assert registry.get_stats()["known_nodes"] == 5


async def test_nobody_is_known_for_what_was_refused_or_of_the_own_name():
    registry = make()
    gossip(registry, wire(node_id="liar", hlc=[-1, 0]), sender="here")
    meet(registry, "", "here")
    assert set(registry._known_nodes) == set()


@pytest.mark.parametrize("peers", [1, 3, 5])
async def test_a_round_goes_to_so_many_of_the_known(peers):
    registry = make(max_gossip_peers=peers)
    sent = Recorder(registry)
    names = {f"n{number}" for number in range(5)}
    meet(registry, *names)
    reached = set()
    for _ in range(200):
        await registry._do_gossip_round()
        chosen = destinations(sent.take())
        assert len(chosen) == len(set(chosen)) == peers
        reached |= set(chosen)
    assert reached == names


async def test_silent_nodes_are_forgotten_owners_and_bootstrap_are_not():
    registry = make(bootstrap=["first"])
    meet(registry, "silent", "talks", "owner")
    await register(registry, "x")
    registry._clock.advance(1)
    last = {f"last{number}" for number in range(8)}  # these are remembered: they may have been cut off
    meet(registry, *last)
    registry._clock.advance(601)
    meet(registry, "talks")
    gossip(registry, wire("y", node_id="owner", last_heartbeat=moment(NOW + 601).isoformat()), sender="talks")
    registry.cleanup_expired()
    assert set(registry._known_nodes) == {"first", "talks", "owner", *last}


# -- anti-entropy


async def test_anti_entropy_runs():
    registry = make(gossip_interval=3600, anti_entropy_interval=0.001, cleanup_interval=3600)
    done, sent = asyncio.Event(), []
    registry.add_gossip_callback(lambda _, message: (sent.append(message), done.set()))
    meet(registry, "there")
    await register(registry, "x")
    await registry.start()
    assert isinstance(registry._anti_entropy_task, asyncio.Task)
    await asyncio.wait_for(done.wait(), 60)
    await registry.stop()
    assert sent[0]["digest"] == {"x": 1}


async def test_anti_entropy_sends_the_list_of_versions_whatever_is_believed_of_a_peer():
    registry = make()
    sent = Recorder(registry)
    await register(registry, "x")
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}, "stamps": {}})
    sent.take()
    await registry._do_gossip_round()
    await registry._do_anti_entropy()
    (_, short), (_, full), _broadcast = sent.take()
    assert (short["digest"], full["digest"]) == ({}, {"x": 1})


# -- removal


async def test_a_withdrawn_agent_stays_away():
    registry, other = make(), make("other")
    await register(registry, "x")
    old = registry.get_entry("x").to_dict()
    gossip(other, old)
    registry._clock.advance(1)
    assert registry.unregister_local("x") is True
    gossip(registry, old)
    assert registry.get_entry("x") is None
    tombstone = registry.wire_entries()[0]
    assert (tombstone["status"], tombstone["entity_id"]) == ("tombstone", "x")
    gossip(other, tombstone)
    gossip(other, old)
    assert (other.get_entry("x"), other.get_stats()["tombstones"]) == (None, 1)
    check(registry)


async def test_only_the_own_agents_can_be_withdrawn_and_once():
    registry = make()
    await register(registry, "own")
    gossip(registry, wire("foreign", hlc=[1, 0]))
    assert [registry.unregister_local(name) for name in ("foreign", "nobody", "own", "own")] == [
        *(False, False),
        *(True, False),
    ]
    assert registry.update_heartbeat("own") is False
    assert ids(registry.get_all_entries()) == ["foreign"]


async def test_a_tombstone_reaches_a_node_that_was_away():
    registry, away = make(), make("away")
    await register(registry, "x", "y")
    gossip(away, *registry.wire_entries())
    registry.unregister_local("x")
    registry.add_gossip_callback(lambda _, message: away.on_gossip("here", message))
    away.add_gossip_callback(lambda _, message: registry.on_gossip("away", message))
    registry._known_nodes.add("away")
    await registry._do_gossip_round()
    assert ids(away.get_all_entries()) == ["y"]
    assert state(away) == state(registry)


async def test_tombstones_are_purged_after_their_time():
    registry = make(tombstone_ttl=600)
    await register(registry, "x")
    registry.unregister_local("x")
    registry._clock.advance(600)
    assert (registry.cleanup_expired(), "x" in registry._entries) == (0, True)
    registry._clock.advance(0.002)
    assert (registry.cleanup_expired(), "x" in registry._entries) == (0, False)
    check(registry)


async def test_an_agent_can_come_back():
    registry, other = make(), make("other")
    await register(registry, "x")
    registry.unregister_local("x")
    gossip(other, *registry.wire_entries())
    await register(registry, "x")
    gossip(other, *registry.wire_entries())
    assert ids(other.get_all_entries()) == ids(registry.get_all_entries()) == ["x"]


def test_withdrawing_tells_the_local_registry(tmp_path):
    from peercore.services.registry import ServiceRegistry

    local = ServiceRegistry(str(tmp_path))
    registry = make(local_registry=local)
    asyncio.run(register(registry, "x"))
    registry.unregister_local("x")
    assert local.find_by_id("x") is None


# -- tombstones


def test_a_tombstone_is_in_no_answer_but_in_digests():
    registry = make()
    gossip(registry, wire("dead", status="tombstone", hlc=[NOW_MS, 0]), wire("alive"))
    assert registry.get_entry("dead") is None
    assert ids(registry.find_by_capability("cap")) == ids(registry.get_all_entries()) == ["alive"]
    assert registry.get_digest() == {"dead": 1, "alive": 1}
    assert ids(registry.get_entries_since({})) == ["dead", "alive"]
    assert (registry.get_stats()["total_entries"], registry.get_stats()["tombstones"]) == (1, 1)
    assert registry._entries["dead"].status is EntryStatus.TOMBSTONE
    check(registry)


def test_a_tombstone_does_not_last_for_ever():
    registry = make(tombstone_ttl=10)
    gossip(registry, wire("dead", status="tombstone", hlc=[NOW_MS, 0]))
    registry._clock.advance(11)
    registry.cleanup_expired()
    assert len(registry._entries) == 0


# -- own entries


async def test_an_own_entry_without_heartbeats_is_removed():
    registry = make()
    await register(registry, "x", "y")
    registry._clock.advance(119)
    registry.update_heartbeat("y")
    registry._clock.advance(2)
    assert registry.get_stats()["expired_entries"] == 1
    assert registry.cleanup_expired() == 1
    assert (registry.get_entry("x"), list(registry._entries)) == (None, ["y"])
    check(registry)
