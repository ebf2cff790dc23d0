"""What the WebSocket pool does by itself: heartbeats, and closing connections that nothing comes through any more."""

from __future__ import annotations

import asyncio
import time
from datetime import datetime, timezone
from typing import TYPE_CHECKING

from peercore.base.logs import get_logger
from peercore.base.waiting import wait_for
from peercore.pool.websocket_link import Heartbeat, Link

if TYPE_CHECKING:
    from peercore.pool.websocket_pool import WebSocketConnectionPool

logger = get_logger("services.connection_pool")

CLEANUP_INTERVAL_S = 60.0


async def clean_up(pool: WebSocketConnectionPool) -> None:
    """Every 60 s, disconnect the peers without traffic for `idle_timeout` (fault F2)."""
    while True:
        await asyncio.sleep(CLEANUP_INTERVAL_S)
        stale = [peer_id for peer_id in list(pool._connections) if is_idle(pool, peer_id)]
        for peer_id in stale:
            logger.warning("No traffic on the WebSocket of %s: disconnecting", peer_id, extra={"peer_id": peer_id})
            pool._links[peer_id].given_up = True
        results = await asyncio.gather(*(pool.disconnect(peer_id) for peer_id in stale), return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                logger.error("Cleaning up WebSockets: %s: %s", type(result).__name__, result)


def is_idle(pool: WebSocketConnectionPool, peer_id: str) -> bool:
    """Tell whether nothing was sent or received for `idle_timeout`.

    A caller that reads its socket itself shows that only in the metrics: the instant of that is when we first see it.
    """
    link = pool._link(peer_id)
    if link is None:
        return False
    now, received = pool._options.clock(), pool._received(peer_id)
    if received != link.received:
        link.received, link.last_traffic = received, now
    return now - link.last_traffic > pool._options.idle_timeout


async def beat(pool: WebSocketConnectionPool, peer_id: str) -> None:
    """Ping a peer every `heartbeat_interval` seconds for as long as its present connection lasts."""
    link = pool._link(peer_id)
    while link is not None and (config := pool._configs.get(peer_id)) is not None and config.heartbeat_interval > 0:
        await asyncio.sleep(config.heartbeat_interval)
        if pool._link(peer_id) is not link:
            return
        try:
            await _ping(pool, peer_id, link)
        except Exception as error:
            logger.warning("Heartbeat to %s: %s: %s", peer_id, type(error).__name__, error, extra={"peer_id": peer_id})


async def _ping(pool: WebSocketConnectionPool, peer_id: str, link: Link) -> None:
    """Send one ping and measure how long its answer takes.

    On a connection of our own it is a ping of the protocol. A peer that was accepted gets a message through
    `send_message`, outside the rate limit, and is measured when its answer is received.
    """
    if link.reopen is not None:
        await _ping_frame(pool, peer_id, link)
        return
    timestamp = datetime.now(timezone.utc).isoformat()
    link.pinged(timestamp, pool._options.clock())
    sent = await pool.send_message(peer_id, Heartbeat(type="ping", timestamp=timestamp))
    metrics = pool._metrics.get(peer_id)
    if sent and metrics is not None:
        metrics.last_heartbeat = time.time()


async def _ping_frame(pool: WebSocketConnectionPool, peer_id: str, link: Link) -> None:
    """A server that answers no ping within `connection_timeout` is lost.

    Not while so many of its messages wait for a slow handler that no more are read, or did so since the ping: the
    answer comes behind them. Nor while it reads a backlog of ours: the ping comes behind that.
    """
    received, still_reads = pool._received(peer_id), link.websocket.watch_sending()
    try:
        seconds = await wait_for(link.websocket.ping(), pool._configs[peer_id].connection_timeout)
    except Exception as error:
        if not link.websocket.holds_back and pool._received(peer_id) == received and not still_reads():
            await pool._lost(peer_id, link, error)
        return
    link.last_traffic = pool._options.clock()
    metrics = pool._metrics.get(peer_id)
    if metrics is not None:
        metrics.record_heartbeat(seconds * 1000.0)
