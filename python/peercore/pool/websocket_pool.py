"""v1.2's `WebSocketConnectionPool`: messages to and from peers over WebSockets, accepted or opened by this side."""

from __future__ import annotations

import asyncio
import random as random_module
import time
from collections.abc import Callable, Sequence
from ssl import SSLContext
from typing import Any, Optional

from peercore.base.logs import get_logger
from peercore.pool import websocket_flush, websocket_outgoing, websocket_upkeep
from peercore.pool.config import WebSocketState
from peercore.pool.websocket_link import FAILED, Heartbeat, Link, cancel, goes_on, running_loop
from peercore.pool.websocket_opening import Headers
from peercore.pool.websocket_options import DEFAULT_MESSAGES_PER_MINUTE, WebSocketPoolOptions, checked
from peercore.pool.websocket_rate import RateWindow
from peercore.pool.websocket_tables import PeerTables
from peercore.ratelimit.errors import RateLimitExceeded

logger = get_logger("services.connection_pool")

_UNREADABLE_IN_A_ROW = 16
# How long `stop` lets handlers and closing sockets end by themselves.
STOP_TIMEOUT_S = 10.0


class WebSocketConnectionPool(PeerTables):
    """Peers by id, each with at most one WebSocket, its queue of messages for later, breaker and metrics.

    A websocket is a FastAPI or Starlette `WebSocket`, or any object with async `accept()`, `close()`,
    `send_json(obj)` and `receive_json()`; `connect` opens one to a peer's `endpoint_url`.

    default_reconnect_interval: seconds (float) before the first try to reconnect, doubled by each that fails.
    default_max_reconnect_attempts: int. default_heartbeat_interval: seconds (float) between pings; 0 or less: none.
    max_messages_per_minute: live messages to one peer within any 60 s, where `register_peer` says nothing; None: no
    limit. flush_on_accept: send what waits as soon as the peer is connected, outside that limit.
    max_queued_per_peer: messages that wait for one peer (None: no bound), the oldest makes room; queue_ttl: seconds
    (float, None: for ever) that one is worth sending. queue_unknown_peers: also keep messages to ids that were never
    registered. ignore_unknown_options: let `register_peer` pass over keywords that it does not know.
    idle_timeout: seconds without traffic in either direction after which the cleanup disconnects a peer.
    max_message_bytes: largest message taken on connections that `connect` opened.
    clock: callable returning monotonic seconds, for the breakers as well. random: callable returning a float in
    [0, 1), for the jitter.
    compat: "v1.2" for no flush, no bound, no limit, queues for unknown peers, and v1.2's half-open admission.

    Used from one event loop at a time, without a lock across I/O: a slow peer holds up nobody else. After `stop` it can
    be used again, on another loop too. What was queued arrives at least once: a send that fails half-way is repeated.
    Raises ValueError and TypeError for options out of range. Source: contract connection_pool, sections 5 to 8.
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
        super().__init__(options)
        self.default_reconnect_interval = default_reconnect_interval
        self.default_max_reconnect_attempts = default_max_reconnect_attempts
        self.default_heartbeat_interval = default_heartbeat_interval
        self._cleanup_task: asyncio.Task[None] | None = None
        self._loop_lock: asyncio.Lock | None = None

    @property
    def _lock(self) -> asyncio.Lock:
        """v1.2's lock; nothing here waits for it (fault F22)."""
        if self._loop_lock is None:
            self._loop_lock = asyncio.Lock()
        return self._loop_lock

    # -- life

    async def start(self) -> None:
        """Begin the cleanup: every 60 s, connections without traffic for `idle_timeout` are closed. Can be repeated."""
        if not goes_on(self._cleanup_task):
            cancel(self._cleanup_task)
            self._cleanup_task = asyncio.create_task(websocket_upkeep.clean_up(self))
            logger.info("WebSocket connection pool started")

    async def stop(self) -> None:
        """End all tasks, close all sockets, forget all peers and what was queued; then start and use it again.

        Handlers that the pool reads for (`connect`) may end what they are at; after 10 s they are cancelled.
        """
        tasks = [self._cleanup_task, *self._heartbeat_tasks.values(), *self._reconnect_tasks.values()]
        self._cleanup_task = None
        awaited = cancel(*tasks)
        for peer_id in [*self._connections, *self._configs]:
            self.unregister_peer(peer_id)
        for table in (self._states, self._message_queues, self._message_counters, self._unregistered_ids):
            table.clear()
        self._close_left_links()
        self._background_tasks -= {websocket_outgoing.reader.get()}  # which waits for us, if a handler stops the pool
        await _settled([*awaited, *self._background_tasks], STOP_TIMEOUT_S)
        await _settled(cancel(*self._background_tasks))
        logger.info("WebSocket connection pool stopped")

    # -- connections

    async def accept_connection(self, peer_id: str, websocket: Any) -> bool:
        """Accept a peer's socket, in place of the one it had, and send what waits for it; False if refused.

        Refused, without a call to the socket: the peer's breaker is open. Ids that are not registered are accepted
        too, without breaker, metrics and heartbeat. What `accept()` raises is raised here; the connection that was
        there stays then (fault F21). False as well when the socket died while the queue went out.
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
            if breaker is not None:  # the admission is given back whatever happened (fault F14)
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
        """Open a connection to a peer's `endpoint_url` and keep it: when it is lost, it is opened again.

        headers, subprotocols, ssl: see `open_websocket`; used for every attempt. Reconnecting takes up to
        `max_reconnect_attempts`, with back-off and jitter from `reconnect_interval` on (state RECONNECTING, in the end
        ERROR); what is sent meanwhile waits in the queue. A connection that ends within 5 s does not end the back-off,
        and counts as a failed attempt unless it brought messages and no close code that refuses. With a message handler
        that was registered before, messages are read and given to it without `receive_message`. Pings of the protocol
        measure the latency. permessage-deflate is not offered.

        Returns when connected, in place of a connection that was there, which stays if this fails. Raises, without
        trying again: PeerNotRegisteredError, CircuitBreakerOpenError, ValueError for a URL or header that may not be
        sent, kinds of aiohttp.ClientError for what fails on the way within `connection_timeout`, or if `disconnect` was
        called meanwhile.
        """
        options = {"headers": headers, "subprotocols": subprotocols, "ssl": ssl}
        cancel(self._reconnect_tasks.pop(peer_id, None))
        await websocket_outgoing.connect(self, peer_id, options)

    async def disconnect(self, peer_id: str, websocket: Any = None) -> None:
        """Close a peer's connection and end its heartbeat and reconnecting; unknown ids are fine.

        websocket: end only this connection, if it is still the peer's. A handler that was refused, or whose socket has
        been replaced, leaves the other alone then (fault F23), and a `connect` that is under way goes on. Returns when
        the socket is closed, or did not close in time.
        """
        if websocket is not None and self._connections.get(peer_id) is not websocket:
            return
        link = self._links.get(peer_id)
        if websocket is None and not (link is not None and link.given_up):
            cancel(self._reconnect_tasks.pop(peer_id, None))
            self._reopen.pop(peer_id, None)  # for a `connect` that is under way
        self._unread.pop(peer_id, None)
        closing = self._detach(peer_id)
        self._states[peer_id] = WebSocketState.DISCONNECTED
        self._bound_unregistered(peer_id)
        if closing is not None:
            await _settled([closing])

    async def _attach(self, peer_id: str, link: Link, breaker: Any) -> bool:
        """Make an open socket the peer's connection: state, metrics, heartbeat, then what waits for it."""
        old = self._links.pop(peer_id, None)
        cancel(self._heartbeat_tasks.pop(peer_id, None))
        if old is not None:
            self._keep_unread(peer_id, old)
        self._connections[peer_id], self._links[peer_id] = link.websocket, link
        self._states[peer_id] = WebSocketState.CONNECTED
        self._bound_unregistered(peer_id)
        metrics, config = self._metrics.get(peer_id), self._configs.get(peer_id)
        if metrics is not None:
            metrics.record_connection(True)
        if config is not None and config.heartbeat_interval > 0:
            self._heartbeat_tasks[peer_id] = asyncio.create_task(self._heartbeat_loop(peer_id))
        websocket_outgoing.read_on(self, peer_id)
        before = None if old is None else old.flushing
        if self._options.flush_on_accept and (before is not None or self._message_queues.get(peer_id)):
            websocket_flush.begin(self, peer_id, link, before)
        if breaker is not None:
            await breaker.record_success()
            await breaker.record_completion()  # v1.2's breaker frees its slot only so
        self._close_left_links()
        if old is not None and old.websocket is not link.websocket:
            self._close(old, peer_id)  # not waited for: if its network is lost, nobody answers
        await websocket_flush.finished(self, peer_id, link)
        return self._connections.get(peer_id) is link.websocket

    async def _lost(self, peer_id: str, link: Link, error: Exception) -> None:
        """A socket failed: it is no longer the peer's connection (fault F24)."""
        if self._links.get(peer_id) is not link:
            return
        logger.warning(
            "WebSocket of %s failed: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id}
        )
        self._detach(peer_id)
        self._keep_unread(peer_id, link)
        self._states[peer_id] = WebSocketState.DISCONNECTED
        self._bound_unregistered(peer_id)
        failed = websocket_outgoing.note_loss(self, peer_id, link, error)
        if link.reopen is not None:
            websocket_outgoing.reconnect_soon(self, peer_id, link.reopen)
        if not failed:
            return
        metrics, breaker = self._metrics.get(peer_id), self._circuit_breakers.get(peer_id)
        if metrics is not None:
            metrics.record_connection(False)
        if breaker is not None:
            await breaker.record_failure()

    def _close_left_links(self) -> None:
        links, self._links_to_close = self._links_to_close, []
        for link in links:
            link.loop = running_loop()
            self._close(link, "")

    # -- messages

    async def send_message(self, peer_id: str, message: dict) -> bool:  # type: ignore[type-arg]
        """Send a message (dict) to a peer; True when it went out.

        False: it waits in the peer's queue, as a copy, because the peer is not connected or its socket failed; nothing
        is kept for an id that is not registered (fault F5). Raises RateLimitExceeded beyond the peer's
        `max_messages_per_minute`, which counts only what is really sent; TypeError or ValueError for a message that is
        not JSON.
        """
        link = await websocket_flush.ready(self, peer_id)
        if link is None:
            websocket_flush.keep(self, peer_id, message)
            return False
        window, sent = self._take_turn(peer_id, message), False
        try:
            while link is not None and not sent:  # if it fails, another may have taken its place
                sent = await websocket_flush.deliver(self, peer_id, link, message)
                link = None if sent else await websocket_flush.ready(self, peer_id, FAILED)
        finally:
            if window is not None and not sent:
                window.give_back()
        if not sent:
            websocket_flush.keep(self, peer_id, message)
        return sent

    def _take_turn(self, peer_id: str, message: dict[str, Any]) -> RateWindow | None:
        """Count a live message; where it was counted. None without a limit. Raises RateLimitExceeded."""
        config = self._configs.get(peer_id)
        limit = self._options.max_messages_per_minute if config is None else config.max_messages_per_minute
        if limit is None or type(message) is Heartbeat:
            return None
        window = self._message_counters[peer_id]
        if not window.take(limit):
            raise RateLimitExceeded(f"Rate limit exceeded for peer {peer_id}: {limit} messages per minute")
        return window

    async def broadcast(
        self,
        message: dict,  # type: ignore[type-arg]
        exclude: Optional[str] = None,  # noqa: UP045
    ) -> dict[str, bool]:
        """`send_message` to all connections but `exclude`, at the same time; id -> whether it went out, in their order.

        An error with one peer is False for it. A cancelled send cancels the broadcast (fault F36).
        """
        peers = [peer_id for peer_id in self._connections if peer_id != exclude]
        results = await asyncio.gather(*(self.send_message(each, message) for each in peers), return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException) and not isinstance(result, Exception):
                raise result
        return {peer_id: result is True for peer_id, result in zip(peers, results, strict=True)}

    async def receive_message(self, peer_id: str) -> Optional[dict]:  # type: ignore[type-arg] # noqa: UP045
        """Wait for a peer's next message, give it to the peer's handler, return it (dict).

        None: not connected, or no longer, because the socket was closed or failed. What came before a connection of
        `connect` was lost can still be received, until `disconnect`. A message that is no JSON is passed over; after
        16 in a row the peer is disconnected. What the handler raises is raised here (fault F25). On a connection of
        `connect`, calls at the same time get a message each in turn; so does the pool, which reads for a handler.
        """
        link, failure = self._source(peer_id), Exception()
        if link is None:
            return None
        websocket = link.websocket
        for _ in range(_UNREADABLE_IN_A_ROW):
            try:
                data = await websocket.receive_json()
            except (ValueError, KeyError) as error:
                logger.warning("Unreadable message from %s: %s", peer_id, error, extra={"peer_id": peer_id})
                failure = error
                continue
            except Exception as error:
                logger.info(
                    "WebSocket of %s ended: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id}
                )
                failure = error
                break
            await self._take_in(peer_id, link, data)
            return data  # type: ignore[no-any-return]
        if link.reopen is not None:
            await self._lost(peer_id, link, failure)
        elif self._connections.get(peer_id) is websocket:
            link.given_up = True
            await self.disconnect(peer_id)
        return None

    async def _take_in(self, peer_id: str, link: Link, data: Any) -> None:
        metrics, handler = self._metrics.get(peer_id), self._message_handlers.get(peer_id)
        link.last_traffic = self._options.clock()
        if metrics is not None:
            metrics.record_message(sent=False)
        round_trip = link.round_trip(data, link.last_traffic)
        if round_trip is not None and metrics is not None:
            metrics.record_heartbeat(round_trip * 1000.0)
        if handler is not None:
            await handler(data)

    async def _heartbeat_loop(self, peer_id: str) -> None:
        """Send ``{"type": "ping", "timestamp": <ISO-8601 UTC>}`` every `heartbeat_interval`, as long as it lasts."""
        await websocket_upkeep.beat(self, peer_id)

    async def _reconnect_loop(self, peer_id: str) -> None:
        """Reconnect to a peer that `connect` had connected; in the end the state is CONNECTED or ERROR."""
        await websocket_outgoing.reconnect(self, peer_id)


# To those who look, v1.2's methods are this class's own (general contract, G10).
for _name, _method in vars(PeerTables).items():
    if not _name.startswith("_"):
        _method.__qualname__ = f"{WebSocketConnectionPool.__name__}.{_name}"
del _name, _method


async def _settled(tasks: list[asyncio.Task[None]], timeout: float | None = None) -> None:
    """Wait until the tasks of this loop have ended, whatever comes of them, or `timeout` seconds have passed."""
    here = asyncio.get_running_loop()
    own = [task for task in tasks if task.get_loop() is here]
    if own:
        await asyncio.wait(own, timeout=timeout)
