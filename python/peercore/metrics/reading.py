"""Reads the figures of each kind of component, from any thread and without an event loop.

Every function takes a component and returns a new dict: name of a figure -> number, or mapping of label values to
numbers. Those of pools return peer id -> such a dict. They raise what the component raises when it is closed.
"""

from __future__ import annotations

import heapq
import os
import weakref
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from peercore.metrics.queue_file import FileCounts, server_bytes, write_error
from peercore.pool.pool_metrics import SupportsSnapshot
from peercore.queue.internals import QueueInternals
from peercore.transports.brokers.transport import BROKER_COUNTERS

Figures = dict[str, Any]

MAX_PEERS = 100
"""How many peers of a node or a pool have their own metrics."""

_file_counts: weakref.WeakKeyDictionary[Any, FileCounts] = weakref.WeakKeyDictionary()
_BREAKER_STATES = ("closed", "open", "half_open")
_CONNECTION_COUNTERS = ("in_use", "idle", "waiting", "opened", "reused", "waited")
"""Counters of a pool's connections that have metrics of their own; others are its events."""


class Closed(RuntimeError):
    """The component was closed, or not started yet."""


def rate_limiter(limiter: Any) -> Figures:
    """Read a TokenBucketRateLimiter, or the one inside an EndpointRateLimiter."""
    inner = getattr(limiter, "_rate_limiter", limiter)
    return {
        "allowed": inner._allowed,
        "denied": inner._denied,
        "cleaned": inner._cleaned,
        "evicted": inner.evicted,
        "buckets": inner._bucket_count(),
        "memory_bytes": inner.memory_bytes,
        "waiting": inner._waiting.count,
        "max_waiters": inner.max_waiters,
        "store": inner._store_url,
        "store_error": inner._remote and inner._remote.error,
        "store_unavailable": int(inner._remote is not None and inner._remote.error is not None),
        "store_fallbacks": 0 if inner._remote is None else inner._remote.fallbacks,
    }


def offline_queue(queue: Any) -> Figures:
    """Read a PersistentOfflineQueue. While it is open, `messages` counts the stored messages by status."""
    internals = QueueInternals(queue)
    engine: Any = internals.engine  # without a file, it is a PostgresEngine
    file = internals.file
    if internals.is_closed:
        raise Closed(f"the queue was closed: {internals.name}")
    if internals.is_open and file is not None and not file.exists():  # the next message would begin a new one
        raise FileNotFoundError(f"the file is gone: {file}")
    return {
        **queue.counters,
        "messages": _file_counts.setdefault(queue, FileCounts()).of(engine) if engine is not None else {},
        "file_bytes": server_bytes(engine) if file is None else _bytes_of(file),
        "max_messages": internals.options.max_messages,
    }


def offline_queue_writer(queue: Any) -> Figures:
    """Test whether a queue is writable. `write_error` is the error message, or "" if it is."""
    internals = QueueInternals(queue)
    return {"write_error": "" if internals.options.read_only else write_error(internals.engine)}


def message_queue(queue: Any) -> Figures:
    """Read the in-memory MessageQueue."""
    task = queue._retry_task
    return {
        **queue.get_stats(),
        **queue.counters,
        "waiting": queue.get_queue_size(),
        "max_queue_size": queue.max_queue_size,
        "running": task is not None and not task.done(),
    }


def delivery_worker(worker: Any) -> Figures:
    """Read a DeliveryWorker."""
    return {**worker.stats(), "running": worker.running}


def distributed_registry(registry: Any) -> Figures:
    """Read a DistributedRegistry."""
    return {**registry.get_stats(), "memory_bytes": registry._table.memory_bytes(), "running": registry._running}


def validator(validator: Any) -> Figures:
    """Read an EntrySignatureValidator."""
    figures: Figures = validator.get_stats()
    return figures


def service_registry(registry: Any) -> Figures:
    """Read a ServiceRegistry."""
    figures: Figures = registry.get_stats()
    return {**figures, "save_failing": figures["save_error"] is not None}


def http_pool(pool: SupportsSnapshot) -> dict[str, Figures]:
    """Read a PooledConnectionManager, by peer."""
    return {peer_id: _of_peer(figures) for peer_id, figures in pool.snapshot().items()}


def websocket_pool(pool: SupportsSnapshot) -> dict[str, Figures]:
    """Read a WebSocketConnectionPool, by peer."""
    return {
        peer_id: {
            **_of_peer(figures),
            "connected": figures["state"] == "connected",
            "heartbeat_seconds": figures["avg_latency_ms"] / 1000,
        }
        for peer_id, figures in pool.snapshot().items()
    }


def _of_peer(figures: Mapping[str, Any]) -> Figures:
    found = {**figures, "breaker_state": {state: figures["circuit_state"] == state for state in _BREAKER_STATES}}
    if events := dict(found.pop("connections", {})):
        found |= {
            name: events.pop(name, 0) for name in _CONNECTION_COUNTERS
        }  # a peer without a request has none of them
        found |= {"evicted": events.pop("evicted", {}), "events": events}
    return found


def message_router(router: Any) -> Figures:
    """Read a MessageRouter."""
    return {**router.get_stats(), **router._call_figures(), "has_peer_service": router.peer_service is not None}


def multi_hop_router(router: Any) -> Figures:
    """Read a MultiHopRouter. Only one that learns routes has the ``learnt_*`` figures."""
    figures = _grouped(router.get_stats(), "dropped")
    learning = figures.pop("learning", {})
    return {
        **figures,
        **{f"learnt_{name}": number for name, number in learning.items()},
        "max_queue_size": router.max_queue_size,
        "running": router._dispatcher.running,
    }


def node(node: Any) -> Figures:
    """Read a Node. `round_trip_seconds` has quantiles over its links, and `links` the slowest of `Node.links`."""
    stats = dict.fromkeys(BROKER_COUNTERS, 0) | node.get_stats()  # a node that uses no broker lacks those counters
    round_trips = {"0.5": stats["round_trip_us"] / 1e6, "1": stats["longest_round_trip_us"] / 1e6}
    links = dict(heapq.nlargest(MAX_PEERS, node.links.items(), key=lambda link: link[1] or 0.0))
    figures = {**stats, "round_trip_seconds": round_trips, "links": links, "max_handlers": node._handlers.max_running}
    return figures | _bandwidth_by_peer(node)


def _bandwidth_by_peer(node: Any) -> Figures:
    """`Node.bandwidth` by peer, for the hundred links that have sent most."""
    lines = {peer_id: vars(node.bandwidth(peer_id)) for peer_id in node.links}
    busiest = heapq.nlargest(MAX_PEERS, lines, key=lambda peer_id: lines[peer_id]["bytes_sent"])
    figures = {
        f"peer_{name}": {peer_id: lines[peer_id][name] for peer_id in busiest if lines[peer_id][name] is not None}
        for name in ("rate", "rtt", "bytes_sent", "bytes_received", "compression_ratio")
    }
    levels = ("none", "light", "moderate", "severe")
    return figures | {"peer_congestion": {peer_id: levels.index(lines[peer_id]["congestion"]) for peer_id in busiest}}


def onion_router(router: Any) -> Figures:
    """Read a node's onion router."""
    return _grouped(router.get_stats(), "refused")


def dht(owner: Any) -> Figures:
    """Read a Dht, or of a Discovery's."""
    return protocol(getattr(owner, "dht", owner))


def protocol(protocol: Any) -> Figures:
    """Read a protocol on a node that has `get_stats`."""
    if not protocol.running:
        raise Closed(f"this {type(protocol).__name__} is not running")
    return dict(protocol.get_stats())


def agents(owner: Any) -> Figures:
    """Read a P2PNode, or of a Mesh's agents."""
    if not owner._core.running:
        raise Closed(f"this {type(owner).__name__} is not running")
    return dict(owner.get_stats())


def mesh(mesh: Any) -> Figures:
    """Read a Mesh, without the parts that are components of their own."""
    own = {name: n for name, n in protocol(mesh).items() if not name.startswith(("agents_", "topics_", "groups_"))}
    seconds = {f"tasks_{each}_s": own.pop(f"tasks_{each}_ms") / 1000 for each in ("wait", "run")}
    stuck_work, dead_letters = mesh._stuck_work.by_member()
    by_member = {"member_stuck_work": stuck_work, "member_dead_letters": dead_letters}
    return {**own, **seconds, **by_member, "removed": mesh.is_removed}


def mailbox(mailbox: Any) -> Figures:
    """Read a Mailbox."""
    return _grouped(protocol(mailbox), "refused")


def _grouped(figures: Mapping[str, Any], what: str) -> Figures:
    """Replace the keys ``<what>_<reason>`` with one key `what`, whose value is a dict by reason."""
    start = f"{what}_"
    rest = {name: number for name, number in figures.items() if not name.startswith(start)}
    return {**rest, what: {name[len(start) :]: n for name, n in figures.items() if name.startswith(start)}}


def relay(relay: Any) -> Figures:
    """Read a Relay."""
    figures: Figures = relay.get_stats()
    return figures


def _bytes_of(path: Path) -> int:
    """Return the size of a SQLite file, including its journal or write-ahead log."""
    total = 0
    for end in ("", "-wal", "-journal"):
        try:
            total += os.stat(f"{path}{end}").st_size
        except OSError:  # not there
            continue
    return total
