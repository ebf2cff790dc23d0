"""The v1.2 connection pool in plain Python over aiohttp: what the native one is measured and compared with.

It keeps v1.2's bugs where they are behaviour: three breaker outcomes for one request of three attempts, retries of
POST, a rate limit that raises ImportError, heartbeats that end at the first tick. It does v1.2's work the
straightforward way, neither slowed down nor doing less. Left out is ``logging.basicConfig`` at import: it would
reconfigure the process that imports this. v1.2 is one file; here ``connection_pool_records`` and
``connection_pool_websockets`` are parts of it.

Needs aiohttp. FastAPI is optional, as in v1.2: without it no socket call is made (`WEBSOCKET_AVAILABLE`).
"""

from __future__ import annotations

import asyncio
import threading
import time
from typing import Any, Dict, Optional  # noqa: UP035  # v1.2's annotations

import aiohttp
from connection_pool_records import (
    CircuitBreaker,
    CircuitState,
    ConnectionMetrics,
    PeerConnectionPool,
    WebSocketConnectionConfig,
    WebSocketMetrics,
    WebSocketState,
)
from connection_pool_websockets import WEBSOCKET_AVAILABLE, WebSocketConnectionPool, WebSocketDisconnect

__all__ = [
    "WEBSOCKET_AVAILABLE",
    "CircuitBreaker",
    "CircuitBreakerOpenError",
    "CircuitState",
    "ConnectionMetrics",
    "ConnectionPoolError",
    "PeerConnectionPool",
    "PeerNotRegisteredError",
    "PooledConnectionManager",
    "WebSocketConnectionConfig",
    "WebSocketConnectionPool",
    "WebSocketDisconnect",
    "WebSocketMetrics",
    "WebSocketState",
    "get_connection_pool",
    "get_websocket_pool",
    "init_connection_pool",
    "init_websocket_pool",
    "shutdown_connection_pool",
    "shutdown_websocket_pool",
]

# Where v1.2 defines them, and where its pickles say they are.
for _class in (CircuitState, WebSocketState, PeerConnectionPool, ConnectionMetrics, CircuitBreaker):
    _class.__module__ = __name__
for _class in (WebSocketConnectionConfig, WebSocketMetrics, WebSocketConnectionPool):
    _class.__module__ = __name__

_CLEANUP_S = 60
_OPTIONS = (
    *("max_connections", "max_keepalive", "keepalive_timeout", "connect_timeout", "total_timeout", "max_retries"),
    *("failure_threshold", "recovery_timeout"),
)


class CircuitBreakerOpenError(Exception):
    """The breaker refused a request."""


class ConnectionPoolError(Exception):
    """No attempt was made."""


class PeerNotRegisteredError(ConnectionPoolError):
    """A request for a peer that is not registered."""


class PooledConnectionManager:
    """One aiohttp session per peer, with retries and a breaker."""

    def __init__(
        self, default_max_connections: int = 10, default_max_keepalive: int = 5, default_keepalive_timeout: int = 30
    ) -> None:
        self.default_max_connections = default_max_connections
        self.default_max_keepalive = default_max_keepalive
        self.default_keepalive_timeout = default_keepalive_timeout
        self._sessions: dict[str, aiohttp.ClientSession] = {}
        self._pools: dict[str, PeerConnectionPool] = {}
        self._circuit_breakers: dict[str, CircuitBreaker] = {}
        self._metrics: dict[str, ConnectionMetrics] = {}
        self._retry_counts: dict[str, int] = {}
        self._lock = asyncio.Lock()
        self._cleanup_task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the task that does nothing; a second call forgets the first task."""
        self._cleanup_task = asyncio.create_task(self._cleanup_loop())

    async def stop(self) -> None:
        """Close all sessions and forget the peers; metrics stay."""
        if self._cleanup_task is not None:
            self._cleanup_task.cancel()
        async with self._lock:
            await asyncio.gather(*(session.close() for session in self._sessions.values()), return_exceptions=True)
            self._sessions.clear()
            self._pools.clear()
            self._circuit_breakers.clear()

    def register_peer(self, peer_id: str, base_url: str, **kwargs: Any) -> PeerConnectionPool:
        """Register a peer, or replace its settings, breaker and metrics; other keywords are ignored."""
        options: dict[str, Any] = {
            "max_connections": self.default_max_connections,
            "max_keepalive": self.default_max_keepalive,
            "keepalive_timeout": self.default_keepalive_timeout,
        }
        options.update({name: kwargs[name] for name in _OPTIONS if name in kwargs})
        pool = PeerConnectionPool(peer_id, base_url.rstrip("/"), **options)
        self._pools[peer_id] = pool
        self._circuit_breakers[peer_id] = CircuitBreaker(
            pool.failure_threshold, pool.recovery_timeout, pool.half_open_max_calls
        )
        self._metrics[peer_id] = ConnectionMetrics()
        return pool

    def unregister_peer(self, peer_id: str) -> None:
        """Forget a peer; its session is closed in a task, so with one there has to be a running loop."""
        self._pools.pop(peer_id, None)
        self._circuit_breakers.pop(peer_id, None)
        self._metrics.pop(peer_id, None)
        session = self._sessions.pop(peer_id, None)
        if session is not None:
            asyncio.create_task(session.close())  # noqa: RUF006  # as v1.2

    async def request(self, peer_id: str, method: str, path: str, read_response: bool = True, **kwargs: Any) -> Any:
        """Send a request to a peer; return the body."""
        pool = self._pools.get(peer_id)
        if pool is None:
            raise PeerNotRegisteredError(f"Peer {peer_id} not registered")
        breaker, metrics = self._circuit_breakers[peer_id], self._metrics[peer_id]
        if not await breaker.can_execute():
            metrics.record_circuit_break()
            raise CircuitBreakerOpenError(f"Circuit breaker is OPEN for peer {peer_id}")
        session = await self._get_session(peer_id)
        url = f"{pool.base_url}{path}"
        last_error: aiohttp.ClientError | None = None
        for attempt in range(pool.max_retries):
            start = time.time()
            try:
                async with session.request(method, url, **kwargs) as response:
                    if response.status >= 500:
                        raise aiohttp.ClientError(f"Server error: {response.status}")
                    await breaker.record_success()
                    metrics.record_success((time.time() - start) * 1000)
                    return await _body(response) if read_response else response
            except aiohttp.ClientError as error:
                last_error = error
                await breaker.record_failure()
                metrics.record_failure()
                if attempt < pool.max_retries - 1:
                    metrics.record_retry()
                    await asyncio.sleep(min(2**attempt, 30))
            except Exception:
                await breaker.record_failure()
                metrics.record_failure()
                raise
            finally:
                await breaker.record_completion()
        raise last_error or ConnectionPoolError(f"Request to peer {peer_id} failed")

    async def get(self, peer_id: str, path: str, **kwargs: Any) -> aiohttp.ClientResponse:
        """`request` with GET."""
        return await self.request(peer_id, "GET", path, **kwargs)

    async def post(self, peer_id: str, path: str, **kwargs: Any) -> aiohttp.ClientResponse:
        """`request` with POST."""
        return await self.request(peer_id, "POST", path, **kwargs)

    async def get_metrics(self, peer_id: Optional[str] = None) -> Dict[str, Any]:  # noqa: UP006, UP045
        """Return the metrics of a peer, {} for an unknown one, or those of all."""
        if peer_id:
            metrics = self._metrics.get(peer_id)
            return {} if metrics is None else _http_metrics(peer_id, metrics)
        return {each: _http_metrics(each, metrics) for each, metrics in self._metrics.items()}

    async def get_circuit_states(self) -> Dict[str, str]:  # noqa: UP006
        """Return the state of each breaker as text."""
        return {peer_id: breaker.state.value for peer_id, breaker in self._circuit_breakers.items()}

    async def _get_session(self, peer_id: str) -> aiohttp.ClientSession:
        async with self._lock:
            session = self._sessions.get(peer_id)
            if session is not None and not session.closed:
                return session
            pool = self._pools.get(peer_id)
            if pool is None:
                raise ValueError(f"Peer {peer_id} not registered")
            connector = aiohttp.TCPConnector(limit=pool.max_connections, keepalive_timeout=pool.keepalive_timeout)
            session = aiohttp.ClientSession(
                connector=connector,
                timeout=aiohttp.ClientTimeout(total=pool.total_timeout, connect=pool.connect_timeout),
                headers={"Connection": "keep-alive", "Keep-Alive": f"timeout={pool.keepalive_timeout}"},
            )
            self._sessions[peer_id] = session
            return session

    async def _cleanup_loop(self) -> None:
        while True:  # noqa: ASYNC110  # as v1.2: it does nothing else
            await asyncio.sleep(_CLEANUP_S)


async def _body(response: aiohttp.ClientResponse) -> Any:
    """Return what the body says: parsed JSON, None for an empty one of JSON, otherwise text."""
    if "application/json" in response.headers.get("Content-Type", ""):
        return await response.json()
    return await response.text()


def _http_metrics(peer_id: str, metrics: ConnectionMetrics) -> dict[str, Any]:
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
        "success_rate": round(metrics.successful_requests / total * 100, 2) if total > 0 else 0.0,
    }


_pool_manager: PooledConnectionManager | None = None
_ws_pool: WebSocketConnectionPool | None = None
_global_lock = threading.Lock()


def get_connection_pool() -> PooledConnectionManager:
    """Return the one manager of the process."""
    global _pool_manager
    if _pool_manager is None:
        with _global_lock:
            if _pool_manager is None:
                _pool_manager = PooledConnectionManager()
    return _pool_manager


def get_websocket_pool() -> WebSocketConnectionPool:
    """Return the one socket pool of the process."""
    global _ws_pool
    if _ws_pool is None:
        with _global_lock:
            if _ws_pool is None:
                _ws_pool = WebSocketConnectionPool()
    return _ws_pool


async def init_connection_pool() -> PooledConnectionManager:
    """Get the manager and start it."""
    pool = get_connection_pool()
    await pool.start()
    return pool


async def init_websocket_pool() -> WebSocketConnectionPool:
    """Get the socket pool and start it."""
    pool = get_websocket_pool()
    await pool.start()
    return pool


async def shutdown_connection_pool() -> None:
    """Stop the manager and drop it."""
    global _pool_manager
    if _pool_manager is not None:
        await _pool_manager.stop()
        _pool_manager = None


async def shutdown_websocket_pool() -> None:
    """Stop the socket pool and drop it."""
    global _ws_pool
    if _ws_pool is not None:
        await _ws_pool.stop()
        _ws_pool = None
