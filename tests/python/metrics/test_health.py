"""`Monitor.health`: what is wrong with components, in sentences, over HTTP and over a link."""

from __future__ import annotations

import re
import sqlite3
from pathlib import Path
from typing import Any

import pytest
from asgi_client import ManualClock, ask
from node_pairs import identity
from prometheus_client import CollectorRegistry
from waiting import until
from watched import everything

from peercore import Node, metrics
from peercore.agents import P2PNode
from peercore.metrics.health import RULES, Growth, reasons
from peercore.node.message import HttpMessage
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue
from peercore.services.rate_limiter import TokenBucketRateLimiter
from peercore.services.registry import ServiceRegistry

DOCUMENT = Path(__file__).parents[3] / "docs/reference/metrics.md"


async def test_all_is_well(tmp_path: Path) -> None:
    async with everything(tmp_path) as components:
        monitor = metrics.Monitor(**components)
        # Each attempt to register at the absent mailbox leaves a message in the node's queue for a moment.
        await until(lambda: monitor.health()["status"] == "healthy")
        health = monitor.health()
        assert (health["status"], health["reasons"]) == ("healthy", [])
        inner = {f"mesh.{kind}" for kind in ("node", "agents", "topics", "groups")}
        assert set(health["components"]) == {*components, *inner, "node.onion", "discovery.counters"}
    assert monitor.health()["status"] == "unhealthy"


async def test_a_locked_file_stores_nothing(tmp_path: Path) -> None:
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(str(path)) as queue:
        monitor = metrics.Monitor(orders=queue)
        assert monitor.health()["status"] == "healthy"
        other = sqlite3.connect(path, isolation_level=None)
        other.execute("BEGIN IMMEDIATE")
        health = monitor.health()
        other.execute("ROLLBACK")
        other.close()
        assert health["status"] == "unhealthy"
        assert health["reasons"] == ["orders: the database is not writable: no response within 0.5 s"]
        assert monitor.health()["status"] == "healthy"
        path.rename(tmp_path / "elsewhere")
        assert monitor.health()["reasons"] == [f"orders: the file is gone: {path}"]
        (tmp_path / "elsewhere").rename(path)
    assert monitor.health()["reasons"] == [f"orders: the queue was closed: {path}"]


async def test_messages_given_up_are_news_for_a_while(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(str(tmp_path / "queue.db"), max_messages=5) as queue:
        monitor = metrics.Monitor(orders=queue)
        monitor.health()
        for number in range(5):
            message_id = await queue.enqueue("a", "b", "note", number, max_retries=1)
        await queue.mark_failed(message_id, "gone")
        backlog, dead = monitor.health()["reasons"]
        assert backlog == "orders: 4 messages are pending (limit 5)"
        assert re.fullmatch(r"orders: 1 messages failed permanently in the last \d+ s", dead)


async def test_an_open_breaker_a_stopped_worker_and_refused_entries(tmp_path: Path) -> None:
    pool, cluster = PooledConnectionManager(), DistributedRegistry("here")
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    worker = DeliveryWorker(queue, lambda _: True)
    pool.register_peer("shop", "http://127.0.0.1:1", failure_threshold=1, max_retries=1)
    monitor = metrics.Monitor(http=pool, worker=worker, cluster=cluster)
    assert monitor.health()["reasons"] == ["worker: the worker is not running"]
    with pytest.raises(OSError, match="refused"):
        await pool.get("shop", "/")
    cluster.on_gossip("there", {"type": "gossip_entries", "entries": [{}, {}]})
    health = monitor.health()
    breaker, _, refused, silent = health["reasons"]
    assert breaker == "http: the circuit breaker of peer 'shop' is open; it has opened 1 times"
    assert refused.startswith("cluster: 2 entries were rejected in the last 0 s (since startup: ")
    assert silent == "cluster: gossip is not running, but 1 nodes are known"
    states = {name: each["status"] for name, each in health["components"].items()}
    assert states == {"http": "degraded", "worker": "unhealthy", "cluster": "degraded"}
    await pool.stop()


async def test_a_peer_without_a_link_that_something_waits_for() -> None:
    async with Node(identity(1), None, give_up_after=0.2) as node:
        monitor = metrics.Monitor(node=node)
        assert monitor.health()["status"] == "healthy"
        node.add_peer(identity(2).peer_id, "tcp://127.0.0.1:1")
        sending = node.post(identity(2).peer_id, "note", "hello")
        (reason,) = monitor.health()["reasons"]
        assert re.fullmatch(r"node: 1 of 1 peers have no live link; \d+ bytes are queued", reason)
        with pytest.raises(ConnectionError):
            await sending
        (reason,) = monitor.health()["reasons"]
        assert "dropped 1 times" in reason


def test_a_peer_that_is_forgotten_during_the_look() -> None:
    class Pool(WebSocketConnectionPool):
        def _figures(self, *peer: Any) -> dict[str, Any]:
            self.unregister_peer("second")
            return super()._figures(*peer)

    pool = Pool()
    for peer_id in ("first", "second"):
        pool.register_peer(peer_id, "ws://127.0.0.1:1")
    health = metrics.Monitor(ws=pool).health()
    assert (health["status"], health["reasons"]) == ("healthy", [])


def test_agents_that_cannot_be_saved(tmp_path: Path) -> None:
    agents = ServiceRegistry(str(tmp_path / "agents"))
    agents.data_dir.rmdir()
    agents.register("a", "A", "http://a", [])
    (reason,) = metrics.Monitor(agents=agents).health()["reasons"]
    assert reason.startswith("agents: changes could not be saved: ")
    agents.data_dir.mkdir()
    assert agents.force_save_sync()


FULL = {
    "rate_limiter": ({"waiting": 8, "max_waiters": 10}, "8 callers are waiting (limit 10)"),
    "message_queue": (
        {"waiting": 9, "max_queue_size": 10, "running": True, "discarded": 0},
        "9 messages are waiting (limit 10)",
    ),
    "multi_hop": ({"queue_size": 10, "max_queue_size": 10, "running": True}, "10 messages are queued (limit 10)"),
    "router": ({"has_peer_service": False, "failing": {}}, "no peer service is configured"),
    "websocket": (
        {"b": {"circuit_state": "closed", "queued": 3, "connected": False, "state": "failed"}},
        "3 messages are queued for peer 'b', which is failed",
    ),
}


@pytest.mark.parametrize("kind", FULL)
def test_what_is_nearly_full_or_stands_still(kind: str) -> None:
    figures, sentence = FULL[kind]
    assert [said for _, said in reasons(kind, figures, Growth())] == [sentence]


GROWING = {
    "queue": ("refused_full", "3 messages were rejected or dropped", {"messages": {}, "max_messages": None}),
    "delivery": ("queue_errors", "3 queue database operations failed", {"running": True}),
    "registry": (
        "dropped_messages",
        "3 messages to other nodes were dropped",
        {"known_nodes": 0, "running": False},
    ),
    "message_queue": (
        "discarded",
        "3 messages failed permanently",
        {"waiting": 0, "max_queue_size": 1, "running": True},
    ),
    "onion": ("crowded_out", "3 packets were dropped from a full queue", {}),
    "relay": ("unreachable", "3 connections could not reach their target peer", {}),
}


@pytest.mark.parametrize("kind", GROWING)
def test_what_has_grown_lately(kind: str) -> None:
    counter, sentence, others = GROWING[kind]
    clock = ManualClock()
    growth = Growth(clock)

    def said(count: int) -> list[str]:
        figures = {**others, counter: count}
        return [sentence for _, sentence in reasons(kind, figures, growth)]

    assert said(4) == []  # from before anybody looked
    clock.now += 10
    assert said(7) == [f"{sentence} in the last 10 s"]
    clock.now += 60
    assert said(7) == [f"{sentence} in the last 70 s"]
    clock.now += 60
    assert said(7) == []
    assert said(0) == []  # it was started anew


def test_the_document_lists_every_rule() -> None:
    described = re.findall(r"^\| `(\w+)` \| (degraded|unhealthy) \| (.*?) \|$", DOCUMENT.read_text(), re.M)
    assert described == [(rule.component, rule.status, rule.text) for rule in RULES]


async def test_over_http(tmp_path: Path) -> None:
    limiter = TokenBucketRateLimiter()
    monitor = metrics.Monitor(api=limiter)
    response = await ask(monitor.asgi_app(), "/health")
    assert (response.status, response.json()["status"]) == (200, "healthy")
    worker = DeliveryWorker(PersistentOfflineQueue(str(tmp_path / "queue.db")), lambda _: True)
    monitor.add(worker=worker)
    response = await ask(monitor.asgi_app(), "/health")
    assert (response.status, response.json()["reasons"]) == (503, ["worker: the worker is not running"])
    assert (await ask(monitor.asgi_app(), "/other")).status == 404
    text = await ask(monitor.asgi_app(), "/metrics")
    assert (text.status, text.headers["content-type"].split(";")[0]) == (200, "text/plain")
    assert b"process_cpu_seconds_total" in text.body
    assert text.body.count(b'peercore_up{component="rate_limiter",name="api"} 1.0') == 1


async def test_metrics_over_http_are_those_of_the_monitors_own_registry() -> None:
    limiter = TokenBucketRateLimiter()
    monitor = metrics.register(CollectorRegistry(), api=limiter)
    text = await ask(monitor.asgi_app(), "/metrics")
    assert b'peercore_rate_limiter_buckets{limiter="api"} 0.0' in text.body
    assert b"process_cpu_seconds_total" not in text.body


async def test_metrics_over_http_are_not_those_of_another_monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.metrics.prometheus.REGISTRY", CollectorRegistry())  # other tests fill the real one
    limiter, other = TokenBucketRateLimiter(), TokenBucketRateLimiter()
    metrics.register(other=other)
    text = await ask(metrics.Monitor(api=limiter).asgi_app(), "/metrics")
    assert text.body.count(b'peercore_rate_limiter_buckets{limiter="api"} 0.0') == 1
    assert b'limiter="other"' not in text.body


async def test_a_node_tells_only_whom_it_was_told_to() -> None:
    async with Node(identity(1)) as node, Node(identity(2), None) as friend, Node(identity(3), None) as stranger:
        node.on("status", metrics.Monitor(node=node).answer_to(friend.peer_id))
        answers: list[Any] = []
        for asking in (friend, stranger):
            asking.add_peer(node.peer_id, node.addresses[0])
            answers.append(await asking.request(node.peer_id, "status"))
        assert answers[0]["status"] == "healthy"
        assert answers[1] is None
        by_http = HttpMessage(friend.peer_id, "status", None)  # anybody can say that
        assert await metrics.Monitor(node=node).answer_to(friend.peer_id)(by_http) is None


async def test_calls_to_agents_are_counted_and_many_failures_degrade():
    async with P2PNode(identity(1)) as server, P2PNode(identity(2), None, [server.address]) as client:
        server.register_agent("divide", lambda _, params: 1 / params[0])
        monitor = metrics.Monitor(tools=server)
        for name, number in (("divide", 1), ("divide", 0), ("nobody", 1), ("divide", 0)):
            assert monitor.health()["status"] == "healthy"
            await client.call_agent(f"{server.node_id}:{name}", "run", [number])
        assert "2 of 3 calls to its agents failed" in monitor.health()["reasons"][0]
        served, made = ({name: n for name, n in each.get_stats().items() if n} for each in (server, client))
        assert served == {"agents": 1, "peers": 1, "calls_succeeded": 1, "calls_failed": 2, "calls_refused": 1}
        assert made == {"peers": 1, "calls_made": 4, "calls_made_failed": 3}


@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "counter"),
    [
        ("groups", "failed"),
        ("groups", "handlers_failed"),
        ("topics", "lost"),
        ("topics", "dropped"),
        ("mailbox", "expired"),
        ("mailbox", "dead"),
        ("mail", "unhandled"),
    ],
)
async def test_a_protocol_whose_messages_do_not_arrive_is_degraded(tmp_path, name, counter):
    async with everything(tmp_path) as components:
        monitor = metrics.Monitor(it=components[name])
        assert counter in monitor.health()["components"]["it"]["figures"]
        components[name]._counts[counter] += 77
        assert [" 77 " in reason for reason in monitor.health()["reasons"]] == [True]
