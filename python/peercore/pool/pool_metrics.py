"""Converts the counters of both pools to the dicts that `get_metrics` and `snapshot` return.

Applications read the keys of `get_metrics`, so these must stay as in v1.2. Additional metrics go into `snapshot`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from peercore.pool.breaker import CircuitBreaker
from peercore.pool.config import ConnectionMetrics, WebSocketMetrics, WebSocketState


class SupportsSnapshot(Protocol):
    """A pool that reports its metrics."""

    def snapshot(self) -> Mapping[str, Mapping[str, Any]]:
        """Return each peer's metrics by peer id. Any key may be missing.

        The keys are those of `http_metrics` or `websocket_metrics`, and those of `breaker_figures`. `queued` is the
        number of messages that wait for the peer.

        `connections` is a dict with the gauges `in_use`, `idle` and `waiting`, and with totals such as `opened`,
        `reused` and `waited`. Its `evicted` has a total for each reason.

        `latency` is a histogram with `count`, `sum_s` and `buckets`, which maps upper bounds in seconds to cumulative
        counts.
        """
        ...


def http_metrics(peer_id: str, metrics: ConnectionMetrics) -> dict[str, Any]:
    """Return the metrics of an HTTP peer, under v1.2's keys. `success_rate` is a percentage of all requests."""
    total = metrics.total_requests
    return {
        "peer_id": peer_id,
        "total_requests": total,
        "successful_requests": metrics.successful_requests,
        "failed_requests": metrics.failed_requests,
        "retry_count": metrics.retry_count,
        "circuit_breaks": metrics.circuit_breaks,
        "avg_response_time_ms": round(metrics.avg_response_time_ms, 2),
        "last_failure": metrics.last_failure,
        "success_rate": round(100.0 * metrics.successful_requests / total, 2) if total > 0 else 0.0,
    }


def websocket_metrics(peer_id: str, metrics: WebSocketMetrics, state: WebSocketState | None) -> dict[str, Any]:
    """Return the metrics of a WebSocket peer, under v1.2's keys."""
    return {
        "peer_id": peer_id,
        "connections_established": metrics.connections_established,
        "connections_failed": metrics.connections_failed,
        "messages_sent": metrics.messages_sent,
        "messages_received": metrics.messages_received,
        "reconnections": metrics.reconnections,
        "last_heartbeat": metrics.last_heartbeat,
        "avg_latency_ms": round(metrics.avg_latency_ms, 2),
        "state": "disconnected" if state is None else state.value,
    }


def breaker_figures(breaker: CircuitBreaker) -> dict[str, Any]:
    """Return the state of a peer's circuit breaker, and how many times it has opened."""
    return {"circuit_state": breaker.state.value, "circuit_trips": breaker.trips}
