"""How nodes learn of each other and their agents."""

import socket
from pathlib import Path

from agent_mesh import Probe, next_json, node_command, process, providers
from hypothesis import given
from hypothesis import strategies as st
from waiting import until

from peercore import Identity, Relay, cbor
from peercore.agents import P2PNode, Peer, directory, records
from peercore.agents.records import LIFETIME_S, Records, sign, verify

SAMPLE = Path(__file__).parents[2] / "data/agents/record_1.hex"
ONE = Identity.from_seed(bytes(32))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def test_a_kept_record_opens():
    record = verify(bytes.fromhex(SAMPLE.read_text()))
    assert (record.node_id, record.version) == (ONE.peer_id, 7)
    assert (record.addresses, record.agents) == (["tcp://192.0.2.1:7400"], {"calc": ["math", "add"]})


def test_only_a_newer_signed_record_replaces_one_and_it_expires_by_its_age():
    table, new = Records(), sign(ONE, 2, [], {"a": []})
    assert table.add(new, 5.0, "x", 100.0)
    for other in (new, sign(ONE, 1, [], {}), sign(ONE, 3, [], {})[:-1] + b"\xf6", sign(ONE, 3, [], {"a:b": []}), b""):
        assert not table.add(other, 0.0, "x", 110.0)
    assert not table.expire(94.0 + LIFETIME_S)
    assert [record.signed for record in table.expire(95.0 + LIFETIME_S)] == [new]


def test_a_neighbour_that_invents_nodes_displaces_only_its_own(monkeypatch):
    monkeypatch.setattr(records, "MAX_TOTAL_BYTES", 10 * 4096)
    table = Records()
    for source in ["honest"] + ["inventor"] * 20 + ["honest"]:
        table.add(sign(Identity.create(), 1, [], {}), 0.0, source, 0.0)
    assert sorted(record.source for record in table.by_node.values()) == ["honest"] * 2 + ["inventor"] * 8


@given(
    st.recursive(
        st.none() | st.integers() | st.text(), lambda of: st.lists(of) | st.dictionaries(st.text(), of), max_leaves=6
    )
)
def test_any_signed_content_is_read_or_ignored(content):
    for body in (cbor.encode(content), cbor.encode([1, content, {}]), cbor.encode([1, [], content]), b"\xff"):
        record = verify(ONE.public_key + ONE.sign(records._CONTEXT + body) + body)
        assert record is None or all(isinstance(each, str) for each in record.addresses + list(record.agents or ()))


async def test_nodes_outlive_their_seed_and_follow_agents_and_addresses(start_node):
    seed, identity = await start_node(address="ws://127.0.0.1:0"), Identity.create()
    nodes = [await start_node(seed) for _ in range(6)] + [await start_node(seed, address=None)]
    far, near = await start_node(seed, identity=identity), nodes[-1]
    await until(lambda: all(len(node.peer_registry.list_peers()) == 8 for node in nodes))
    await seed.stop()
    far.register_agent("a", Probe(), capabilities=["math"])
    for node in nodes:
        assert await providers(node, "math", 1) == [f"{far.node_id}:a"]
    assert "result" in await near.call_capability("math", "m")
    far.unregister_agent("a")
    await providers(near, "math", 0)
    await far.stop()
    await until(lambda: near.peer_registry.get_peer(far.node_id) is None)
    await start_node(nodes[0], identity=identity, agents={"a": Probe()})
    assert "result" in await near.call_agent((await providers(near, "any", 1))[0], "m")


async def test_a_killed_node_is_forgotten(start_node):
    near = await start_node()
    async with process(*node_command(seeds=[near.address])) as child:
        node_id, _ = await next_json(child)
        await providers(near, "any", 1)
    near.peer_registry._records.by_node[node_id].expires -= LIFETIME_S
    await providers(near, "any", 0)


async def test_records_are_renewed_and_outbid_a_predecessor_with_a_fast_clock(start_node, monkeypatch):
    monkeypatch.setattr(directory, "_RENEW_S", 0.0)
    seed = await start_node()
    seed.peer_registry._merge("", [[sign(ONE, 1 << 70, [], {}), 0.0]])
    await start_node(seed, identity=ONE, agents={"a": Probe()})
    await providers(seed, "any", 1)
    version = (known := seed.peer_registry._records.by_node)[ONE.peer_id].version
    await until(lambda: known[ONE.peer_id].version > version)


async def test_a_seed_may_come_late_and_a_node_binds_where_start_says(start_node):
    port = free_port()
    early = await start_node(f"ws://user:secret@127.0.0.1:{port}", agents={"a": Probe()})
    seed = P2PNode(Identity.create(), "ws://127.0.0.1:1")
    await seed.start("127.0.0.1", port)
    try:
        assert seed.address == f"ws://127.0.0.1:{port}"
        assert await providers(seed, "any", 1) == [f"{early.node_id}:a"]
    finally:
        await seed.stop()


async def test_a_record_has_the_public_address_and_follows_those_of_the_node(start_node):
    node = P2PNode(Identity.create(), "ws://user:secret@localhost:0/path")
    await node.start("127.0.0.1", 0)
    try:
        assert node.address == node.node.addresses[0].replace("127.0.0.1", "localhost")
        other = await start_node(node.node.addresses[0])
        node.node.transport_host.add_address("memory://later")
        await until(lambda: "memory://later" in other.peer_registry._records.by_node[node.node_id].addresses)
    finally:
        await node.stop()


async def test_a_node_that_does_not_listen_is_called_through_its_relay(start_node):
    seed = await start_node()
    near = await start_node(seed, address=None)
    with Relay("tcp://127.0.0.1:0", allow=[ONE.peer_id]) as relay:
        options = {"relays": relay.addresses, "allow": [near.node_id]}
        await start_node(seed, identity=ONE, address=None, agents={"a": Probe()}, **options)
        await until(lambda: (peer := near.peer_registry.get_peer(ONE.peer_id)) and peer.address)
        assert "result" in await near.call_capability("any", "m")


async def test_peers_are_connected_and_disconnected(start_node):
    near, far = await start_node(), await start_node(agents={"a": Probe()})
    for _ in range(2):
        assert await near.connect_to_peer(Peer(node_id=far.node_id, address=far.address))
        assert near.peer_registry.list_peers() == [Peer(far.node_id, far.address, {"a": ["any"]})]
        assert "result" in await near.call_agent(f"{far.node_id}:a", "m")
        assert await near.disconnect_from_peer(far.node_id)
        assert near.peer_registry.list_peers() == await near.find_agents("any") == []
        assert "disconnected" in (await near.call_agent(f"{far.node_id}:a", "m"))["error"]["message"]


async def test_a_neighbour_finds_a_new_agent_once_it_has_responded(start_node):
    far = await start_node()
    near = await start_node(far)
    far.register_agent("a", Probe(), ["new"])
    assert "result" in await near.call_agent(f"{far.node_id}:a", "m")
    assert await near.find_agents("new") == [f"{far.node_id}:a"]
