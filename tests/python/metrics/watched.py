"""One of every component that can be watched, for the tests of metrics, health and the dashboard."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from node_pairs import identity
from router_peers import Agents

from peercore import Mesh, Node, Relay
from peercore.agents import P2PNode
from peercore.discovery import Discovery
from peercore.groups import Groups
from peercore.mailbox import Mailbox, MailboxClient
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator
from peercore.services.message_queue import MessageQueue
from peercore.services.message_router import MessageRouter
from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue
from peercore.services.rate_limiter import EndpointRateLimiter
from peercore.services.registry import ServiceRegistry
from peercore.topics import Topics


@asynccontextmanager
async def everything(folder: Path) -> AsyncIterator[dict[str, Any]]:
    """Yield them by name, those running that can run; all have something to tell."""
    queue, cluster = PersistentOfflineQueue(str(folder / "queue.db")), DistributedRegistry("here")
    cluster.on_gossip("there", {"type": "gossip_entries", "entries": [{}]})
    hops = MultiHopRouter("here", learn_routes=True)
    mesh = Mesh(folder / "mesh", create=True, listen="tcp://127.0.0.1:0")
    pool, websockets = PooledConnectionManager(), WebSocketConnectionPool()
    pool.register_peer("b", "http://127.0.0.1:1", max_retries=1)
    websockets.register_peer("b", "ws://127.0.0.1:1")
    with suppress(OSError):  # nobody listens there
        await pool.get("b", "/")
    async with queue, Node(identity(1)) as node, DeliveryWorker(queue, lambda _: True) as worker:
        assert node.onion.card
        router = MessageRouter(node)
        router.registry = Agents("local")
        router.register_agent("local", len)
        await router.call({}, capability="cap")
        discovery = await Discovery(node, "udp://127.0.0.1:0", []).__aenter__()
        (groups := Groups(node, None)).attach()
        await cluster.start()
        await hops.start()
        post = {"topics": Topics(node), "mailbox": Mailbox(node, queue, []), "mail": MailboxClient(node, "0" * 64)}
        for protocol in post.values():
            protocol.attach()
        async with Relay() as relay, P2PNode(identity(2)) as tools, mesh:
            yield {
                "limiter": EndpointRateLimiter(),
                "orders": queue,
                "worker": worker,
                "retries": MessageQueue(),
                "cluster": cluster,
                "signatures": EntrySignatureValidator(),
                "agents": ServiceRegistry(str(folder / "agents")),
                "http": pool,
                "ws": websockets,
                "router": router,
                "hops": hops,
                "node": node,
                "groups": groups,
                **post,
                "relay": relay,
                "tools": tools,
                "mesh": mesh,
                "discovery": discovery,
            }
        await discovery.__aexit__()
        await hops.stop()
        await cluster.stop()
        await pool.stop()
