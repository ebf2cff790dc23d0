"""The socket pool of the v1.2 connection pool in plain Python: a part of connection_pool.py.

Only connection_pool.py imports this.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

from connection_pool_records import CircuitBreaker, WebSocketConnectionConfig, WebSocketMetrics, WebSocketState

try:
    from fastapi import WebSocketDisconnect

    WEBSOCKET_AVAILABLE = True
except ImportError:
    WebSocketDisconnect = Exception
    WEBSOCKET_AVAILABLE = False

logger = logging.getLogger("connection_pool")

_CLEANUP_S = 60
_STALE_S = 300
_RATE_WINDOW_S = 60.0
_MESSAGES_PER_MINUTE = 120
_OPTIONS = (
    *("reconnect_interval", "max_reconnect_attempts", "heartbeat_interval", "connection_timeout"),
    *("failure_threshold", "recovery_timeout", "half_open_max_calls"),
)


class WebSocketConnectionPool:
    """Accepted sockets by peer id."""

    def __init__(
        self,
        default_reconnect_interval: float = 5.0,
        default_max_reconnect_attempts: int = 10,
        default_heartbeat_interval: float = 30.0,
    ) -> None:
        self.default_reconnect_interval = default_reconnect_interval
        self.default_max_reconnect_attempts = default_max_reconnect_attempts
        self.default_heartbeat_interval = default_heartbeat_interval
        self._connections: dict[str, Any] = {}
        self._states: dict[str, WebSocketState] = {}
        self._configs: dict[str, WebSocketConnectionConfig] = {}
        self._circuit_breakers: dict[str, CircuitBreaker] = {}
        self._metrics: dict[str, WebSocketMetrics] = {}
        self._message_queues: dict[str, list[Any]] = defaultdict(list)
        self._heartbeat_tasks: dict[str, asyncio.Task[None]] = {}
        self._reconnect_tasks: dict[str, asyncio.Task[None]] = {}
        self._message_handlers: dict[str, Callable[[Any], Awaitable[Any]]] = {}
        self._message_counters: dict[str, list[float]] = defaultdict(list)
        self._lock = asyncio.Lock()
        self._cleanup_task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the task that disconnects stale peers; a second call forgets the first task."""
        self._cleanup_task = asyncio.create_task(self._cleanup_loop())

    async def stop(self) -> None:
        """Cancel the tasks and close the sockets; queues, settings and counters stay."""
        if self._cleanup_task is not None:
            self._cleanup_task.cancel()
        async with self._lock:
            for task in (*self._heartbeat_tasks.values(), *self._reconnect_tasks.values()):
                task.cancel()
            for websocket in self._connections.values():
                await _close(websocket)
            for each in (self._connections, self._states, self._heartbeat_tasks, self._reconnect_tasks):
                each.clear()

    def register_peer(
        self,
        peer_id: str,
        endpoint_url: str,
        message_handler: Optional[Callable[[Dict[str, Any]], Awaitable[Any]]] = None,  # noqa: UP006, UP045
        **kwargs: Any,
    ) -> WebSocketConnectionConfig:
        """Register a peer, or replace its settings, breaker and metrics; other keywords are ignored."""
        options: dict[str, Any] = {
            "reconnect_interval": self.default_reconnect_interval,
            "max_reconnect_attempts": self.default_max_reconnect_attempts,
            "heartbeat_interval": self.default_heartbeat_interval,
        }
        options.update({name: kwargs[name] for name in _OPTIONS if name in kwargs})
        config = WebSocketConnectionConfig(peer_id, endpoint_url, **options)
        self._configs[peer_id] = config
        self._circuit_breakers[peer_id] = CircuitBreaker(
            config.failure_threshold, config.recovery_timeout, config.half_open_max_calls
        )
        self._metrics[peer_id] = WebSocketMetrics()
        if message_handler is not None:
            self._message_handlers[peer_id] = message_handler
        return config

    def unregister_peer(self, peer_id: str) -> None:
        """Forget a peer but for its message counter; its socket is closed in a task."""
        for each in (self._configs, self._circuit_breakers, self._metrics, self._message_handlers, self._states):
            each.pop(peer_id, None)
        self._message_queues.pop(peer_id, None)
        for tasks in (self._heartbeat_tasks, self._reconnect_tasks):
            task = tasks.pop(peer_id, None)
            if task is not None:
                task.cancel()
        websocket = self._connections.pop(peer_id, None)
        if websocket is not None:
            asyncio.create_task(_close(websocket))  # noqa: RUF006  # as v1.2

    async def accept_connection(self, peer_id: str, websocket: Any) -> bool:
        """Accept a socket in place of the peer's last one; False when the breaker refuses.

        It never reports a completion, and holds the lock across accept and close."""
        breaker, metrics = self._circuit_breakers.get(peer_id), self._metrics.get(peer_id)
        if breaker is not None and not await breaker.can_execute():
            if metrics is not None:
                metrics.record_connection(False)
            return False
        async with self._lock:
            existing = self._connections.get(peer_id)
            if existing is not None:
                await _close(existing)
            if WEBSOCKET_AVAILABLE:
                await websocket.accept()
            self._connections[peer_id] = websocket
            self._states[peer_id] = WebSocketState.CONNECTED
            if metrics is not None:
                metrics.record_connection(True)
            if breaker is not None:
                await breaker.record_success()
            if peer_id in self._configs:
                self._heartbeat_tasks[peer_id] = asyncio.create_task(self._heartbeat_loop(peer_id))
        return True

    async def disconnect(self, peer_id: str) -> None:
        """Close the peer's socket, whichever it is."""
        async with self._lock:
            task = self._heartbeat_tasks.pop(peer_id, None)
            if task is not None:
                task.cancel()
            websocket = self._connections.pop(peer_id, None)
            if websocket is not None:
                await _close(websocket)
            self._states[peer_id] = WebSocketState.DISCONNECTED

    async def send_message(self, peer_id: str, message: Dict[str, Any]) -> bool:  # noqa: UP006
        """Send a message, or keep it for later, which never comes.

        Raises ImportError above the rate."""
        self._check_rate(peer_id)
        websocket, metrics = self._connections.get(peer_id), self._metrics.get(peer_id)
        if websocket is None or self._states.get(peer_id) is not WebSocketState.CONNECTED:
            self._message_queues[peer_id].append(message)
            return False
        try:
            if WEBSOCKET_AVAILABLE:
                await websocket.send_json(message)
            if metrics is not None:
                metrics.record_message(sent=True)
            return True
        except Exception as error:
            logger.error("Sending to %s failed: %s", peer_id, error)
            self._message_queues[peer_id].append(message)
            if metrics is not None:
                metrics.record_connection(False)
            breaker = self._circuit_breakers.get(peer_id)
            if breaker is not None:
                await breaker.record_failure()
            return False

    async def broadcast(
        self,
        message: Dict[str, Any],  # noqa: UP006
        exclude: Optional[str] = None,  # noqa: UP045
    ) -> Dict[str, bool]:  # noqa: UP006
        """Send a message to everybody; return for whom it worked. A cancelled send is a result."""
        peer_ids = [peer_id for peer_id in self._connections if peer_id != exclude]
        results = await asyncio.gather(
            *(self.send_message(peer_id, message) for peer_id in peer_ids), return_exceptions=True
        )
        return {
            peer_id: False if isinstance(result, Exception) else result
            for peer_id, result in zip(peer_ids, results, strict=True)
        }

    async def receive_message(self, peer_id: str) -> Optional[Dict[str, Any]]:  # noqa: UP006, UP045
        """Return the peer's next message, after its handler; None when not connected, or when anything failed."""
        websocket = self._connections.get(peer_id)
        if websocket is None or self._states.get(peer_id) is not WebSocketState.CONNECTED:
            return None
        try:
            data = await websocket.receive_json()
            metrics = self._metrics.get(peer_id)
            if metrics is not None:
                metrics.record_message(sent=False)
            handler = self._message_handlers.get(peer_id)
            if handler is not None:
                await handler(data)
            return data  # type: ignore[no-any-return]
        except WebSocketDisconnect:
            await self.disconnect(peer_id)
            return None
        except Exception as error:
            logger.error("Receiving from %s failed: %s", peer_id, error)
            return None

    def get_connection_state(self, peer_id: str) -> Optional[WebSocketState]:  # noqa: UP045
        """Return the state of a peer's socket, if there ever was one."""
        return self._states.get(peer_id)

    def is_connected(self, peer_id: str) -> bool:
        """Tell whether a peer has a socket."""
        return self._states.get(peer_id) is WebSocketState.CONNECTED

    def get_connected_peers(self) -> List[str]:  # noqa: UP006
        """Return the ids of all that have a socket."""
        return [peer_id for peer_id, state in self._states.items() if state is WebSocketState.CONNECTED]

    async def get_metrics(self, peer_id: Optional[str] = None) -> Dict[str, Any]:  # noqa: UP006, UP045
        """Return the metrics of a peer, {} for an unknown one, or those of all."""
        if peer_id:
            return self._metrics_of(peer_id) if peer_id in self._metrics else {}
        return {each: self._metrics_of(each) for each in self._metrics}

    async def get_circuit_states(self) -> Dict[str, str]:  # noqa: UP006
        """Return the state of each breaker as text."""
        return {peer_id: breaker.state.value for peer_id, breaker in self._circuit_breakers.items()}

    def _metrics_of(self, peer_id: str) -> dict[str, Any]:
        metrics = self._metrics[peer_id]
        return {
            "peer_id": peer_id,
            "connections_established": metrics.connections_established,
            "connections_failed": metrics.connections_failed,
            "messages_sent": metrics.messages_sent,
            "messages_received": metrics.messages_received,
            "reconnections": metrics.reconnections,
            "last_heartbeat": metrics.last_heartbeat,
            "avg_latency_ms": round(metrics.avg_latency_ms, 2),
            "state": self._states.get(peer_id, WebSocketState.DISCONNECTED).value,
        }

    def _check_rate(self, peer_id: str) -> None:
        """Count a message, sent or not. Above the rate v1.2 imports an exception that is nowhere."""
        now = time.time()
        recent = [at for at in self._message_counters[peer_id] if now - at < _RATE_WINDOW_S]
        self._message_counters[peer_id] = recent
        config = self._configs.get(peer_id)
        limit = _MESSAGES_PER_MINUTE if config is None else config.max_messages_per_minute
        if len(recent) >= limit:
            from rate_limiter import RateLimitExceeded

            raise RateLimitExceeded(f"Rate limit exceeded for peer {peer_id}")
        recent.append(now)

    async def _heartbeat_loop(self, peer_id: str) -> None:
        """Mean to send pings; ends at the first, because v1.2 imports neither datetime nor timezone."""
        config = self._configs[peer_id]
        while self.is_connected(peer_id):
            try:
                await asyncio.sleep(config.heartbeat_interval)
                start = time.time()
                ping = {"type": "ping", "timestamp": datetime.now(timezone.utc).isoformat()}  # noqa: F821
                if await self.send_message(peer_id, ping):
                    self._metrics[peer_id].record_heartbeat((time.time() - start) * 1000)
            except asyncio.CancelledError:
                break
            except Exception as error:
                logger.error("Heartbeat of %s ended: %s", peer_id, error)
                break

    async def _reconnect_loop(self, peer_id: str) -> None:
        """Wait as often as attempts are allowed, and end in ERROR; nothing starts it."""
        config = self._configs.get(peer_id)
        if config is None:
            return
        for _ in range(config.max_reconnect_attempts):
            self._states[peer_id] = WebSocketState.RECONNECTING
            await asyncio.sleep(config.reconnect_interval)
        self._states[peer_id] = WebSocketState.ERROR

    async def _cleanup_loop(self) -> None:
        while True:
            await asyncio.sleep(_CLEANUP_S)
            now = time.time()
            for peer_id in self.get_connected_peers():
                metrics = self._metrics.get(peer_id)
                if metrics is not None and metrics.last_heartbeat and now - metrics.last_heartbeat > _STALE_S:
                    await self.disconnect(peer_id)


async def _close(websocket: Any) -> None:
    """Close a socket, whatever state it is in."""
    if WEBSOCKET_AVAILABLE:
        with contextlib.suppress(Exception):
            await websocket.close()
