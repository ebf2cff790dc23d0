"""Settings, counters and breaker of the v1.2 connection pool in plain Python: a part of connection_pool.py.

v1.2 has all of it in one file; here it is three, to stay readable. Only connection_pool.py imports this.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from enum import Enum
from typing import Optional


class CircuitState(Enum):
    """State of a breaker."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half_open"


class WebSocketState(Enum):
    """State of a peer's socket."""

    CONNECTING = "connecting"
    CONNECTED = "connected"
    RECONNECTING = "reconnecting"
    DISCONNECTED = "disconnected"
    ERROR = "error"


@dataclass
class PeerConnectionPool:
    """Settings of a peer, seconds and counts. `max_keepalive` is never used."""

    peer_id: str
    base_url: str
    max_connections: int = 10
    max_keepalive: int = 5
    keepalive_timeout: int = 30
    connect_timeout: float = 5.0
    total_timeout: float = 30.0
    max_retries: int = 3
    failure_threshold: int = 5
    recovery_timeout: float = 30.0
    half_open_max_calls: int = 3


@dataclass
class ConnectionMetrics:
    """Counters of a peer."""

    total_requests: int = 0
    successful_requests: int = 0
    failed_requests: int = 0
    retry_count: int = 0
    circuit_breaks: int = 0
    avg_response_time_ms: float = 0.0
    last_failure: Optional[float] = None  # noqa: UP045

    def record_success(self, response_time_ms: float) -> None:
        """Count a success; the average is over all requests, failed ones too."""
        self.total_requests += 1
        self.successful_requests += 1
        before = self.avg_response_time_ms * (self.total_requests - 1)
        self.avg_response_time_ms = (before + response_time_ms) / self.total_requests

    def record_failure(self) -> None:
        """Count a failure."""
        self.total_requests += 1
        self.failed_requests += 1
        self.last_failure = time.time()

    def record_retry(self) -> None:
        """Count a retry."""
        self.retry_count += 1

    def record_circuit_break(self) -> None:
        """Count a refusal of the breaker."""
        self.circuit_breaks += 1


@dataclass
class WebSocketConnectionConfig:
    """Settings of a peer's socket, seconds and counts."""

    peer_id: str
    endpoint_url: str
    reconnect_interval: float = 5.0
    max_reconnect_attempts: int = 10
    heartbeat_interval: float = 30.0
    connection_timeout: float = 10.0
    failure_threshold: int = 5
    recovery_timeout: float = 30.0
    half_open_max_calls: int = 3
    max_messages_per_minute: int = 120


@dataclass
class WebSocketMetrics:
    """Counters of a peer's socket."""

    connections_established: int = 0
    connections_failed: int = 0
    messages_sent: int = 0
    messages_received: int = 0
    reconnections: int = 0
    last_heartbeat: Optional[float] = None  # noqa: UP045
    avg_latency_ms: float = 0.0

    def record_connection(self, success: bool) -> None:
        """Count an established or a failed connection."""
        if success:
            self.connections_established += 1
        else:
            self.connections_failed += 1

    def record_message(self, sent: bool = True) -> None:
        """Count a message."""
        if sent:
            self.messages_sent += 1
        else:
            self.messages_received += 1

    def record_reconnection(self) -> None:
        """Count a reconnection."""
        self.reconnections += 1

    def record_heartbeat(self, latency_ms: float) -> None:
        """Note a heartbeat; the average is weighted by the number of messages."""
        self.last_heartbeat = time.time()
        total = self.messages_sent + self.messages_received
        if total > 0:
            self.avg_latency_ms = (self.avg_latency_ms * (total - 1) + latency_ms) / total


class CircuitBreaker:
    """Refuses calls to a peer that keeps failing. Wall clock."""

    def __init__(
        self, failure_threshold: int = 5, recovery_timeout: float = 30.0, half_open_max_calls: int = 3
    ) -> None:
        self.failure_threshold = failure_threshold
        self.recovery_timeout = recovery_timeout
        self.half_open_max_calls = half_open_max_calls
        self.state = CircuitState.CLOSED
        self.failure_count = 0
        self.success_count = 0
        self.last_failure_time: float | None = None
        self._in_flight = 0
        self._lock = asyncio.Lock()

    async def can_execute(self) -> bool:
        """Tell whether a call may go ahead. The call that ends OPEN counts itself nowhere."""
        async with self._lock:
            if self.state is CircuitState.CLOSED:
                return True
            if self.state is CircuitState.OPEN:
                if self.last_failure_time is None or time.time() - self.last_failure_time <= self.recovery_timeout:
                    return False
                self.state = CircuitState.HALF_OPEN
                self.failure_count = self.success_count = self._in_flight = 0
                return True
            if self.success_count + self.failure_count + self._in_flight < self.half_open_max_calls:
                self._in_flight += 1
                return True
            return False

    async def record_success(self) -> None:
        """Count a success; enough of them in HALF_OPEN close the breaker."""
        async with self._lock:
            if self.state is CircuitState.HALF_OPEN:
                self.success_count += 1
                if self.success_count >= self.half_open_max_calls:
                    self.state = CircuitState.CLOSED
                    self.failure_count = self.success_count = 0
            else:
                self.failure_count = 0

    async def record_failure(self) -> None:
        """Count a failure; in OPEN it prolongs that."""
        async with self._lock:
            self.failure_count += 1
            self.last_failure_time = time.time()
            if self.state is CircuitState.HALF_OPEN or self.failure_count >= self.failure_threshold:
                self.state = CircuitState.OPEN

    async def record_completion(self) -> None:
        """Free the slot of a call admitted in HALF_OPEN."""
        async with self._lock:
            if self.state is CircuitState.HALF_OPEN and self._in_flight > 0:
                self._in_flight -= 1
