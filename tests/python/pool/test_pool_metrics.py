"""Figures of pools as dicts and for Prometheus."""

import pytest
from prometheus_client import CollectorRegistry

from peercore import metrics
from peercore.pool.pool_metrics import http_metrics
from peercore.services.connection_pool import ConnectionMetrics, PooledConnectionManager, WebSocketConnectionPool

LATENCY = {"count": 10, "sum_s": 0.5, "buckets": {0.001: 0, 0.002: 4, 0.004: 8, 0.008: 9}}
HTTP = {
    **http_metrics("a", ConnectionMetrics(7, 4, 3, 2, 1, 12.5, 1000.0)),
    "circuit_state": "half_open",
    "circuit_trips": 5,
    "connections": {
        "in_use": 2,
        "idle": 1,
        "waiting": 6,
        "opened": 9,
        "reused": 30,
        "waited": 8,
        "resent": 3,
        "evicted": {"stale": 4, "expired": 2},
    },
    "latency": LATENCY,
}
WEBSOCKET = {
    "circuit_state": "closed",
    "circuit_trips": 0,
    "connections_established": 1,
    "connections_failed": 2,
    "messages_sent": 3,
    "messages_received": 4,
    "reconnections": 5,
    "avg_latency_ms": 6.0,
    "state": "connected",
    "queued": 7,
}


class HttpPool(PooledConnectionManager):
    """With the figures above for peer "a"."""

    def snapshot(self):
        return {"a": HTTP}


class WebSocketPool(WebSocketConnectionPool):
    """With the figures above for peer "a"."""

    def snapshot(self):
        return {"a": WEBSOCKET}


def registry_of(**pools):
    registry = CollectorRegistry()
    metrics.register(registry, **pools)
    return registry


def test_http_metrics_are_v1_2s():
    assert http_metrics("a", ConnectionMetrics(3, 2, 1, 4, 5, 1.23456, 9.5)) == {
        "peer_id": "a",
        "total_requests": 3,
        "successful_requests": 2,
        "failed_requests": 1,
        "retry_count": 4,
        "circuit_breaks": 5,
        "avg_response_time_ms": 1.23,
        "last_failure": 9.5,
        "success_rate": 66.67,
    }
    unused = http_metrics("a", ConnectionMetrics())
    assert unused["success_rate"] == 0.0
    assert type(unused["success_rate"]) is float
    assert unused["last_failure"] is None


def test_prometheus_sees_an_http_pool():
    pool = HttpPool()
    registry = registry_of(http=pool)

    def value(name, **labels):
        return registry.get_sample_value(f"peercore_pool_{name}", {"pool": "http", "peer": "a", **labels})

    assert value("requests_total", outcome="success") == 4
    assert value("requests_total", outcome="failure") == 3
    assert value("retries_total") == 2
    assert value("breaker_refusals_total") == 1
    assert value("connections", state="in_use") == 2
    assert value("connections", state="idle") == 1
    assert value("waiting_requests") == 6
    assert value("connections_opened_total") == 9
    assert value("connections_reused_total") == 30
    assert value("requests_waited_total") == 8
    assert value("connections_evicted_total", reason="stale") == 4
    assert value("events_total", event="resent") == 3
    assert [value("breaker_state", state=each) for each in ("closed", "open", "half_open")] == [0, 0, 1]
    assert value("breaker_trips_total") == 5
    assert value("request_duration_seconds_bucket", le="0.002") == 4
    assert value("request_duration_seconds_bucket", le="+Inf") == 10
    assert value("request_duration_seconds_count") == 10
    assert value("request_duration_seconds_sum") == 0.5


def test_prometheus_sees_a_websocket_pool():
    pool = WebSocketPool()
    registry = registry_of(ws=pool)

    def value(name, **labels):
        return registry.get_sample_value(f"peercore_websocket_{name}", {"pool": "ws", "peer": "a", **labels})

    assert value("connections_total", outcome="success") == 1
    assert value("connections_total", outcome="failure") == 2
    assert value("messages_total", direction="sent") == 3
    assert value("messages_total", direction="received") == 4
    assert value("reconnections_total") == 5
    assert value("heartbeat_seconds") == 0.006
    assert value("connected") == 1
    assert value("queued_messages") == 7


async def test_a_real_websocket_pool_tells_its_figures():
    pool = WebSocketConnectionPool(max_queued_per_peer=1)
    assert pool.snapshot() == {}
    pool.register_peer("a", "ws://a", failure_threshold=1)
    await pool.send_message("a", {"n": 1})
    await pool._circuit_breakers["a"].record_failure()
    figures = pool.snapshot()["a"]
    more = {"queued": 1, "dropped": 0, "circuit_state": "open", "circuit_trips": 1}
    assert figures == (await pool.get_metrics("a")) | more
    assert registry_of(ws=pool).get_sample_value("peercore_websocket_dropped_total", {"pool": "ws", "peer": "a"}) == 0
    registry = registry_of(ws=pool)
    labels = {"pool": "ws", "peer": "a"}
    assert registry.get_sample_value("peercore_websocket_queued_messages", labels) == 1
    assert registry.get_sample_value("peercore_websocket_breaker_state", {**labels, "state": "open"}) == 1
    assert registry.get_sample_value("peercore_websocket_breaker_trips_total", labels) == 1


async def test_a_real_http_pool_tells_its_figures():
    pool = PooledConnectionManager()
    pool.register_peer("a", "http://127.0.0.1:1", failure_threshold=1, max_retries=1)
    with pytest.raises(OSError, match="refused"):
        await pool.get("a", "/")
    registry = registry_of(http=pool)
    labels = {"pool": "http", "peer": "a"}
    assert registry.get_sample_value("peercore_pool_requests_total", {**labels, "outcome": "failure"}) == 1
    assert registry.get_sample_value("peercore_pool_breaker_state", {**labels, "state": "open"}) == 1
    assert registry.get_sample_value("peercore_pool_breaker_trips_total", labels) == 1
    await pool.stop()


def test_pools_side_by_side_keep_their_names():
    pools = {"one": HttpPool(), "two": HttpPool()}
    registry = registry_of(**pools)
    for name in pools:
        labels = {"pool": name, "peer": "a", "outcome": "success"}
        assert registry.get_sample_value("peercore_pool_requests_total", labels) == 4
