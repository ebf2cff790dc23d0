"""v1.2's `services.connection_pool`: pools of HTTP and WebSocket connections to peers, with circuit breakers.

Importing it needs neither aiohttp nor FastAPI, configures no logging, opens no socket and starts no thread.
"""

from __future__ import annotations

import threading
from importlib.util import find_spec
from typing import Any

from peercore.base.logs import get_logger
from peercore.pool.breaker import CircuitBreaker
from peercore.pool.config import (
    CircuitState,
    ConnectionMetrics,
    PeerConnectionPool,
    WebSocketConnectionConfig,
    WebSocketMetrics,
    WebSocketState,
)
from peercore.pool.manager import PooledConnectionManager
from peercore.pool.refusals import CircuitBreakerOpenError, ConnectionPoolError, PeerNotRegisteredError
from peercore.pool.websocket.pool import WebSocketConnectionPool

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
    "WebSocketMetrics",
    "WebSocketState",
    "get_connection_pool",
    "get_websocket_pool",
    "init_connection_pool",
    "init_websocket_pool",
    "logger",
    "shutdown_connection_pool",
    "shutdown_websocket_pool",
]

logger = get_logger("services.connection_pool")


def _has_fastapi() -> bool:
    try:
        return find_spec("fastapi") is not None
    except ImportError, ValueError:  # the name is blocked, or stands for a module without a spec
        return False


WEBSOCKET_AVAILABLE = _has_fastapi()
"""Whether FastAPI is installed. Other WebSocket classes work too."""

_pool_manager: PooledConnectionManager | None = None
_ws_pool: WebSocketConnectionPool | None = None
_creation_lock = threading.Lock()


def get_connection_pool() -> PooledConnectionManager:
    """Return the process's HTTP pool. The first call creates it, as does the first call after a shutdown."""
    global _pool_manager
    with _creation_lock:
        if _pool_manager is None:
            _pool_manager = PooledConnectionManager()
        return _pool_manager


async def init_connection_pool() -> PooledConnectionManager:
    """Start the process's HTTP pool and return it. A repeated call returns the same pool."""
    pool = get_connection_pool()
    await pool.start()
    return pool


async def shutdown_connection_pool() -> None:
    """Stop the process's HTTP pool, if there is one. The next `get_connection_pool` creates a new pool."""
    global _pool_manager
    with _creation_lock:
        pool, _pool_manager = _pool_manager, None
    if pool is not None:
        await pool.stop()


def get_websocket_pool() -> WebSocketConnectionPool:
    """Return the process's WebSocket pool. The first call creates it, as does the first call after a shutdown."""
    global _ws_pool
    with _creation_lock:
        if _ws_pool is None:
            _ws_pool = WebSocketConnectionPool()
        return _ws_pool


async def init_websocket_pool() -> WebSocketConnectionPool:
    """Start the process's WebSocket pool and return it. A repeated call returns the same pool."""
    pool = get_websocket_pool()
    await pool.start()
    return pool


async def shutdown_websocket_pool() -> None:
    """Stop the process's WebSocket pool, if there is one. The next `get_websocket_pool` creates a new pool."""
    global _ws_pool
    with _creation_lock:
        pool, _ws_pool = _ws_pool, None
    if pool is not None:
        await pool.stop()


# Pickles and reprs name this module, as in v1.2.
for _public in (
    CircuitBreaker,
    CircuitBreakerOpenError,
    CircuitState,
    ConnectionMetrics,
    ConnectionPoolError,
    PeerConnectionPool,
    PeerNotRegisteredError,
    PooledConnectionManager,
    WebSocketConnectionConfig,
    WebSocketConnectionPool,
    WebSocketMetrics,
    WebSocketState,
    get_connection_pool,
    get_websocket_pool,
    init_connection_pool,
    init_websocket_pool,
    shutdown_connection_pool,
    shutdown_websocket_pool,
):
    _public.__module__ = __name__
del _public


def __getattr__(name: str) -> Any:
    # v1.2 has FastAPI's class here, or Exception without FastAPI, which takes long to import.
    if name == "WebSocketDisconnect":
        if WEBSOCKET_AVAILABLE:
            from fastapi import WebSocketDisconnect
        else:
            WebSocketDisconnect = Exception  # type: ignore[misc,assignment]
        globals()[name] = WebSocketDisconnect
        return WebSocketDisconnect
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), "WebSocketDisconnect"})
