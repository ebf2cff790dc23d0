"""The connection pool's types are v1.2's: the same test on the baseline and on ours.

What differs on purpose is in connection_pool_differences.py and nowhere else.
"""

from __future__ import annotations

import asyncio
import dataclasses
import time
from enum import Enum
from typing import Any

import pytest
from connection_pool_sides import Side

HTTP_DEFAULTS = {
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
WEBSOCKET_DEFAULTS = {
    "reconnect_interval": 5.0,
    "max_reconnect_attempts": 10,
    "heartbeat_interval": 30.0,
    "connection_timeout": 10.0,
    "failure_threshold": 5,
    "recovery_timeout": 30.0,
    "half_open_max_calls": 3,
    "max_messages_per_minute": 120,
}
COUNTERS = {
    "total_requests": 0,
    "successful_requests": 0,
    "failed_requests": 0,
    "retry_count": 0,
    "circuit_breaks": 0,
    "avg_response_time_ms": 0.0,
    "last_failure": None,
}
WEBSOCKET_COUNTERS = {
    "connections_established": 0,
    "connections_failed": 0,
    "messages_sent": 0,
    "messages_received": 0,
    "reconnections": 0,
    "last_heartbeat": None,
    "avg_latency_ms": 0.0,
}


# -- names and values


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("CircuitState", ["closed", "open", "half_open"]),
        ("WebSocketState", ["connecting", "connected", "reconnecting", "disconnected", "error"]),
    ],
)
def test_enums(connection_pool: Side, name: str, values: list[str]) -> None:
    enum = getattr(connection_pool.module, name)
    assert issubclass(enum, Enum)
    assert {member.name: member.value for member in enum} == {value.upper(): value for value in values}


def test_exceptions(connection_pool: Side) -> None:
    module = connection_pool.module
    assert issubclass(module.PeerNotRegisteredError, module.ConnectionPoolError)
    assert module.ConnectionPoolError.__base__ is Exception
    assert issubclass(module.CircuitBreakerOpenError, Exception)
    assert module.WEBSOCKET_AVAILABLE is True


@pytest.mark.parametrize(
    ("name", "given", "defaults"),
    [
        ("PeerConnectionPool", ("p", "http://p"), HTTP_DEFAULTS),
        ("WebSocketConnectionConfig", ("p", "ws://p"), WEBSOCKET_DEFAULTS),
        ("ConnectionMetrics", (), COUNTERS),
        ("WebSocketMetrics", (), WEBSOCKET_COUNTERS),
    ],
)
def test_dataclasses(connection_pool: Side, name: str, given: tuple[str, ...], defaults: dict[str, Any]) -> None:
    cls = getattr(connection_pool.module, name)
    made = cls(*given)
    fields = [each.name for each in dataclasses.fields(cls)]
    assert fields[len(given) :] == list(defaults)
    assert {field: getattr(made, field) for field in defaults} == defaults
    assert tuple(dataclasses.asdict(made).values()) == (*given, *defaults.values())
    setattr(made, fields[-1], 77)
    assert made != cls(*given)


# -- counters


def test_connection_metrics(connection_pool: Side) -> None:
    metrics = connection_pool.module.ConnectionMetrics()
    for value in (10.0, 20.0, 60.0):
        assert metrics.record_success(value) is None
    assert (metrics.total_requests, metrics.successful_requests, metrics.avg_response_time_ms) == (3, 3, 30.0)
    before = time.time()
    metrics.record_failure()
    assert (metrics.total_requests, metrics.failed_requests) == (4, 1)
    assert before <= metrics.last_failure <= time.time()
    metrics.record_retry()
    metrics.record_circuit_break()
    assert (metrics.retry_count, metrics.circuit_breaks, metrics.total_requests) == (1, 1, 4)


def test_websocket_metrics(connection_pool: Side) -> None:
    metrics = connection_pool.module.WebSocketMetrics()
    metrics.record_connection(True)
    metrics.record_connection(success=False)
    metrics.record_message()
    metrics.record_message(sent=False)
    metrics.record_message(False)
    metrics.record_reconnection()
    assert dataclasses.astuple(metrics) == (1, 1, 1, 2, 1, None, 0.0)
    before = time.time()
    metrics.record_heartbeat(4.0)
    assert before <= metrics.last_heartbeat <= time.time()


# -- the breaker


async def do(breaker: Any, *operations: str) -> list[Any]:
    """Do "?" (can_execute), "+" (success), "-" (failure), "." (completion); return the answers to "?"."""
    methods = {"?": "can_execute", "+": "record_success", "-": "record_failure", ".": "record_completion"}
    answers = [await getattr(breaker, methods[operation])() for operation in operations]
    assert all(answer is None for answer, operation in zip(answers, operations, strict=True) if operation != "?")
    return [answer for answer, operation in zip(answers, operations, strict=True) if operation == "?"]


async def half_open(side: Side, **options: Any) -> Any:
    """A breaker whose first call after OPEN was admitted."""
    breaker = side.breaker(**{"failure_threshold": 1, "recovery_timeout": 0.01, **options})
    await do(breaker, "-")
    await asyncio.sleep(0.03)
    assert await do(breaker, "?") == [True]
    assert breaker.state is side.module.CircuitState.HALF_OPEN
    return breaker


def test_a_new_breaker(connection_pool: Side) -> None:
    breaker = connection_pool.breaker()
    assert (breaker.failure_threshold, breaker.recovery_timeout, breaker.half_open_max_calls) == (5, 30.0, 3)
    assert breaker.state is connection_pool.module.CircuitState.CLOSED
    assert (breaker.failure_count, breaker.success_count, breaker._in_flight) == (0, 0, 0)
    assert breaker.last_failure_time is None
    assert isinstance(breaker._lock, asyncio.Lock)
    other = connection_pool.breaker(2, 1.5, 4)
    assert (other.failure_threshold, other.recovery_timeout, other.half_open_max_calls) == (2, 1.5, 4)


async def test_breaker_opens_at_its_threshold(connection_pool: Side) -> None:
    states = connection_pool.module.CircuitState
    breaker = connection_pool.breaker(failure_threshold=3)
    assert await do(breaker, "-", "-", "?") == [True]
    assert (breaker.state, breaker.failure_count) == (states.CLOSED, 2)
    before = time.time()
    assert await do(breaker, "-", "?", "?") == [False, False]
    assert (breaker.state, breaker.failure_count, breaker.state.value) == (states.OPEN, 3, "open")
    assert before - 0.1 <= breaker.last_failure_time <= time.time() + 0.1


async def test_breaker_forgets_failures_at_a_success(connection_pool: Side) -> None:
    breaker = connection_pool.breaker(failure_threshold=3)
    assert await do(breaker, *"--+--?") == [True]
    assert (breaker.failure_count, breaker.success_count) == (2, 0)


async def test_breaker_success_while_open_does_not_close(connection_pool: Side) -> None:
    breaker = connection_pool.breaker(failure_threshold=1)
    assert await do(breaker, *"-+?") == [False]
    assert breaker.failure_count == 0


async def test_breaker_closes_after_enough_successes(connection_pool: Side) -> None:
    states = connection_pool.module.CircuitState
    breaker = await half_open(connection_pool, half_open_max_calls=2)
    assert (breaker.failure_count, breaker.success_count) == (0, 0)
    await do(breaker, "+")
    assert (breaker.state, breaker.success_count) == (states.HALF_OPEN, 1)
    await do(breaker, "+")
    assert (breaker.state, breaker.success_count, breaker.failure_count) == (states.CLOSED, 0, 0)


async def test_breaker_opens_again_at_a_failure_while_half_open(connection_pool: Side) -> None:
    breaker = await half_open(connection_pool)
    breaker.recovery_timeout = 30.0
    assert await do(breaker, *"-?") == [False]
    assert (breaker.state, breaker.failure_count) == (connection_pool.module.CircuitState.OPEN, 1)


async def test_breaker_bounds_calls_while_half_open(connection_pool: Side) -> None:
    breaker = await half_open(connection_pool, half_open_max_calls=2)
    breaker.recovery_timeout = 30.0
    answers = await do(breaker, *"???????")
    assert answers == sorted(answers, reverse=True)
    assert answers[-1] is False
    await do(breaker, ".")
    assert await do(breaker, *"??") == [True, False]


async def test_completion_elsewhere_does_nothing(connection_pool: Side) -> None:
    breaker = connection_pool.breaker(failure_threshold=1)
    await do(breaker, *"..?.")
    assert breaker._in_flight == 0
    await do(breaker, *"-..")
    assert (breaker._in_flight, breaker.failure_count) == (0, 1)


async def test_ten_failures_at_once_count_ten(connection_pool: Side) -> None:
    breaker = connection_pool.breaker(failure_threshold=100)
    await asyncio.gather(*(breaker.record_failure() for _ in range(10)))
    assert breaker.failure_count == 10


async def test_attributes_can_be_set(connection_pool: Side) -> None:
    states = connection_pool.module.CircuitState
    breaker = connection_pool.breaker()
    breaker.failure_threshold, breaker.failure_count = 2, 1
    await do(breaker, "-")
    assert breaker.state is states.OPEN
    breaker.state, breaker.failure_count = states.CLOSED, 0
    assert await do(breaker, "?") == [True]
    breaker.state, breaker.last_failure_time = states.OPEN, time.time() - 100
    assert await do(breaker, "?") == [True]
    assert breaker.state is states.HALF_OPEN
