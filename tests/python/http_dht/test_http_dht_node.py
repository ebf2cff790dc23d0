"""`DHTNode` and its wrappers, among their own kind and v1.2's."""

import asyncio
import json
import os
import shutil
import sys
from datetime import timedelta
from pathlib import Path

import pytest
from aiohttp import web
from clock_warnings import forget_clock_warnings
from stack_process import python
from v12_dht import OldNode, request

from benchmarks.servers import free_port
from peercore.base.eager_task import start_eagerly
from peercore.http_dht import contacts, lookup, wire
from peercore.services import dht, dht_node
from peercore.services.dht_node import DHTClient, DHTNode, NodeID, NodeInfo, ValueEntry

SAMPLES = Path(__file__).parents[2] / "data/http_dht"
KEY = NodeID(0).bytes


def known(node):
    return {each.port for each in node.routing_table.get_all_nodes()}


async def test_a_joiner_and_its_seed_know_each_other(network):
    seed, joiner = await network.nodes(2)
    assert (known(seed), known(joiner)) == ({joiner.port}, {seed.port})
    status, stats = await request(joiner.port, "stats")
    assert (status, stats.pop("uptime_seconds") > 0) == (200, True)
    assert stats == {
        "node_id": joiner.node_id.hex,
        "endpoint": f"http://127.0.0.1:{joiner.port}",
        "started": True,
        "routing_table": {"total_nodes": 1, "buckets": 1, "bucket_sizes": [1]},
        "storage_entries": 0,
        "bootstrap_nodes": 1,
    }


@pytest.mark.parametrize("size", [1, 2, 3])
async def test_a_small_network_stores_on_every_node(network, size):
    nodes = await network.nodes(size)
    assert await nodes[-1].store(b"k", b"v") is True
    assert [node.get_local_value(b"k") for node in nodes] == [b"v"] * size


@pytest.mark.integration
@pytest.mark.parametrize("size", [24, pytest.param(150, marks=pytest.mark.soak)])
async def test_values_go_to_the_closest_nodes_and_are_found_from_anywhere(network, size):
    nodes = await network.nodes(size)
    client = DHTClient([{"host": "127.0.0.1", "port": nodes[5].port}])
    assert await client.connect()
    for number, (writer, reader) in enumerate(zip(nodes[:: size // 4], nodes[::-1], strict=False)):
        key = NodeID(str(number))
        assert await writer.store(key.bytes, b"old")
        assert await reader.store(key.bytes, b"new")
        closest = sorted((node for node in nodes if node is not reader), key=lambda node: node.node_id.distance_to(key))
        assert [node.get_local_value(key.bytes) for node in closest[:3]] == [b"new"] * 3
        assert [each.port for each in await reader.find_node(key)][:10] == [node.port for node in closest[:10]]
        stranger = next(node for node in closest if key.bytes not in node.storage)
        assert await stranger.find_value(key.bytes) == await client.get(key.bytes) == b"new"
    assert await nodes[0].find_value(b"unknown") is await client.get(b"unknown") is None


async def test_a_store_that_live_nodes_refuse_is_false(network):
    class Refusing(OldNode):
        def _store(self, query):
            raise ValueError("no")

    node, dead = await network.nodes(2)
    await dead.stop()
    assert await node.store(b"k", b"v") is True
    await network.old(Refusing)
    assert await node.store(b"k", b"v") is False


async def test_a_store_replaces_far_copies_too(network):
    far, *_, writer = [await network.node(NodeID(number)) for number in (99, 1, 2, 3, 4)]
    await far.store(KEY, b"old")
    await writer.store(KEY, b"new")
    assert await far.find_value(KEY) == b"new"


@pytest.mark.integration
@pytest.mark.parametrize("first", ["old", "node"])
async def test_a_network_mixed_with_v1_2s_nodes(network, first):
    await getattr(network, first)()
    pairs = [(await network.node(), await network.old()) for _ in range(4)]
    for number, (ours, old) in enumerate(pairs):
        for key, value in ((b"%d" % number, b"v"), (b"%32d" % number, bytes(4025))):
            assert await ours.store(key, value)
            assert await old.find_value(key) == value
        assert await old.store(b"from %d" % number, b"old") == [200] * 3
        assert await ours.find_value(b"from %d" % number) == b"old"
    client = DHTClient([{"host": "127.0.0.1", "port": old.port}])
    assert (await client.connect(), await client.get(b"0")) == (True, b"v")


async def test_what_the_wire_cannot_carry_stays_here(network, caplog):
    one, two = await network.nodes(2)
    assert [await one.store(*each) for each in ((b"k", b""), (b"", b"v"), (b"k", bytes(4057)))] == [False] * 3
    assert (two.storage, known(one), "4057" in caplog.text) == ({}, {two.port}, True)
    assert await one.find_value(bytes(100_000)) is None
    assert [each for each in caplog.records if each.name.startswith("aiohttp")] == []
    with pytest.raises(TypeError, match="value must be bytes, got str"):
        await one.store(b"k", "text")


@pytest.mark.parametrize(
    ("route", "query"),
    [
        ("store", {"key": "00"}),
        ("store", {"key": "00", "value": ""}),
        ("store", {"key": "zz", "value": "00"}),
        ("store", {"key": "00", "value": "00", "copy": "soon"}),
        ("find_node", {}),
        ("find_value", {"key": "0"}),
        ("ping", {"node_id": "x", "host": "127.0.0.1", "port": 1}),
        ("ping", {"node_id": "01", "host": "127.0.0.1", "port": 65536}),
        ("ping", {"node_id": "01", "host": "127.0.0.1/path?", "port": 1}),
    ],
)
async def test_bad_requests_get_400(network, route, query):
    node = await network.node()
    status, body = await request(node.port, route, **query)
    assert (status, list(body), node.storage, known(node)) == (400, ["error"], {}, set())


@pytest.mark.parametrize(
    "body",
    ["[]", "<html>", "[" * 100_000, '{"nodes": 1, "value": 1}', '{"nodes": [1, {}]}'],
    ids=lambda body: body[:14],
)
async def test_bad_responses_hide_no_value(network, body):
    class Broken(OldNode):
        async def respond(self, request):
            return web.Response(text=body)

    reader, holder = await network.nodes(2)
    await network.old(Broken)
    holder.storage[b"k"] = ValueEntry(b"k", b"v")
    assert await reader.find_value(b"k") == b"v"


async def test_values_are_handed_to_joiners_with_their_remaining_life(network):
    holder = await network.node()
    await request(holder.port, "store", key=KEY.hex(), value="01")
    holder.storage[KEY].expiration -= timedelta(hours=23)
    joiner, old = await network.node(), await network.old()
    await network.until(lambda: KEY in joiner.storage and KEY in old.storage)
    assert abs(joiner.storage[KEY].expiration - holder.storage[KEY].expiration) < timedelta(minutes=1)
    await request(joiner.port, "store", key=KEY.hex(), value="02", copy=86400)
    assert joiner.get_local_value(KEY) == b"\1"


async def test_maintenance_renews_restores_expires_and_evicts(network, monkeypatch):
    monkeypatch.setattr(dht_node, "BUCKET_REFRESH_INTERVAL", 0.05)
    one, two, three = await network.nodes(3)
    await one.store(b"own", b"v")
    first = two.storage[b"own"].expiration
    two.storage[b"held"] = ValueEntry(b"held", b"v")
    two.storage[b"over"] = ValueEntry(b"over", b"v", expiration=first - timedelta(days=2))
    await three.stop()
    await network.until(lambda: b"held" in one.storage and two.storage[b"own"].expiration > first)
    await network.until(lambda: known(two) == {one.port} and b"over" not in two.storage)


async def test_a_silent_node_is_passed_over_and_evicted(network, monkeypatch):
    class Silent(OldNode):
        async def respond(self, request):
            await asyncio.Event().wait()

    one, two = await network.nodes(2)
    silent = await network.old(Silent)
    monkeypatch.setattr(lookup, "LATE_S", 0.05)
    assert [each.port for each in await one.find_node(NodeID())] == [two.port]
    assert silent.port in known(one)
    monkeypatch.setattr(wire, "TIMEOUT_S", 0.05)
    assert not await one.ping(NodeInfo(NodeID.from_hex(silent.id), "127.0.0.1", silent.port))
    assert known(one) == {two.port}


async def test_a_silent_node_that_others_still_name_is_not_asked_again(network, monkeypatch):
    asked = []

    class Silent(OldNode):
        async def respond(self, request):
            asked.append(request.path)
            await asyncio.Event().wait()

    old, node = await network.old(), await network.node()
    silent = await network.old(Silent)
    assert silent.id in old.contacts
    with monkeypatch.context() as patch:
        patch.setattr(contacts, "LATE_S", 0)
        patch.setattr(wire, "TIMEOUT_S", 0.05)
        assert not await node.ping(NodeInfo(NodeID.from_hex(silent.id), "127.0.0.1", silent.port))
    assert [each.port for each in await node.find_node(NodeID())] == [old.port]
    assert len(asked) <= 1


async def test_a_contact_moves_only_when_its_old_address_is_dead(network):
    seed, first = await network.nodes(2)
    second = await network.node(first.node_id)
    assert known(seed) == {first.port}
    await first.stop()
    await network.until(lambda: not seed._contacts._checking)
    await second.find_node(NodeID())
    await network.until(lambda: known(seed) == {second.port})


async def test_a_new_id_at_an_address_replaces_the_old(network):
    seed, first = await network.node(), await network.node(port=free_port())
    await first.stop()
    second = await network.node(port=first.port)
    await network.until(lambda: [each.node_id for each in seed.routing_table.get_all_nodes()] == [second.node_id])


async def test_a_seed_that_starts_later_is_joined(network, monkeypatch):
    monkeypatch.setattr(dht_node, "_REJOIN_S", 0.01)
    seed = await network.node(port=free_port())
    await seed.stop()
    joiner = await network.node()
    await seed.start()
    await network.until(lambda: known(joiner) == {seed.port})


async def test_the_source_stands_in_for_a_wildcard(network):
    node = await network.node()
    await network.old(host="0.0.0.0")
    assert [each["host"] for each in (await request(node.port, "nodes"))[1]["nodes"]] == ["127.0.0.1"]
    assert wire.read_contact("01", "127.0.0.1", 1, source="192.0.2.1").host == "192.0.2.1"


def test_default_nodes_tell_v1_2s_a_real_address(namespaces, tmp_path):
    from benchmarks.namespaces import hosts

    code = """if True:
        import asyncio, v12_dht
        from peercore.services.kademlia_dht import create_dht_registry
        async def main():
            await (old := v12_dht.OldNode()).start()
            registry = await create_dht_registry("a", bootstrap_nodes=[("localhost", old.port)])
            print(registry.get_stats()["dht"]["endpoint"][:14], *[node["host"] for node in old.contacts.values()])
            await registry.stop(), await old.stop()
        asyncio.run(main())
    """
    with hosts(1) as (host,):
        program, *arguments = host.command(sys.executable, "-c", code)
        done = python(*arguments, executable=program, cwd=tmp_path, path=[SAMPLES.parents[1] / "support"])
    assert (done.stdout, done.stderr) == ("http://0.0.0.0 127.0.0.1\n", "")


async def test_a_restarted_node_has_its_values_and_contacts(network):
    other, node = await network.nodes(2)
    await node.store(b"k", b"v")
    await node.stop()
    saved = json.loads(Path(f"data/dht/node_{node.node_id}.json").read_text())  # noqa: ASYNC240
    assert (list(saved), list(saved["storage"])) == (["storage", "nodes"], [b"k".hex()])
    other.storage.clear()
    again = await network.node(node.node_id, seeds=[])
    assert (again.get_local_value(b"k"), known(again)) == (b"v", {other.port})


async def test_v1_2s_file_is_read(network, tmp_path):
    shutil.copytree(SAMPLES, tmp_path / "data/dht")
    node = await network.node(NodeID("sample"))
    assert {key: entry.value for key, entry in node.storage.items()} == {b"kept": b"value"}


@pytest.mark.parametrize("text", ["", "[]", '{"storage": {"00": 1}, "nodes": []}'])
async def test_a_damaged_file_is_kept_aside(network, tmp_path, caplog, text):
    (tmp_path / "data/dht").mkdir(parents=True)
    (tmp_path / f"data/dht/node_{NodeID(1)}.json").write_text(text)
    await (await network.node(NodeID(1))).stop()
    (aside,) = tmp_path.glob("data/dht/*.damaged-*")
    assert (aside.read_text(), aside.name in caplog.text) == (text, True)
    assert aside.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_the_file_survives_a_full_disk(network, tmp_path, caplog, is_damaged):
    node = await network.node(NodeID(1), free_port())
    await node.store(b"k", b"v")
    await node.stop()
    (file,) = tmp_path.glob("data/dht/*")
    assert file.stat().st_mode & 0o777 == 0o600
    if is_damaged:
        file.write_text(file.read_text().replace('"nodes": []', '"nodes": [1]'))
    await node.start()
    with caplog.at_level("ERROR"), pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda _: os.write(full, b"x"))
        with open("/dev/full", "wb") as device:  # noqa: ASYNC230
            full = device.fileno()
            await node.stop()
    assert "No space left" in caplog.text
    assert not list(tmp_path.glob("data/dht/*.tmp"))
    assert (await network.node(NodeID(1), seeds=[])).get_local_value(b"k") == b"v"


async def test_a_clock_that_is_far_off_is_logged(network, monkeypatch, caplog):
    forget_clock_warnings(monkeypatch)
    await network.node()
    now = contacts.utc_now()
    monkeypatch.setattr(contacts, "utc_now", lambda: now - timedelta(hours=1))
    await network.node()
    assert "s ahead of this host's" in caplog.text


async def test_a_taken_port_raises_and_leaves_it_stopped(network):
    node = DHTNode("127.0.0.1", (await network.node()).port)
    with pytest.raises(OSError, match="in use"):
        await node.start()
    assert not node._started


def test_created_nodes_are_filed(monkeypatch):
    monkeypatch.setattr(dht_node, "_node_instances", {})
    first, second = dht_node.create_dht_node(), dht_node.create_dht_node()
    assert [dht_node.get_dht_node(each) for each in (None, second.node_id.hex, "00")] == [first, second, None]


async def test_bootstrap_says_whether_a_seed_answered(network):
    live, dead = await network.nodes(2)
    await dead.stop()
    router = dht.KademliaDHT()
    assert await router.bootstrap([f"127.0.0.1:{dead.port}", "no port"]) is False
    assert await router.bootstrap([f"127.0.0.1:{dead.port}", f"127.0.0.1:{live.port}"]) is True
    assert (await router.store(b"k", b"v"), live.get_local_value(b"k")) == (True, b"v")


async def test_discovery_runs_if_its_task_starts_eagerly(network, monkeypatch):
    seed = await network.node()
    discovery = dht.DHTPeerDiscovery(dht.DHTRouter(await network.node()))
    found = []
    discovery.on_peer_discovered(found.append)
    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "create_task", start_eagerly)
        await discovery.start()
    await network.until(lambda: found)
    await discovery.stop()
    assert [each.node_id for each in found] == [seed.node_id]


async def test_discovery_reports_and_announces(network):
    seed, node, found = await network.node(), await network.node(seeds=[]), []
    discovery = dht.DHTPeerDiscovery(dht.DHTRouter(node), [f"127.0.0.1:{seed.port}"])
    discovery.on_peer_discovered(lambda peer: 1 / 0)
    discovery.on_peer_discovered(found.append)
    await discovery.start()
    await network.until(lambda: found)
    await discovery.stop()
    assert [(each.node_id, each.capabilities) for each in found] == [(seed.node_id, [])]
    assert discovery.get_random_peers() == discovery.get_closest_peers(KEY) == node.routing_table.get_all_nodes()
    own = dht.NodeInfo(node.node_id, node.host, node.port, capabilities=["c"])
    assert await discovery.announce(own)
    assert json.loads(seed.get_local_value(own.id_bytes)) == own.to_dict()
