"""Connections that the WebSocket pool opens itself, and opens again when they are lost (fault F26)."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from peercore.base.logs import get_logger
from peercore.pool.config import WebSocketState
from peercore.pool.refusals import CircuitBreakerOpenError, PeerNotRegisteredError
from peercore.pool.websocket_link import Link, Reopen, goes_on
from peercore.pool.websocket_opening import open_websocket

if TYPE_CHECKING:
    from peercore.pool.breaker import CircuitBreaker
    from peercore.pool.websocket_pool import WebSocketConnectionPool

logger = get_logger("services.connection_pool")

LONGEST_DELAY_S = 60.0
JITTER = 0.2
STABLE_AFTER_S = 5.0
"""A connection that has lasted so long ends the back-off. Many servers accept first and check the client then."""
# The task that gives a peer's messages to its handler: known there, and in tasks that the handler makes.
reader: ContextVar[asyncio.Task[None] | None] = ContextVar("reader", default=None)
# Close codes that say nothing against the peer: it was done, or goes away.
ORDERLY = {1000, 1001}
# Those that do not mean a refusal when the server has sent messages before: also a broken connection, and a restart.
_NO_REFUSAL = {*ORDERLY, 1005, 1006, 1012}


async def connect(pool: WebSocketConnectionPool, peer_id: str, options: dict[str, Any]) -> None:
    """Open the peer's connection once. Raises what goes wrong; the connection that the peer has lives on then."""
    if peer_id not in pool._configs:
        raise PeerNotRegisteredError(f"Peer {peer_id} not registered")
    reopen = Reopen(options, turned_away=pool._reopen.get(peer_id, Reopen()).turned_away)
    pool._reopen[peer_id] = reopen
    if pool._link(peer_id) is None:
        pool._states[peer_id] = WebSocketState.CONNECTING
    try:
        await _open(pool, peer_id, reopen)
    finally:
        if pool._states.get(peer_id) == WebSocketState.CONNECTING:
            pool._states[peer_id] = WebSocketState.DISCONNECTED


async def _open(pool: WebSocketConnectionPool, peer_id: str, reopen: Reopen) -> None:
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
            **reopen.options,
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
    link = on_closed.link = Link(connection, pool._options.clock(), pool._received(peer_id), reopen=reopen)
    link.probation = asyncio.get_running_loop().call_later(STABLE_AFTER_S, _stable, link, reopen, breaker)
    try:
        if reopen.turned_away:  # this server's handshake proves nothing: it is a success once the connection is stable
            await breaker.record_completion()
        await pool._attach(peer_id, link, None if reopen.turned_away else breaker)
    finally:
        if connection.closed:
            on_closed(connection)


def _stable(link: Link, reopen: Reopen, breaker: CircuitBreaker) -> None:
    link.probation = None
    if reopen.turned_away:
        breaker.record_success_now()
    reopen.delays, reopen.attempts, reopen.turned_away = 0, 0, False


def note_loss(pool: WebSocketConnectionPool, peer_id: str, link: Link, error: Exception) -> bool:
    """Note for the back-off how a connection ended; return whether that counts as a failure of the peer."""
    code, reopen = getattr(error, "code", None), link.reopen
    if reopen is None or link.probation is None:
        return code not in ORDERLY
    link.probation.cancel()
    served = code in _NO_REFUSAL and (link.unread or pool._received(peer_id) != link.received)
    if served:  # short, but of use: the delays go on growing, and the pool does not give up
        reopen.attempts = 0
    again, reopen.turned_away = reopen.turned_away and not served, not served
    return again or code not in ORDERLY


class _OnClosed:
    """Called when a connection is over: it is lost to the pool, unless the pool itself has closed it."""

    def __init__(self, pool: WebSocketConnectionPool, peer_id: str) -> None:
        self._pool = pool
        self._peer_id = peer_id
        self.link: Link | None = None

    def __call__(self, connection: Any) -> None:
        link = self.link
        if link is not None and link.probation is not None:
            link.probation.cancel()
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


def reconnect_soon(pool: WebSocketConnectionPool, peer_id: str, reopen: Reopen) -> None:
    """Begin to reconnect to a peer whose connection was lost, unless that goes on already."""
    if peer_id in pool._configs and not goes_on(pool._reconnect_tasks.get(peer_id)):
        pool._reopen[peer_id] = reopen
        pool._states[peer_id] = WebSocketState.RECONNECTING
        pool._reconnect_tasks[peer_id] = asyncio.create_task(pool._reconnect_loop(peer_id))


async def reconnect(pool: WebSocketConnectionPool, peer_id: str) -> None:
    """Try to connect until it works: `max_reconnect_attempts` times, then the peer's state is ERROR.

    The first delay is `reconnect_interval`, each further one twice the last up to a minute, all with 20 % jitter.
    Delays and attempts count on over connections that end within `STABLE_AFTER_S`.
    """
    task = asyncio.current_task()
    try:
        await _reconnect(pool, peer_id)
    finally:
        if pool._reconnect_tasks.get(peer_id) is task:
            del pool._reconnect_tasks[peer_id]


async def _reconnect(pool: WebSocketConnectionPool, peer_id: str) -> None:
    reopen = pool._reopen.get(peer_id, Reopen())
    while (config := pool._configs.get(peer_id)) is not None and reopen.attempts < config.max_reconnect_attempts:
        if not pool.is_connected(peer_id):
            pool._states[peer_id] = WebSocketState.RECONNECTING
        jitter = 1.0 + JITTER * (2.0 * pool._options.random() - 1.0)
        doubled = 2.0 ** min(reopen.delays, 60)  # a float ends at 2**1024
        await asyncio.sleep(min(config.reconnect_interval * doubled, LONGEST_DELAY_S) * jitter)
        if pool.is_connected(peer_id):  # the peer has connected to us
            return
        reopen.delays += 1
        attempt = reopen.attempts = reopen.attempts + 1
        metrics = pool._metrics.get(peer_id)
        try:
            await _open(pool, peer_id, reopen)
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
            reopen.attempts,
            extra={"peer_id": peer_id, "attempts": reopen.attempts},
        )
        pool._states[peer_id] = WebSocketState.ERROR
