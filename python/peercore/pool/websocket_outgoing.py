"""Connections that the WebSocket pool opens itself, and opens again when they are lost (fault F26)."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from peercore.logs import get_logger
from peercore.pool.config import WebSocketState
from peercore.pool.refusals import CircuitBreakerOpenError, PeerNotRegisteredError
from peercore.pool.websocket_link import Link, goes_on
from peercore.pool.websocket_opening import open_websocket

if TYPE_CHECKING:
    from peercore.pool.websocket_pool import WebSocketConnectionPool

logger = get_logger("services.connection_pool")

LONGEST_DELAY_S = 60.0
JITTER = 0.2
# The task that gives a peer's messages to its handler: known there, and in tasks that the handler makes.
reader: ContextVar[asyncio.Task[None] | None] = ContextVar("reader", default=None)
# Close codes that say nothing against the peer: it was done, or goes away.
ORDERLY = {1000, 1001}


async def connect(pool: WebSocketConnectionPool, peer_id: str, options: dict[str, Any]) -> None:
    """Open the peer's connection once. Raises what goes wrong; the connection that the peer has lives on then."""
    if peer_id not in pool._configs:
        raise PeerNotRegisteredError(f"Peer {peer_id} not registered")
    pool._reopen[peer_id] = options
    if pool._link(peer_id) is None:
        pool._states[peer_id] = WebSocketState.CONNECTING
    try:
        await _open(pool, peer_id, options)
    finally:
        if pool._states.get(peer_id) == WebSocketState.CONNECTING:
            pool._states[peer_id] = WebSocketState.DISCONNECTED


async def _open(pool: WebSocketConnectionPool, peer_id: str, options: dict[str, Any]) -> None:
    config, breaker, metrics = pool._configs[peer_id], pool._circuit_breakers[peer_id], pool._metrics[peer_id]
    if not await breaker.can_execute():
        metrics.record_connection(False)
        raise CircuitBreakerOpenError(f"Circuit breaker is OPEN for peer {peer_id}")
    on_closed = _OnClosed(pool, peer_id)
    try:
        connection = await open_websocket(
            config.endpoint_url,
            max_message_bytes=pool._options.max_message_bytes,
            timeout=config.connection_timeout,
            on_closed=on_closed,
            **options,
        )
    except BaseException as error:
        failed = isinstance(error, Exception)
        if failed:
            metrics.record_connection(False)
        await (breaker.record_failure() if failed else breaker.record_completion())
        raise
    now = pool._configs.get(peer_id)
    reconnecting = pool._reconnect_tasks.get(peer_id) is asyncio.current_task()
    wanted = peer_id in pool._reopen and not (reconnecting and pool.is_connected(peer_id))
    if now is None or now.endpoint_url != config.endpoint_url or not wanted:
        connection.abort()
        await breaker.record_completion()
        if now is None:
            raise PeerNotRegisteredError(f"Peer {peer_id} was unregistered while it was connected to")
        from peercore.pool.errors import PeerDisconnected

        raise PeerDisconnected(f"Peer {peer_id} was disconnected, got another URL, or came by itself meanwhile")
    on_closed.link = Link(connection, pool._options.clock(), pool._received(peer_id), reopen=options)
    try:
        await pool._attach(peer_id, on_closed.link, breaker)
    finally:
        if connection.closed:
            on_closed(connection)


class _OnClosed:
    """Called when a connection is over: it is lost to the pool, unless the pool itself has closed it."""

    def __init__(self, pool: WebSocketConnectionPool, peer_id: str) -> None:
        self._pool = pool
        self._peer_id = peer_id
        self.link: Link | None = None

    def __call__(self, connection: Any) -> None:
        link = self.link
        if link is not None and self._pool._links.get(self._peer_id) is link:
            self._pool._spawn(self._pool._lost(self._peer_id, link, connection.error))


def read_on(pool: WebSocketConnectionPool, peer_id: str) -> None:
    """Have a task give what comes to the peer's handler, if it has one and this side opened the connection."""
    if not goes_on(pool._readers.get(peer_id)) and _reads(pool, peer_id):
        pool._readers[peer_id] = pool._spawn(_read(pool, peer_id))


def _reads(pool: WebSocketConnectionPool, peer_id: str) -> bool:
    link = pool._source(peer_id)
    return link is not None and link.reopen is not None and peer_id in pool._message_handlers


async def _read(pool: WebSocketConnectionPool, peer_id: str) -> None:
    """One task for all connections of a peer, so that its messages stay in order. What the handler raises is logged."""
    task = asyncio.current_task()
    reader.set(task)
    try:
        while _reads(pool, peer_id):
            try:
                await pool.receive_message(peer_id)
            except Exception as error:
                logger.error("Handler of %s: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id})
    finally:
        if pool._readers.get(peer_id) is task:
            del pool._readers[peer_id]


def reconnect_soon(pool: WebSocketConnectionPool, peer_id: str, options: dict[str, Any]) -> None:
    """Begin to reconnect to a peer whose connection was lost, unless that goes on already."""
    if peer_id in pool._configs and not goes_on(pool._reconnect_tasks.get(peer_id)):
        pool._reopen[peer_id] = options
        pool._states[peer_id] = WebSocketState.RECONNECTING
        pool._reconnect_tasks[peer_id] = asyncio.create_task(pool._reconnect_loop(peer_id))


async def reconnect(pool: WebSocketConnectionPool, peer_id: str) -> None:
    """Try to connect until it works: `max_reconnect_attempts` times, then the peer's state is ERROR.

    The first delay is `reconnect_interval`, each further one twice the last up to a minute, all with 20 % jitter.
    """
    task = asyncio.current_task()
    try:
        await _reconnect(pool, peer_id)
    finally:
        if pool._reconnect_tasks.get(peer_id) is task:
            del pool._reconnect_tasks[peer_id]


async def _reconnect(pool: WebSocketConnectionPool, peer_id: str) -> None:
    attempt = 0
    while (config := pool._configs.get(peer_id)) is not None and attempt < config.max_reconnect_attempts:
        if not pool.is_connected(peer_id):
            pool._states[peer_id] = WebSocketState.RECONNECTING
        jitter = 1.0 + JITTER * (2.0 * pool._options.random() - 1.0)
        doubled = 2.0 ** min(attempt, 60)  # a float ends at 2**1024
        await asyncio.sleep(min(config.reconnect_interval * doubled, LONGEST_DELAY_S) * jitter)
        if pool.is_connected(peer_id):  # the peer has connected to us
            return
        attempt += 1
        metrics = pool._metrics.get(peer_id)
        try:
            await _open(pool, peer_id, pool._reopen.get(peer_id, {}))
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
            if pool.is_connected(peer_id):  # not lost again while the queue went out
                logger.info("Reconnected to %s", peer_id, extra={"peer_id": peer_id})
                return
    if config is not None and not pool.is_connected(peer_id):
        logger.error(
            "Gave up reconnecting to %s after %d attempts",
            peer_id,
            attempt,
            extra={"peer_id": peer_id, "attempts": attempt},
        )
        pool._states[peer_id] = WebSocketState.ERROR
