"""The metrics of the pools, as plain dicts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from peercore.pool.breaker import CircuitBreaker
from peercore.pool.config import ConnectionMetrics, WebSocketMetrics, WebSocketState


class SupportsSnapshot(Protocol):
    """A pool that reports its metrics."""

    def snapshot(self) -> Mapping[str, Mapping[str, Any]]:
        """Return peer id -> figures of that peer.

        Keys, each of which may be missing: those of `http_metrics`; those of `websocket_metrics`, and
        `queued` (int, messages that wait for the peer); `circuit_state` (str) and `circuit_trips` (int, times that the
        breaker has opened); `connections`: `in_use`, `idle`, `waiting` (int, now), `opened`, `reused`, `waited` (int so
        far), `evicted` (reason -> int so far), and whatever else the pool counts (name -> int so far); `latency`:
        `count` (int), `sum_s` (float), `buckets` (upper bound in s -> cumulative count).
        """
        ...


def http_metrics(peer_id: str, metrics: ConnectionMetrics) -> dict[str, Any]:
    """Return the nine figures of a peer that v1.2's `get_metrics` returns, under v1.2's keys.

    success_rate: percent of all requests, 0.0 when there were none; it and the average are rounded to 2 decimals.
    """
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
    """Return the figures of a WebSocket peer, under v1.2's keys."""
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
    """Return `circuit_state` (str) and `circuit_trips` (int) of a peer's breaker."""
    return {"circuit_state": breaker.state.value, "circuit_trips": breaker.trips}
