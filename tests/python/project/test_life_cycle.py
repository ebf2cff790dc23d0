"""`start`, `stop` and `async with` work alike on every component."""

import pytest
from node_pairs import identity
from waiting import until

from peercore import Node, Relay
from peercore.agents import P2PNode
from peercore.dht import Dht
from peercore.discovery import Discovery
from peercore.groups import Groups
from peercore.mailbox import Mailbox, MailboxClient
from peercore.node import Protocol
from peercore.node.errors import UnknownPeer
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import EndpointRateLimiter, TokenBucketRateLimiter
from peercore.topics import Topics

UDP = "udp://127.0.0.1:0"


@pytest.fixture
async def node():
    async with Node(identity(1)) as node:
        yield node


@pytest.fixture
async def queue(tmp_path):
    await (queue := PersistentOfflineQueue(str(tmp_path / "queue.db"))).start()
    yield queue
    await queue.stop()


@pytest.mark.parametrize(
    "make",
    [
        lambda node, _: Protocol(node),
        lambda node, _: Topics(node),
        lambda node, _: Groups(node, None),
        lambda node, _: Discovery(node, UDP, []),
        lambda node, queue: Mailbox(node, queue, []),
        lambda *_: Dht(UDP),
    ],
    ids=["protocol", "topics", "groups", "discovery", "mailbox", "dht"],
)
async def test_it_stops_at_any_time_and_starts_again(make, node, queue):
    part = make(node, queue)
    await part.stop()
    await part.start()
    assert part.running
    await part.stop()
    assert not part.running
    async with part as entered:
        assert entered is part
        assert part.running
        await part.stop()
    assert not part.running


@pytest.mark.parametrize(
    ("kind", "arguments"),
    [
        (Relay, []),
        (TokenBucketRateLimiter, []),
        (EndpointRateLimiter, []),
        (MultiHopRouter, ["a"]),
        (DistributedRegistry, ["a"]),
        (PooledConnectionManager, []),
        (WebSocketConnectionPool, []),
    ],
)
async def test_async_with_starts_and_stops_a_service(kind, arguments):
    calls = []

    class Watched(kind):
        async def start(self):
            calls.append("start")
            await super().start()

        async def stop(self):
            calls.append("stop")
            await super().stop()

    async with Watched(*arguments) as service:
        calls.append(type(service))
    assert calls == ["start", Watched, "stop"]


async def test_a_protocol_keeps_a_start_of_its_own_meaning(node):
    class Game(Protocol):
        def start(self, players):
            return players

    async with Game(node) as game:
        assert (game.running, game.start(2)) == (True, 2)


async def test_a_mailbox_and_a_client_that_are_only_attached_deliver(node, queue):
    async with Node(identity(2)) as ben:
        got = []
        ben.on("note", lambda message: got.append(message.payload))
        ben.add_peer(node.peer_id, node.addresses)
        (mailbox := Mailbox(node, queue, [ben.peer_id])).attach()
        (client := MailboxClient(ben, node.peer_id)).attach()
        await until(lambda: mailbox._clients[ben.peer_id].key)
        await client.send(ben.peer_id, "note", 7)
        await until(lambda: got == [7])
        await client.stop()
        await mailbox.stop()


async def test_a_discovery_that_is_only_attached_runs_with_its_node(node):
    async with Discovery(node, UDP, [], "math") as seed:
        (discovery := Discovery(other := Node(identity(2)), UDP, [seed.address])).attach()
        for _ in range(2):
            async with other:
                assert [record.peer_id for record in await discovery.find("math")] == [node.peer_id]
                discovery.detach()
                discovery.attach()
                assert await discovery.find("math")
            assert not discovery.dht.running


async def test_a_client_of_the_nodes_own_mailbox_is_told_so(node):
    with pytest.raises(UnknownPeer, match="its own mailbox"):
        await MailboxClient(node, node.peer_id).start()


@pytest.mark.parametrize("kind", [Topics, lambda node: Groups(node, None)], ids=["Topics", "Groups"])
def test_a_protocol_that_is_given_a_p2pnode_names_its_node(kind):
    with pytest.raises(TypeError, match=r"the `\.node` of the P2PNode"):
        kind(P2PNode(identity(1)))
