"""The table of all metrics, by kind of component.

The Prometheus output, the dashboard and the sums over workers all derive from this table. To add a metric, return its
value from the component's function in `reading`, and add a `Metric` here.

`docs/site/metrics.py` makes the manual's tables from these definitions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from peercore.metrics import reading


class Metric(NamedTuple):
    """The definition of one metric.

    - `name` is the Prometheus name without ``peercore_<kind>_``. Its suffix determines the type.
    - `text` is the help text.
    - `source` is the key of the value in the figures. If that value is a mapping, its keys are the values of `label`.
      Alternatively, `source` maps several keys of the figures to values of `label`.
    - `summed` is False for a gauge that must not be added up over workers, such as a shared file's size or a latency.
    - `inner_label` is a second label, for a value that is a mapping of mappings.
    """

    name: str
    text: str
    source: str | Mapping[str, str]
    label: str = ""
    summed: bool = True
    inner_label: str = ""

    @property
    def labels(self) -> tuple[str, ...]:
        """Its labels, besides those of its component."""
        return tuple(each for each in (self.label, self.inner_label) if each)

    @property
    def kind(self) -> str:
        """Its type in Prometheus."""
        if self.name.endswith("_total"):
            return "counter"
        return "histogram" if self.name.endswith("_duration_seconds") else "gauge"


def sources_of(metrics: Iterable[Metric]) -> set[str]:
    """Return the keys of the figures that these metrics read."""
    return {name for each in metrics for name in ([each.source] if isinstance(each.source, str) else each.source)}


class Component(NamedTuple):
    """The definition of one kind of component.

    - `title` is its display name, and `label` is the Prometheus label that holds a component's name.
    - `classes` has the names of the classes of this kind.
    - `read` returns the figures. `probe` returns more expensive ones that only the health check needs.
    - `by_peer` means that there are figures for each peer, which adds the ``peer`` label. `PeerLimit` bounds them.
    - `part` names an attribute to read instead of the object itself. The attribute's value may be None.
    - `inner` lists the kinds of nested components that are monitored too. Each is in the attribute of that name.
    """

    title: str
    label: str
    classes: tuple[str, ...]
    read: Callable[[Any], dict[str, Any]]
    metrics: tuple[Metric, ...]
    by_peer: bool = False
    part: str = ""
    probe: Callable[[Any], dict[str, Any]] | None = None
    inner: tuple[str, ...] = ()

    @property
    def labels(self) -> tuple[str, ...]:
        """The labels of every sample."""
        return (self.label, "peer") if self.by_peer else (self.label,)


_BREAKER = (
    Metric("breaker_state", "1 for the circuit breaker's current state.", "breaker_state", "state"),
    Metric("breaker_trips_total", "Times the circuit breaker opened.", "circuit_trips"),
)

COMPONENTS = {
    "rate_limiter": Component(
        "Rate limiter",
        "limiter",
        ("TokenBucketRateLimiter", "EndpointRateLimiter"),
        reading.rate_limiter,
        (
            Metric("checks_total", "Requests checked.", {"allowed": "allowed", "denied": "denied"}, "outcome"),
            Metric("buckets", "Keys that have a bucket.", "buckets"),
            Metric("buckets_removed_total", "Buckets dropped.", {"cleaned": "idle", "evicted": "evicted"}, "reason"),
            Metric("waiting_callers", "Callers waiting in acquire().", "waiting"),
            Metric("memory_bytes", "Memory used by buckets.", "memory_bytes"),
            Metric("store_unavailable", "1 while the Redis store is unavailable.", "store_unavailable"),
            Metric("store_fallbacks_total", "Requests decided by on_store_error.", "store_fallbacks"),
        ),
    ),
    "queue": Component(
        "Offline queue",
        "queue",
        ("PersistentOfflineQueue",),
        reading.offline_queue,
        (
            Metric("messages", "Messages in the database, from all processes.", "messages", "status", summed=False),
            Metric("file_bytes", "Size of the database file, including its journal.", "file_bytes", summed=False),
            Metric("enqueued_total", "Messages stored.", "enqueued"),
            Metric("duplicates_total", "Enqueues ignored because the id was already stored.", "duplicates"),
            Metric("delivered_total", "Messages marked as delivered.", "delivered"),
            Metric("retried_total", "Failed attempts that will be retried.", "retried"),
            Metric("dead_total", "Messages that failed permanently.", "dead"),
            Metric("refused_total", "Messages rejected because the queue was full.", "refused_full"),
            Metric("dropped_total", "Messages deleted to make room for newer ones.", "dropped_oldest"),
            Metric("blocked_total", "Messages that were blocked because the queue was full.", "blocked"),
            Metric("corrupt_total", "Rows that cannot be read.", "corrupt"),
            Metric("commits_total", "Transactions written to disk.", "commits"),
            Metric("lock_waits_total", "Waits for another process's lock on the file.", "busy_waits"),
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
            Metric("running", "1 while the worker is running.", "running"),
            Metric("in_flight_messages", "Messages being sent.", "in_flight"),
            Metric("waiting_messages", "Claimed messages waiting to be sent.", "waiting"),
            Metric("claimed_total", "Messages claimed.", "claimed"),
            Metric("delivered_total", "Messages delivered.", "delivered"),
            Metric("retried_total", "Failed attempts that will be retried.", "retried"),
            Metric("dead_total", "Messages that failed permanently.", "dead"),
            Metric("expired_total", "Messages that expired before they were sent.", "expired"),
            Metric("postponed_total", "Sends postponed without using up an attempt.", "postponed"),
            Metric("timeouts_total", "Sends that exceeded send_timeout.", "timed_out"),
            Metric("lost_leases_total", "Leases lost to another worker.", "lost_leases"),
            Metric("released_total", "Messages released unsent.", "released"),
            Metric("hook_errors_total", "Exceptions raised by on_delivered, on_failed and on_dead.", "hook_errors"),
            Metric("queue_errors_total", "Failed queue database operations.", "queue_errors"),
        ),
    ),
    "message_queue": Component(
        "In-memory message queue",
        "queue",
        ("MessageQueue",),
        reading.message_queue,
        (
            Metric("waiting_messages", "Messages waiting to be sent.", "waiting"),
            Metric("in_flight_messages", "Messages being sent.", "in_flight"),
            Metric("enqueued_total", "Messages enqueued.", "queued"),
            Metric("sent_total", "Messages delivered.", "sent"),
            Metric("failures_total", "Failed attempts.", "failed"),
            Metric("discarded_total", "Messages that failed permanently.", "discarded"),
            Metric("refused_total", "Messages rejected because the queue was full.", "refused_full"),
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
                "Entries stored, including expired ones and tombstones.",
                {"local_entries": "local", "remote_entries": "remote"},
                "origin",
            ),
            Metric("expired_entries", "Entries without a heartbeat for 120 s.", "expired_entries"),
            Metric("tombstones", "Removed entries, kept so that gossip does not restore them.", "tombstones"),
            Metric("known_nodes", "Nodes to gossip with.", "known_nodes"),
            Metric("gossip_rounds_total", "Gossip rounds started.", "gossip_round"),
            Metric("refused_total", "Entries rejected.", "rejected", "reason"),
            Metric("dropped_messages_total", "Gossip messages dropped by async callbacks.", "dropped_messages"),
            Metric("memory_bytes", "Memory used by entries.", "memory_bytes"),
        ),
    ),
    "validator": Component(
        "Signature validator",
        "validator",
        ("EntrySignatureValidator",),
        reading.validator,
        (
            Metric("checks_total", "Signatures checked.", "validation_count"),
            Metric("cache_hits_total", "Signature checks served from the cache.", "cache_hit_count"),
            Metric("cached_answers", "Cached validation results.", "cache_size"),
            Metric(
                "trusted_keys",
                "Trusted keys. With 0, any key is accepted, unless one was trusted before.",
                "trusted_keys_count",
            ),
        ),
    ),
    "service_registry": Component(
        "Service registry",
        "registry",
        ("ServiceRegistry",),
        reading.service_registry,
        (
            Metric(
                "agents",
                "Registered agents.",
                {"alive_agents": "alive", "stale_agents": "stale"},
                "state",
                summed=False,
            ),
            Metric("save_failing", "1 while changes are unsaved because the last save failed.", "save_failing"),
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
                "Completed requests.",
                {"successful_requests": "success", "failed_requests": "failure"},
                "outcome",
            ),
            Metric("request_duration_seconds", "Time from sending a request to its response.", "latency"),
            Metric("retries_total", "Request retries.", "retry_count"),
            Metric("connections", "Open connections.", {"in_use": "in_use", "idle": "idle"}, "state"),
            Metric("waiting_requests", "Requests waiting for a connection.", "waiting"),
            Metric("requests_waited_total", "Requests that had to wait for a connection.", "waited"),
            Metric("connections_opened_total", "Connections opened.", "opened"),
            Metric("connections_reused_total", "Times a pooled connection was reused.", "reused"),
            Metric("connections_evicted_total", "Connections evicted.", "evicted", "reason"),
            Metric("events_total", "Other pool events.", "events", "event"),
            Metric("breaker_refusals_total", "Requests rejected by the circuit breaker.", "circuit_breaks"),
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
                "WebSocket connection attempts.",
                {"connections_established": "success", "connections_failed": "failure"},
                "outcome",
            ),
            Metric("reconnections_total", "WebSocket reconnections.", "reconnections"),
            Metric(
                "messages_total",
                "Messages over the WebSocket.",
                {"messages_sent": "sent", "messages_received": "received"},
                "direction",
            ),
            Metric("queued_messages", "Messages queued for the peer.", "queued"),
            Metric("dropped_total", "Queued messages that were dropped or expired.", "dropped"),
            Metric("heartbeat_seconds", "Mean heartbeat round-trip time.", "heartbeat_seconds", summed=False),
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
            Metric("routes", "Routes via other peers.", "routing_table_size"),
            Metric("remembered_messages", "Message ids kept for duplicate detection.", "sent_messages"),
            Metric("calls_total", "Calls that have ended.", "calls", "capability", inner_label="outcome"),
            Metric("running_calls", "Calls that are at an agent, including streams.", "running_calls", "capability"),
            Metric("waiting_calls", "Calls waiting for an agent with room.", "waiting_calls", "capability"),
            Metric("waited_calls_total", "Calls that had to wait for room.", "waited_calls", "capability"),
            Metric("wait_seconds_total", "Time that calls have waited for room.", "waited_s", "capability"),
            Metric("ejected_agents", "Agents avoided after errors.", "ejected_agents", "capability", summed=False),
        ),
    ),
    "multi_hop": Component(
        "Multi-hop router",
        "router",
        ("MultiHopRouter",),
        reading.multi_hop_router,
        (
            Metric("queued_messages", "Messages waiting to be forwarded.", "queue_size"),
            Metric("routes", "Destinations with a route.", "routing_table_size"),
            Metric("forwarded_total", "Messages handed to their next hop.", "messages_forwarded"),
            Metric("delivered_total", "Messages delivered to this node.", "messages_delivered"),
            Metric("failed_total", "Messages that failed permanently.", "messages_failed"),
            Metric("expired_total", "Messages that expired.", "messages_expired"),
            Metric("refused_total", "Messages from this node that were rejected.", "messages_refused"),
            Metric("dropped_total", "Messages from other nodes that were dropped.", "dropped", "reason"),
            Metric("neighbours", "Nodes that routes are learnt from.", "learnt_neighbours"),
            Metric("learnt_destinations", "Destinations advertised by neighbours.", "learnt_destinations"),
            Metric("refused_routes_total", "Advertised routes that were rejected.", "learnt_refused"),
        ),
    ),
    "node": Component(
        "Node",
        "node",
        ("Node",),
        reading.node,
        (
            Metric("peers", "Known peers.", "peers"),
            Metric("linked_peers", "Peers with a live link.", "linked"),
            Metric("waiting_bytes", "Bytes queued for peers.", "waiting_bytes"),
            Metric("memory_bytes", "Memory used by links.", "memory_bytes"),
            Metric(
                "round_trip_seconds",
                "Ping round-trip time: the median and the max over all links.",
                "round_trip_seconds",
                "quantile",
                summed=False,
            ),
            Metric("handlers_running", "Async handlers running.", "handlers_running"),
            Metric("handlers_failed_total", "Exceptions raised by handlers.", "handlers_failed"),
            Metric(
                "messages_total",
                "Messages over links, including requests and responses.",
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
                "Received messages that reached no handler.",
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
                "Connections accepted or dialled.",
                {"accepted": "accepted", "dialled": "dialled"},
                "direction",
            ),
            Metric("open_connections", "Open connections.", "connections"),
            Metric("handshakes", "Handshakes in progress.", "handshakes"),
            Metric("links_opened_total", "Links established.", "links_opened"),
            Metric(
                "link_transitions_total",
                "Link lifecycle transitions.",
                {f"links_{step}": step for step in ("acquired", "reused", "validated", "released", "evicted")},
                "transition",
            ),
            Metric(
                "links_ended_total",
                "Links closed.",
                {"links_lost": "lost", "links_left": "left"},
                "reason",
            ),
            Metric("peers_silent_total", "Links closed because the peer stopped responding.", "peers_silent"),
            Metric("peers_restarted_total", "Peer restarts detected.", "peers_restarted"),
            Metric("dials_failed_total", "Failed attempts to connect to a peer.", "dials_failed"),
            Metric(
                "peers_given_up_total",
                "Times the messages queued for an unreachable peer were dropped.",
                "peers_given_up",
            ),
            Metric(
                "handshakes_failed_total",
                "Failed handshakes.",
                {"handshakes_failed": "failed", "handshakes_cut": "cut", "peers_refused": "too_many"},
                "reason",
            ),
            Metric("protocol_violations_total", "Links closed for a protocol violation.", "protocol_violations"),
            Metric("peers_slowed_total", "Times a peer was throttled to max_message_rate.", "peers_slowed"),
            Metric("peer_rate_bytes_per_second", "Estimated bandwidth to a peer.", "peer_rate", "peer"),
            Metric("peer_round_trip_seconds", "Smoothed round-trip time to a peer.", "peer_rtt", "peer"),
            Metric(
                "peer_congestion",
                "Congestion towards a peer: 0 none, 1 light, 2 moderate, 3 severe.",
                "peer_congestion",
                "peer",
            ),
            Metric("peer_sent_bytes_total", "Bytes sent to a peer.", "peer_bytes_sent", "peer"),
            Metric("peer_received_bytes_total", "Bytes received from a peer.", "peer_bytes_received", "peer"),
            Metric(
                "peer_compression_ratio",
                "Compression ratio for a peer: uncompressed bytes divided by bytes sent.",
                "peer_compression_ratio",
                "peer",
            ),
            Metric("carried_circuits", "Onion circuits relayed for other nodes.", "circuits_carried"),
            Metric("carried_cells_total", "Cells of onion circuits relayed for other nodes.", "cells_carried"),
            Metric(
                "broker_ignored_messages_total",
                "Messages from brokers that were ignored.",
                {"broker_foreign_messages": "foreign", "broker_stale_messages": "stale"},
                "reason",
            ),
            Metric("broker_resends_total", "Resends of data that a broker had lost.", "broker_resends"),
            Metric("broker_disconnects_total", "Connections to brokers that were lost.", "broker_disconnects"),
            Metric("quic_stray_datagrams_total", "Datagrams that belonged to no connection.", "quic_stray_datagrams"),
            Metric(
                "quic_displaced_handshakes_total",
                "Unfinished QUIC handshakes dropped to make room for newer ones.",
                "quic_displaced_handshakes",
            ),
            Metric("quic_overruns_total", "QUIC connections whose peer ignored backpressure.", "quic_overruns"),
        ),
    ),
    "onion": Component(
        "Onion router",
        "node",
        ("Node",),
        reading.onion_router,
        (
            Metric("packets_sent_total", "Packets sent, including relayed ones.", "packets_sent"),
            Metric("delivered_total", "Messages delivered to this node.", "delivered"),
            Metric(
                "ignored_total",
                "Messages for this node that reached no handler.",
                {"repeated": "repeated", "unreadable": "unreadable"},
                "reason",
            ),
            Metric(
                "cover_packets_total",
                "Cover traffic: packets that the node sends to itself.",
                {"cover_sent": "sent", "cover_returned": "returned"},
                "direction",
            ),
            Metric(
                "packets_lost_total",
                "Packets that were not forwarded.",
                {
                    "unreachable": "unreachable",
                    "crowded_out": "crowded_out",
                    "not_a_relay": "not_a_relay",
                    "late": "late",
                    "reported": "reported",
                },
                "reason",
            ),
            Metric("refused_total", "Packets that could not be unwrapped.", "refused", "reason"),
            Metric("circuits_opened_total", "Circuits opened by this node.", "circuits_opened"),
            Metric("circuits_broken_total", "Circuits that broke.", "circuits_broken"),
            Metric(
                "circuits_joined_total",
                "Circuits of other nodes that this node joined.",
                {"circuits_accepted": "destination", "circuits_extended": "relay"},
                "role",
            ),
        ),
        part="_onion",
    ),
    "dht": Component(
        "DHT",
        "dht",
        ("Dht", "Discovery"),
        reading.dht,
        (
            Metric("contacts", "Nodes in the routing table.", "contacts"),
            Metric("values", "Values and signed entries held.", "values"),
            Metric("stored_bytes", "Bytes that count towards the storage limits.", "stored_bytes"),
            Metric(
                "datagrams_total",
                "DHT datagrams.",
                {"datagrams_sent": "sent", "datagrams_received": "received"},
                "direction",
            ),
            Metric(
                "bytes_total", "Bytes in datagrams.", {"bytes_sent": "sent", "bytes_received": "received"}, "direction"
            ),
            Metric("malformed_total", "Datagrams dropped as malformed or as not from this network.", "malformed"),
            Metric(
                "stores_refused_total", "Values rejected for lack of space or to protect a record.", "stores_refused"
            ),
            Metric("lookups_total", "Lookups started.", "lookups"),
            Metric("timeouts_total", "Requests that got no response.", "timeouts"),
        ),
    ),
    "discovery": Component(
        "Discovery",
        "discovery",
        ("Discovery",),
        dict,
        (
            Metric("searches_total", "Searches by capability.", "searches"),
            Metric(
                "peer_lookups_total",
                "Searches for a peer's addresses.",
                {"peers_found": "found", "peers_not_found": "not_found"},
                "outcome",
            ),
            Metric("publications_total", "Times the node's record was published.", "publications"),
        ),
        part="_counters",
    ),
    "groups": Component(
        "Groups",
        "groups",
        ("Groups",),
        reading.protocol,
        (
            Metric("joined", "Groups of which the node is a member.", "groups"),
            Metric("backlog_bytes", "Size of sent messages that some member has not received.", "backlog_bytes"),
            Metric("copies_bytes", "Size of other senders' messages stored for offline members.", "copies_bytes"),
            Metric("pending_deliveries", "Unfinished deliveries, counted once per recipient.", "pending"),
            Metric("messages_total", "Group messages.", {"sent": "sent", "received": "received"}, "direction"),
            Metric(
                "deliveries_total",
                "Sent messages, counted once for each recipient.",
                {"delivered": "delivered", "failed": "failed"},
                "outcome",
            ),
            Metric("refused_total", "Requests and messages from peers that were rejected.", "refused"),
            Metric("unhandled_total", "Messages that had to wait for a handler.", "unhandled"),
            Metric("handlers_failed_total", "Exceptions raised by handlers.", "handlers_failed"),
        ),
    ),
    "topics": Component(
        "Topics",
        "topics",
        ("Topics",),
        reading.protocol,
        (
            Metric("neighbours", "Neighbours in the overlay.", "neighbours"),
            Metric("subscriptions", "Subscriptions of this node.", "subscriptions"),
            Metric("retained_messages", "Retained messages kept.", "retained"),
            Metric("queued_messages", "Messages waiting for a handler.", "queued"),
            Metric("published_total", "Messages published.", "published"),
            Metric("delivered_total", "Messages delivered to handlers.", "delivered"),
            Metric("dropped_total", "Messages dropped because a neighbour or handler was stuck.", "dropped"),
            Metric("lost_total", "Messages that never reached this node.", "lost"),
            Metric("unconfirmed_total", "Expected acknowledgements that did not arrive.", "unconfirmed"),
            Metric("duplicates_total", "Batches of messages that were received twice.", "duplicates"),
            Metric(
                "refused_total",
                "Frames and retained messages that were rejected.",
                {"invalid": "invalid", "retained_refused": "not_retained"},
                "reason",
            ),
            Metric("handlers_failed_total", "Exceptions raised by handlers.", "handlers_failed"),
        ),
    ),
    "mailbox": Component(
        "Mailbox",
        "mailbox",
        ("Mailbox",),
        reading.mailbox,
        (
            Metric("online_clients", "Clients currently registered.", "online"),
            Metric("waiting_messages", "Messages waiting for delivery.", "waiting"),
            Metric("stored_total", "Messages stored.", "stored"),
            Metric("found_total", "Messages recovered from the queue at startup, or replayed.", "found"),
            Metric("delivered_total", "Messages delivered.", "delivered"),
            Metric("dead_total", "Messages rejected by their recipient.", "dead"),
            Metric("expired_total", "Messages that expired, or that a full box deleted.", "expired"),
            Metric("purged_total", "Messages that an operator deleted.", "purged"),
            Metric("refused_total", "Requests rejected.", "refused", "reason"),
        ),
    ),
    "mailbox_client": Component(
        "Mailbox client",
        "client",
        ("MailboxClient",),
        reading.protocol,
        (
            Metric("messages_total", "Messages stored or handled.", {"sent": "out", "received": "in"}, "direction"),
            Metric(
                "refused_total",
                "Deliveries that were not handled.",
                {reason: reason for reason in ("replayed", "invalid", "unhandled")},
                "reason",
            ),
        ),
    ),
    "agents": Component(
        "Agents",
        "node",
        ("P2PNode", "MeshAgents"),
        reading.agents,
        (
            Metric("registered", "Agents registered on this node.", "agents"),
            Metric("peers", "Other nodes that are alive.", "peers"),
            Metric("running_calls", "Calls in progress on this node's agents.", "calls_running"),
            Metric("sessions", "Open sessions with this node's agents.", "sessions"),
            Metric(
                "calls_total",
                "Calls to this node's agents, including those in sessions.",
                {f"calls_{each}": each for each in ("succeeded", "failed", "refused", "cancelled")},
                "outcome",
            ),
            Metric("callers_denied_total", "Times a peer was denied permission to call.", "callers_denied"),
            Metric("calls_made_total", "Calls that this node has made, outside sessions.", "calls_made"),
            Metric("calls_made_failed_total", "Calls made by this node that failed.", "calls_made_failed"),
        ),
    ),
    "mesh": Component(
        "Mesh",
        "mesh",
        ("Mesh",),
        reading.mesh,
        (
            Metric(
                "members",
                "Members, including this one.",
                {f"members_{each}": each for each in ("alive", "suspect", "dead", "left")},
                "status",
                summed=False,
            ),
            Metric("removed", "1 once this member has learned of its removal.", "removed"),
            Metric("neighbours", "Neighbours in the membership protocol.", "members_neighbours"),
            Metric("probes_total", "Probes of other members.", "members_probes"),
            Metric(
                "refutations_total", "Times this member refuted that it was suspect or dead.", "members_refutations"
            ),
            Metric("repairs_total", "Member lists compared because their digests differed.", "members_repairs"),
            Metric(
                "invalid_total",
                "Malformed or forged messages.",
                {f"{each}_invalid": each for each in ("members", "mail", "spaces", "tasks")},
                "protocol",
            ),
            Metric("admitted_total", "Join requests accepted by this member.", "door_admitted"),
            Metric("refused_total", "Join requests and membership proofs that were rejected.", "door_refused"),
            Metric("hubs", "Other members that are hubs.", "hubs_known", summed=False),
            Metric("living_hubs", "Other hubs that are alive or suspect.", "hubs_living", summed=False),
            Metric("hub_reservations", "Hubs that relay for this member.", "hubs_reservations"),
            Metric("hubs_replaced_total", "Times a chosen hub was replaced.", "hubs_replaced"),
            Metric(
                "mail_total",
                "Messages between members.",
                {"mail_sent": "sent", "mail_received": "received"},
                "direction",
            ),
            Metric("mail_waiting_messages", "Messages queued on this member, as sender or hub.", "mail_waiting"),
            Metric("mail_stored_total", "Messages stored for later delivery.", "mail_stored"),
            Metric("mail_found_total", "Stored messages recovered at startup.", "mail_found"),
            Metric("mail_delivered_total", "Stored messages that were handled.", "mail_delivered"),
            Metric(
                "mail_lost_total",
                "Messages that were dropped, expired, corrupted or purged.",
                {f"mail_{each}": each for each in ("dropped", "expired", "dead", "purged")},
                "reason",
            ),
            Metric("mail_duplicates_total", "Duplicate messages that were ignored.", "mail_repeats"),
            Metric("mail_unhandled_total", "Deliveries that found no handler.", "mail_unhandled"),
            Metric("mail_handlers_failed_total", "Exceptions raised by handlers.", "mail_handlers_failed"),
            Metric("mail_dead_letters", "Stored messages whose handlers failed permanently.", "mail_dead_letters"),
            Metric("mail_stuck_messages", "Messages retrying or postponed for over a minute.", "mail_stuck"),
            Metric(
                "mail_dead_letters_unavailable",
                "1 while the dead letter store is full or damaged.",
                {"mail_dead_letters_full": "full", "mail_dead_letters_damaged": "damaged"},
                "reason",
                summed=False,
            ),
            Metric("push_subscriptions", "Members that this hub can wake.", "wake_subscriptions"),
            Metric(
                "pushes_total",
                "Push notifications sent by this hub, by the push service's response.",
                {"wake_pushes": "accepted", "wake_failed": "failed", "wake_gone": "gone"},
                "outcome",
            ),
            Metric("push_requests_refused_total", "Push subscriptions rejected by this hub.", "wake_refused"),
            Metric(
                "jobs",
                "This member's unfinished jobs.",
                {"tasks_waiting": "waiting", "tasks_running": "running"},
                "status",
            ),
            Metric("jobs_submitted_total", "Jobs that this member has submitted.", "tasks_submitted"),
            Metric(
                "jobs_ended_total",
                "Finished jobs that this member submitted or took over.",
                {f"tasks_{each}": each for each in ("done", "failed", "cancelled")},
                "outcome",
            ),
            Metric("task_attempts_total", "Attempts to run this member's jobs.", "tasks_attempts"),
            Metric(
                "task_seconds_total",
                "Time that this member's job attempts spent waiting and running.",
                {"tasks_wait_s": "waiting", "tasks_run_s": "running"},
                "phase",
            ),
            Metric("worker_tasks", "Tasks running on this member, for any submitter.", "tasks_working"),
            Metric("hung_tasks", "Synchronous tasks that are still running after their timeout.", "tasks_hung"),
            Metric(
                "stuck_schedules",
                "Schedules whose last run failed, or that are skipping runs.",
                {"tasks_schedules_failing": "failing", "tasks_schedules_skipping": "skipping"},
                "reason",
                summed=False,
            ),
            Metric(
                "member_stuck_work",
                "Stuck work on each online member of the mesh.",
                "member_stuck_work",
                "member",
                summed=False,
                inner_label="reason",
            ),
            Metric(
                "member_dead_letters",
                "Dead letters on each member of the mesh.",
                "member_dead_letters",
                "member",
                summed=False,
            ),
            Metric("spaces", "Spaces replicated on this member.", "spaces_held"),
            Metric("space_bytes", "Size of this member's space replicas.", "spaces_bytes"),
            Metric("space_quota_bytes", "Storage quota for spaces. Writes fail above it.", "spaces_quota"),
            Metric("space_pulls_total", "Times a space fetched changes from another member.", "spaces_pulls"),
            Metric(
                "space_events_total",
                "Events in the event logs of spaces.",
                {f"spaces_events_{each}": each for each in ("appended", "stored", "pruned")},
                "stage",
            ),
            Metric(
                "space_changes_skipped_total",
                "Changes that a slow handler skipped because a newer one had arrived.",
                "spaces_changes_skipped",
            ),
            Metric(
                "space_errors_total",
                "Failures in the background work of spaces.",
                {
                    "spaces_pulls_failed": "pull",
                    "spaces_saves_failed": "save",
                    "spaces_prune_errors": "prune",
                    "spaces_change_handler_errors": "handler",
                },
                "operation",
            ),
        ),
        inner=("node", "agents", "topics", "groups"),
    ),
    "relay": Component(
        "Relay",
        "relay",
        ("Relay",),
        reading.relay,
        (
            Metric("passages", "Links currently relayed.", "passages"),
            Metric("reservations", "Peers that hold a reservation.", "reservations"),
            Metric("accepted_total", "Connections accepted.", "accepted"),
            Metric("opened_total", "Relayed links opened.", "opened"),
            Metric(
                "failed_total",
                "Connections that could not be relayed.",
                {"refused": "refused", "unreachable": "unreachable"},
                "reason",
            ),
            Metric("bytes_total", "Bytes relayed.", "bytes"),
        ),
    ),
}
"""The components by kind. The kind follows ``peercore_`` in the names of their metrics."""

UP = Metric("up", "1 while the component is open and its counters can be read.", "up")
"""The metric that every component has, with the labels `component` and `name`."""


def kinds_of(thing: Any) -> list[str]:
    """Return which of COMPONENTS an object is; a node is its onion router too. Raises TypeError if it is none."""
    classes = {each.__qualname__ for each in type(thing).__mro__ if each.__module__.startswith("peercore.")}
    kinds = [kind for kind, component in COMPONENTS.items() if not classes.isdisjoint(component.classes)]
    if not kinds:
        known = sorted({name for component in COMPONENTS.values() for name in component.classes})
        raise TypeError(f"a {type(thing).__name__} has no metrics; expected one of: {', '.join(known)}")
    return kinds
