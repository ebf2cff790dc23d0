"""Faults of v1.2's breaker that this one has not."""

import asyncio
import time
from unittest import mock

from manual_clock import ManualClock

from peercore.services.connection_pool import CircuitBreaker, CircuitState, ConnectionMetrics, WebSocketMetrics


async def half_open(clock, calls=3, **options):
    """A breaker whose open period is over; no probe has been admitted yet."""
    breaker = CircuitBreaker(1, 30.0, calls, clock=clock, **options)
    await breaker.record_failure()
    clock.advance(31)
    return breaker


async def admitted(breaker, tries=10):
    """How many of some concurrent calls are let through."""
    return sum(await asyncio.gather(*(breaker.can_execute() for _ in range(tries))))


async def test_exactly_the_configured_number_of_probes_is_admitted():
    for calls in (1, 2, 3, 7):
        assert await admitted(await half_open(ManualClock(), calls)) == calls
    assert await admitted(await half_open(ManualClock(), 3, compat="v1.2")) == 4


async def test_a_completion_frees_nobody_elses_slot():
    breaker = await half_open(ManualClock(), 3)
    assert await admitted(breaker) == 3
    await breaker.record_success()
    await breaker.record_completion()
    assert breaker._in_flight == 2
    assert await admitted(breaker) == 0


async def test_a_caller_that_never_completes_locks_nobody_out():
    breaker = await half_open(ManualClock(), 3)
    for _ in range(3):
        assert await breaker.can_execute()
        await breaker.record_success()
    assert breaker.state is CircuitState.CLOSED


async def test_a_slot_that_is_never_freed_is_taken_back():
    clock = ManualClock()
    breaker = await half_open(clock, 3)
    assert await admitted(breaker) == 3
    clock.advance(30)
    assert await admitted(breaker) == 0
    clock.advance(1)
    assert await admitted(breaker) == 3


async def test_a_completion_alone_frees_the_slot():
    breaker = await half_open(ManualClock(), 1)
    for _ in range(10):
        assert await admitted(breaker) == 1
        await breaker.record_completion()
    assert breaker.state is CircuitState.HALF_OPEN


async def test_late_failures_do_not_prolong_the_open_period():
    clock = ManualClock()
    breaker = CircuitBreaker(1, 30.0, clock=clock)
    for _ in range(30):
        await breaker.record_failure()
        clock.advance(1)
    assert breaker.failure_count == 30
    assert breaker.last_failure_time == clock.now - 1
    clock.advance(1)
    assert await breaker.can_execute() is True


async def test_a_step_of_the_wall_clock_changes_nothing():
    breaker = CircuitBreaker(1, 30.0)
    await breaker.record_failure()
    shown = breaker.last_failure_time
    assert abs(shown - time.time()) < 5
    with mock.patch("time.time", return_value=time.time() + 1e6):
        assert await breaker.can_execute() is False
    assert breaker.last_failure_time == shown


def test_failures_do_not_dilute_the_average():
    metrics = ConnectionMetrics()
    metrics.record_failure()
    metrics.record_success(100.0)
    assert metrics.avg_response_time_ms == 100.0
    metrics.record_failure()
    metrics.record_success(50.0)
    assert metrics.avg_response_time_ms == 75.0
    assert (metrics.total_requests, metrics.successful_requests, metrics.failed_requests) == (4, 2, 2)


def test_heartbeats_have_a_counter_of_their_own():
    metrics = WebSocketMetrics()
    for _ in range(100):
        metrics.record_message()
    metrics.record_heartbeat(10.0)
    assert metrics.avg_latency_ms == 10.0
    metrics.record_heartbeat(20.0)
    assert metrics.avg_latency_ms == 15.0
    assert abs(metrics.last_heartbeat - time.time()) < 5


def test_without_messages_the_average_moves_as_well():
    metrics = WebSocketMetrics()
    metrics.record_heartbeat(3.0)
    assert metrics.avg_latency_ms == 3.0
