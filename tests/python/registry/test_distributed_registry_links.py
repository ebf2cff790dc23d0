"""The distributed registry over a node's links: whom it tells, where it finds them, and how much it says."""

import asyncio

import pytest
from node_pairs import identity
from waiting import until

from peercore import Node
from peercore.registry.bootstrap import BootstrapPeer
from peercore.services.distributed_registry import DistributedRegistry


@pytest.mark.parametrize("compat", ["native", "v1.2"])
async def test_bootstrap_peers_are_reached_where_they_are_said_to_be(compat):
    async with Node(identity(1)) as here, Node(identity(2)) as there:
        peers = [BootstrapPeer(node.peer_id, node.addresses[0]) for node in (here, there)]
        registry = DistributedRegistry(
            here.peer_id, transport=here, bootstrap=iter([*peers, "somebody"]), compat=compat
        )
        other = DistributedRegistry(there.peer_id, transport=there, compat=compat)
        assert dict(here.peers) == {there.peer_id: there.addresses[0]}
        await registry.register_local("x", "X", "http://x", [])
        await registry._do_gossip_round()
        await until(lambda: other.get_entry("x") is not None)
        await registry.stop()
        await other.stop()


async def test_what_the_node_knows_of_a_bootstrap_peer_stays():
    async with Node(identity(1), None) as node:
        peer_id = identity(2).peer_id
        node.add_peer(peer_id, "tcp://127.0.0.1:1")
        DistributedRegistry(node.peer_id, transport=node, bootstrap=[BootstrapPeer(peer_id, "tcp://127.0.0.1:2")])
        assert node.peers[peer_id] == "tcp://127.0.0.1:1"
        with pytest.raises(ValueError, match="nowhere"):
            DistributedRegistry(node.peer_id, transport=node, bootstrap=[BootstrapPeer("ab" * 32, "nowhere://b")])


async def test_rounds_go_mostly_to_peers_that_have_been_heard():
    async with Node(identity(1), None) as node:
        heard, *silent = (identity(number).peer_id for number in range(2, 32))
        for peer_id in (heard, *silent):
            node.add_peer(peer_id, "tcp://127.0.0.1:1")
        registry, asked = DistributedRegistry(node.peer_id, transport=node, max_gossip_peers=1), []
        registry._gossip_callbacks[:] = [lambda node_id, _: asked.append(node_id)]
        registry.on_gossip(heard, {"type": "gossip_digest", "digest": {}, "stamps": {}})
        for _ in range(100):
            await registry._do_gossip_round()
        assert asked.count(heard) > 50
        assert set(asked) & set(silent)


async def test_a_node_that_knows_sketches_gets_no_list_of_all_versions():
    async with Node(identity(1)) as here, Node(identity(2)) as there:
        here.add_peer(there.peer_id, there.addresses[0])
        registry, other = (DistributedRegistry(node.peer_id, transport=node) for node in (here, there))
        digests = []
        registry.add_gossip_callback(lambda _, message: digests.append(message.get("digest")))
        for number in range(50):
            await registry.register_local(f"agent-{number}", "Agent", "http://agent", [])
        await registry._do_gossip_round()
        assert len(digests[0]) == 50
        await until(lambda: len(other.get_all_entries()) == 50)
        await other._do_gossip_round()
        await until(lambda: registry._table.round(registry._clock(), 0)[0][1]["digest"] == {})
        digests.clear()
        for _ in range(3):
            await registry._do_gossip_round()
        assert digests == [{}, {}, {}]
        await asyncio.gather(registry.stop(), other.stop())


async def test_an_address_in_place_of_a_bootstrap_peer_is_logged(caplog):
    async with Node(identity(1), None) as node:
        DistributedRegistry(node.peer_id, transport=node, bootstrap=["tcp://127.0.0.1:1"])
    assert "'tcp://127.0.0.1:1' is not dialled" in caplog.text
