"""v1.2's `WebSocketConnectionPool`: messages to and from peers over WebSockets, accepted or opened by this side."""

from __future__ import annotations

import asyncio
import logging
import random as random_module
import time
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from datetime import datetime, timezone
from functools import partial
from ssl import SSLContext
from typing import Any, Optional

from peercore.base import life_cycle
from peercore.base.backoff import backoff_delay
from peercore.base.eager_task import start_eagerly
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.task_group import TaskGroup
from peercore.base.url import scheme_of, url_for_log
from peercore.base.waiting import wait_for
from peercore.pool.breaker import CircuitBreaker, states_of
from peercore.pool.config import WebSocketConnectionConfig, WebSocketMetrics, WebSocketState
from peercore.pool.pool_metrics import breaker_figures
from peercore.pool.refusals import CircuitBreakerOpenError, PeerNotRegisteredError
from peercore.pool.websocket import flush as websocket_flush
from peercore.pool.websocket.link import FAILED, Heartbeat, Link, Redial, cancel, is_running, running_loop
from peercore.pool.websocket.offline import OfflineMap, OfflineMessages
from peercore.pool.websocket.opening import Headers, open_websocket
from peercore.pool.websocket.options import DEFAULT_MESSAGES_PER_MINUTE, WebSocketPoolOptions, apply_options, checked
from peercore.pool.websocket.rate import RateMap, RateWindow
from peercore.ratelimit.errors import RateLimitExceeded

logger = get_logger("services.connection_pool")

MessageHandler = Callable[[dict[str, Any]], Awaitable[Any]]

# Clients choose ids that were never registered, so only the latest of them keep a state or queued messages.
MAX_UNKNOWN_PEERS = 10_000
# Closed connections per peer that are kept for their unread messages; the oldest is dropped.
MAX_UNREAD_CONNECTIONS = 8
_MAX_UNREADABLE_IN_A_ROW = 16
# For a socket's own close(), where the peer has no configuration.
CLOSE_TIMEOUT_S = 10.0
# How long `stop` waits for handlers and closing sockets before it cancels them.
STOP_TIMEOUT_S = 10.0
CLEANUP_INTERVAL_S = 60.0
MAX_RECONNECT_DELAY_S = 60.0
RECONNECT_JITTER = 0.2
# A connection that has lasted this long resets the back-off. Many servers accept first and check the client then.
STABLE_AFTER_S = 5.0
# Close codes that are no failure of the peer: normal closure, going away.
_ORDERLY = {1000, 1001}
# Codes that are no refusal if the server sent messages before: also no code, a broken connection, a restart.
_NO_REJECTION = {*_ORDERLY, 1005, 1006, 1012}
# The task that calls a peer's handler, as seen from the handler and from the tasks that it starts.
_reader: ContextVar[asyncio.Task[None] | None] = ContextVar("reader", default=None)
# Looking up an enum member is slow.
_CONNECTED, _DISCONNECTED = WebSocketState.CONNECTED, WebSocketState.DISCONNECTED


@monitored
class WebSocketConnectionPool:
    """Keeps at most one WebSocket to each peer, and queues messages while a peer is not connected.

    Each registered peer also has a circuit breaker and metrics. `connect` opens a WebSocket to a peer, and
    `accept_connection` takes a WebSocket that the peer has opened. An accepted socket may be a ``WebSocket`` of FastAPI
    or Starlette. It may also be any object with the async methods ``accept()``, ``close()``, ``send_json(obj)`` and
    ``receive_json()``.

    Use the pool from one event loop at a time. A slow peer does not delay the others. A queued message can arrive
    twice, because the pool repeats a send that fails halfway.

    Parameters
    ----------
    default_reconnect_interval
        The seconds before the first attempt to reconnect. The delay doubles after each failure, up to 60 s.
    default_max_reconnect_attempts
        How many attempts to reconnect the pool makes before it gives up.
    default_heartbeat_interval
        The seconds between pings. With None, 0 or a negative value, the pool sends no pings.
    max_messages_per_minute
        How many messages `send_message` may send to one peer in any 60 s. None sets no limit. `register_peer` can set
        another limit for a peer.
    flush_on_accept
        Send a peer's queued messages as soon as it connects. They do not count towards `max_messages_per_minute`.
    max_queued_per_peer
        How many messages may wait for one peer. Beyond that, the oldest is dropped. None sets no limit.
    queue_ttl
        The seconds after which a queued message expires. None sets no limit.
    queue_unknown_peers
        Also queue messages for ids that were never registered.
    ignore_unknown_options
        Let `register_peer` ignore unknown keywords instead of raising `TypeError`.
    idle_timeout
        The seconds without traffic after which a peer is disconnected. It applies only after `start`.
    max_message_bytes
        The size limit for messages that arrive on the connections that `connect` opened.
    clock
        A function that returns monotonic seconds.
    random
        A function that returns a float from 0 up to 1, for the jitter of delays.
    compat
        ``"v1.2"`` selects v1.2's behaviour. The pool then sends no queued messages when a peer connects, and has no
        limits on rates and queues. It queues for unknown peers, ignores unknown keywords, and uses v1.2's rules for
        half-open circuit breakers.
    """

    def __init__(
        self,
        default_reconnect_interval: float = 5.0,
        default_max_reconnect_attempts: int = 10,
        default_heartbeat_interval: float = 30.0,
        *,
        max_messages_per_minute: int | None = DEFAULT_MESSAGES_PER_MINUTE,
        flush_on_accept: bool = True,
        max_queued_per_peer: int | None = 1000,
        queue_ttl: float | None = 3600.0,
        queue_unknown_peers: bool = False,
        ignore_unknown_options: bool = False,
        idle_timeout: float = 300.0,
        max_message_bytes: int = 1 << 20,
        clock: Callable[[], float] = time.monotonic,
        random: Callable[[], float] = random_module.random,
        compat: str | None = None,
    ) -> None:
        options = checked(
            WebSocketPoolOptions(
                flush_on_accept=flush_on_accept,
                max_queued_per_peer=max_queued_per_peer,
                queue_ttl=queue_ttl,
                queue_unknown_peers=queue_unknown_peers,
                max_messages_per_minute=max_messages_per_minute,
                ignore_unknown_options=ignore_unknown_options,
                idle_timeout=idle_timeout,
                max_message_bytes=max_message_bytes,
                clock=clock,
                random=random,
                compat=compat,
            )
        )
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
        self._redial: dict[str, Redial] = {}
        self._unread: dict[str, deque[Link]] = {}
        self._readers: dict[str, asyncio.Task[None]] = {}
        # Those with a state or a queue, least recent first. A dict would search past its deleted keys for the first.
        self._unregistered_ids: OrderedDict[str, None] = OrderedDict()
        self._links_to_close: list[Link] = []  # their own loop is closed
        self._background_tasks = TaskGroup()
        self.default_reconnect_interval = default_reconnect_interval
        self.default_max_reconnect_attempts = default_max_reconnect_attempts
        self.default_heartbeat_interval = default_heartbeat_interval
        self._cleanup_task: asyncio.Task[None] | None = None
        self._loop_lock: asyncio.Lock | None = None

    @property
    def _lock(self) -> asyncio.Lock:
        """v1.2's lock; nothing here waits for it."""
        if self._loop_lock is None:
            self._loop_lock = asyncio.Lock()
        return self._loop_lock

    # -- lifetime

    async def start(self) -> None:
        """Start the cleanup task. The call does nothing if the task is already running.

        Every 60 s, the task closes the connections that have had no traffic for `idle_timeout` seconds.
        """
        if not is_running(self._cleanup_task):
            cancel(self._cleanup_task)
            self._cleanup_task = asyncio.create_task(self._cleanup_loop())
            logger.info("WebSocket connection pool started")

    async def stop(self) -> None:
        """End all tasks, close all sockets, and forget all peers and their queued messages.

        Running handlers of the connections that `connect` opened get 10 s to finish, and are then cancelled. You can
        start and use the pool again afterwards.
        """
        tasks = [self._cleanup_task, *self._heartbeat_tasks.values(), *self._reconnect_tasks.values()]
        self._cleanup_task = None
        awaited = cancel(*tasks)
        for peer_id in list(self._connections | self._configs):
            self.unregister_peer(peer_id)
        for table in (self._states, self._message_queues, self._message_counters, self._unregistered_ids):
            table.clear()
        self._close_orphaned_links()
        self._background_tasks -= {_reader.get()}  # which waits for us, if a handler stops the pool
        await _wait_for_tasks([*awaited, *self._background_tasks], STOP_TIMEOUT_S)
        await _wait_for_tasks(cancel(*self._background_tasks))
        logger.info("WebSocket connection pool stopped")

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    # -- registration

    def register_peer(
        self,
        peer_id: str,
        endpoint_url: str,
        message_handler: Optional[MessageHandler] = None,  # noqa: UP045
        **kwargs: Any,
    ) -> WebSocketConnectionConfig:
        """Register a peer and return its configuration, which you may change later.

        Registering a peer again replaces its configuration, circuit breaker and metrics. Its connection stays open. It
        keeps its handler unless you pass a new one. The call needs no running event loop.

        Parameters
        ----------
        endpoint_url
            The ``ws://`` or ``wss://`` URL that `connect` uses.
        message_handler
            An async function that is called with each received message.
        **kwargs
            Any field of `WebSocketConnectionConfig`.

        Raises
        ------
        TypeError
            A keyword is unknown, and the pool does not have `ignore_unknown_options`.
        """
        config = WebSocketConnectionConfig(
            peer_id,
            endpoint_url,
            self.default_reconnect_interval,
            self.default_max_reconnect_attempts,
            self.default_heartbeat_interval,
            max_messages_per_minute=self._options.max_messages_per_minute,
        )
        if kwargs:
            apply_options(config, kwargs, self._options.ignore_unknown_options)
        breaker = self._circuit_breakers[peer_id] = CircuitBreaker(
            config.failure_threshold,
            config.recovery_timeout,
            config.half_open_max_calls,
            clock=None if self._options.clock is time.monotonic else self._options.clock,
            compat=self._options.compat,
        )
        breaker._peer_id = peer_id
        if (link := self._links.get(peer_id)) is not None:
            link.received -= self._received(peer_id)  # traffic that only the old metrics show still counts as traffic
        self._configs[peer_id], self._metrics[peer_id] = config, WebSocketMetrics()  # the breaker may refuse a setting
        self._unregistered_ids.pop(peer_id, None)
        if message_handler is not None:
            self._message_handlers[peer_id] = message_handler
        if logger.isEnabledFor(logging.INFO):
            logger.info(
                "Registered WebSocket peer %s at %s", peer_id, url_for_log(endpoint_url), extra={"peer_id": peer_id}
            )
        return config

    def unregister_peer(self, peer_id: str) -> None:
        """Forget a peer, including its queued messages. An unknown id is ignored.

        The call needs no running event loop. An open socket is closed as soon as its own loop runs again.
        """
        self._detach(peer_id)
        for table in (self._configs, self._circuit_breakers, self._metrics, self._message_handlers, self._states):
            table.pop(peer_id, None)
        self._message_counters.pop(peer_id, None)
        self._redial.pop(peer_id, None)
        self._unread.pop(peer_id, None)
        self._message_queues.forget(peer_id)
        self._unregistered_ids.pop(peer_id, None)
        if peer_id in self._reconnect_tasks:
            cancel(self._reconnect_tasks.pop(peer_id))
        logger.info("Unregistered WebSocket peer %s", peer_id, extra={"peer_id": peer_id})

    # -- state and metrics

    def get_connection_state(self, peer_id: str) -> Optional[WebSocketState]:  # noqa: UP045
        """Return the state of a peer's connection.

        The result is None for an unknown peer, and also for a registered peer before its first connection.
        """
        return self._states.get(peer_id)

    def is_connected(self, peer_id: str) -> bool:
        """Return whether the peer is connected, so that messages to it are sent instead of queued."""
        return self._states.get(peer_id) == _CONNECTED

    def get_connected_peers(self) -> list[str]:
        """Return the ids of the connected peers."""
        return [peer_id for peer_id, state in self._states.items() if state == _CONNECTED]

    async def get_metrics(self, peer_id: Optional[str] = None) -> dict[str, Any]:  # noqa: UP045
        """Return the metrics of one registered peer, or an empty dict if the peer is unknown.

        Without `peer_id`, the result is a dict from each peer's id to its metrics.

        A peer's dict has the keys ``peer_id`` and ``state``, and the fields of `WebSocketMetrics`. The state is given
        as text, and ``avg_latency_ms`` is rounded to two decimals.
        """
        if peer_id:
            metrics = self._metrics.get(peer_id)
            return {} if metrics is None else self._peer_metrics(peer_id, metrics)
        return {each: self._peer_metrics(each, metrics) for each, metrics in list(self._metrics.items())}

    def snapshot(self) -> dict[str, dict[str, Any]]:
        """Return a dict from each registered peer's id to all of its metrics.

        A peer's dict has the keys of `get_metrics` and three more. ``queued`` is the number of messages that wait for
        the peer. ``circuit_state`` is the state of its circuit breaker as text. ``circuit_trips`` is the number of
        times that the breaker has opened.
        """
        return {
            peer_id: {
                **self._peer_metrics(peer_id, metrics),
                "queued": 0 if (queue := self._message_queues.get(peer_id)) is None else queue.waiting,
                **breaker_figures(breaker),
            }
            for peer_id, metrics in list(self._metrics.items())
            # Peers come and go on the loop while a health check asks in a thread.
            if (breaker := self._circuit_breakers.get(peer_id)) is not None
        }

    async def get_circuit_states(self) -> dict[str, str]:
        """Return the state of each peer's circuit breaker by peer id: ``"closed"``, ``"open"`` or ``"half_open"``."""
        return states_of(self._circuit_breakers)

    def _peer_metrics(self, peer_id: str, metrics: WebSocketMetrics) -> dict[str, Any]:
        return {
            "peer_id": peer_id,
            "connections_established": metrics.connections_established,
            "connections_failed": metrics.connections_failed,
            "messages_sent": metrics.messages_sent,
            "messages_received": metrics.messages_received,
            "reconnections": metrics.reconnections,
            "last_heartbeat": metrics.last_heartbeat,
            "avg_latency_ms": round(metrics.avg_latency_ms, 2),
            "state": self._states.get(peer_id, _DISCONNECTED).value,
        }

    def __repr__(self) -> str:
        connected = len(self.get_connected_peers())
        return f"<{type(self).__name__} peers={len(self._configs)} connected={connected}>"

    # -- connections

    async def accept_connection(self, peer_id: str, websocket: Any) -> bool:
        """Accept a WebSocket that a peer has opened, and send the peer's queued messages.

        The socket replaces the peer's previous connection. A peer that is not registered is accepted too, but has no
        circuit breaker, metrics or heartbeat. If ``websocket.accept()`` raises an exception, the exception propagates
        and the previous connection stays.

        Returns
        -------
        bool
            Whether the socket is now the peer's connection. The result is False if the socket failed while the queued
            messages were sent. It is also False if the peer's circuit breaker refuses the connection, and the socket is
            then neither accepted nor closed.
        """
        breaker, metrics = self._circuit_breakers.get(peer_id), self._metrics.get(peer_id)
        if breaker is not None and not await breaker.can_execute():
            if metrics is not None:
                metrics.record_connection(False)
            logger.warning("Circuit breaker refuses the WebSocket of %s", peer_id, extra={"peer_id": peer_id})
            return False
        try:
            await websocket.accept()
        except BaseException as error:
            failed = isinstance(error, Exception)
            if failed and metrics is not None:
                metrics.record_connection(False)
            if breaker is not None:  # the permit is returned in any case
                await (breaker.record_failure() if failed else breaker.record_completion())
            raise
        return await self._attach(peer_id, Link(websocket, self._options.clock(), self._received(peer_id)), breaker)

    async def connect(
        self,
        peer_id: str,
        *,
        headers: Headers = (),
        subprotocols: Sequence[str] = (),
        ssl: SSLContext | None = None,
    ) -> None:
        """Open a connection to a peer's `endpoint_url`, and reconnect whenever it is lost.

        The connection replaces the peer's previous one. If the peer has a message handler, the pool receives the
        messages and passes them to it. Heartbeats are ping frames. The pool does not offer permessage-deflate.

        While the pool reconnects, the peer's state is ``RECONNECTING`` and messages are queued. The delays between
        attempts grow, with random jitter. After `max_reconnect_attempts` failed attempts, the state is ``ERROR``.

        A connection that ends within 5 s does not reset the delay. It also counts as a failed attempt, unless it
        delivered messages and its close code is not a refusal.

        Parameters
        ----------
        headers, subprotocols
            The additional headers of each handshake, and the subprotocols that it offers.
        ssl
            The TLS context for a ``wss://`` URL.

        Raises
        ------
        PeerNotRegisteredError
            The peer is not registered, or was unregistered during the call.
        CircuitBreakerOpenError
            The peer's circuit breaker refuses the attempt.
        ValueError
            The URL or a header is invalid.
        aiohttp.ClientError
            The first attempt failed, or `disconnect` was called during it. The pool does not retry a first attempt.
        """
        cancel(self._reconnect_tasks.pop(peer_id, None))
        if peer_id not in self._configs:
            raise PeerNotRegisteredError(f"Peer {peer_id} not registered")
        if ssl is not None and scheme_of(self._configs[peer_id].endpoint_url) == "ws":
            logger.warning("Peer %s has a ws:// URL, which is not encrypted: ssl= applies only to wss://", peer_id)
        options = {"headers": headers, "subprotocols": subprotocols, "ssl": ssl}
        redial = self._redial[peer_id] = Redial(options, rejected=self._redial.get(peer_id, Redial()).rejected)
        if self._link(peer_id) is None:
            self._states[peer_id] = WebSocketState.CONNECTING
        try:
            await self._open(peer_id, redial)
        finally:
            if self._states.get(peer_id) == WebSocketState.CONNECTING:
                self._states[peer_id] = WebSocketState.DISCONNECTED

    async def disconnect(self, peer_id: str, websocket: Any = None) -> None:
        """Close a peer's connection, and stop its heartbeat and any reconnecting. An unknown id raises no error.

        Parameters
        ----------
        websocket
            Close the connection only if it is this socket. Pass it from a server's handler, so that the handler of a
            refused or replaced socket does not close the peer's current connection. A `connect` in progress then
            continues.
        """
        if websocket is not None and self._connections.get(peer_id) is not websocket:
            return
        link = self._links.get(peer_id)
        if websocket is None and not (link is not None and link.dropped_by_pool):
            cancel(self._reconnect_tasks.pop(peer_id, None))
            self._redial.pop(peer_id, None)  # for a `connect` in progress
        self._unread.pop(peer_id, None)
        self._states[peer_id] = _DISCONNECTED
        self._bound_unregistered(peer_id)
        closing = self._detach(peer_id, eagerly=True)
        if closing is not None and not closing.done():
            await _wait_for_tasks([closing])

    async def _attach(self, peer_id: str, link: Link, breaker: Any) -> bool:
        """Make an open socket the peer's connection: state, metrics, heartbeat, then what waits for it."""
        old = self._links.pop(peer_id, None)
        if peer_id in self._heartbeat_tasks:
            cancel(self._heartbeat_tasks.pop(peer_id))
        if old is not None:
            self._keep_unread(peer_id, old)
        self._connections[peer_id], self._links[peer_id] = link.websocket, link
        self._states[peer_id] = _CONNECTED
        if (metrics := self._metrics.get(peer_id)) is not None:
            metrics.record_connection(True)
        if (config := self._configs.get(peer_id)) is None:
            self._bound_unregistered(peer_id)
        elif _has_heartbeat(config):
            self._heartbeat_tasks[peer_id] = asyncio.create_task(self._heartbeat_loop(peer_id))
        if peer_id in self._message_handlers:
            self._start_reader(peer_id)
        before = None if old is None else old.flush_task
        if self._options.flush_on_accept and (before is not None or self._message_queues.get(peer_id)):
            websocket_flush.begin(self, peer_id, link, before)
        if breaker is not None:
            await breaker.record_success()
            await breaker.record_completion()  # v1.2's breaker frees its slot only so
        if self._links_to_close:
            self._close_orphaned_links()
        if old is not None and old.websocket is not link.websocket:
            self._close(old, peer_id)  # not waited for: its network may be down
        if link.flush_task is not None:
            await websocket_flush.finished(self, peer_id, link.flush_task)
        return self._connections.get(peer_id) is link.websocket

    async def _lost(self, peer_id: str, link: Link, error: Exception) -> None:
        """A socket failed: it is no longer the peer's connection."""
        if self._links.get(peer_id) is not link:
            return
        logger.warning(
            "WebSocket of %s failed: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id}
        )
        self._detach(peer_id)
        self._keep_unread(peer_id, link)
        self._states[peer_id] = WebSocketState.DISCONNECTED
        self._bound_unregistered(peer_id)
        failed = self._note_loss(peer_id, link, error)
        if link.redial is not None:
            self._start_reconnecting(peer_id, link.redial)
        if not failed:
            return
        metrics, breaker = self._metrics.get(peer_id), self._circuit_breakers.get(peer_id)
        if metrics is not None:
            metrics.record_connection(False)
        if breaker is not None:
            await breaker.record_failure()

    def _close_orphaned_links(self) -> None:
        links, self._links_to_close = self._links_to_close, []
        for link in links:
            link.loop = running_loop()
            self._close(link, "")

    def _link(self, peer_id: str) -> Link | None:
        """Return the live connection of a peer, by v1.2's two maps, which callers may have written to themselves."""
        websocket = self._connections.get(peer_id)
        if websocket is None or self._states.get(peer_id) != _CONNECTED:
            return None
        link = self._links.get(peer_id)
        if link is None or link.websocket is not websocket:
            link = self._links[peer_id] = Link(websocket, self._options.clock(), self._received(peer_id))
        return link

    def _keep_unread(self, peer_id: str, link: Link) -> None:
        """Keep a closed connection for its unread messages."""
        if link.has_unread:
            self._unread.setdefault(peer_id, deque(maxlen=MAX_UNREAD_CONNECTIONS)).append(link)

    def _source(self, peer_id: str) -> Link | None:
        """Return the connection that the peer's next message comes from."""
        over = self._unread.get(peer_id)
        while over and not over[0].has_unread:
            over.popleft()
        return over[0] if over else self._link(peer_id)

    def _detach(self, peer_id: str, *, eagerly: bool = False) -> asyncio.Task[None] | None:
        """Take a peer's connection out, end its heartbeat, and close it on its own loop; the task that does so."""
        websocket = self._connections.pop(peer_id, None)
        link = self._links.pop(peer_id, None)
        cancel(self._heartbeat_tasks.pop(peer_id, None))
        if peer_id not in self._configs:
            self._message_counters.pop(peer_id, None)
        if link is None and websocket is not None:  # a caller wrote it into `_connections`
            link = Link(websocket, 0.0, 0)
        return self._close(link, peer_id, eagerly=eagerly) if link is not None else None

    def _close(self, link: Link, peer_id: str, *, eagerly: bool = False) -> asyncio.Task[None] | None:
        """Begin to close a connection, on its own loop; one whose loop is closed waits for the pool's next loop.

        eagerly: the socket's `close` begins within this call, so the pool must be in order before it.
        """
        config = self._configs.get(peer_id)
        timeout = config.connection_timeout if config is not None else CLOSE_TIMEOUT_S
        if link.flush_task is not None:
            cancel(link.flush_task)

        def begin(which: Link) -> None:
            which.closing = (start_eagerly if eagerly else asyncio.create_task)(which.close(timeout))
            if not which.closing.done():
                self._background_tasks.keep(which.closing)

        if not link.close_soon(begin):
            self._links_to_close.append(link)
        return link.closing

    def _received(self, peer_id: str) -> int:
        metrics = self._metrics.get(peer_id)
        return 0 if metrics is None else metrics.messages_received

    def _bound_unregistered(self, peer_id: str) -> None:
        """Bound the state of unregistered ids: the least recently used one is forgotten."""
        if peer_id in self._configs:
            return
        self._unregistered_ids.pop(peer_id, None)
        self._unregistered_ids[peer_id] = None
        if len(self._unregistered_ids) > MAX_UNKNOWN_PEERS:
            oldest, _ = self._unregistered_ids.popitem(last=False)
            self._message_queues.forget(oldest)
            if oldest not in self._connections:
                self._states.pop(oldest, None)

    # -- connections that this side opens

    async def _open(self, peer_id: str, redial: Redial) -> None:
        config, breaker, metrics = self._configs[peer_id], self._circuit_breakers[peer_id], self._metrics[peer_id]
        if not await breaker.can_execute():
            metrics.record_connection(False)
            raise CircuitBreakerOpenError(f"Circuit breaker is OPEN for peer {peer_id}")
        link: Link | None = None

        def on_closed(_connection: object) -> None:
            if link is not None:
                self._on_closed(peer_id, link)

        try:
            connection = await open_websocket(
                config.endpoint_url,
                max_message_bytes=self._options.max_message_bytes,
                timeout=config.connection_timeout,
                on_closed=on_closed,
                **redial.options,
            )
        except BaseException as error:
            failed = isinstance(error, Exception)
            if failed:
                metrics.record_connection(False)
            await (breaker.record_failure() if failed else breaker.record_completion())
            raise
        now = self._configs.get(peer_id)
        reconnecting = self._reconnect_tasks.get(peer_id) is asyncio.current_task()
        wanted = peer_id in self._redial and not (reconnecting and self.is_connected(peer_id))
        if now is None or now.endpoint_url != config.endpoint_url or not wanted:
            connection.abort()
            await breaker.record_completion()
            if now is None:
                raise PeerNotRegisteredError(f"Peer {peer_id} was unregistered while connecting")
            from peercore.pool.errors import PeerDisconnected

            raise PeerDisconnected(f"Peer {peer_id} was disconnected, changed its URL, or connected to us meanwhile")
        link = Link(connection, self._options.clock(), self._received(peer_id), redial=redial)
        link.stable_timer = asyncio.get_running_loop().call_later(STABLE_AFTER_S, _mark_stable, link, redial, breaker)
        try:
            if redial.rejected:  # this server's handshake proves nothing: success waits until it is stable
                await breaker.record_completion()
            await self._attach(peer_id, link, None if redial.rejected else breaker)
        finally:
            if connection.closed:
                on_closed(connection)

    def _on_closed(self, peer_id: str, link: Link) -> None:
        """Treat a closed connection as lost, unless the pool itself closed it."""
        if link.stable_timer is not None:
            link.stable_timer.cancel()
        if self._links.get(peer_id) is link:
            self._background_tasks.spawn(self._lost(peer_id, link, link.websocket.error))

    def _note_loss(self, peer_id: str, link: Link, error: Exception) -> bool:
        """Note for the back-off how a connection ended; return whether that counts as a failure of the peer."""
        code, redial = getattr(error, "code", None), link.redial
        if redial is None or link.stable_timer is None:
            return code not in _ORDERLY
        link.stable_timer.cancel()
        served = code in _NO_REJECTION and (link.has_unread or self._received(peer_id) != link.received)
        if served:  # short but useful: the delays keep growing, and the pool does not give up
            redial.attempts = 0
        again, redial.rejected = redial.rejected and not served, not served
        return again or code not in _ORDERLY

    def _start_reader(self, peer_id: str) -> None:
        """Have a task give what comes to the peer's handler, if it has one and this side opened the connection."""
        if self._has_reader_work(peer_id) and not is_running(self._readers.get(peer_id)):
            self._readers[peer_id] = self._background_tasks.spawn(self._read(peer_id))

    def _has_reader_work(self, peer_id: str) -> bool:
        link = self._source(peer_id) if peer_id in self._message_handlers else None
        return link is not None and link.redial is not None

    async def _read(self, peer_id: str) -> None:
        """One task for all of a peer's connections, so that messages stay in order. Handler errors are logged."""
        task = asyncio.current_task()
        _reader.set(task)
        try:
            while self._has_reader_work(peer_id):
                try:
                    await self.receive_message(peer_id)
                except Exception as error:
                    logger.error(
                        "Handler of %s: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id}
                    )
        finally:
            if self._readers.get(peer_id) is task:
                del self._readers[peer_id]

    def _start_reconnecting(self, peer_id: str, redial: Redial) -> None:
        """Start reconnecting, unless that is in progress."""
        if peer_id in self._configs and not is_running(self._reconnect_tasks.get(peer_id)):
            self._redial[peer_id] = redial
            self._states[peer_id] = WebSocketState.RECONNECTING
            self._reconnect_tasks[peer_id] = asyncio.create_task(self._reconnect_loop(peer_id))

    async def _reconnect_loop(self, peer_id: str) -> None:
        """Reconnect with back-off; after `max_reconnect_attempts` the peer's state is ERROR.

        Delays and attempts keep counting across connections that end within `STABLE_AFTER_S`.
        """
        task = asyncio.current_task()
        try:
            await self._reconnect(peer_id)
        finally:
            if self._reconnect_tasks.get(peer_id) is task:
                del self._reconnect_tasks[peer_id]

    async def _reconnect(self, peer_id: str) -> None:
        redial = self._redial.get(peer_id, Redial())
        while (config := self._configs.get(peer_id)) is not None and redial.attempts < config.max_reconnect_attempts:
            if not self.is_connected(peer_id):
                self._states[peer_id] = WebSocketState.RECONNECTING
            interval, random = config.reconnect_interval, self._options.random
            await asyncio.sleep(
                backoff_delay(redial.delays, interval, MAX_RECONNECT_DELAY_S, jitter=RECONNECT_JITTER, random=random)
            )
            if self.is_connected(peer_id):  # the peer has connected to us
                return
            redial.delays += 1
            attempt = redial.attempts = redial.attempts + 1
            metrics = self._metrics.get(peer_id)
            try:
                await self._open(peer_id, redial)
            except PeerNotRegisteredError:
                return
            except Exception as error:
                logger.info(
                    "Attempt %d to reconnect to %s: %s: %s",
                    attempt,
                    peer_id,
                    type(error).__name__,
                    error,
                    extra={"peer_id": peer_id, "attempts": attempt},
                )
            else:
                if metrics is not None:
                    metrics.record_reconnection()
                if self.is_connected(peer_id):  # not lost again while the queue went out
                    logger.info("Reconnected to %s", peer_id, extra={"peer_id": peer_id})
                    return
        if config is not None and not self.is_connected(peer_id):
            logger.error(
                "Gave up reconnecting to %s after %d attempts",
                peer_id,
                redial.attempts,
                extra={"peer_id": peer_id, "attempts": redial.attempts},
            )
            self._states[peer_id] = WebSocketState.ERROR

    # -- messages

    async def send_message(self, peer_id: str, message: dict) -> bool:  # type: ignore[type-arg]
        """Send a message to a peer, or queue it if that is not possible.

        Returns
        -------
        bool
            True if the message was sent. False if the peer is not connected or its socket failed. The pool then queues
            a copy, provided that the peer is registered or the pool has `queue_unknown_peers`.

        Raises
        ------
        RateLimitExceeded
            The message would exceed `max_messages_per_minute`. Only messages that were sent count towards that limit.
        TypeError, ValueError
            The message cannot be encoded as JSON.
        """
        link = await websocket_flush.ready(self, peer_id) if peer_id in self._message_queues else self._link(peer_id)
        if link is None:
            websocket_flush.keep(self, peer_id, message)
            return False
        window, sent = self._count_against_rate(peer_id, message), False
        try:
            while link is not None and not sent:  # if it fails, another may have taken its place
                sent = await websocket_flush.deliver(self, peer_id, link, message)
                link = None if sent else await websocket_flush.ready(self, peer_id, FAILED)
        finally:
            if window is not None and not sent:
                window.refund()
        if not sent:
            websocket_flush.keep(self, peer_id, message)
        return sent

    def _count_against_rate(self, peer_id: str, message: dict[str, Any]) -> RateWindow | None:
        """Count a live message and return its window, None without a limit. Raises RateLimitExceeded."""
        config = self._configs.get(peer_id)
        limit = self._options.max_messages_per_minute if config is None else config.max_messages_per_minute
        if limit is None or type(message) is Heartbeat:
            return None
        window = self._message_counters[peer_id]
        if not window.try_acquire(limit):
            raise RateLimitExceeded(f"Rate limit exceeded for peer {peer_id}: {limit} messages per minute")
        return window

    async def broadcast(
        self,
        message: dict,  # type: ignore[type-arg]
        exclude: Optional[str] = None,  # noqa: UP045
    ) -> dict[str, bool]:
        """Send a message to all connected peers at the same time, except the peer with the id `exclude`.

        The result is a dict from each peer's id to whether the message was sent. If `send_message` raises an error for
        a peer, that peer's value is False. If one of the sends is cancelled, the broadcast is cancelled too.
        """
        peers = [peer_id for peer_id in self._connections if peer_id != exclude]
        results = await asyncio.gather(*(self.send_message(each, message) for each in peers), return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException) and not isinstance(result, Exception):
                raise result
        return {peer_id: result is True for peer_id, result in zip(peers, results, strict=True)}

    async def receive_message(self, peer_id: str) -> Optional[dict]:  # type: ignore[type-arg] # noqa: UP045
        """Wait for a peer's next message, pass it to the peer's handler, and return it.

        A message that is not JSON is skipped. After 16 such messages in a row, the peer is disconnected. An exception
        of the handler propagates to the caller.

        On a connection that `connect` opened, concurrent calls get one message each. If such a connection is lost, you
        can still receive the messages that had arrived, until you call `disconnect`.

        Returns
        -------
        dict or None
            The message. The result is None if the peer is not connected, or if its socket has closed or failed.
        """
        link = self._source(peer_id) if peer_id in self._unread else self._link(peer_id)
        if link is None:
            return None
        websocket = link.websocket
        failure: Exception
        for _ in range(_MAX_UNREADABLE_IN_A_ROW):
            try:
                data = await websocket.receive_json()
            except (ValueError, KeyError, RecursionError) as error:
                logger.warning("Unreadable message from %s: %s", peer_id, error, extra={"peer_id": peer_id})
                failure = error
                continue
            except Exception as error:
                logger.info(
                    "WebSocket of %s ended: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id}
                )
                failure = error
                break
            self._note_received(peer_id, link, data)
            if (handler := self._message_handlers.get(peer_id)) is not None:
                await handler(data)
            return data  # type: ignore[no-any-return]
        if link.redial is not None:
            await self._lost(peer_id, link, failure)
        elif self._connections.get(peer_id) is websocket:
            link.dropped_by_pool = True
            await self.disconnect(peer_id)
        return None

    def _note_received(self, peer_id: str, link: Link, data: Any) -> None:
        link.last_traffic = now = self._options.clock()
        round_trip = link.round_trip(data, now) if link.pings else None
        if (metrics := self._metrics.get(peer_id)) is not None:
            metrics.record_message(False)
            if round_trip is not None:
                metrics.record_heartbeat(round_trip * 1000.0)

    # -- heartbeats and idle connections

    async def _cleanup_loop(self) -> None:
        """Every 60 s, disconnect the peers without traffic for `idle_timeout`."""
        while True:
            await asyncio.sleep(CLEANUP_INTERVAL_S)
            stale = [peer_id for peer_id in list(self._connections) if self._is_idle(peer_id)]
            for peer_id in stale:
                logger.warning("No traffic on the WebSocket of %s: disconnecting", peer_id, extra={"peer_id": peer_id})
                self._links[peer_id].dropped_by_pool = True
            results = await asyncio.gather(*(self.disconnect(peer_id) for peer_id in stale), return_exceptions=True)
            for result in results:
                if isinstance(result, Exception):
                    logger.error("Cleaning up WebSockets: %s: %s", type(result).__name__, result)

    def _is_idle(self, peer_id: str) -> bool:
        """Tell whether nothing was sent or received for `idle_timeout`.

        A caller that reads its socket itself shows only in the metrics, so that traffic is dated when first seen.
        """
        link = self._link(peer_id)
        if link is None:
            return False
        now, received = self._options.clock(), self._received(peer_id)
        if received != link.received:
            link.received, link.last_traffic = received, now
        return now - link.last_traffic > self._options.idle_timeout

    async def _heartbeat_loop(self, peer_id: str) -> None:
        """Ping a peer every `heartbeat_interval` seconds for as long as its present connection lasts."""
        link = self._link(peer_id)
        while link is not None and (config := self._configs.get(peer_id)) is not None and _has_heartbeat(config):
            await asyncio.sleep(config.heartbeat_interval)
            if self._link(peer_id) is not link:
                return
            try:
                await self._ping(peer_id, link)
            except Exception as error:
                logger.warning(
                    "Heartbeat to %s: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id}
                )

    async def _ping(self, peer_id: str, link: Link) -> None:
        """Send one ping and measure its round trip.

        A connection that this side opened gets a ping frame. An accepted one gets a message through `send_message`,
        outside the rate limit, which is measured when its pong is received.
        """
        if link.redial is not None:
            await self._ping_frame(peer_id, link)
            return
        timestamp = datetime.now(timezone.utc).isoformat()
        link.record_ping(timestamp, self._options.clock())
        sent = await self.send_message(peer_id, Heartbeat(type="ping", timestamp=timestamp))
        metrics = self._metrics.get(peer_id)
        if sent and metrics is not None:
            metrics.last_heartbeat = time.time()

    async def _ping_frame(self, peer_id: str, link: Link) -> None:
        """Treat a server as lost if its pong does not arrive within `connection_timeout`.

        Not if reading was paused for a slow handler, since the pong is behind the unread messages. Nor while the server
        reads a backlog of ours, since the ping is behind that.
        """
        received, still_reads = self._received(peer_id), link.websocket.watch_sending()
        try:
            seconds = await wait_for(link.websocket.ping(), self._configs[peer_id].connection_timeout)
        except Exception as error:
            if not link.websocket.reading_paused and self._received(peer_id) == received and not still_reads():
                await self._lost(peer_id, link, error)
            return
        link.last_traffic = self._options.clock()
        metrics = self._metrics.get(peer_id)
        if metrics is not None:
            metrics.record_heartbeat(seconds * 1000.0)


def _has_heartbeat(config: WebSocketConnectionConfig) -> bool:
    return (config.heartbeat_interval or 0) > 0


def _mark_stable(link: Link, redial: Redial, breaker: CircuitBreaker) -> None:
    link.stable_timer = None
    if redial.rejected:
        breaker.record_success_now()
    redial.delays, redial.attempts, redial.rejected = 0, 0, False


async def _wait_for_tasks(tasks: list[asyncio.Task[None]], timeout: float | None = None) -> None:
    """Wait until the tasks of this loop have ended, or `timeout` seconds have passed."""
    here = asyncio.get_running_loop()
    own = [task for task in tasks if task.get_loop() is here]
    if own:
        await asyncio.wait(own, timeout=timeout)
