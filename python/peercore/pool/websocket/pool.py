"""v1.2's `WebSocketConnectionPool`: messages to and from peers over WebSockets, accepted or opened by this side.

The pool's state is in one `Peer` for each id. Both `accept_connection` and `_dial` pass a new socket to `_attach`,
which starts its heartbeat, its reader and the flush of queued messages. When a socket fails, `_on_lost` detaches it,
and starts `_reconnect_loop` if the connection was outgoing. A link is outgoing if its `redial` is set.

A connection can be replaced during any await. That is why the code keeps checking ``peer.link is link``.
"""

from __future__ import annotations

import asyncio
import json
import logging
import random as random_module
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import cached_property
from ssl import SSLContext
from typing import Any, Optional, Unpack

from peercore import _core
from peercore.base import life_cycle
from peercore.base.backoff import backoff_delay
from peercore.base.eager_task import start_eagerly
from peercore.base.monitored import monitored
from peercore.base.task_group import TaskGroup
from peercore.base.url import scheme_of, url_for_log
from peercore.compat import v1_2_defaults
from peercore.pool.breaker import CircuitBreaker, breaker_for, states_of
from peercore.pool.config import WebSocketConnectionConfig, WebSocketMetrics, WebSocketState
from peercore.pool.error_import import import_errors
from peercore.pool.failure_log import logger
from peercore.pool.pool_metrics import breaker_figures, websocket_metrics
from peercore.pool.refusals import CircuitBreakerOpenError, PeerNotRegisteredError
from peercore.pool.websocket.broadcast import Broadcast, is_method_from, send_to_all
from peercore.pool.websocket.link import Heartbeat, Link, Redial, cancel, is_running, running_loop, wait_for_tasks
from peercore.pool.websocket.offline import FAILED, LIVE, Message, log_dropped
from peercore.pool.websocket.opening import Headers, open_websocket
from peercore.pool.websocket.options import (
    DEFAULT_MESSAGES_PER_MINUTE,
    WebSocketPeerKeywords,
    WebSocketPoolOptions,
    apply_options,
)
from peercore.pool.websocket.peer import CONNECTED, DISCONNECTED, MessageHandler, Peer
from peercore.pool.websocket.replies import apply_reply_policy, warn_if_abandoned
from peercore.pool.websocket.table import FieldView, PeerTable, QueuesView

_MAX_UNREADABLE_IN_A_ROW = 16
_JSON_ERRORS = (TypeError, ValueError, RecursionError)
# How long `stop` waits for handlers and closing sockets before it cancels them.
STOP_TIMEOUT_S = 10.0
CLEANUP_INTERVAL_S = 60.0
MAX_RECONNECT_DELAY_S = 60.0
RECONNECT_JITTER = 0.2
# A connection that has lasted this long resets the back-off. Many servers accept first and check the client then.
STABLE_AFTER_S = 5.0
# The task that calls a peer's handler, as seen from the handler and from the tasks that it starts.
_reader: ContextVar[asyncio.Task[None] | None] = ContextVar("reader", default=None)


@monitored
class WebSocketConnectionPool:
    """Keeps at most one WebSocket to each peer, and can queue messages while a peer is not connected.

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
        How many messages may wait for a peer that is not connected. Beyond that, the oldest is dropped with a warning.
        None sets no limit. With 0, a message for which `send_message` returns False is not sent later.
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
        ``"v1.2"`` selects v1.2's behaviour for the options that you do not pass. The pool then sends no queued
        messages when a peer connects, and has no limits on queues. It queues for unknown peers, ignores unknown
        keywords, and uses v1.2's rules for half-open circuit breakers.
    """

    @v1_2_defaults(
        flush_on_accept=False,
        max_queued_per_peer=None,
        queue_ttl=None,
        queue_unknown_peers=True,
        ignore_unknown_options=True,
    )
    def __init__(
        self,
        default_reconnect_interval: float = 5.0,
        default_max_reconnect_attempts: int = 10,
        default_heartbeat_interval: float = 30.0,
        *,
        max_messages_per_minute: int | None = DEFAULT_MESSAGES_PER_MINUTE,
        flush_on_accept: bool = True,
        max_queued_per_peer: int | None = 0,
        queue_ttl: float | None = 3600.0,
        queue_unknown_peers: bool = False,
        ignore_unknown_options: bool = False,
        idle_timeout: float = 300.0,
        max_message_bytes: int = 1 << 20,
        clock: Callable[[], float] = time.monotonic,
        random: Callable[[], float] = random_module.random,
        compat: str | None = None,
    ) -> None:
        self._options = WebSocketPoolOptions(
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
        self._peer_table = table = PeerTable(self._options)
        # A peer can be unregistered and registered anew during any await, so public calls look it up again after one.
        self._peers_by_id = table.by_id
        self._create_views(table)
        self._links_to_close: list[Link] = []  # links whose loop is closed; the next loop closes them
        self._background_tasks = TaskGroup()
        self.default_reconnect_interval = default_reconnect_interval
        self.default_max_reconnect_attempts = default_max_reconnect_attempts
        self.default_heartbeat_interval = default_heartbeat_interval
        self._cleanup_task: asyncio.Task[None] | None = None

    def _create_views(self, table: PeerTable) -> None:
        """Create v1.2's private maps, which its callers read and write."""
        self._connections = FieldView(table, "websocket", table.with_socket)
        self._states = FieldView(table, "state", table.with_state)
        self._configs = FieldView(table, "config", table.with_config)
        self._circuit_breakers = FieldView(table, "breaker")
        self._metrics = FieldView(table, "metrics")
        self._message_queues = QueuesView(table, "queue", create=Peer.ensure_queue)
        self._message_handlers = FieldView(table, "handler")
        self._message_counters = FieldView(table, "rate", create=Peer.ensure_rate)
        self._heartbeat_tasks = FieldView(table, "heartbeat_task")
        self._reconnect_tasks = FieldView(table, "reconnect_task")

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._create_views(self._peer_table)  # copies of the views are plain dicts

    def __setattr__(self, name: str, value: Any) -> None:
        """Apply an assignment to one of v1.2's maps to the peers."""
        is_own_view = isinstance(value, FieldView) and value.table is self._peer_table
        if isinstance(value, Mapping) and not is_own_view and isinstance(view := getattr(self, name, None), FieldView):
            value = view.replaced_by(value)
        super().__setattr__(name, value)

    @cached_property
    def _lock(self) -> asyncio.Lock:
        """v1.2's lock; nothing here waits for it."""
        return asyncio.Lock()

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
        peers = list(self._peers_by_id.values())
        tasks = [task for peer in peers for task in (peer.heartbeat_task, peer.reconnect_task)]
        awaited = cancel(self._cleanup_task, *tasks)
        self._cleanup_task = None
        for peer in peers:
            if peer.config is not None or peer.websocket is not None:
                self.unregister_peer(peer.id)
            else:
                peer.link = None  # a socket that a caller removed from `_connections` stays open
                self._forget(peer)
        self._close_orphaned_links()
        self._background_tasks -= {_reader.get()}  # a handler that stops the pool must not wait for itself
        await wait_for_tasks([*awaited, *self._background_tasks], STOP_TIMEOUT_S)
        await wait_for_tasks(cancel(*self._background_tasks))
        logger.info("WebSocket connection pool stopped")

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    # -- registration

    def register_peer(
        self,
        peer_id: str,
        endpoint_url: str,
        message_handler: Optional[MessageHandler] = None,  # noqa: UP045
        **kwargs: Unpack[WebSocketPeerKeywords],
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
            Any field of `WebSocketConnectionConfig`, and ``discard_replies``. Set that to True if you never receive
            from the peer, to drop every message that arrives on a connection that `connect` opened. Otherwise the pool
            keeps up to 16 MiB of them, and then stops reading, so that it misses pings.

        Raises
        ------
        TypeError
            A keyword is unknown, and the pool does not have `ignore_unknown_options`.
        ValueError
            The peer would have both a handler and `discard_replies`.
        """
        config = WebSocketConnectionConfig(
            peer_id,
            endpoint_url,
            self.default_reconnect_interval,
            self.default_max_reconnect_attempts,
            self.default_heartbeat_interval,
            max_messages_per_minute=self._options.max_messages_per_minute,
        )
        discard_replies = kwargs.pop("discard_replies", False)
        if not isinstance(discard_replies, bool):  # the string "false" must drop nothing
            raise TypeError(f"discard_replies must be True or False, got {discard_replies!r}")
        if discard_replies and (message_handler is not None or peer_id in self._message_handlers):
            raise ValueError(f"Peer {peer_id} has a message handler, so it cannot have discard_replies=True")
        if kwargs:
            apply_options(config, kwargs, self._options.ignore_unknown_options)
        clock = None if self._options.clock is time.monotonic else self._options.clock
        breaker = breaker_for(config, self._options.compat, clock)  # first, because it may reject a setting
        peer = self._peer_table.register(peer_id)
        if peer.link is not None:
            peer.link.received -= peer.received  # traffic that only the old metrics show still counts as traffic
        metrics = WebSocketMetrics()
        peer.config = config
        peer.discard_replies = discard_replies
        peer.breaker = breaker
        peer.metrics = metrics
        if message_handler is not None:
            peer.handler = message_handler
        if peer.link is not None:
            apply_reply_policy(peer)
        if logger.isEnabledFor(logging.INFO):
            logger.info(
                "Registered WebSocket peer %s at %s", peer_id, url_for_log(endpoint_url), extra={"peer_id": peer_id}
            )
        return config

    def unregister_peer(self, peer_id: str) -> None:
        """Forget a peer, including its queued messages. An unknown id is ignored.

        The call needs no running event loop. An open socket is closed as soon as its own loop runs again.
        """
        if (peer := self._peers_by_id.get(peer_id)) is not None:
            self._forget(peer)
        logger.info("Unregistered WebSocket peer %s", peer_id, extra={"peer_id": peer_id})

    def _forget(self, peer: Peer) -> None:
        self._detach(peer)
        peer.unregister()
        self._peer_table.with_config.pop(peer.id, None)
        if count := self._peer_table.evict(peer):
            log_dropped(peer.id, count, "the peer was unregistered or the pool was stopped")

    # -- state and metrics

    def get_connection_state(self, peer_id: str) -> Optional[WebSocketState]:  # noqa: UP045
        """Return the state of a peer's connection.

        The result is None for an unknown peer, and also for a registered peer before its first connection.
        """
        return None if (peer := self._peers_by_id.get(peer_id)) is None else peer.state

    def is_connected(self, peer_id: str) -> bool:
        """Return whether the peer is connected, so that messages can be sent to it."""
        return (peer := self._peers_by_id.get(peer_id)) is not None and peer.state is CONNECTED

    def get_connected_peers(self) -> list[str]:
        """Return the ids of the connected peers."""
        return [peer.id for peer in self._peer_table.with_state.values() if peer.state is CONNECTED]

    async def get_metrics(self, peer_id: Optional[str] = None) -> dict[str, Any]:  # noqa: UP045
        """Return the metrics of one registered peer, or an empty dict if the peer is unknown.

        Without `peer_id`, the result is a dict from each peer's id to its metrics.

        A peer's dict has the keys ``peer_id`` and ``state``, and the fields of `WebSocketMetrics`. The state is given
        as text, and ``avg_latency_ms`` is rounded to two decimals.
        """
        if peer_id:
            peer = self._peers_by_id.get(peer_id)
            return websocket_metrics(peer_id, peer.metrics, peer.state) if peer and peer.metrics else {}
        peers = list(self._peers_by_id.values())
        return {peer.id: websocket_metrics(peer.id, metrics, peer.state) for peer in peers if (metrics := peer.metrics)}

    def snapshot(self) -> dict[str, dict[str, Any]]:
        """Return a dict from each registered peer's id to all of its metrics.

        A peer's dict has the keys of `get_metrics` and four more. ``queued`` is the number of messages that wait for
        the peer, and ``dropped`` counts those that were dropped from its queue or expired there. ``circuit_state`` is
        the state of its circuit breaker as text. ``circuit_trips`` is the number of times that the breaker has opened.
        """
        return {
            peer.id: {
                **websocket_metrics(peer.id, metrics, peer.state),
                "queued": 0 if (queue := peer.queue) is None else queue.waiting,
                "dropped": 0 if queue is None else queue.lost,
                **breaker_figures(breaker),
            }
            for peer in list(self._peers_by_id.values())
            # Each field is read once, because peers come and go on the loop while a health check asks in a thread.
            if (metrics := peer.metrics) is not None and (breaker := peer.breaker) is not None
        }

    async def get_circuit_states(self) -> dict[str, str]:
        """Return the state of each peer's circuit breaker by peer id: ``"closed"``, ``"open"`` or ``"half_open"``."""
        return states_of({peer.id: breaker for peer in list(self._peers_by_id.values()) if (breaker := peer.breaker)})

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
        peer = self._peers_by_id.get(peer_id)
        breaker = None if peer is None else peer.breaker
        metrics = None if peer is None else peer.metrics
        if breaker is not None and not await breaker.can_execute():
            if metrics is not None:
                metrics.record_connection(False)
            logger.warning(
                "Circuit breaker rejected the WebSocket connection to %s", peer_id, extra={"peer_id": peer_id}
            )
            return False
        try:
            await websocket.accept()
        except BaseException as error:
            await _record_failure(breaker, metrics, error)
            raise
        peer = self._peer_table.ensure(peer_id)
        return await self._attach(peer, peer.new_link(websocket), breaker)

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

        While the pool reconnects, the peer's state is ``RECONNECTING`` and no message is sent. The delays between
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
        peer = self._peers_by_id.get(peer_id)
        if peer is None or peer.config is None:
            raise PeerNotRegisteredError(f"Peer {peer_id} not registered")
        if ssl is not None and scheme_of(peer.config.endpoint_url) == "ws":
            logger.warning("Peer %s has a ws:// URL, which is not encrypted: ssl= applies only to wss://", peer_id)
        options = {"headers": headers, "subprotocols": subprotocols, "ssl": ssl}
        rejected = peer.redial is not None and peer.redial.rejected
        peer.stop_dialing()
        peer.redial = Redial(options, rejected=rejected)
        if peer.live_link() is None:
            self._peer_table.set_state(peer, WebSocketState.CONNECTING)
        try:
            await self._dial(peer_id, peer.redial)
        finally:
            if peer.state is WebSocketState.CONNECTING:
                self._peer_table.set_state(peer, DISCONNECTED)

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
        peer = self._peer_table.ensure(peer_id)
        if websocket is None and not (peer.link is not None and peer.link.dropped_by_pool):
            peer.stop_dialing()
        peer.unread_links = ()
        self._peer_table.set_state(peer, DISCONNECTED)
        if (closing := self._detach(peer, eagerly=True)) is not None:
            await asyncio.wait([closing])

    async def _attach(self, peer: Peer, link: Link, breaker: CircuitBreaker | None) -> bool:
        """Make an open socket the peer's connection, and flush the queue. Return whether it still is the connection."""
        if (old := peer.link) is not None:
            peer.keep_unread(old)
        if peer.heartbeat_task is not None:
            cancel(peer.heartbeat_task)
        peer.websocket = link.websocket
        peer.link = link
        peer.heartbeat_task = None
        self._peer_table.with_socket[peer.id] = peer
        self._peer_table.set_state(peer, CONNECTED)
        if peer.metrics is not None:
            peer.metrics.record_connection(True)
        if link.redial is not None:
            apply_reply_policy(peer)
        if peer.heartbeat_interval > 0:
            peer.heartbeat_task = asyncio.create_task(self._heartbeat_loop(peer.id))
        if peer.needs_reader() and not is_running(peer.reader_task):
            peer.reader_task = self._background_tasks.spawn(self._read_loop(peer))
        if peer.queue is not None:
            peer.queue.log_losses()
        old_flush = None if old is None else old.flush_task
        if self._options.flush_on_accept and (old_flush is not None or peer.queue):
            link.flush_task = peer.ensure_queue().start_flush(self._flush(peer, link, cancel(old_flush)))
        if breaker is not None:
            await breaker.record_success()
            await breaker.record_completion()  # v1.2's breaker frees its slot only in this call
        if self._links_to_close:
            self._close_orphaned_links()
        if old is not None and old.websocket is not link.websocket:
            self._close(old, peer.timeout)  # the old network may be down, so nothing waits for this
        if link.flush_task is not None:
            await asyncio.wait([link.flush_task], timeout=peer.timeout)  # the peer may have stopped reading
        return peer.websocket is link.websocket

    async def _on_lost(self, peer: Peer, link: Link, error: Exception) -> None:
        """Drop a failed connection unless it was replaced already, and reconnect if it was outgoing."""
        if peer.link is not link:
            return
        _log_error(logging.WARNING, "WebSocket of %s failed", peer.id, error)
        self._detach(peer)
        peer.keep_unread(link)
        self._peer_table.set_state(peer, DISCONNECTED)
        failed = link.record_loss(error, peer.received)
        if link.redial is not None and peer.config is not None and not is_running(peer.reconnect_task):
            peer.redial = link.redial
            self._peer_table.set_state(peer, WebSocketState.RECONNECTING)
            peer.reconnect_task = asyncio.create_task(self._reconnect_loop(peer.id))
        if failed:
            await _record_failure(peer.breaker, peer.metrics, error)

    def _detach(self, peer: Peer, *, eagerly: bool = False) -> asyncio.Task[None] | None:
        """Remove a peer's connection, if it has one, and `_close` it."""
        self._peer_table.with_socket.pop(peer.id, None)
        return None if (link := peer.detach()) is None else self._close(link, peer.timeout, eagerly=eagerly)

    def _close(self, link: Link, timeout: float, *, eagerly: bool = False) -> asyncio.Task[None] | None:
        """Begin to close a connection on its own loop. Return the task if the caller can wait for it.

        eagerly: the socket's `close` begins within this call, so the peer's fields must be consistent before it.
        """
        if link.flush_task is not None:
            cancel(link.flush_task)
        if link.loop is not None:
            if link.loop is running_loop():
                task = (start_eagerly if eagerly else asyncio.create_task)(link.close(timeout))
                return None if task.done() else self._background_tasks.keep(task)
            with suppress(RuntimeError):  # the link's loop is closed
                link.loop.call_soon_threadsafe(lambda: self._background_tasks.spawn(link.close(timeout)))
                return None
        self._links_to_close.append(link)
        return None

    def _close_orphaned_links(self) -> None:
        while self._links_to_close:
            self._background_tasks.spawn(self._links_to_close.pop().close(WebSocketConnectionConfig.connection_timeout))

    # -- outgoing connections

    async def _dial(self, peer_id: str, redial: Redial) -> None:
        """Make one attempt to open a connection, and attach it if it is still wanted."""
        config = self._configs[peer_id]
        breaker = self._circuit_breakers[peer_id]
        metrics = self._metrics[peer_id]
        if not await breaker.can_execute():
            metrics.record_connection(False)
            raise CircuitBreakerOpenError(f"Circuit breaker is OPEN for peer {peer_id}")
        link: Link | None = None

        def on_closed(_connection: object) -> None:
            if link is None or peer is None:
                return
            if link.stable_timer is not None:
                link.stable_timer.cancel()
            if peer.link is link:  # otherwise the pool itself has closed the connection
                self._background_tasks.spawn(self._on_lost(peer, link, link.websocket.error))

        try:
            connection = await open_websocket(
                config.endpoint_url,
                max_message_bytes=self._options.max_message_bytes,
                timeout=config.connection_timeout,
                on_closed=on_closed,
                **redial.options,
            )
        except BaseException as error:
            await _record_failure(breaker, metrics, error)
            raise
        peer = self._peers_by_id.get(peer_id)
        if peer is None or not peer.wants_connection_to(config.endpoint_url):
            connection.abort()
            await breaker.record_completion()
            if peer is None or peer.config is None:
                raise PeerNotRegisteredError(f"Peer {peer_id} was unregistered while connecting")
            text = f"Peer {peer_id} was disconnected, changed its URL, or connected to us meanwhile"
            raise (await import_errors()).PeerDisconnected(text)
        link = peer.new_link(connection, redial)
        link.stable_timer = asyncio.get_running_loop().call_later(STABLE_AFTER_S, link.mark_stable, breaker)
        try:
            if redial.rejected:  # this server's handshake proves nothing, so only a stable connection is a success
                await breaker.record_completion()
                peer = self._peer_table.ensure(peer_id)
            await self._attach(peer, link, None if redial.rejected else breaker)
        finally:
            if connection.closed:
                on_closed(connection)

    async def _read_loop(self, peer: Peer) -> None:
        """Pass messages to the peer's handler. One task serves all its connections, so that messages stay in order."""
        task = asyncio.current_task()
        _reader.set(task)
        try:
            while peer.needs_reader():
                try:
                    await self.receive_message(peer.id)
                except Exception as error:
                    _log_error(logging.ERROR, "Handler of %s", peer.id, error)
        finally:
            if peer.reader_task is task:
                peer.reader_task = None
                self._peer_table.remove_if_empty(peer)

    async def _reconnect_loop(self, peer_id: str) -> None:
        """Reconnect with back-off, which continues across connections that end within `STABLE_AFTER_S`."""
        peer = self._peer_table.ensure(peer_id)
        task = asyncio.current_task()
        try:
            await self._reconnect(peer, peer.redial or Redial())
        finally:
            if peer.reconnect_task is task:
                peer.reconnect_task = None
            self._peer_table.remove_if_empty(peer)

    async def _reconnect(self, peer: Peer, redial: Redial) -> None:
        while peer.config is not None and redial.attempts < peer.config.max_reconnect_attempts:
            if not self.is_connected(peer.id):
                self._peer_table.set_state(peer, WebSocketState.RECONNECTING)
            interval = peer.config.reconnect_interval
            random = self._options.random
            await asyncio.sleep(
                backoff_delay(redial.delays, interval, MAX_RECONNECT_DELAY_S, jitter=RECONNECT_JITTER, random=random)
            )
            if self.is_connected(peer.id):  # the peer has connected to us
                return
            redial.delays += 1
            attempt = redial.attempts = redial.attempts + 1
            metrics = peer.metrics
            try:
                await self._dial(peer.id, redial)
            except PeerNotRegisteredError:
                return
            except Exception as error:
                _log_error(logging.INFO, f"Attempt {attempt} to reconnect to %s", peer.id, error, attempts=attempt)
            else:
                if metrics is not None:
                    metrics.record_reconnection()
                if self.is_connected(peer.id):  # the connection may have been lost again during the flush
                    logger.info("Reconnected to %s", peer.id, extra={"peer_id": peer.id})
                    return
        if peer.config is not None and not self.is_connected(peer.id):
            extra = {"peer_id": peer.id, "attempts": redial.attempts}
            logger.error("Gave up reconnecting to %s after %d attempts", peer.id, redial.attempts, extra=extra)
            self._peer_table.set_state(peer, WebSocketState.ERROR)

    # -- messages

    async def send_message(self, peer_id: str, message: dict) -> bool:  # type: ignore[type-arg]
        """Send a message to a peer.

        Returns
        -------
        bool
            True if the message was sent. False if the peer is not connected or its socket failed. A pool with
            `max_queued_per_peer` then queues a copy, if the peer is registered or the pool has `queue_unknown_peers`.

        Raises
        ------
        RateLimitExceeded
            The message would exceed `max_messages_per_minute`. Only messages that were sent count towards that limit.
        TypeError, ValueError
            The message cannot be encoded as JSON.
        """
        window = None
        priority = LIVE
        sent = False
        try:
            while not sent:  # after a failure, another connection may have replaced the failed one
                peer = self._peers_by_id.get(peer_id)
                if peer is not None and peer.queue is not None:
                    await peer.queue.wait_for_flush(priority)
                    peer = self._peers_by_id.get(peer_id)
                if peer is None or (link := peer.live_link()) is None:
                    self._enqueue(peer_id, peer, message)
                    break
                if priority == LIVE:
                    window = peer.count_against_rate(message)
                sent = await self._deliver(peer, link, message)
                priority = FAILED  # a retry goes ahead of newer messages, and is not counted again
        finally:
            if window is not None and not sent:
                window.refund()
        return sent

    def _enqueue(self, peer_id: str, peer: Peer | None, message: Message | Broadcast) -> None:
        """Queue a copy of a message, unless it is a ping or the pool queues nothing for this id."""
        if type(message) is Heartbeat or self._options.max_queued_per_peer == 0:
            return
        if (peer and peer.config) or self._options.queue_unknown_peers:
            copy = _core.snapshot(_unwrapped(message))
            peer = peer or self._peer_table.ensure(peer_id)
            peer.ensure_queue().put(copy)
            self._peer_table.mark_used(peer)

    async def _deliver(self, peer: Peer, link: Link, message: Message | Broadcast) -> bool:
        """Send over this connection, and return False if its socket failed. Raises if the message is not JSON."""
        try:
            if type(message) is Broadcast:
                await message.send_to(link.websocket)
            else:
                await link.websocket.send_json(message)
        except Exception as error:
            if isinstance(error, _JSON_ERRORS) and not _is_json(_unwrapped(message)):
                raise
            await self._on_lost(peer, link, error)
            return False
        link.last_traffic = self._options.clock()
        if (metrics := self._peers_by_id.get(peer.id, peer).metrics) is not None:
            metrics.record_message()
        return True

    async def _flush(self, peer: Peer, link: Link, old_flush: list[asyncio.Task[None]]) -> None:
        """Send the queued messages. Each stays queued until it is sent, because the connection may be replaced."""
        await wait_for_tasks(old_flush)  # the previous connection may just have sent the oldest message
        while peer.link is link and (queue := peer.queue) is not None and (item := queue.oldest()) is not None:
            try:
                if not await self._deliver(peer, link, item[1]):
                    return
            except _JSON_ERRORS as error:
                text = "A queued message to %s is not JSON, dropped: %s"
                logger.warning(text, peer.id, error, extra={"peer_id": peer.id})
                queue.dropped += 1
            queue.remove_sent(item)

    async def broadcast(
        self,
        message: dict,  # type: ignore[type-arg]
        exclude: Optional[str] = None,  # noqa: UP045
    ) -> dict[str, bool]:
        """Send a message to all connected peers at the same time, except the peer with the id `exclude`.

        The result is a dict from each peer's id to whether the message was sent. If `send_message` raises an error for
        a peer, that peer's value is False. If one of the sends is cancelled, the broadcast is cancelled too.
        """
        peers = [peer_id for peer_id in self._peer_table.with_socket if peer_id != exclude]
        # An override of `send_message` needs the message itself, and may change it for each peer.
        shared = Broadcast(message) if is_method_from(self.send_message, __name__) else message
        return await send_to_all(self.send_message, peers, shared)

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

        Raises
        ------
        RuntimeError
            The connection has `discard_replies`, so no message would ever be received.
        """
        peer = self._peers_by_id.get(peer_id)
        if peer is None or (link := peer.link_to_read() if peer.unread_links else peer.live_link()) is None:
            return None
        if link.discards_replies:
            raise RuntimeError(f"Cannot receive from peer {peer_id}, which has discard_replies=True")
        if not peer.has_receiver:
            peer.has_receiver = True
            apply_reply_policy(peer)
        websocket = link.websocket
        failure: Exception
        for _ in range(_MAX_UNREADABLE_IN_A_ROW):
            try:
                data = await websocket.receive_json()
            except (ValueError, KeyError, RecursionError) as error:
                logger.warning("Unreadable message from %s: %s", peer_id, error, extra={"peer_id": peer_id})
                failure = error.with_traceback(None)  # a cycle through this frame would keep the message in memory
                continue
            except Exception as error:
                _log_error(logging.INFO, "WebSocket of %s ended", peer_id, error)
                failure = error
                break
            peer = self._peers_by_id.get(peer_id, peer)
            peer.record_received(link, data)
            if peer.handler is not None:
                await peer.handler(data)
            return data  # type: ignore[no-any-return]
        if link.redial is not None:
            await self._on_lost(peer, link, failure)
        elif peer.websocket is websocket:
            link.dropped_by_pool = True
            await self.disconnect(peer_id)
        return None

    # -- heartbeats and idle connections

    async def _cleanup_loop(self) -> None:
        """Every 60 s, log the losses of the queues, and disconnect the peers without traffic for `idle_timeout`."""
        while True:
            await asyncio.sleep(CLEANUP_INTERVAL_S)
            for queue in self._message_queues.copy().values():
                queue.log_losses()
            idle = {peer.id: link for peer in list(self._peer_table.with_socket.values()) if (link := peer.idle_link())}
            for peer_id, link in idle.items():
                logger.warning("No traffic on the WebSocket of %s: disconnecting", peer_id, extra={"peer_id": peer_id})
                link.dropped_by_pool = True
            results = await asyncio.gather(*(self.disconnect(peer_id) for peer_id in idle), return_exceptions=True)
            for result in results:
                if isinstance(result, Exception):
                    logger.error("Cleaning up WebSockets: %s: %s", type(result).__name__, result)

    async def _heartbeat_loop(self, peer_id: str) -> None:
        """Ping a peer every `heartbeat_interval` seconds for as long as its present connection lasts."""
        if (peer := self._peers_by_id.get(peer_id)) is None or (link := peer.live_link()) is None:
            return
        while peer.heartbeat_interval > 0:
            await asyncio.sleep(peer.heartbeat_interval)
            if peer.live_link() is not link:
                return
            try:
                await (self._ping_by_message if link.redial is None else self._ping_by_frame)(peer, link)
            except Exception as error:
                _log_error(logging.WARNING, "Heartbeat to %s", peer_id, error)

    async def _ping_by_message(self, peer: Peer, link: Link) -> None:
        """Ping over an accepted socket. The round trip is measured when the pong is received."""
        timestamp = datetime.now(UTC).isoformat()
        link.record_ping(timestamp, self._options.clock())
        if await self.send_message(peer.id, Heartbeat(type="ping", timestamp=timestamp)) and peer.metrics is not None:
            peer.metrics.last_heartbeat = time.time()

    async def _ping_by_frame(self, peer: Peer, link: Link) -> None:
        """Ping over an outgoing connection, which is lost if the pong does not arrive within `connection_timeout`."""
        received = peer.received
        still_reads = link.websocket.watch_sending()
        try:
            seconds = await asyncio.wait_for(link.websocket.ping(), peer.timeout)
        except Exception as error:
            # The pong may be behind messages that a slow handler has not read, or the ping behind a backlog of ours.
            if peer.received != received:
                return
            if link.websocket.reading_paused:
                warn_if_abandoned(peer, link)
            elif not still_reads():
                await self._on_lost(peer, link, error)
            return
        link.last_traffic = self._options.clock()
        if peer.metrics is not None:
            peer.metrics.record_heartbeat(seconds * 1000.0)


async def _record_failure(
    breaker: CircuitBreaker | None, metrics: WebSocketMetrics | None, error: BaseException
) -> None:
    """Count a failed connection. A cancellation is no failure, and only frees the breaker's slot."""
    failed = isinstance(error, Exception)
    if failed and metrics is not None:
        metrics.record_connection(False)
    if breaker is not None:
        await (breaker.record_failure() if failed else breaker.record_completion())


def _log_error(level: int, text: str, peer_id: str, error: Exception, **extra: object) -> None:
    """Log `text`, which has a placeholder for the peer's id, followed by the error."""
    extra["peer_id"] = peer_id
    logger.log(level, f"{text}: %s: %s", peer_id, type(error).__name__, error, extra=extra, stacklevel=2)


def _unwrapped(message: Message | Broadcast) -> Message:
    return message.message if isinstance(message, Broadcast) else message


def _is_json(message: Any) -> bool:
    """Return whether a message can be serialized. If not, a failed send is not the socket's fault."""
    try:
        json.dumps(message)
    except _JSON_ERRORS:
        return False
    return True
