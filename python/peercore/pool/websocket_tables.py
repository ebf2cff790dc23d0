"""What the WebSocket pool knows of its peers: v1.2's maps by peer id, registration, and the questions about them."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Optional

from peercore.base.logs import get_logger
from peercore.pool.breaker import CircuitBreaker
from peercore.pool.config import WebSocketConnectionConfig, WebSocketMetrics, WebSocketState
from peercore.pool.pool_metrics import breaker_figures
from peercore.pool.websocket_link import Link, Reopen, cancel
from peercore.pool.websocket_offline import OfflineMap, OfflineMessages
from peercore.pool.websocket_options import WebSocketPoolOptions, peer_config
from peercore.pool.websocket_rate import RateMap

logger = get_logger("services.connection_pool")

MessageHandler = Callable[[dict[str, Any]], Awaitable[Any]]

# Ids that were never registered come from clients: of those only the latest leave a state or queued messages (F5).
MAX_UNKNOWN_PEERS = 10_000
# Connections of one peer that are over and hold messages which nobody has received yet; the oldest makes room.
MAX_UNREAD_CONNECTIONS = 8
# Seconds that a socket's own close() may take, for peers without a configuration.
CLOSE_TIMEOUT_S = 10.0


class PeerTables:
    """The maps of the WebSocket pool, and what reads them. The maps are plain dictionaries, read on every use."""

    default_reconnect_interval: float
    default_max_reconnect_attempts: int
    default_heartbeat_interval: float

    def __init__(self, options: WebSocketPoolOptions) -> None:
        self._options = options
        self._connections: dict[str, Any] = {}
        self._states: dict[str, WebSocketState] = {}
        self._configs: dict[str, WebSocketConnectionConfig] = {}
        self._circuit_breakers: dict[str, CircuitBreaker] = {}
        self._metrics: dict[str, WebSocketMetrics] = {}
        # Not a bound method: the pool would hold itself, and live on until the garbage collector comes by.
        new_queue = partial(OfflineMessages, options.max_queued_per_peer, options.queue_ttl, options.clock)
        self._message_queues = OfflineMap(new_queue)
        self._message_handlers: dict[str, MessageHandler] = {}
        self._message_counters = RateMap(options.clock)
        self._heartbeat_tasks: dict[str, asyncio.Task[None]] = {}
        self._reconnect_tasks: dict[str, asyncio.Task[None]] = {}
        self._links: dict[str, Link] = {}
        self._reopen: dict[str, Reopen] = {}
        self._unread: dict[str, deque[Link]] = {}
        self._readers: dict[str, asyncio.Task[None]] = {}
        self._unregistered_ids: dict[str, None] = {}  # those that left something behind, the latest last
        self._links_to_close: list[Link] = []  # their own loop is closed
        self._background_tasks: set[asyncio.Task[None]] = set()

    # -- registration

    def register_peer(
        self,
        peer_id: str,
        endpoint_url: str,
        message_handler: Optional[MessageHandler] = None,  # noqa: UP045
        **kwargs: Any,
    ) -> WebSocketConnectionConfig:
        """Make a peer known; its configuration, which may be changed later.

        endpoint_url: str, where `connect` goes (ws:// or wss://). message_handler: async callable taking a message
        (dict), for each one received. Keywords: the fields of WebSocketConnectionConfig. Registering again replaces
        configuration, breaker and metrics; a live connection stays, and so does a handler when none is given.
        Raises TypeError naming an unknown keyword, unless the pool was made with `ignore_unknown_options`. Needs no
        event loop.
        """
        defaults = {
            "reconnect_interval": self.default_reconnect_interval,
            "max_reconnect_attempts": self.default_max_reconnect_attempts,
            "heartbeat_interval": self.default_heartbeat_interval,
            "max_messages_per_minute": self._options.max_messages_per_minute,
        }
        config = peer_config(peer_id, endpoint_url, kwargs, defaults, self._options.ignore_unknown_options)
        self._configs[peer_id] = config
        self._circuit_breakers[peer_id] = CircuitBreaker(
            config.failure_threshold,
            config.recovery_timeout,
            config.half_open_max_calls,
            clock=None if self._options.clock is time.monotonic else self._options.clock,
            compat=self._options.compat,
        )
        self._metrics[peer_id] = WebSocketMetrics()
        self._unregistered_ids.pop(peer_id, None)
        if message_handler is not None:
            self._message_handlers[peer_id] = message_handler
        link = self._links.get(peer_id)
        if link is not None:
            link.received = 0
        logger.info("Registered WebSocket peer %s at %s", peer_id, endpoint_url, extra={"peer_id": peer_id})
        return config

    def unregister_peer(self, peer_id: str) -> None:
        """Forget all about a peer, its queued messages too; unknown ids are fine. Needs no event loop.

        An open socket is closed on the loop that it belongs to, once that runs again.
        """
        self._detach(peer_id)
        for table in (self._configs, self._circuit_breakers, self._metrics, self._message_handlers, self._states):
            table.pop(peer_id, None)
        self._message_counters.pop(peer_id, None)
        self._reopen.pop(peer_id, None)
        self._unread.pop(peer_id, None)
        self._message_queues.forget(peer_id)
        self._unregistered_ids.pop(peer_id, None)
        cancel(self._reconnect_tasks.pop(peer_id, None))
        logger.info("Unregistered WebSocket peer %s", peer_id, extra={"peer_id": peer_id})

    # -- questions

    def get_connection_state(self, peer_id: str) -> Optional[WebSocketState]:  # noqa: UP045
        """Return the state of a peer's connection; None for a peer that never had one and is not registered."""
        return self._states.get(peer_id)

    def is_connected(self, peer_id: str) -> bool:
        """Tell whether messages to this peer go out at once."""
        return self._states.get(peer_id) == WebSocketState.CONNECTED

    def get_connected_peers(self) -> list[str]:
        """Return the ids of the connected peers, in the order in which their states came to be."""
        return [peer_id for peer_id, state in self._states.items() if state == WebSocketState.CONNECTED]

    async def get_metrics(self, peer_id: Optional[str] = None) -> dict[str, Any]:  # noqa: UP045
        """Return a registered peer's figures as a dict, {} for an unknown id; without an id, id -> figures of all.

        Keys: `peer_id`, `connections_established`, `connections_failed`, `messages_sent`, `messages_received`,
        `reconnections` (int), `last_heartbeat` (epoch seconds or None), `avg_latency_ms` (float, 2 decimals; the round
        trip of pings that were answered), `state` (str).
        """
        if peer_id:
            metrics = self._metrics.get(peer_id)
            return {} if metrics is None else self._figures(peer_id, metrics)
        return {each: self._figures(each, metrics) for each, metrics in list(self._metrics.items())}

    def snapshot(self) -> dict[str, dict[str, Any]]:
        """Return id -> all figures of a registered peer, for `peercore.metrics` among others.

        The keys of `get_metrics`, `queued` (int, messages that wait for the peer), `circuit_state` (str) and
        `circuit_trips` (int, times that its breaker has opened).
        """
        return {
            peer_id: {
                **self._figures(peer_id, metrics),
                "queued": 0 if (queue := self._message_queues.get(peer_id)) is None else queue.waiting,
                **breaker_figures(breaker),
            }
            for peer_id, metrics in list(self._metrics.items())
            # Peers come and go on the loop while a health check asks in a thread.
            if (breaker := self._circuit_breakers.get(peer_id)) is not None
        }

    async def get_circuit_states(self) -> dict[str, str]:
        """Return peer id -> "closed", "open" or "half_open"."""
        return {peer_id: breaker.state.value for peer_id, breaker in list(self._circuit_breakers.items())}

    def _figures(self, peer_id: str, metrics: WebSocketMetrics) -> dict[str, Any]:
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

    def __repr__(self) -> str:
        connected = len(self.get_connected_peers())
        return f"<{type(self).__name__} peers={len(self._configs)} connected={connected}>"

    # -- connections

    def _link(self, peer_id: str) -> Link | None:
        """Return the live connection of a peer, by v1.2's two maps, which callers may have written to themselves."""
        websocket = self._connections.get(peer_id)
        if websocket is None or self._states.get(peer_id) != WebSocketState.CONNECTED:
            return None
        link = self._links.get(peer_id)
        if link is None or link.websocket is not websocket:
            link = self._links[peer_id] = Link(websocket, self._options.clock(), self._received(peer_id))
        return link

    def _keep_unread(self, peer_id: str, link: Link) -> None:
        """Remember a connection that is over for the messages that came before its end."""
        if link.unread:
            self._unread.setdefault(peer_id, deque(maxlen=MAX_UNREAD_CONNECTIONS)).append(link)

    def _source(self, peer_id: str) -> Link | None:
        """Return the connection that the peer's next message comes from."""
        over = self._unread.get(peer_id)
        while over and not over[0].unread:
            over.popleft()
        return over[0] if over else self._link(peer_id)

    def _detach(self, peer_id: str) -> asyncio.Task[None] | None:
        """Take a peer's connection out, end its heartbeat, and close it on its own loop; the task that does so."""
        websocket = self._connections.pop(peer_id, None)
        link = self._links.pop(peer_id, None)
        cancel(self._heartbeat_tasks.pop(peer_id, None))
        if peer_id not in self._configs:
            self._message_counters.pop(peer_id, None)
        if link is None and websocket is not None:  # a caller wrote it into `_connections`
            link = Link(websocket, 0.0, 0)
        return self._close(link, peer_id) if link is not None else None

    def _close(self, link: Link, peer_id: str) -> asyncio.Task[None] | None:
        """Begin to close a connection, on its own loop; one whose loop is closed waits for the pool's next loop."""
        config = self._configs.get(peer_id)
        timeout = config.connection_timeout if config is not None else CLOSE_TIMEOUT_S
        cancel(link.flushing)

        def begin(which: Link) -> None:
            which.closing = self._spawn(which.close(timeout))

        if not link.close_soon(begin):
            self._links_to_close.append(link)
        return link.closing

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run something on this loop that nobody waits for but `stop`."""
        task = asyncio.get_running_loop().create_task(work)
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)
        return task

    def _received(self, peer_id: str) -> int:
        metrics = self._metrics.get(peer_id)
        return 0 if metrics is None else metrics.messages_received

    def _bound_unregistered(self, peer_id: str) -> None:
        """Keep what unregistered ids leave behind within bounds: the id longest unheard of is forgotten."""
        if peer_id in self._configs:
            return
        self._unregistered_ids.pop(peer_id, None)
        self._unregistered_ids[peer_id] = None
        if len(self._unregistered_ids) > MAX_UNKNOWN_PEERS:
            oldest = next(iter(self._unregistered_ids))
            del self._unregistered_ids[oldest]
            self._message_queues.forget(oldest)
            if oldest not in self._connections:
                self._states.pop(oldest, None)
