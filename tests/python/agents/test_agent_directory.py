"""How nodes learn of each other and their agents."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest
from agent_mesh import Probe, providers
from hypothesis import given
from hypothesis import strategies as st
from waiting import until

from benchmarks.servers import free_port
from peercore import Identity, Node, Relay, cbor
from peercore.agents import P2PNode, Peer
from peercore.agents.records import read_section
from peercore.discovery import Discovery, Record

pytestmark = pytest.mark.integration

SAMPLE = Path(__file__).parents[2] / "data/agents/section_2.hex"
ONE = Identity.from_seed(bytes(32))


def test_a_kept_section_opens():
    assert read_section(cbor.decode(bytes.fromhex(SAMPLE.read_text()))) == ({"calc": ["math", "add"]}, False)


@given(
    st.recursive(
        st.none() | st.integers() | st.text(), lambda of: st.lists(of) | st.dictionaries(st.text(), of), max_leaves=6
    )
)
def test_any_section_is_read_or_refused(content):
    for section in (content, [content, False], [{"a": content}, True]):
        with suppress(ValueError):
            assert all(
                isinstance(each, str) for name, more in read_section(section)[0].items() for each in [name, *more]
            )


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


async def test_an_agent_too_large_for_the_record_hides_no_other(start_node, caplog):
    far = await start_node(agents={"a": Probe()})
    far.register_agent("large", Probe(), [f"{number:099}" for number in range(11_000)])
    near = await start_node(far)
    assert near.peer_registry.get_peer(far.node_id).agents == {"a": ["any"], "large": []}
    assert "cannot find the agent 'large'" in caplog.text


async def test_the_tools_of_a_starting_agent_are_those_that_it_had(start_node):
    far = await start_node(agents={"a": Probe()})
    near = await start_node(far)
    far._members.set_section("agents", [{"a": []}, True])
    await until(lambda: near.peer_registry.starting)
    assert await near.find_agents("any") == [f"{far.node_id}:a"]
    far._members.set_section("agents", [{"a": []}, False])
    await providers(near, "any", 0)


async def test_nodes_meet_through_the_dht_which_finds_their_agents_too(start_node):
    far, near, listen = await start_node(agents={"a": Probe()}), await start_node(), "udp://127.0.0.1:0"
    behind = await start_node(far, agents={"a": Probe()})
    async with Discovery(far.node, listen, []) as seed, Discovery(near.node, listen, [seed.address]) as discovery:
        await providers(near, "any", 2)
        assert {record.peer_id for record in await discovery.find("any")} == {far.node_id, behind.node_id}
        async with Node(Identity.create()) as bare, Discovery(bare, listen, [seed.address]) as outside:
            while not (found := await outside.find("any")):
                await asyncio.sleep(0.05)
            assert found == [Record(far.node_id, [far.address], ["any"])]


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
        await until(lambda: "memory://later" in other._members.get(node.node_id).addresses)
    finally:
        await node.stop()


async def test_a_node_that_does_not_listen_is_called_through_its_relay(start_node):
    key = bytes(32)
    seed = await start_node(network_key=key)
    near = await start_node(seed, address=None, network_key=key)
    with Relay("tcp://127.0.0.1:0", allow=[ONE.peer_id]) as relay:
        options = {"relays": relay.addresses, "allow": [near.node_id], "network_key": key}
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
