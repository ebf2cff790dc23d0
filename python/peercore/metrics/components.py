"""What is measured: the metrics of each kind of component, and which of its figures each one shows.

`docs/metrics.md` has the same as a table, which a test compares with this one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from peercore.metrics import reading


class Metric(NamedTuple):
    """One metric, named as in Prometheus without `peercore_` and the component: counters end in `_total`.

    source: the figure with its value; or several, each with its value of `label`. A single figure that is a mapping has
    the values of `label` itself.
    """

    name: str
    text: str
    source: str | Mapping[str, str]
    label: str = ""

    @property
    def kind(self) -> str:
        """Its type in Prometheus."""
        if self.name.endswith("_total"):
            return "counter"
        return "histogram" if self.name.endswith("_duration_seconds") else "gauge"


class Component(NamedTuple):
    """A kind of component. title: for people. label: the one that has its name, before `peer` where `by_peer`.

    classes: names of those that are of this kind. part: attribute of theirs that is meant, if not they themselves; None
    while it is not there. read: returns its figures. probe: what only its health needs, since it costs more.
    """

    title: str
    label: str
    classes: tuple[str, ...]
    read: Callable[[Any], dict[str, Any]]
    metrics: tuple[Metric, ...]
    by_peer: bool = False
    part: str = ""
    probe: Callable[[Any], dict[str, Any]] | None = None

    @property
    def labels(self) -> tuple[str, ...]:
        """Of every sample."""
        return (self.label, "peer") if self.by_peer else (self.label,)


_BREAKER = (
    Metric("breaker_state", "1 for the state that the circuit breaker is in.", "breaker_state", "state"),
    Metric("breaker_trips_total", "Times that the circuit breaker has opened.", "circuit_trips"),
)

COMPONENTS = {
    "rate_limiter": Component(
        "Rate limiter",
        "limiter",
        ("TokenBucketRateLimiter", "EndpointRateLimiter"),
        reading.rate_limiter,
        (
            Metric("checks_total", "Requests judged.", {"allowed": "allowed", "denied": "denied"}, "outcome"),
            Metric("buckets", "Keys that have a bucket.", "buckets"),
            Metric("buckets_removed_total", "Buckets dropped.", {"cleaned": "idle", "evicted": "evicted"}, "reason"),
            Metric("waiting_callers", "Callers waiting in acquire().", "waiting"),
            Metric("memory_bytes", "Memory of the buckets.", "memory_bytes"),
        ),
    ),
    "queue": Component(
        "Offline queue",
        "queue",
        ("PersistentOfflineQueue",),
        reading.offline_queue,
        (
            Metric("messages", "Messages in the file, whoever stored them.", "messages", "status"),
            Metric("file_bytes", "Size of the file with its journal.", "file_bytes"),
            Metric("enqueued_total", "Messages stored.", "enqueued"),
            Metric("duplicates_total", "Messages stored again under the same id, which changed nothing.", "duplicates"),
            Metric("delivered_total", "Messages marked as delivered.", "delivered"),
            Metric("retried_total", "Failed attempts that will be repeated.", "retried"),
            Metric("dead_total", "Messages given up.", "dead"),
            Metric("refused_total", "Messages refused because the queue was full.", "refused_full"),
            Metric("dropped_total", "Messages deleted to make room for newer ones.", "dropped_oldest"),
            Metric("blocked_total", "Messages that had to wait for room.", "blocked"),
            Metric("corrupt_total", "Rows that cannot be read.", "corrupt"),
            Metric("commits_total", "Transactions written to disk.", "commits"),
            Metric("lock_waits_total", "Times that another process held the file's lock.", "busy_waits"),
            Metric(
                "cleaned_total",
                "Messages deleted because of their age.",
                {"cleaned_expired": "expired", "cleaned_delivered": "delivered", "cleaned_failed": "failed"},
                "status",
            ),
        ),
        probe=reading.offline_queue_writer,
    ),
    "delivery": Component(
        "Delivery worker",
        "worker",
        ("DeliveryWorker",),
        reading.delivery_worker,
        (
            Metric("running", "1 while the worker delivers.", "running"),
            Metric("in_flight_messages", "Messages being sent.", "in_flight"),
            Metric("waiting_messages", "Messages claimed that wait for their turn.", "waiting"),
            Metric("claimed_total", "Messages claimed.", "claimed"),
            Metric("delivered_total", "Messages delivered.", "delivered"),
            Metric("retried_total", "Failed attempts that will be repeated.", "retried"),
            Metric("dead_total", "Messages given up.", "dead"),
            Metric("expired_total", "Messages whose time was over before their turn came.", "expired"),
            Metric("timeouts_total", "Sends cut off by send_timeout.", "timed_out"),
            Metric("lost_leases_total", "Messages that another worker got meanwhile.", "lost_leases"),
            Metric("released_total", "Messages given back unsent.", "released"),
            Metric("hook_errors_total", "Exceptions of on_delivered, on_failed and on_dead.", "hook_errors"),
            Metric("queue_errors_total", "Operations on the queue's file that failed.", "queue_errors"),
        ),
    ),
    "message_queue": Component(
        "Message queue in memory",
        "queue",
        ("MessageQueue",),
        reading.message_queue,
        (
            Metric("waiting_messages", "Messages that wait.", "waiting"),
            Metric("in_flight_messages", "Messages being sent.", "in_flight"),
            Metric("enqueued_total", "Messages put in.", "queued"),
            Metric("sent_total", "Messages delivered.", "sent"),
            Metric("failures_total", "Failed attempts.", "failed"),
            Metric("discarded_total", "Messages given up.", "discarded"),
            Metric("refused_total", "Messages refused because the queue was full.", "refused_full"),
            Metric("handed_over_total", "Messages moved into the persistent queue.", "handed_over"),
        ),
    ),
    "registry": Component(
        "Distributed registry",
        "registry",
        ("DistributedRegistry",),
        reading.distributed_registry,
        (
            Metric(
                "entries",
                "Entries stored, expired ones and tombstones among them.",
                {"local_entries": "local", "remote_entries": "remote"},
                "origin",
            ),
            Metric("expired_entries", "Entries without a heartbeat for 120 s.", "expired_entries"),
            Metric("tombstones", "Entries withdrawn, kept so that they do not come back.", "tombstones"),
            Metric("known_nodes", "Nodes to gossip with.", "known_nodes"),
            Metric("gossip_rounds_total", "Rounds of gossip begun.", "gossip_round"),
            Metric("refused_total", "Entries refused.", "rejected", "reason"),
            Metric(
                "dropped_messages_total", "Messages to other nodes that callbacks did not get done.", "dropped_messages"
            ),
            Metric("memory_bytes", "Memory of the entries.", "memory_bytes"),
        ),
    ),
    "validator": Component(
        "Signature validator",
        "validator",
        ("EntrySignatureValidator",),
        reading.validator,
        (
            Metric("checks_total", "Entries whose signature was looked at.", "validation_count"),
            Metric("cache_hits_total", "Entries whose signature was known from before.", "cache_hit_count"),
            Metric("cached_answers", "Signatures that are known.", "cache_size"),
            Metric("trusted_keys", "Keys that are trusted; 0: all are.", "trusted_keys_count"),
        ),
    ),
    "service_registry": Component(
        "Service registry",
        "registry",
        ("ServiceRegistry",),
        reading.service_registry,
        (
            Metric("agents", "Agents.", {"alive_agents": "alive", "stale_agents": "stale"}, "state"),
            Metric("save_failing", "1 while the file lacks changes because the last save failed.", "save_failing"),
        ),
    ),
    "pool": Component(
        "HTTP connection pool",
        "pool",
        ("PooledConnectionManager",),
        reading.http_pool,
        (
            Metric(
                "requests_total",
                "Requests that have ended.",
                {"successful_requests": "success", "failed_requests": "failure"},
                "outcome",
            ),
            Metric("request_duration_seconds", "Time from sending a request to its answer.", "latency"),
            Metric("retries_total", "Attempts after the first of a request.", "retry_count"),
            Metric("connections", "Connections that are open.", {"in_use": "in_use", "idle": "idle"}, "state"),
            Metric("waiting_requests", "Requests that wait for a connection.", "waiting"),
            Metric("requests_waited_total", "Requests that had to wait for a connection.", "waited"),
            Metric("connections_opened_total", "Connections opened.", "opened"),
            Metric("connections_reused_total", "Times that a kept connection was used again.", "reused"),
            Metric("connections_evicted_total", "Connections given up.", "evicted", "reason"),
            Metric("events_total", "What else a pool counts.", "events", "event"),
            Metric("breaker_refusals_total", "Requests that the circuit breaker refused.", "circuit_breaks"),
            *_BREAKER,
        ),
        by_peer=True,
    ),
    "websocket": Component(
        "WebSocket pool",
        "pool",
        ("WebSocketConnectionPool",),
        reading.websocket_pool,
        (
            Metric("connected", "1 while the peer's WebSocket is open.", "connected"),
            Metric(
                "connections_total",
                "WebSockets opened, or not.",
                {"connections_established": "success", "connections_failed": "failure"},
                "outcome",
            ),
            Metric("reconnections_total", "WebSockets opened anew.", "reconnections"),
            Metric(
                "messages_total",
                "Messages.",
                {"messages_sent": "sent", "messages_received": "received"},
                "direction",
            ),
            Metric("queued_messages", "Messages that wait for the peer.", "queued"),
            Metric("heartbeat_seconds", "Mean round trip of the heartbeats.", "heartbeat_seconds"),
            *_BREAKER,
        ),
        by_peer=True,
    ),
    "router": Component(
        "Message router",
        "router",
        ("MessageRouter",),
        reading.message_router,
        (
            Metric("peers", "Peers of the peer service.", "peers"),
            Metric("routes", "Routes over other peers.", "routing_table_size"),
            Metric("remembered_messages", "Ids that mark another message as a duplicate.", "sent_messages"),
        ),
    ),
    "multi_hop": Component(
        "Multi-hop router",
        "router",
        ("MultiHopRouter",),
        reading.multi_hop_router,
        (
            Metric("queued_messages", "Messages that have not gone on.", "queue_size"),
            Metric("routes", "Destinations with a route.", "routing_table_size"),
            Metric("forwarded_total", "Messages handed to their next hop.", "messages_forwarded"),
            Metric("delivered_total", "Messages that were for this node.", "messages_delivered"),
            Metric("failed_total", "Messages given up.", "messages_failed"),
            Metric("expired_total", "Messages whose time was over.", "messages_expired"),
            Metric("refused_total", "Messages of this node that were not taken.", "messages_refused"),
            Metric("dropped_total", "Messages of others that were not taken.", "dropped", "reason"),
            Metric("neighbours", "Nodes that routes are learnt from.", "learnt_neighbours"),
            Metric("learnt_destinations", "Destinations that neighbours have told of.", "learnt_destinations"),
            Metric("refused_routes_total", "Routes of neighbours that were not taken.", "learnt_refused"),
        ),
    ),
    "node": Component(
        "Node",
        "node",
        ("Node",),
        reading.node,
        (
            Metric("peers", "Peers that are known.", "peers"),
            Metric("linked_peers", "Peers with a live link.", "linked"),
            Metric("waiting_bytes", "Bytes that wait for peers.", "waiting_bytes"),
            Metric("memory_bytes", "Memory of the links.", "memory_bytes"),
            Metric(
                "round_trip_seconds",
                "What a ping and its answer take: the median of the links, and the slowest.",
                "round_trip_seconds",
                "quantile",
            ),
            Metric("handlers_running", "Async handlers that have not ended.", "handlers_running"),
            Metric("handlers_failed_total", "Exceptions of handlers.", "handlers_failed"),
            Metric(
                "messages_total",
                "Messages over links, requests and answers among them.",
                {"messages_sent": "sent", "messages_received": "received"},
                "direction",
            ),
            Metric(
                "bytes_total",
                "Bytes over links.",
                {"bytes_sent": "sent", "bytes_received": "received"},
                "direction",
            ),
            Metric(
                "messages_lost_total",
                "Messages received that no handler got.",
                {"messages_unhandled": "no_handler", "messages_unreadable": "unreadable"},
                "reason",
            ),
            Metric(
                "http_messages_total",
                "Messages to peers that are reached by HTTP.",
                {"http_sent": "success", "http_failed": "failure"},
                "outcome",
            ),
            Metric(
                "connections_total",
                "Connections begun.",
                {"accepted": "accepted", "dialled": "dialled"},
                "direction",
            ),
            Metric("open_connections", "Connections that are open.", "connections"),
            Metric("handshakes", "Connections whose peer has yet to prove who it is.", "handshakes"),
            Metric("links_opened_total", "Links that came about.", "links_opened"),
            Metric(
                "link_transitions_total",
                "Steps in the life of links.",
                {f"links_{step}": step for step in ("acquired", "reused", "validated", "released", "evicted")},
                "transition",
            ),
            Metric(
                "links_ended_total",
                "Links that ended.",
                {"links_lost": "lost", "links_left": "left"},
                "reason",
            ),
            Metric("peers_silent_total", "Links cut because the peer did not answer any more.", "peers_silent"),
            Metric("peers_restarted_total", "Times that a peer had been started anew.", "peers_restarted"),
            Metric("dials_failed_total", "Peers that could not be reached, each attempt.", "dials_failed"),
            Metric("peers_given_up_total", "Times that what waited for a peer was given up.", "peers_given_up"),
            Metric(
                "handshakes_failed_total",
                "Links that did not come about.",
                {"handshakes_failed": "failed", "handshakes_cut": "cut", "peers_refused": "too_many"},
                "reason",
            ),
            Metric("protocol_violations_total", "Links ended for what the peer sent.", "protocol_violations"),
            Metric("peers_slowed_total", "Times that a peer was held to max_message_rate.", "peers_slowed"),
            Metric("carried_circuits", "Circuits of others that go over this node.", "circuits_carried"),
            Metric("carried_cells_total", "Cells passed on for them.", "cells_carried"),
        ),
    ),
    "onion": Component(
        "Onion router",
        "node",
        ("Node",),
        reading.onion_router,
        (
            Metric("packets_sent_total", "Packets sent, those of others among them.", "packets_sent"),
            Metric("delivered_total", "Messages that were for this node.", "delivered"),
            Metric(
                "ignored_total",
                "Messages for this node that no handler got.",
                {"repeated": "repeated", "unreadable": "unreadable"},
                "reason",
            ),
            Metric(
                "cover_packets_total",
                "Packets to itself that hide when it has something to say.",
                {"cover_sent": "sent", "cover_returned": "returned"},
                "direction",
            ),
            Metric(
                "packets_lost_total",
                "Packets that did not go on.",
                {
                    "unreachable": "unreachable",
                    "crowded_out": "crowded_out",
                    "not_a_relay": "not_a_relay",
                    "late": "late",
                    "reported": "reported",
                },
                "reason",
            ),
            Metric("refused_total", "Packets that could not be opened.", "refused", "reason"),
            Metric("circuits_opened_total", "Circuits opened by this node.", "circuits_opened"),
            Metric("circuits_broken_total", "Circuits that broke.", "circuits_broken"),
            Metric(
                "circuits_joined_total",
                "Circuits of others that came to this node.",
                {"circuits_accepted": "destination", "circuits_extended": "relay"},
                "role",
            ),
        ),
        part="_onion",
    ),
    "relay": Component(
        "Relay",
        "relay",
        ("Relay",),
        reading.relay,
        (
            Metric("passages", "Links that go over the relay.", "passages"),
            Metric("accepted_total", "Callers.", "accepted"),
            Metric("opened_total", "Links begun.", "opened"),
            Metric(
                "failed_total",
                "Callers that got no link.",
                {"refused": "refused", "unreachable": "unreachable"},
                "reason",
            ),
            Metric("bytes_total", "Bytes passed on.", "bytes"),
        ),
    ),
}
"""By the word after `peercore_` in the names of their metrics."""

UP = Metric("up", "1 while the component can be asked for its figures: it is neither closed nor broken.", "up")
"""Of every component, with the labels `component` and `name`."""


def kinds_of(thing: Any) -> list[str]:
    """Return which of COMPONENTS an object is; a node is its onion router too. Raises TypeError if it is none."""
    classes = {each.__qualname__ for each in type(thing).__mro__ if each.__module__.startswith("peercore.")}
    kinds = [kind for kind, component in COMPONENTS.items() if not classes.isdisjoint(component.classes)]
    if not kinds:
        known = sorted({name for component in COMPONENTS.values() for name in component.classes})
        raise TypeError(f"a {type(thing).__name__} has no figures; what has: {', '.join(known)}")
    return kinds
