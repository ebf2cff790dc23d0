"""Everything that the WebSocket pool knows about one peer.

State         Meaning                              Next state
------------  -----------------------------------  ------------------------------------------------------------------
None          There has been no connection yet.
CONNECTING    `connect` makes its first attempt.   DISCONNECTED if the attempt fails.
CONNECTED     Messages are sent, and not queued.   If the socket fails: RECONNECTING if it is outgoing, or DISCONNECTED.
RECONNECTING  `reconnect_task` waits or dials.     ERROR after `max_reconnect_attempts`.
DISCONNECTED  The connection has ended.            RECONNECTING if an earlier `reconnect_task` is still running.
ERROR         The pool has given up reconnecting.

From any state, a new socket leads to CONNECTED, `disconnect` to DISCONNECTED, and `unregister_peer` to None. `connect`
leads to CONNECTING, unless the peer is connected. Only a connected peer has a `websocket`, a `link` and a heartbeat.
These rules are not asserted, because v1.2's callers can write any single field through its maps.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.pool.breaker import CircuitBreaker
from peercore.pool.config import WebSocketConnectionConfig, WebSocketMetrics, WebSocketState
from peercore.pool.failure_log import logger
from peercore.pool.websocket.link import Heartbeat, Link, Redial, cancel, running_loop
from peercore.pool.websocket.offline import Message, OfflineMessages
from peercore.pool.websocket.options import WebSocketPoolOptions
from peercore.pool.websocket.rate import RateWindow
from peercore.ratelimit.errors import PeerRateLimitExceeded

MessageHandler = Callable[[Message], Awaitable[Any]]

# Closed connections per peer that are kept for their unread messages; the oldest is dropped.
MAX_UNREAD_CONNECTIONS = 8
# Looking up an enum member is slow.
CONNECTED = WebSocketState.CONNECTED
DISCONNECTED = WebSocketState.DISCONNECTED


@dataclass(slots=True, eq=False, repr=False)
class Peer:
    """A peer's registration, connection, messages and tasks. A peer is registered if it has a `config`."""

    id: str
    options: WebSocketPoolOptions

    config: WebSocketConnectionConfig | None = None
    breaker: CircuitBreaker | None = None
    metrics: WebSocketMetrics | None = None
    handler: MessageHandler | None = None
    discard_replies: bool = False

    state: WebSocketState | None = None  # changed by `PeerTable.set_state`
    websocket: Any = None  # the link's socket, unless a caller has just written another into `_connections`
    link: Link | None = None
    redial: Redial | None = None  # set from `connect` until `disconnect`

    queue: OfflineMessages | None = None
    rate: RateWindow | None = None
    unread_links: tuple[Link, ...] = ()  # closed connections that still have messages, oldest first
    has_receiver: bool = False  # `receive_message` has been called, by the application or for the handler

    heartbeat_task: asyncio.Task[None] | None = None
    reconnect_task: asyncio.Task[None] | None = None
    reader_task: asyncio.Task[None] | None = None  # calls the handler for outgoing connections

    def is_empty(self) -> bool:
        """Return whether there is nothing to remember about the peer."""
        return not (
            (self.config or self.breaker or self.metrics or self.handler)
            or (self.state or self.websocket is not None or self.link)
            or (self.queue is not None or self.rate is not None)
            or (self.heartbeat_task or self.reconnect_task or self.reader_task)
        )

    def unregister(self) -> None:
        """Drop the registration. A reader stays until its handler returns, so that no second reader overtakes it."""
        self.config = self.breaker = self.metrics = self.handler = self.rate = None
        self.unread_links = ()
        self.discard_replies = self.has_receiver = False
        self.stop_dialing()
        if self.reader_task is not None and self.reader_task.get_loop().is_closed():
            self.reader_task = None

    # -- the connection

    @property
    def timeout(self) -> float:
        """The seconds that the pool waits for a pong, for a flush, or for a socket to close."""
        return (self.config or WebSocketConnectionConfig).connection_timeout

    @property
    def heartbeat_interval(self) -> float:
        """The seconds between pings. The peer gets none unless this is positive."""
        return 0 if self.config is None else self.config.heartbeat_interval or 0

    def new_link(self, websocket: Any, redial: Redial | None = None) -> Link:
        """Return a link for a socket of this peer."""
        return Link(websocket, running_loop(), self.options.clock(), self.received, redial)

    def live_link(self) -> Link | None:
        """Return the link of a connected peer. A socket that a caller wrote into `_connections` gets its link here."""
        if self.websocket is None or self.state is not CONNECTED:
            return None
        if self.link is None or self.link.websocket is not self.websocket:
            self.link = self.new_link(self.websocket)
        return self.link

    def detach(self) -> Link | None:
        """Remove the connection and end its heartbeat. Return the link, which the caller has to close."""
        link = self.link or (None if self.websocket is None else self.new_link(self.websocket))
        cancel(self.heartbeat_task)
        self.websocket = self.link = self.heartbeat_task = None
        if self.config is None:
            self.rate = None
        return link

    def stop_dialing(self) -> None:
        """Stop reconnecting, and make a `connect` in progress fail."""
        if self.reconnect_task is not None:
            cancel(self.reconnect_task)
        self.reconnect_task = self.redial = None

    def wants_connection_to(self, url: str) -> bool:
        """Return whether the connection that the calling task has just opened is still wanted."""
        superseded = self.reconnect_task is asyncio.current_task() and self.state is CONNECTED
        return self.config is not None and self.config.endpoint_url == url and bool(self.redial) and not superseded

    def idle_link(self) -> Link | None:
        """Return the live link if nothing was sent or received for `idle_timeout`."""
        if (link := self.live_link()) is None:
            return None
        now = self.options.clock()
        if self.received != link.received:  # a caller that reads the socket itself shows only in the metrics
            link.received = self.received
            link.last_traffic = now
        return link if now - link.last_traffic > self.options.idle_timeout else None

    # -- sending

    def ensure_queue(self) -> OfflineMessages:
        """Return the queue, which is created at its first use."""
        if self.queue is None:
            options = self.options
            self.queue = OfflineMessages(self.id, options.max_queued_per_peer, options.queue_ttl, options.clock)
        return self.queue

    def ensure_rate(self) -> RateWindow:
        """Return the rate window, which is created at its first use."""
        if self.rate is None:
            self.rate = RateWindow(self.options.clock)
        return self.rate

    def count_against_rate(self, message: Message) -> RateWindow | None:
        """Count a live message and return its window, or None without a limit. Raises RateLimitExceeded."""
        limit = (self.config or self.options).max_messages_per_minute
        if limit is None or type(message) is Heartbeat:
            return None
        if not self.ensure_rate().try_acquire(limit):
            text = f"Rate limit exceeded for peer {self.id}: {limit} messages per minute"
            raise unsent.mark(PeerRateLimitExceeded(text), Unsent.SATURATED)
        return self.rate

    # -- receiving

    @property
    def received(self) -> int:
        """The number of received messages in the metrics."""
        return 0 if self.metrics is None else self.metrics.messages_received

    def keep_unread(self, link: Link) -> None:
        """Keep a closed connection if it has unread messages."""
        if not link.has_unread:
            return
        self.unread_links = (*self.unread_links, link)
        if len(self.unread_links) > MAX_UNREAD_CONNECTIONS:
            if self.unread_links[0].has_unread:
                text = "Dropped the unread messages of the oldest of %d closed WebSockets of %s"
                logger.warning(text, len(self.unread_links), self.id, extra={"peer_id": self.id})
            self.unread_links = self.unread_links[1:]

    def link_to_read(self) -> Link | None:
        """Return the connection that the next message comes from."""
        while self.unread_links and not self.unread_links[0].has_unread:
            self.unread_links = self.unread_links[1:]
        return self.unread_links[0] if self.unread_links else self.live_link()

    def needs_reader(self) -> bool:
        """Return whether the pool receives for the handler, which it does only on outgoing connections."""
        if self.handler is None or (link := self.link_to_read()) is None:
            return False
        return link.redial is not None and not link.discards_replies

    def record_received(self, link: Link, message: Any) -> None:
        """Count a received message, and measure the round trip if it is a pong."""
        link.last_traffic = now = self.options.clock()
        round_trip = link.round_trip(message, now) if link.pings else None
        if self.metrics is not None:
            self.metrics.record_message(False)
            if round_trip is not None:
                self.metrics.record_heartbeat(round_trip * 1000.0)
