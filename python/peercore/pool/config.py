"""The settings, counters and states that the HTTP and WebSocket pools keep for each peer.

Applications construct, compare and pickle these classes, so their fields follow v1.2. Despite its name,
`PeerConnectionPool` holds only settings.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from enum import Enum
from typing import Optional


class CircuitState(Enum):
    """State of a circuit breaker."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half_open"


class WebSocketState(Enum):
    """State of the WebSocket connection to a peer."""

    CONNECTING = "connecting"
    CONNECTED = "connected"
    RECONNECTING = "reconnecting"
    DISCONNECTED = "disconnected"
    ERROR = "error"


@dataclass
class PeerConnectionPool:
    """The settings for reaching one peer over HTTP. All times are in seconds.

    Attributes
    ----------
    max_connections
        How many connections to the peer may be open.
    max_keepalive
        How many connections the pool keeps after they have been idle for more than 2 s. The limit applies only if you
        set it. By default, the pool keeps all of them for `keepalive_timeout`.
    keepalive_timeout
        How long the pool keeps an idle connection.
    connect_timeout
        How long a request may wait for a new connection, or for a busy connection to become free.
    total_timeout
        How long one attempt may take.
    max_retries
        The number of attempts for a request, including the first.
    failure_threshold, recovery_timeout, half_open_max_calls
        The settings of the peer's `CircuitBreaker`.
    """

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
class WebSocketConnectionConfig:
    """The settings for the WebSocket to one peer. All times are in seconds.

    Attributes
    ----------
    endpoint_url
        The ``ws://`` or ``wss://`` URL to connect to.
    reconnect_interval
        The delay before the first attempt to reconnect. It doubles after each failure, up to 60 s.
    max_reconnect_attempts
        How many attempts to reconnect the pool makes before it gives up.
    heartbeat_interval
        The time between pings. With None, 0 or a negative value, the pool sends no pings.
    connection_timeout
        How long the pool waits for a connection to open or close, and for the response to a ping frame.
    failure_threshold, recovery_timeout, half_open_max_calls
        The settings of the peer's `CircuitBreaker`.
    max_messages_per_minute
        How many messages may be sent to the peer in any 60 s. None sets no limit.
    """

    peer_id: str
    endpoint_url: str
    reconnect_interval: float = 5.0
    max_reconnect_attempts: int = 10
    heartbeat_interval: float = 30.0
    connection_timeout: float = 10.0
    failure_threshold: int = 5
    recovery_timeout: float = 30.0
    half_open_max_calls: int = 3
    max_messages_per_minute: Optional[int] = 120  # noqa: UP045


@dataclass
class ConnectionMetrics:
    """The counters of the requests to one peer.

    Attributes
    ----------
    avg_response_time_ms
        The mean response time of the successful requests. v1.2 also counted each failed request, as 0 ms.
    last_failure
        The time of the last failure in seconds since the epoch, or None.
    """

    total_requests: int = 0
    successful_requests: int = 0
    failed_requests: int = 0
    retry_count: int = 0
    circuit_breaks: int = 0
    avg_response_time_ms: float = 0.0
    last_failure: Optional[float] = None  # noqa: UP045

    def record_success(self, response_time_ms: float) -> None:
        """Count a request that succeeded after `response_time_ms` milliseconds."""
        self.total_requests += 1
        self.successful_requests += 1
        before = self.avg_response_time_ms * (self.successful_requests - 1)
        self.avg_response_time_ms = (before + response_time_ms) / self.successful_requests

    def record_failure(self) -> None:
        """Count a failed request, and set ``last_failure`` to the current time."""
        self.total_requests += 1
        self.failed_requests += 1
        self.last_failure = time.time()

    def record_retry(self) -> None:
        """Count a repeated attempt."""
        self.retry_count += 1

    def record_circuit_break(self) -> None:
        """Count a request that the circuit breaker refused."""
        self.circuit_breaks += 1


@dataclass
class WebSocketMetrics:
    """The counters of the WebSocket to one peer.

    Attributes
    ----------
    last_heartbeat
        The time of the last heartbeat in seconds since the epoch, or None.
    avg_latency_ms
        The mean round-trip time of the heartbeats.
    """

    connections_established: int = 0
    connections_failed: int = 0
    messages_sent: int = 0
    messages_received: int = 0
    reconnections: int = 0
    last_heartbeat: Optional[float] = None  # noqa: UP045
    avg_latency_ms: float = 0.0

    # This has no annotation, so it is not a dataclass field. The fields must stay the seven that v1.2 has.
    _heartbeats = 0

    def record_connection(self, success: bool) -> None:
        """Count a successful or a failed attempt to connect."""
        if success:
            self.connections_established += 1
        else:
            self.connections_failed += 1

    def record_message(self, sent: bool = True) -> None:
        """Count a sent message, or a received message if `sent` is False."""
        if sent:
            self.messages_sent += 1
        else:
            self.messages_received += 1

    def record_reconnection(self) -> None:
        """Count a reconnection."""
        self.reconnections += 1

    def record_heartbeat(self, latency_ms: float) -> None:
        """Count a heartbeat whose response arrived now, `latency_ms` milliseconds after it was sent."""
        self.last_heartbeat = time.time()
        self._heartbeats += 1
        self.avg_latency_ms = (self.avg_latency_ms * (self._heartbeats - 1) + latency_ms) / self._heartbeats
