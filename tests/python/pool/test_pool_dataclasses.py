"""Dataclasses, enums and exceptions of the connection pool."""

import copy
import dataclasses
import logging
import pickle
import subprocess
import sys
import time
from enum import Enum

import pytest

from peercore.services import connection_pool as module
from peercore.services.connection_pool import (
    CircuitState,
    ConnectionMetrics,
    PeerConnectionPool,
    WebSocketConnectionConfig,
    WebSocketMetrics,
    WebSocketState,
)

PEER = {
    "max_connections": 10,
    "max_keepalive": 5,
    "keepalive_timeout": 30,
    "connect_timeout": 5.0,
    "total_timeout": 30.0,
    "max_retries": 3,
    "failure_threshold": 5,
    "recovery_timeout": 30.0,
    "half_open_max_calls": 3,
}
WEBSOCKET = {
    "reconnect_interval": 5.0,
    "max_reconnect_attempts": 10,
    "heartbeat_interval": 30.0,
    "connection_timeout": 10.0,
    "failure_threshold": 5,
    "recovery_timeout": 30.0,
    "half_open_max_calls": 3,
    "max_messages_per_minute": 120,
}
REQUESTS = {
    "total_requests": 0,
    "successful_requests": 0,
    "failed_requests": 0,
    "retry_count": 0,
    "circuit_breaks": 0,
    "avg_response_time_ms": 0.0,
    "last_failure": None,
}
MESSAGES = {
    "connections_established": 0,
    "connections_failed": 0,
    "messages_sent": 0,
    "messages_received": 0,
    "reconnections": 0,
    "last_heartbeat": None,
    "avg_latency_ms": 0.0,
}
EACH = [
    (PeerConnectionPool, {"peer_id": "a", "base_url": "http://a"}, PEER),
    (WebSocketConnectionConfig, {"peer_id": "a", "endpoint_url": "ws://a"}, WEBSOCKET),
    (ConnectionMetrics, {}, REQUESTS),
    (WebSocketMetrics, {}, MESSAGES),
]
each = pytest.mark.parametrize(("kind", "given", "defaults"), EACH, ids=[kind.__name__ for kind, _, _ in EACH])


@each
def test_fields_are_v1_2s_in_their_order(kind, given, defaults):
    assert list(dataclasses.asdict(kind(**given)).items()) == [*given.items(), *defaults.items()]
    assert kind.__match_args__ == (*given, *defaults)
    assert kind(*given.values(), *defaults.values()) == kind(**given)


@each
def test_they_are_plain_mutable_dataclasses(kind, given, defaults):
    one = kind(**given)
    last = next(reversed(defaults))
    changed = dataclasses.replace(one, **{last: 7})
    assert changed != one
    assert getattr(changed, last) == 7
    setattr(one, last, 7)
    assert one == changed
    assert repr(one).startswith(f"{kind.__name__}(")
    assert kind.__hash__ is None


@each
@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_they_copy_and_pickle(kind, given, defaults, protocol):
    one = kind(**given)
    assert pickle.loads(pickle.dumps(one, protocol)) == copy.deepcopy(one) == copy.copy(one) == one
    assert kind.__module__ == module.__name__


@pytest.mark.parametrize(
    ("kind", "names"),
    [
        (CircuitState, ["closed", "open", "half_open"]),
        (WebSocketState, ["connecting", "connected", "reconnecting", "disconnected", "error"]),
    ],
)
def test_enums_are_real_ones(kind, names):
    assert issubclass(kind, Enum)
    assert [member.value for member in kind] == names
    assert [member.name for member in kind] == [name.upper() for name in names]
    for member in kind:
        assert pickle.loads(pickle.dumps(member)) is copy.deepcopy(member) is kind(member.value) is member


def test_exceptions_are_caught_as_in_v1_2_and_as_pool_errors():
    assert issubclass(module.PeerNotRegisteredError, module.ConnectionPoolError)
    assert issubclass(module.CircuitBreakerOpenError, module.ConnectionPoolError)
    assert module.ConnectionPoolError.__bases__ == (Exception,)


def test_connection_metrics_count():
    metrics = ConnectionMetrics()
    metrics.record_success(10.0)
    metrics.record_success(response_time_ms=20.0)
    metrics.record_retry()
    metrics.record_circuit_break()
    assert metrics == ConnectionMetrics(2, 2, 0, 1, 1, 15.0)
    before = time.time()
    metrics.record_failure()
    assert metrics.failed_requests == 1
    assert metrics.total_requests == 3
    assert before <= metrics.last_failure <= time.time()


def test_websocket_metrics_count():
    metrics = WebSocketMetrics()
    metrics.record_connection(True)
    metrics.record_connection(success=False)
    metrics.record_message()
    metrics.record_message(sent=False)
    metrics.record_reconnection()
    assert metrics == WebSocketMetrics(1, 1, 1, 1, 1)


def test_a_counter_of_heartbeats_is_no_field():
    metrics = WebSocketMetrics()
    metrics.record_heartbeat(5.0)
    assert dataclasses.asdict(metrics) == MESSAGES | {"last_heartbeat": metrics.last_heartbeat, "avg_latency_ms": 5.0}
    metrics.record_heartbeat(15.0)
    assert pickle.loads(pickle.dumps(metrics)) == metrics


def test_the_module_says_what_it_has():
    assert set(module.__all__) <= set(dir(module))
    for name in module.__all__:
        assert getattr(module, name) is not None
    assert module.logger is logging.getLogger("services.connection_pool")
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        module.nothing  # noqa: B018


def test_fastapis_exception_is_v1_2s_name_here():
    from fastapi import WebSocketDisconnect

    assert module.WEBSOCKET_AVAILABLE is True
    assert module.WebSocketDisconnect is WebSocketDisconnect


def test_without_fastapi_it_is_exception():
    code = (
        "import sys; sys.modules['fastapi'] = None\n"
        "from peercore.services import connection_pool as module\n"
        "assert module.WEBSOCKET_AVAILABLE is False\n"
        "assert module.WebSocketDisconnect is Exception\n"
    )
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)


def test_importing_it_configures_starts_and_loads_nothing():
    code = (
        "import logging, sys, threading\n"
        "import peercore.services.connection_pool\n"
        "assert logging.getLogger().handlers == []\n"
        "assert threading.active_count() == 1\n"
        "assert not {'aiohttp', 'fastapi', 'prometheus_client'} & set(sys.modules)\n"
    )
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)
